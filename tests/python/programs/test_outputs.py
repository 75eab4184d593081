"""An output is deleted only if the fleet has it, a person has said so, or its trial is beaten (I23)."""

import json
import os
import re
import shutil
import signal
import subprocess

import pytest

from job_fleet import KEY, files_in, named_path
from support import needs
from support.paths import BONFIRE

GRID = {"sampler": {"kind": "grid"}, "parameters": {"n": {"values": [2, 1, 3]}}}
ARRAY = {"command": ["sh", "train.sh", "{n}"], "search": GRID}
LARGE = 'echo "loss $1" | tee model.pt notes.txt; truncate -s 101000000 model.pt'
SECRET = 'echo "$API_KEY" >settings.txt; echo weights >model.pt'
SAVE = 'echo $n >epoch-$n.pt; printf \'{"epoch": %s, "checkpoint": "%s"}\\n\' $n epoch-$n.pt >>"$BONFIRE_METRICS"'
FOREVER = "while :; do sleep 0.1; done"


def on_small_disk(folder, size):
    needs.mounts()
    folder.mkdir(parents=True)
    return [*needs.NAMESPACE, f'mount -t tmpfs -o size={size} none {folder} && exec "$0" "$@"', BONFIRE]


def test_a_job_keeps_what_it_leaves_by_hand_also_after_a_backup(ready, tmp_path):
    script = """mkdir -p out .hidden ../results; : >empty; echo a >.hidden/state; echo b >../results/model.pt
    for n in $(seq 1100); do echo "$n" >out/$n.txt; done; ln -s empty link"""
    no_outputs = """mkdir .cache __pycache__ env tagged
    echo x | tee .cache/a __pycache__/a env/pyvenv.cfg tagged/CACHEDIR.TAG tagged/a .netrc"""
    (by_hand := tmp_path / "parent/work").mkdir(parents=True)
    subprocess.run(["sh", "-ec", script], cwd=by_hand, check=True)
    expected = files_in(by_hand) | {"parent/results/model.pt": b"b\n"}
    assert "bonfire trial artifact get" in ready.job(f"{script}\n{no_outputs}")
    assert len(files_in(ready.data / "blobs")) < 120, "most files share a manifest"
    ready.until(lambda: not list((tmp_path / "w1").rglob("*.txt")))

    for verb, data in (("backup", ready.data), ("restore", tmp_path / "restored")):
        subprocess.run([BONFIRE, "coordinator", verb, tmp_path / "backup", "--data", data], check=True)
    ready.data = tmp_path / "restored"
    ready.coordinator()
    assert ready.fetch() == expected


def test_each_task_of_an_array_keeps_its_model_but_of_a_search_only_the_best(ready):
    ready.job(LARGE, **ARRAY)
    assert [ready.names(f"last/{number}") for number in range(3)] == [{"model.pt", "notes.txt"}] * 3
    search = GRID | {"objective": {"metric": "loss", "goal": "minimize"}}
    ready.job(LARGE, **ARRAY | {"search": search}, name="search", metrics={"loss": r"loss (\d)"})
    kept = {one["parameters"]["n"]: ready.names(one["trial"]) for one in ready.json("sweep", "show", "last")["trials"]}
    assert kept == {1: {"model.pt", "notes.txt"}, 2: {"notes.txt"}, 3: {"notes.txt"}}


def test_a_trial_that_fails_after_the_best_value_is_not_beaten(ready):
    search = GRID | {"objective": {"metric": "loss", "goal": "minimize"}}
    script = f'{LARGE}; [ "$1" != 1 ]'
    ready.attempt("run", ready.spec(script, **ARRAY | {"search": search}, metrics={"loss": r"loss (\d)"}))
    trials = ready.json("sweep", "show", "last")["trials"]
    assert {one["parameters"]["n"] for one in trials if "model.pt" in ready.names(one["trial"])} == {1, 2}


def test_a_beaten_trial_keeps_any_number_of_small_files(ready):
    search = GRID | {"objective": {"metric": "loss", "goal": "minimize"}}
    ready.job(f"{LARGE}; touch $(seq 150)", **ARRAY | {"search": search}, metrics={"loss": r"loss (\d)"})
    trials = ready.json("sweep", "show", "last")["trials"]
    assert {one["parameters"]["n"]: len(ready.names(one["trial"])) for one in trials} == {1: 152, 2: 151, 3: 151}


