//! `command:` with several workers.

use std::fs;
use std::net::SocketAddr;
use std::process::Stdio;
use std::time::Duration;

use cluster_tests::Fleet;
use cluster_tests::procs::wait_for;
use serde_json::Value;

use crate::programs::{folder, log_of};

/// Runs a program with four processes, one of which is killed when the file `FLAG` exists. Creates
/// this file as soon as the trial can continue from its second epoch or a later one. Returns the
/// document of the sweep.
fn run_with_kill(fleet: &Fleet, name: &str, script: &str, metric: &str) -> Value {
    let flag = fleet.dir.path().join("kill");
    let script = script.replace("FLAG", &format!("{:?}", flag.to_str().unwrap()));
    let rest = format!(
        "command: [python3, {name}]\nresources: {{ workers: 4 }}\nsearch:\n  objective: {{ metric: {metric}, goal: maximize }}\n  \
         limit: {{ trials: 1 }}\n  parameters: {{ a: {{ min: 1, max: 2 }} }}\n"
    );
    let spec = folder(fleet, &rest, &[(name, &script)]);
    let mut command = fleet.command(["run", &spec, "-o", "json"]);
    let running = command.stdout(Stdio::piped()).spawn().unwrap();
    wait_for("the second checkpoint", Duration::from_secs(300), || {
        let shown = fleet.run(["trial", "show", "last", "-o", "json"]);
        let document = (shown.code == Some(0)).then(|| shown.json())?;
        let checkpoints = document["checkpoints"].as_array()?;
        let is_late = |checkpoint: &Value| checkpoint["epoch"].as_u64() >= Some(2);
        checkpoints.iter().any(is_late).then_some(())
    });
    fs::write(&flag, "").unwrap();
    let output = running.wait_with_output().unwrap();
    assert!(output.status.success(), "{output:?}");
    serde_json::from_slice(&output.stdout).unwrap()
}

/// Four processes add up numbers through the first one, which listens at the address in torchrun's
/// variables. In the third epoch the last one is killed and the first hangs.
const TOGETHER: &str = r#"
import os, pathlib, signal, socket, time
import bonfire
rank, size = int(os.environ["RANK"]), int(os.environ["WORLD_SIZE"])
first = os.environ["MASTER_ADDR"], int(os.environ["MASTER_PORT"])
print("local", os.environ["LOCAL_RANK"], "of", os.environ["LOCAL_WORLD_SIZE"], flush=True)
if rank == 0:
    server = socket.create_server(first)
    peers = [server.accept()[0] for _ in range(1, size)]
else:
    until = time.monotonic() + 30
    while True:
        try:
            peers = [socket.create_connection(first)]
            break
        except OSError:
            assert time.monotonic() < until
            time.sleep(0.01)

def add(value):
    if rank == 0:
        value += sum(int(peer.recv(64) or time.sleep(600)) for peer in peers)
    for peer in peers:
        peer.sendall(str(value).encode())
    return value if rank == 0 else int(peers[0].recv(64))

for epoch in range(int(bonfire.resume.read_text()) + 1 if bonfire.resume else 1, 7):
    if epoch == 3 and rank == size - 1 and not bonfire.resume:
        while not pathlib.Path(FLAG).exists():
            time.sleep(0.01)
        os.kill(os.getpid(), signal.SIGKILL)
    total = add(10**rank * epoch)
    bonfire.log(epoch=epoch, total=total)
    pathlib.Path("state").write_text(str(epoch))
    bonfire.save("state", epoch=epoch)
    time.sleep(0.1)
print("sum", total)
"#;

#[test]
fn several_workers_run_one_program() {
    let fleet = Fleet::start(2, 2);
    let document = run_with_kill(&fleet, "together.py", TOGETHER, "total");
    let trial = &document["trials"][0];
    assert_eq!(trial["value"], 6666.0, "{document}");
    assert_eq!(trial["attempts"], 2, "{document}");
    let lines = log_of(&fleet, "last");
    for rank in 0..4 {
        let local = format!("[{rank}] local {} of 2", rank % 2);
        assert!(lines.contains(&local), "{local}: {lines:?}");
        assert!(lines.contains(&format!("[{rank}] sum 6666")), "{lines:?}");
    }
    let points = fleet.run(["trial", "metrics", "last", "-o", "json"]);
    let points = points.exits(0).json();
    assert_eq!(points.as_array().unwrap().len(), 6, "{points}");
}

