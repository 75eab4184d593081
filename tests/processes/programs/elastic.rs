//! Programs that lose or gain workers.

use std::fs;
use std::time::Duration;

use cluster_tests::Fleet;

use super::{folder, reason_of, submit, wait_for_checkpoint, wait_for_line};

/// As with DistributedDataParallel, a process fails as soon as it loses the connection to the other
/// one.
const RESIZED: &str = r#"
import os, pathlib, select, socket, time
import bonfire
rank, size = int(os.environ["RANK"]), int(os.environ["WORLD_SIZE"])
first = os.environ["MASTER_ADDR"], int(os.environ["MASTER_PORT"])
peers = []
while len(peers) < size - 1:
    try:
        peers.append(socket.create_connection(first) if rank else socket.create_server(first).accept()[0])
    except OSError:
        time.sleep(0.01)
if not bonfire.resume:
    pathlib.Path("state").write_text("3")
    bonfire.save("state", epoch=3)
print(size, "from", bonfire.resume and bonfire.resume.read_text())
while not os.path.exists(FLAG):
    if select.select(peers, [], [], 0.01)[0] and not os.path.exists(FLAG):
        raise ConnectionResetError
"#;

#[test]
fn a_program_starts_again_when_a_worker_is_lost_or_joins() {
    let fleet = Fleet::start(1, 1);
    let flag = fleet.dir.path().join("go-on");
    let script = RESIZED.replace("FLAG", &format!("{flag:?}"));
    let rest = "command: [python3, a.py]\nresources: { workers: { min: 1, max: 2 } }\n";
    let sweep = submit(&fleet, &folder(&fleet, rest, &[("a.py", &script)]));
    wait_for_line(&fleet, &sweep, "1 from None");
    wait_for_checkpoint(&fleet, &format!("{sweep}/0"));
    let mut second = fleet.command(["worker", "--coordinator", &fleet.address(), "--slots", "1"]);
    let mut second = second.spawn().unwrap();
    wait_for_line(&fleet, &sweep, "[0] 2 from 3");
    wait_for_line(&fleet, &sweep, "[1] 2 from 3");
    second.kill().unwrap();
    second.wait().unwrap();
    wait_for_line(&fleet, &sweep, "1 from 3");
    fs::write(flag, "").unwrap();
    let document = fleet.finished(&sweep, Duration::from_secs(120));
    assert_eq!(document["state"], "completed", "{document}");
    assert_eq!(document["trials"][0]["attempts"], 3, "{document}");
    fleet.stop();
}

#[test]
fn a_lost_worker_is_no_failure_of_a_program_with_a_fixed_number() {
    let fleet = Fleet::start(1, 1);
    let flag = fleet.dir.path().join("go-on");
    let script = RESIZED.replace("FLAG", &format!("{flag:?}"));
    let start_worker = || {
        let arguments = ["worker", "--coordinator", &fleet.address(), "--slots", "1"];
        fleet.command(arguments).spawn().unwrap()
    };
    let mut lost = start_worker();
    let rest = "command: [python3, a.py]\nresources: { workers: 2 }\n";
    let sweep = submit(&fleet, &folder(&fleet, rest, &[("a.py", &script)]));
    wait_for_line(&fleet, &sweep, "[0] 2 from None");
    wait_for_line(&fleet, &sweep, "[1] 2 from None");
    wait_for_checkpoint(&fleet, &format!("{sweep}/0"));
    lost.kill().unwrap();
    lost.wait().unwrap();
    // The first process fails meanwhile, before the coordinator has noticed the loss.
    wait_for_line(&fleet, &sweep, "ConnectionResetError");
    let mut other = start_worker();
    wait_for_line(&fleet, &sweep, "[0] 2 from 3");
    fs::write(flag, "").unwrap();
    let document = fleet.finished(&sweep, Duration::from_secs(120));
    assert_eq!(document["state"], "completed", "{document}");
    other.kill().unwrap();
    other.wait().unwrap();
    fleet.stop();
}

#[test]
fn a_program_that_fails_by_itself_is_not_started_again() {
    let fleet = Fleet::start(1, 2);
    let rest =
        "command: [sh, -c, 'echo no rows; exit 3']\nresources: { workers: { min: 2, max: 3 } }\n";
    let document = fleet
        .run(["run", &folder(&fleet, rest, &[]), "-o", "json"])
        .exits(1)
        .json();
    assert!(
        reason_of(&document).contains("exit code 3: no rows"),
        "{document}"
    );
    assert_eq!(document["trials"][0]["attempts"], 1, "{document}");
    fleet.stop();
}
