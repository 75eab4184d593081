"""What a program has written is stored, or the user is told what was not, however its attempt ends."""

import random
import signal
import subprocess
import sys

import pytest

from support.paths import BONFIRE
from support.waiting import wait_until

MB = 1_000_000
PRINTED = {"epoch": r"Epoch (\d+)", "loss": r"loss (\S+)"}


def weights(seed, size):
    return random.Random(seed).randbytes(size)


def search(**objective):
    parameters = {"x": {"min": 0.0, "max": 1.0}}
    return {"objective": {"metric": "loss", **objective}, "limit": {"trials": 1}, "parameters": parameters}


SAVES_LATE = """
bonfire.log(epoch=1, loss=0.1)
while not os.path.exists(os.environ["BONFIRE_STOP"]): time.sleep(0.02)
time.sleep(0.3)
weights("model.pt", 1, SIZE); bonfire.save("model.pt", epoch=1); time.sleep(600)
"""


@pytest.mark.parametrize("size", [2 * MB, 20 * MB])
def test_a_sweep_ends_when_the_weights_of_its_winner_are_stored(slow, size):
    """The larger upload takes longer than an attempt has to stop."""
    slow.worker(rate=3 * MB)
    slow.submit(SAVES_LATE.replace("SIZE", str(size)), search=search(stop_at=0.2))
    best = slow.ended()["best"]
    assert best["value"] == 0.1 and "no_weights" not in best
    assert slow.exported("--best").read_bytes() == weights(1, size)
    assert size < slow.relays[0].sent < size + MB / 2
    assert slow.trial()["artifacts"] == []


@pytest.mark.parametrize("event", ["loss", "cancel"])
def test_the_result_says_why_the_upload_of_the_winner_has_not_finished(slow, event):
    worker = slow.worker(rate=MB / 2)
    slow.submit(SAVES_LATE.replace("SIZE", str(40 * MB)), search=search(stop_at=0.2))
    slow.wait_for_upload()
    assert "reached stop_at 0.2; trial 0 uploads its files" in slow.sweep()["reason"]
    if event == "loss":
        worker.kill()
        worker.wait()
        slow.relays.pop().shutdown()
        slow.worker()  # in the same folder, so the coordinator need not wait for the first one
    else:
        slow.run("sweep", "cancel", "last")
    why = {"loss": "lost before the upload had ended", "cancel": "cancelled without --save"}[event]
    assert why in slow.ended()["best"]["no_weights"]
    assert "has no checkpoint with its value" in slow.run("sweep", "show", "last")
    assert slow.trial()["not_kept"]