/// Each process saves its own file in a shared folder. After the fourth epoch the last one is
/// killed.
const SHARDS: &str = r#"
import os, pathlib, signal, time
import bonfire
rank, size = int(os.environ["RANK"]), int(os.environ["WORLD_SIZE"])
first = 1
if bonfire.resume:
    assert bonfire.resume.name == "state", bonfire.resume
    found = {int(file.name): int(file.read_bytes()[:1]) for file in bonfire.resume.iterdir()}
    assert sorted(found) == list(range(size)) and len(set(found.values())) == 1, found
    first = found[rank] + 1
folder = pathlib.Path("state")
folder.mkdir()
for epoch in range(first, 6):
    time.sleep(0.3)
    (folder / str(rank)).write_bytes(str(epoch).encode() + bytes(rank * 5_000_001))
    pathlib.Path("same").write_text(str(rank))
    bonfire.save("same", epoch=epoch, shard=True)  # is refused, and the next one is not
    bonfire.save(folder, epoch=epoch, shard=True)
    bonfire.log(epoch=epoch, first=first)
    if epoch == 4 and not bonfire.resume:
        while not pathlib.Path(FLAG).exists():
            time.sleep(0.01)
        if rank == size - 1:
            os.kill(os.getpid(), signal.SIGKILL)
"#;

#[test]
fn files_of_all_processes_are_one_checkpoint() {
    let fleet = Fleet::start(2, 2);
    let document = run_with_kill(&fleet, "shards.py", SHARDS, "first");
    assert_eq!(document["trials"][0]["attempts"], 2, "{document}");
    let trial = fleet
        .run(["trial", "show", "last", "-o", "json"])
        .exits(0)
        .json();
    assert!(
        trial["attempt_history"][1]["from_step"].as_u64() >= Some(2),
        "{trial}"
    );
    let log = log_of(&fleet, "last").join("\n");
    assert!(
        log.contains("different files named same: put the rank into the name"),
        "{log}"
    );
    let to = fleet.dir.path().join("exported");
    let to = to.to_str().unwrap();
    fleet.run(["checkpoint", "export", "last", to]).exits(0);
    let sizes = [0, 1, 2, 3].map(|rank| {
        let file = std::fs::read(format!("{to}/{rank}")).unwrap();
        assert_eq!(file[0], b'5');
        file.len() - 1
    });
    assert_eq!(sizes, [0, 5_000_001, 10_000_002, 15_000_003]);
}

/// If a temporary fleet has too few slots, the run is refused, because no more will come.
#[test]
fn more_workers_than_there_is_room_for_are_refused() {
    let fleet = Fleet::new();
    let spec = folder(&fleet, "command: [true]\nresources: { workers: 3 }\n", &[]);
    let refused = fleet
        .run(["run", &spec, "--workers", "1", "--slots", "2"])
        .exits(2);
    assert!(
        refused.stderr.contains("there is only room for 2"),
        "{}",
        refused.stderr
    );
}

/// Prints the arguments, and the variables from which torchrun takes the defaults of its options.
/// `scripts/soak.sh ddp` runs the real one.
const LAUNCHER: &str = "echo \"node $PET_NODE_RANK of $PET_NNODES with $PL_TRAINER_DEVICES: $*\"\necho \"meets at $PET_MASTER_ADDR:$PET_MASTER_PORT\"\n";

#[test]
fn each_worker_is_a_node_of_torchrun() {
    let fleet = Fleet::start(2, 1);
    let command = "command: [sh, ./torchrun, --nproc-per-node=2, --master-port, 29500, a.py]\n";
    let run = |resources: &str| {
        let spec = folder(
            &fleet,
            &format!("{command}{resources}"),
            &[("torchrun", LAUNCHER)],
        );
        fleet.run(["run", &spec]).exits(0);
        let lines = log_of(&fleet, "last");
        let addresses: Vec<SocketAddr> = lines
            .iter()
            .filter_map(|line| line.split_once("meets at "))
            .map(|(_, at)| at.parse().unwrap())
            .collect();
        assert!(addresses.iter().all(|at| at.port() != 29_500), "{lines:?}");
        (lines, addresses)
    };
    let (lines, addresses) = run("resources: { workers: 2 }\n");

    for rank in 0..2 {
        let line = format!("[{rank}] node {rank} of 2 with 2: --nproc-per-node=2 a.py");
        assert!(lines.contains(&line), "{lines:?}");
    }

    assert_eq!(addresses, [addresses[0]; 2]);
    let (lines, addresses) = run("");
    assert!(
        lines.contains(&"node 0 of 1 with 2: --nproc-per-node=2 a.py".to_owned()),
        "{lines:?}"
    );
    assert_eq!(addresses.len(), 1);
}