@pytest.mark.parametrize(
    ("settings", "kept"),
    [
        ({}, {"epoch-1.pt", "epoch-2.pt", "epoch-3.pt"}),
        ({"checkpoint.keep.last": 1}, set()),
        ({"keep": ["epoch-2.pt"]}, {"epoch-2.pt"}),
    ],
)
def test_replaced_checkpoints_are_outputs_unless_the_spec_says_otherwise(ready, settings, kept):
    ready.job(f"for n in 1 2 3 4; do {SAVE}; done", **settings)
    assert ready.names() == kept
    assert [one["epoch"] for one in ready.trial()["checkpoints"]] == [4]


def test_a_pause_loses_no_numbered_checkpoint(ready):
    first = f'n=1; {SAVE}; touch "$MARKS/saved"; {FOREVER}'
    ready.submit(f'if [ -e "$MARKS/saved" ]; then for n in 2 3; do {SAVE}; done; else {first}; fi')
    ready.until(lambda: (ready.folder / "saved").exists() and ready.trial()["checkpoints"])
    ready.run("sweep", "pause", "last")
    ready.run("sweep", "resume", "last")
    ready.until(lambda: ready.trial()["state"] == "completed")
    assert ready.fetch() == {f"epoch-{n}.pt": b"%d\n" % n for n in (1, 2, 3)}


def test_a_later_start_may_write_a_file_in_the_place_of_a_folder(ready):
    first = 'touch "$MARKS/ran"; mkdir out; echo 1 >out/a; exit 1'
    ready.job(f'if [ -e "$MARKS/ran" ]; then echo 2 >out; else {first}; fi', retry={"attempts": 2})
    assert ready.fetch() == {"out": b"2\n", "attempt-1/out/a": b"1\n"}


def test_a_local_run_with_fewer_workers_stores_what_all_had_at_a_crash(jobs):
    script = f'[ -e "$MARKS/again" ] || {{ echo $1 >model.pt; touch "$MARKS/$1"; {FOREVER}; }}'
    jobs.spawn("run", "run", jobs.spec(script, **ARRAY), "--workers=3", "--slots=1")
    for mark in "123":
        jobs.reaches(mark)
    jobs.end("run", kill=True)
    (jobs.folder / "again").touch()
    assert jobs.execute([BONFIRE, "run", "job.yaml", "--resume"]).returncode == 0
    for number in range(3):
        assert "attempt-1/model.pt" in jobs.execute([BONFIRE, "trial", "artifact", "list", f"last/{number}"]).stdout


def test_above_the_limit_weights_come_first_and_the_rest_waits_on_the_worker(jobs):
    jobs.coordinator(output_bytes_max=1500)
    jobs.worker()
    path = named_path(jobs.job("truncate -s 1000 model.pt; truncate -s 999 samples.txt"))
    assert (jobs.names(), path.read_bytes()) == ({"model.pt"}, bytes(999))
    assert named_path(jobs.run("trial", "show", "last/0")) == path
    jobs.coordinator(output_bytes_max=2000)
    jobs.until(lambda: not path.exists())
    assert jobs.fetch() == {"model.pt": bytes(1000), "samples.txt": bytes(999)}
    assert not jobs.trial().get("not_kept")


def test_what_keep_names_is_stored_whole_even_if_no_blob_may_be_as_large(jobs):
    jobs.coordinator(output_bytes_max=10, blob_bytes_max=2**20)
    jobs.worker()
    jobs.job('head -c 3500000 /dev/urandom | tee "$MARKS/copy" other >model.pt', keep=["*.pt"])
    assert jobs.fetch() == {"model.pt": (jobs.folder / "copy").read_bytes()}