@pytest.mark.parametrize("size", [MB // 5, 2 * MB])
def test_newer_shared_checkpoints_replace_those_that_wait(slow, size):
    for _ in range(2):
        slow.worker(rate=size / 30)
    script = f"""
os.mkdir("ck")
for epoch in range(1, 21):
    weights(f"ck/{{rank}}.bin", 2 * epoch + rank, {size})
    bonfire.save("ck", epoch=epoch, shard=True); bonfire.log(epoch=epoch, loss=abs(epoch - 7))
print("has saved", flush=True); time.sleep(600)
"""
    keep = {"keep": {"last": 1, "best": 1}}
    slow.submit(script, resources={"workers": 2}, checkpoint=keep, search=search())

    def on_disk():
        return [len(list(slow.folder.glob(f"worker-{number}/spool/*/shards/*"))) for number in (1, 2)]

    wait_until(lambda: len(list(slow.folder.glob("worker-*/spool/*/shards/20"))) == 2, details=on_disk)
    wait_until(lambda: max(on_disk()) <= 3, details=on_disk)
    assert len(list(slow.folder.glob("worker-*/spool/*/shards/7"))) == 2
    slow.run("sweep", "pause", "last")
    for relay in slow.relays:
        relay.rate = None
    wait_until(lambda: slow.trial()["state"] == "paused")
    assert [checkpoint["epoch"] for checkpoint in slow.trial()["checkpoints"]] == [7, 20]
    for folder, epoch in (slow.exported("--best"), 7), (slow.exported(), 20):
        for rank in (0, 1):
            assert next(folder.rglob(f"{rank}.bin")).read_bytes() == weights(2 * epoch + rank, size)
    for relay in slow.relays:
        assert 2 * size < relay.sent < 4 * size + MB / 5


def test_a_time_limit_ends_the_program_but_not_its_upload(slow):
    # On a busy machine, Python takes seconds to start. The upload takes 12 seconds.
    for _ in range(2):
        slow.worker(rate=MB / 6)
    script = """
weights(f"{rank}.bin", rank, 2_000_000); bonfire.save(f"{rank}.bin", epoch=1, shard=True); time.sleep(600)
"""
    slow.submit(script, resources={"workers": 2}, limits={"time": "9s"})
    slow.ended()
    assert "ran past limits.time" in slow.trial()["reason"]
    assert next(slow.exported().rglob("1.bin")).read_bytes() == weights(1, 2 * MB)


def test_a_program_may_save_at_its_time_limit(slow):
    slow.worker()
    script = """
def save(*_):
    time.sleep(0.2); weights("last.pt", 1, 100); sys.exit(0)
signal.signal(signal.SIGTERM, save); time.sleep(600)
"""
    slow.submit(script, checkpoint={"files": "last.pt"}, limits={"time": "4s"})
    slow.ended()
    assert "ran past limits.time" in slow.trial()["reason"]
    assert slow.exported().read_bytes() == weights(1, 100)


def test_a_half_written_further_file_is_named_and_its_stored_version_can_be_fetched(slow):
    slow.worker()
    script = f"""
weights("last.pt", 1, 100); weights("best.pt", 2, 100); print("Epoch 1 loss 0.5", flush=True)
while not os.path.exists({str(slow.folder / "go")!r}): time.sleep(0.02)
weights("best.pt", 3, 50); sys.exit(1)
"""
    files = {"files": ["last.pt", "best.pt"]}
    slow.submit(script, metrics=PRINTED, checkpoint=files, search=search(), retry={"attempts": 1})
    wait_until(lambda: slow.sweep()["trials"] and slow.trial()["checkpoints"])
    (slow.folder / "go").touch()
    slow.ended()
    lines = slow.run("trial", "logs", "last/0").splitlines()
    assert any("best.pt" in line and "may be incomplete" in line for line in lines), lines
    found = {file.name: file.read_bytes() for file in slow.exported("--all").iterdir()}
    assert found == {"last.pt": weights(1, 100), "best.pt": weights(2, 100)}


def test_a_checkpoint_that_was_only_opened_is_not_kept_as_a_file(slow):
    slow.worker()
    script = 'weights("last.pt", 1, 100); bonfire.save("last.pt", epoch=1); open("last.pt", "w"); sys.exit(1)'
    slow.submit(script, retry={"attempts": 1})
    slow.ended()
    assert slow.trial()["artifacts"] == []
    assert "(empty): last.pt" in slow.run("trial", "logs", "last/0")


def test_a_worker_that_leaves_finishes_its_upload_whatever_the_exit_code(slow):
    worker = slow.worker(rate=3 * MB)
    script = """
def save(*_):
    time.sleep(0.2); weights("last.pt", 1, 48 << 20); sys.exit(143)
signal.signal(signal.SIGTERM, save); print("trains", flush=True); time.sleep(600)
"""
    slow.submit(script, checkpoint={"files": "last.pt"})
    slow.wait_for_log("trains")
    worker.terminate()
    assert worker.wait(300) == 0
    assert slow.exported().read_bytes() == weights(1, 48 << 20)
    assert slow.trial()["attempt_history"][0]["end"] == "saved and yielded its slot"


def test_the_parts_of_a_shared_checkpoint_that_cannot_be_joined_are_kept_as_files(slow):
    for _ in range(2):
        slow.worker()
    script = """
open("model.pt", "w").write(f"weights {rank}"); bonfire.save("model.pt", epoch=1, shard=True)
"""
    slow.submit(script, resources={"workers": 2})
    slow.ended()
    assert sorted(slow.files().values()) == ["weights 0", "weights 1"]


def test_written_parts_replace_those_that_a_run_by_hand_has_left(slow):
    for _ in range(2):
        slow.worker()
    (old := slow.folder / "project/last").mkdir(parents=True)
    for name in ("rank0.pt", "rank1.pt", "notes"):
        (old / name).write_text("old")
    script = """
open(f"last/rank{rank}.pt", "w").write(f"new {rank}"); bonfire.save("last", epoch=1, shard=True)
"""
    slow.submit(script, resources={"workers": 2})
    slow.ended()
    found = {file.name: file.read_text() for file in slow.exported().rglob("*") if file.is_file()}
    assert found == {"rank0.pt": "new 0", "rank1.pt": "new 1", "notes": "old"}


def test_a_killed_process_does_not_cost_the_checkpoint_of_another(slow):
    for _ in range(2):
        slow.worker(rate=2 * MB)
    script = f"""
flag = {str(slow.folder / "saved")!r}
if os.path.exists(flag + "-killed"): sys.exit(0)
if rank == 0:
    weights("model.pt", 1, 2_000_000); bonfire.save("model.pt", epoch=1); open(flag, "w"); time.sleep(600)
while not os.path.exists(flag): time.sleep(0.02)
open(flag + "-killed", "w"); os.kill(os.getpid(), signal.SIGKILL)
"""
    slow.submit(script, resources={"workers": 2})
    slow.ended()
    assert slow.exported().read_bytes() == weights(1, 2 * MB)


def test_the_error_of_another_process_does_not_cost_the_checkpoint(slow):
    for _ in range(2):
        slow.worker(rate=2 * MB)
    script = f"""
flag = {str(slow.folder / "saved")!r}
if rank == 0:
    weights("model.pt", 1, 2_000_000); bonfire.save("model.pt", epoch=1); open(flag, "w"); time.sleep(600)
while not os.path.exists(flag): time.sleep(0.02)
import a_package_for_plots
"""
    slow.submit(script, resources={"workers": 2})
    assert slow.ended()["state"] == "failed"
    assert "a_package_for_plots" in slow.trial()["reason"]
    assert slow.exported().read_bytes() == weights(1, 2 * MB)


def test_a_process_that_fails_because_the_first_one_has_ended_at_a_rung_does_not_fail_the_trial(slow):
    for _ in range(2):
        slow.worker(rate=2 * MB)
    script = f"""
flag = {str(slow.folder / "ended")!r}
if rank == 0:
    signal.signal(signal.SIGTERM, lambda *_: (open(flag, "w"), sys.exit(0)))
    weights("model.pt", 1, 2_000_000); bonfire.log(epoch=1, loss=0.5); bonfire.save("model.pt", epoch=1)
    time.sleep(600)
while not os.path.exists(flag): time.sleep(0.02)
time.sleep(0.3); sys.exit("connection reset")
"""
    scheduler = {"kind": "asha", "pause": True, "min": 1, "max": 4, "eta": 2}
    slow.submit(script, resources={"workers": 2}, search=search() | {"scheduler": scheduler})
    wait_until(lambda: slow.sweep()["trials"] and any(one["end"] for one in slow.trial()["attempt_history"]))
    assert slow.trial()["attempt_history"][0]["end"] == "reached its target"


def test_files_of_each_start_stay_also_if_they_may_be_incomplete_checkpoints(slow):
    slow.worker()
    script = f"""
import tempfile
tempfile.mkdtemp(dir={str(slow.folder)!r}, prefix="start")
start = sum(name.startswith("start") for name in os.listdir({str(slow.folder)!r}))
open("model.pt", "w").write(f"weights {{start}}"); open("same.txt", "w").write("same")
sys.exit(1)
"""
    slow.submit(script, checkpoint={"files": "model.pt"}, retry={"attempts": 2})
    slow.ended()
    assert slow.files() == {"attempt-1/model.pt": "weights 1", "model.pt": "weights 2", "same.txt": "same"}
    assert slow.trial()["checkpoints"] == []


def test_a_file_of_an_earlier_start_is_not_taken_for_the_last_weights(slow):
    slow.worker()
    script = f"""
is_first = not os.path.exists({str(slow.folder / "began")!r})
open({str(slow.folder / "began")!r}, "w"); open("model.pt", "w").write("cut" if is_first else "whole")
sys.exit(is_first)
"""
    slow.submit(script, checkpoint={"files": "model.pt"}, retry={"attempts": 2})
    assert slow.ended()["state"] == "completed" and slow.exported().read_text() == "whole"
    command = [BONFIRE, "trial", "artifact", "get", "last/0", "model.pt", "--data", slow.data]
    done = subprocess.run(command, cwd=slow.folder, capture_output=True, text=True)
    assert "model.pt is from before the trial's last start" in done.stderr, done.stderr


def test_a_validation_that_is_cut_short_does_not_count_and_a_winner_without_weights_is_named(slow):
    slow.worker()
    script = """
open("log.txt", "w").write("no weights")
print("Epoch 1\\nloss 0.05\\nloss 0.5\\nEpoch 2\\nloss 0.05\\nwaits", flush=True); time.sleep(600)
"""
    slow.submit(script, metrics=PRINTED, search=search())
    slow.wait_for_log("waits")
    slow.run("sweep", "cancel", "last")
    best = slow.ended()["best"]
    assert best["value"] == 0.5
    assert "stopped before its program saved" in best["no_weights"]


def test_a_checkpoint_that_is_nearer_to_the_next_value_has_the_one_before_it(slow):
    slow.worker()
    script = """
for epoch in range(1, 5):
    time.sleep(0.5); print(f"Epoch {epoch} loss {1 / epoch}", flush=True)
    time.sleep(2); weights("last.pt", epoch, 100)
"""
    slow.submit(script, metrics=PRINTED, checkpoint={"files": "last.pt"}, search=search(stop_at=0.5))
    sweep = slow.ended()
    assert sweep["best"]["value"] == 0.5
    assert slow.exported("--best").read_bytes() == weights(2, 100)
    assert "checkpoint-order" in [warning["topic"] for warning in sweep["warnings"]]


def test_the_best_checkpoint_that_meets_the_requirements_is_not_replaced_while_it_waits(slow):
    slow.worker(rate=MB / 10)
    script = """
for epoch in range(1, 21):
    bonfire.log(epoch=epoch, loss=1 / epoch, size=epoch)
    weights("model.pt", epoch, 1_000_000); bonfire.save("model.pt", epoch=epoch)
"""
    slow.submit(
        script, checkpoint={"keep": {"last": 1, "best": 1}}, search=search() | {"require": ["metrics.size <= 4"]}
    )
    wait_until(lambda: list(slow.folder.glob("worker-1/spool/*/checkpoint-20")))
    wait_until(lambda: len(list(slow.folder.glob("worker-1/spool/*/checkpoint-*"))) <= 3)
    slow.relays[0].rate = None
    assert slow.ended()["best"]["value"] == 0.25
    assert slow.exported("--best").read_bytes() == weights(4, MB)
    assert slow.relays[0].sent < 6 * MB


def replace_worker(slow, worker, number):
    """Kills a worker, and starts one in its folder, so that the coordinator need not wait for it."""
    worker.kill()
    worker.wait()
    slow.start("worker", "--gpus", "none", "--config", slow.folder / f"worker-{number}.toml")


def start_pair(slow, script, rate, **more):
    """Returns the workers with their numbers, by rank. A program that starts again only prints that."""
    workers = [(slow.worker(rate=rate), number) for number in (1, 2)]
    head = f"""
place = {str(slow.folder)!r} + f"/rank-{{rank}}"
if os.path.exists(place): print("again from", os.environ.get("BONFIRE_RESUME"), flush=True); sys.exit(0)
open(place, "w").write(os.environ["BONFIRE_METRICS"])
"""
    slow.submit(head + script + '\nprint("has saved", flush=True); time.sleep(600)', resources={"workers": 2}, **more)
    slow.wait_for_log("has saved", count=2)
    return workers if "worker-1" in (slow.folder / "rank-0").read_text() else workers[::-1]


def test_a_lost_worker_does_not_cost_the_checkpoint_that_another_one_uploads(slow):
    script = 'if rank == 0: weights("model.pt", 1, 20_000_000); bonfire.save("model.pt", epoch=1)'
    replace_worker(slow, *start_pair(slow, script, MB / 4)[1])
    wait_until(lambda: slow.trial()["attempt_history"][0]["end"], details=slow.trial)
    assert slow.trial()["checkpoints"] == []
    for relay in slow.relays:
        relay.rate = None
    assert slow.ended()["state"] == "completed"
    assert slow.exported().read_bytes() == weights(1, 20 * MB)
    assert "again from /" in slow.run("trial", "logs", "last/0")


@pytest.mark.parametrize("rank, event", [(0, "kill"), (1, "freeze")])
def test_a_shared_checkpoint_without_the_part_of_a_lost_worker_is_named(slow, rank, event):
    """The executor of a frozen worker still answers the other one, but uploads nothing."""
    script = 'weights(f"{rank}.bin", rank, 20_000_000); bonfire.save(f"{rank}.bin", epoch=7, shard=True)'
    worker, number = start_pair(slow, script, MB / 4)[rank]
    if event == "kill":
        replace_worker(slow, worker, number)
    else:
        worker.send_signal(signal.SIGSTOP)
        slow.worker()
    for relay in slow.relays:
        relay.rate = None
    sweep = slow.ended()
    assert sweep["state"] == "completed" and slow.trial()["checkpoints"] == []
    [text] = [warning["text"] for warning in sweep["warnings"] if warning["topic"] == "checkpoint-not-kept"]
    assert text.endswith("the checkpoint of epoch 7")


def test_the_checkpoint_of_the_first_process_is_stored_while_another_one_still_runs(slow):
    for _ in range(2):
        slow.worker()
    script = """
if rank == 1: time.sleep(600)
for epoch in (1, 2):
    time.sleep(0.5); print(f"Epoch {epoch} loss {1 / epoch}", flush=True)
    with open("last.pt", "wb") as file:
        file.write(random.Random(epoch).randbytes(100)); file.flush(); time.sleep(0.3)
"""
    slow.submit(script, resources={"workers": 2}, metrics=PRINTED, checkpoint={"files": "last.pt"}, search=search())
    wait_until(lambda: slow.sweep()["trials"] and 2 in [one["epoch"] for one in slow.trial()["checkpoints"]])
    assert slow.trial()["state"] == "running"
    assert slow.exported().read_bytes() == weights(2, 100)


def test_the_last_checkpoint_has_the_parts_of_all_processes_also_if_one_is_late(slow):
    for _ in range(2):
        slow.worker()
    script = f"""
flag = {str(slow.folder / "ended")!r}
if rank == 0:
    weights("rank0.pt", 0, 100); print("Epoch 1 loss 0.5", flush=True)
    time.sleep(1); print("Epoch 2 loss 0.4", flush=True)
while not os.path.exists(flag): time.sleep(0.02)
if rank == 1: weights("rank1.pt", 1, 100)
"""
    slow.submit(script, resources={"workers": 2}, metrics=PRINTED, checkpoint={"files": "rank*.pt"}, search=search())
    wait_until(lambda: slow.sweep()["trials"] and slow.trial()["checkpoints"])
    (slow.folder / "ended").touch()
    slow.ended()
    folder = slow.exported()
    for rank in (0, 1):
        assert next(folder.rglob(f"rank{rank}.pt")).read_bytes() == weights(rank, 100)


# Its best weights come six seconds after the checkpoint, which is longer than any pause that would make that count.
LATE_BEST = """
time.sleep(1); print("Epoch 1 loss 0.5", flush=True); weights("last.pt", 1, 100); print("saved", flush=True)
time.sleep(6); weights("best.pt", 2, 100); time.sleep(600)
"""


def test_a_pause_at_the_first_checkpoint_waits_for_the_best_weights(slow):
    slow.worker()
    slow.submit(LATE_BEST, metrics=PRINTED, checkpoint={"files": ["last.pt", "best.pt"]}, search=search())
    slow.wait_for_log("saved")
    slow.run("sweep", "pause", "last")
    wait_until(lambda: slow.trial()["state"] not in ("running", "stopping"), details=slow.trial)
    found = {file.name: file.read_bytes() for file in slow.exported("--all").rglob("*.pt")}
    assert found == {"last.pt": weights(1, 100), "best.pt": weights(2, 100)}


SAVES_ALONE = """
with open(FOLDER + "/starts", "a") as file: print(bonfire.resume, file=file)
print("waiting", flush=True)
while not os.path.exists(FOLDER + "/go"): time.sleep(0.02)
if not bonfire.resume:
    bonfire.log(epoch=1, loss=0.1); weights("model.pt", 1, 2_000_000); bonfire.save("model.pt", epoch=1)
    open("report.txt", "w").write("done"); print("saved", flush=True)
    open(FOLDER + "/saved", "w").close()
    while RUNS_ON and not os.path.exists(os.environ["BONFIRE_STOP"]): time.sleep(0.02)
    sys.exit(143 if RUNS_ON else 0)
"""


@pytest.mark.parametrize(("runs_on", "is_killed"), [(False, True), (True, False)])
def test_a_worker_that_is_stopped_after_its_coordinator_sends_its_results_at_its_next_start(slow, runs_on, is_killed):
    worker, unsent = slow.worker(), slow.folder / "worker-1/spool/unsent"
    slow.submit(f"FOLDER, RUNS_ON = {str(slow.folder)!r}, {runs_on}" + SAVES_ALONE, search=search())
    slow.wait_for_log("waiting")
    slow.processes["coordinator"].terminate()
    slow.processes["coordinator"].wait()
    (slow.folder / "go").touch()
    wait_until((slow.folder / "saved").exists)
    worker.terminate()
    if is_killed:
        wait_until(lambda: "all results are on disk" in (slow.folder / "log").read_text())
        worker.kill()
    assert worker.wait() != 0
    slow.relays[0].rate, sent = MB / 2 if is_killed else None, slow.relays[0].sent
    worker = slow.start_worker(slow.folder / "worker-1.toml")
    slow.start("coordinator", "--data", slow.folder / "data", "--port", slow.url.rsplit(":", 1)[1])
    wait_until(lambda: (slow.folder / "log").read_text().count("connected to the coordinator") > 1)
    if is_killed:
        wait_until(lambda: slow.relays[0].sent > sent + MB / 10)
        worker.kill()
        worker.wait()
        slow.relays[0].rate = None
        slow.start_worker(slow.folder / "worker-1.toml")
    assert slow.ended()["best"]["value"] == 0.1
    assert slow.exported("--best").read_bytes() == weights(1, 2 * MB)
    assert slow.files() == {"report.txt": "done"} and "saved" in slow.run("trial", "logs", "last/0")
    assert (slow.folder / "starts").read_text().splitlines().count("None") == 1
    wait_until(lambda: not unsent.exists())


def test_a_pipe_that_holds_back_a_line_changes_no_value(slow):
    slow.worker()
    script = 'for n in range(1, 5): weights("w.pt", n, 9); print(f"Epoch {n} loss 0.{n}", flush=True); time.sleep(0.5)'
    # The third line is only printed with the fourth.
    command = ["sh", "-c", f"{sys.executable} train.py | sed -u 3N"]
    slow.submit(script, command=command, search=search(), metrics=PRINTED, checkpoint={"files": "w.pt"})
    assert [warning["topic"] for warning in slow.ended()["warnings"]] == ["unused-parameter"]
    assert [(one["epoch"], one["value"]) for one in slow.trial()["checkpoints"]] == [(1, 0.1), (4, 0.4)]
    assert slow.exported().read_bytes() == weights(4, 9)
