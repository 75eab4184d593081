"""Which bytes of a program's checkpoints are sent and fetched, and what a slot does meanwhile."""

import json
import random

import pytest

from support.waiting import wait_until

pytestmark = pytest.mark.slow

MIB = 1 << 20
DESCRIBES = """
import hashlib, json, pathlib
def describe(root):
    content = lambda path: [hashlib.md5(path.read_bytes()).hexdigest(), path.stat().st_mode, int(path.stat().st_mtime)]
    return {str(path.relative_to(root)): path.is_file() and content(path) for path in pathlib.Path(root).rglob("*")}
"""


def pause(slow, epoch):
    wait_until(lambda: slow.sweep()["trials"] and epoch in [one["epoch"] for one in slow.trial()["checkpoints"]])
    slow.run("sweep", "pause", "last")
    wait_until(lambda: slow.trial()["state"] == "paused")


def test_a_folder_returns_as_it_was_saved_from_the_cache_and_from_the_fleet(slow):
    chance = random.Random(1)
    sizes = [0, 1, 512, MIB - 1, MIB, 4 * MIB - 1, 4 * MIB, 8 * MIB + 1, *(chance.randrange(MIB) for _ in range(9))]
    script = f"""{DESCRIBES}
if not bonfire.resume:
    os.makedirs("state/empty"); os.makedirs("state/" + "ü" * 90)
    for n, size in enumerate({sizes}):
        path = "state/" + ("ü" * 90 + "/") * (n % 2) + str(n)
        weights(path, n, size); os.chmod(path, [0o400, 0o755, 0o644][n % 3]); os.utime(path, (n + 9, n + 9))
    weights("state/twin", 7, {sizes[7]})
    bonfire.save("state", epoch=1)
with open({str(slow.folder / "seen")!r}, "a") as file: print(json.dumps(describe(bonfire.resume or "state")), file=file)
print("described"); time.sleep(600)
"""
    slow.worker()
    slow.submit(script)
    slow.wait_for_log("described")
    pause(slow, 1)
    assert sum(sizes) < slow.relays[0].sent < sum(sizes) + MIB
    [kept] = slow.folder.glob("worker-1/cache/*/files/state/twin")
    for start, change in enumerate([lambda: None, lambda: kept.write_bytes(bytes(sizes[7]))], 2):
        change()
        slow.run("sweep", "resume", "last")
        slow.wait_for_log("described", count=start)
        pause(slow, 1)
    saved, *restored = map(json.loads, (slow.folder / "seen").read_text().splitlines())
    exec(DESCRIBES, names := {})
    assert [*restored, names["describe"](slow.exported())] == [saved] * 3


def test_each_save_is_sent_once_and_a_restart_gets_the_newest_and_the_best(slow):
    slow.worker()
    script = f"""
if bonfire.resume: print("has", sorted(os.listdir("out"))); sys.exit()
for epoch in range(1, 6):
    bonfire.log(epoch=epoch, loss=abs(epoch - 1)); os.makedirs(f"out/c-{{epoch}}")
    weights(f"out/c-{{epoch}}/frozen", 0, {2 * MIB}); weights(f"out/c-{{epoch}}/head", epoch, {2 * MIB})
    time.sleep(0.5)
bonfire.log(epoch=6, loss=9); time.sleep(600)
"""
    checkpoint = {"files": "out/c-*", "keep": {"last": 1}}
    slow.submit(script, checkpoint=checkpoint, search={"objective": {"metric": "loss"}})
    pause(slow, 5)
    assert slow.relays[0].sent < 13 * MIB
    slow.run("sweep", "resume", "last")
    slow.wait_for_log("has ['c-1', 'c-5']")


def test_a_cancel_during_the_last_upload_does_not_complete_the_trial(slow):
    slow.worker(rate=MIB / 20)
    slow.submit(f'weights("w", 1, {30 * MIB}); bonfire.save("w", epoch=1)')
    slow.wait_for_log("reached its target")
    slow.run("sweep", "cancel", "last")
    wait_until(lambda: slow.trial()["state"] != "running")
    assert (slow.trial()["state"], slow.trial()["checkpoints"]) == ("cancelled", [])


def test_the_next_trial_runs_while_the_last_one_uploads(slow):
    worker = slow.worker(rate=MIB / 20)
    script = f'weights("w", 1, {30 * MIB}); bonfire.save("w", epoch=1)'
    slow.submit(script)
    wait_until(lambda: slow.sweep()["trials"])
    first = slow.trial()["trial"]
    slow.submit('print("runs"); time.sleep(600)')
    slow.wait_for_log("runs")
    assert slow.trial(first)["state"] == "running" and slow.trial(first)["checkpoints"] == []
    # Orders for the first trial must not reach the second one, which has its slot now.
    slow.run("sweep", "pause", first.split("/")[0])
    slow.relays[0].rate = None
    wait_until(lambda: slow.trial(first)["state"] == "completed")
    slow.run("checkpoint", "export", first, str(slow.folder / "got"))
    assert (slow.folder / "got").read_bytes() == random.Random(1).randbytes(30 * MIB)
    assert (slow.trial()["state"], slow.trial()["attempts"], worker.poll()) == ("running", 1, None)