@pytest.mark.parametrize("permission", ["deletion", "time limit"])
def test_a_file_with_a_secret_stays_on_the_worker_until_a_person_says_so(ready, permission):
    path = named_path(ready.job(SECRET, secrets=["API_KEY"]))
    ready.end("w1")
    ready.worker()
    ready.job("true", name="other")
    assert (path.read_text(), ready.names("job/0")) == (f"{KEY}\n", {"model.pt"})
    if permission == "deletion":
        ready.run("sweep", "delete", "job", "--force")
    else:
        ready.coordinator(output_keep_seconds=1)
        ready.until(lambda: "output_keep_seconds" in ready.trial("job/0")["not_kept"][0])
    ready.until(lambda: not list((ready.folder / "w1/outputs").glob("*")))


def test_unstored_outputs_do_not_expire_and_an_alert_names_them_before_the_disk_is_full(jobs):
    jobs.coordinator(output_bytes_max=10)
    jobs.worker()
    old = named_path(jobs.job("truncate -s 1000 model.pt", name="old"))
    jobs.end("w1")
    (record,) = (jobs.folder / "w1/outputs").glob("*/record.json")
    record.write_text(json.dumps(json.loads(record.read_text()) | {"since": 0}))
    jobs.worker()

    # The file has no blocks, but a size that the disk could not hold ten times.
    large = named_path(jobs.job(f"truncate -s {shutil.disk_usage(jobs.folder).free // 2} model.pt"))
    jobs.until(lambda: "job-" in str(jobs.json("fleet", "status")["attention"]))
    (alert,) = jobs.json("fleet", "status")["attention"]
    assert (alert["state"], alert["worker"]) == ("unstored-outputs", "w1")
    assert re.search(r"job-\w+/0, old-\w+/0", alert["text"]) and str(jobs.folder / "w1/outputs") in alert["text"]

    shutil.rmtree(large.parents[2])
    jobs.until(lambda: "job-" not in str(jobs.json("fleet", "status")["attention"]))
    assert old.exists()


def test_the_workers_of_a_local_run_leave_such_a_file_until_its_sweep_is_deleted(jobs):
    done = jobs.execute([BONFIRE, "run", jobs.spec(SECRET, secrets=["API_KEY"])])
    path = named_path(done.stdout + done.stderr)
    assert jobs.execute([BONFIRE, "run", "--", "true"]).returncode == 0
    assert path.read_text() == f"{KEY}\n"
    assert jobs.execute([BONFIRE, "sweep", "delete", "job", "--force"]).returncode == 0
    assert not path.exists()


def test_a_temporary_worker_stores_more_than_the_limit_and_reports_what_it_leaves(jobs):
    jobs.coordinator(output_bytes_max=1)
    jobs.submit(SECRET, secrets=["API_KEY"])
    command = jobs.command("worker", "--gpus=none", "--slots=1", "--idle=3s")
    done = jobs.execute(command, jobs.environment | {"TMPDIR": str(jobs.folder / "pool")})
    path = named_path(jobs.run("trial", "show", "last/0"))
    assert (done.returncode, jobs.names(), path.read_text()) == (0, {"model.pt"}, f"{KEY}\n")
    assert str(jobs.folder / "pool") in done.stderr


def test_outputs_do_not_fill_the_disk_of_the_coordinator(jobs):
    jobs.coordinator(launcher=on_small_disk(jobs.data / "blobs", "20m"))
    jobs.worker()
    path = named_path(jobs.job("truncate -s 19900000 model.pt; echo done >notes.txt"))
    assert (path.stat().st_size, jobs.names()) == (19_900_000, {"notes.txt"})


def test_a_worker_stores_after_a_crash_what_it_still_has(ready):
    first = f'for n in $(seq 20); do echo $n >$n.pt; done; touch "$MARKS/written"; {FOREVER}'
    ready.submit(f'if [ -e "$MARKS/written" ]; then echo again >1.pt; else {first}; fi')
    ready.reaches("written")
    ready.end("w1", kill=True)
    ready.worker()
    ready.until(lambda: len(ready.names()) == 21)
    assert ready.fetch() == {f"attempt-1/{n}.pt": b"%d\n" % n for n in range(1, 21)} | {"1.pt": b"again\n"}


def test_a_training_that_has_finished_on_a_silent_worker_is_stored_and_changes_no_result(ready):
    ready.coordinator(worker_timeout_seconds=10)
    first = """touch "$MARKS/runs"; until [ -e "$MARKS/frozen" ]; do sleep 0.1; done; echo loss 1 | tee model.pt
    python3 -c "import bonfire; bonfire.save('model.pt', epoch=1)"; rm model.pt"""
    script = f'if [ -e "$MARKS/runs" ]; then echo loss 2; else {first}; fi'
    search = {"objective": {"metric": "loss", "goal": "minimize"}}
    ready.submit(script, metrics={"loss": r"loss (\d)"}, search=search, keep=[])
    ready.reaches("runs")
    ready.processes["w1"].send_signal(signal.SIGSTOP)
    (ready.folder / "frozen").touch()
    ready.worker("w2")
    ready.until(lambda: ready.trial()["state"] == "completed")
    ready.processes["w1"].send_signal(signal.SIGCONT)
    ready.until(ready.names)
    ((name, content),) = ready.fetch().items()
    assert name.startswith("attempt-1/") and name.endswith("/model.pt") and content == b"loss 1\n"
    assert (ready.trial()["value"], ready.trial()["checkpoints"]) == (2, [])


@pytest.mark.parametrize("part", ["$RANK", "same"])
def test_the_parts_of_other_ranks_in_a_plain_save_are_kept(ready, part):
    ready.worker("w2")
    save = "python3 -c \"import bonfire; bonfire.save('ck', epoch=1)\""
    ready.job(f"mkdir ck; echo {part} >ck/{part}.distcp; {save}; rm -r ck", resources={"workers": 2})
    if part == "same":
        assert not ready.warnings()
    else:
        assert "shard=True" in ready.warnings()["unsharded-save"]
        assert ready.fetch() == {"member-1/rank-1/ck/1.distcp": b"1\n"}


def test_a_pause_without_a_checkpoint_promises_none(ready):
    ready.submit(f'echo 1 >model.pt; touch "$MARKS/runs"; {FOREVER}')
    ready.reaches("runs")
    done = ready.attempt("sweep", "pause", "last")
    assert "no checkpoint" in done.stderr and "save a checkpoint" not in done.stdout + done.stderr
    ready.until(lambda: ready.names() == {"model.pt"})
    assert "continues" not in ready.run("sweep", "resume", "last")


def test_the_job_that_fills_the_disk_fails_and_its_neighbour_starts_again(jobs):
    jobs.coordinator()
    jobs.worker(slots=2, launcher=on_small_disk(jobs.folder / "w1", "30m"))
    writes = 'touch "$MARKS/runs"; while head -c 5000 /dev/zero >>log; do sleep 0.2; done; touch "$MARKS/full"; exit 1'
    jobs.submit(f'[ -e "$MARKS/runs" ] || {{ {writes}; }}', name="small")
    jobs.reaches("runs")
    jobs.submit('cat /dev/zero >features || until [ -e "$MARKS/full" ]; do sleep 0.1; done; exit 1', name="large")
    jobs.until(lambda: all(one["state"] != "running" for one in jobs.json("sweep", "list")))
    assert jobs.trial("small/0")["state"] == "completed"
    assert (jobs.trial("large/0")["state"], jobs.trial("large/0")["attempts"]) == ("failed", 1)
    assert "its files have filled" in jobs.trial("large/0")["reason"]


def test_keys_are_only_sent_if_files_names_them(ready):
    for name in (".ssh/id_ed25519", ".netrc", ".bashrc", "notes.txt"):
        (ready.cwd / name).parent.mkdir(exist_ok=True)
        (ready.cwd / name).write_text("made up")
    lists = f"find . -type f -not -name train.sh -not -name job.yaml -printf '%P\\n' >{ready.folder}/arrived"

    def arrived():
        return set((ready.folder / "arrived").read_text().split())

    said = ready.job(lists)
    assert arrived() == {".bashrc", "notes.txt"} and ".netrc" in said and ".ssh" in said
    ready.job(lists, files=[".", ".netrc"])
    assert arrived() == {".netrc", ".bashrc", "notes.txt"}
    done = ready.execute([*ready.command("run"), "--", "sh", "-c", lists], os.environ | {"HOME": str(ready.cwd)})
    assert arrived() == {"notes.txt"} and ".bashrc" in done.stderr
