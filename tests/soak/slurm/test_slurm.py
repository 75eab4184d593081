"""Pools and job scripts on a real Slurm. `scripts/soak.sh slurm` runs this inside the cluster of slurm.sh."""

import json
import os
import signal
import subprocess
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from support.paths import BONFIRE
from support.scenario import CONFIGS, Coordinator, disturbed_sweep, output, undisturbed, write_spec
from support.waiting import wait_until

# Counts to a number, and only saves when it is told to stop.
PROGRAM = """
import pathlib, sys, time
import bonfire
saved = bonfire.resume
count = int(saved.read_text()) if saved else 0
while count < int(sys.argv[1]):
    count += 1
    bonfire.log(step=count, count=count)
    if bonfire.should_stop():
        pathlib.Path("count").write_text(str(count))
        bonfire.save("count", step=count)
        break
    time.sleep(0.1)
"""


class Slurm:
    def jobs(self):
        lines = output("squeue", "--noheader", "--format=%j|%N").splitlines()
        jobs = {name: node or None for name, node in (line.split("|") for line in lines)}
        assert len(jobs) == len(lines)
        return jobs

    def cancel(self, name):
        output("scancel", f"--name={name}")


@pytest.fixture
def slurm():
    yield Slurm()
    output("scancel", "--me")
    wait_until(lambda: not Slurm().jobs(), 120)


@contextmanager
def limit(name, value):
    def change(value):
        output("sacctmgr", "--immediate", "modify", "qos", "normal", "set", f"{name}={value}")

    change(value)
    try:
        yield
    finally:
        change(-1)


@contextmanager
def controller_away():
    output("scontrol", "shutdown", "slurmctld")
    wait_until(lambda: subprocess.run(["pgrep", "-x", "-r", "RSD", "slurmctld"]).returncode, 120)
    try:
        yield
    finally:
        subprocess.run(["/usr/sbin/slurmctld"], check=True)


@contextmanager
def running(folder, spec, **variables):
    """`run --pool`, and a function that waits until it has printed a text."""
    command, log = [BONFIRE, "run", write_spec(folder, spec), "--pool", "pool.toml"], folder / "run.log"
    with log.open("w") as file:
        process = subprocess.Popen(command, cwd=folder, env=os.environ | variables, stdout=file, stderr=file)

    def shows(text):
        wait_until(lambda: text in log.read_text() or process.poll() is not None, 120)
        assert process.poll() is None, log.read_text()

    try:
        yield shows
        assert process.wait(120) == 0, log.read_text()
    finally:
        process.kill()


def pool(options, more="", idle="5s"):
    return f'[[pools]]\nname = "p"\nkind = "slurm"\nmax = 4\nidle = "{idle}"\noptions = {json.dumps(options)}\n{more}'


def counting(folder, until):
    (folder / "project").mkdir(exist_ok=True)
    (folder / "project" / "count.py").write_text(PROGRAM)
    return f"command: [python3, count.py, '{until}']\nretry: {{ attempts: 1, lost: 0 }}\n"


def test_a_disturbed_sweep_ends_with_the_same_weights(tmp_path, slurm):
    spec, expected = undisturbed(tmp_path, seconds=40)
    # The shortest time limit is a minute. Half of it passes before the worker starts.
    with Coordinator(tmp_path, pool(["--cpus-per-task=2", "--time=1"], 'setup = "sleep 25"')) as coordinator:
        disturbed_sweep(coordinator, slurm, spec, expected)


def test_run_gets_gpus_with_the_example_file_and_leaves_no_job(tmp_path, slurm):
    search = """
command: [sh, -c, 'sleep 3; echo "{\\"gpus\\": $(echo $CUDA_VISIBLE_DEVICES | tr , " " | wc -w)}" >> $BONFIRE_METRICS']
resources: { gpu: 1 }
search:
  objective: { metric: gpus, goal: maximize }
  limit: { trials: 6 }
  parameters: { x: { min: 0.0, max: 1.0 } }"""
    run = [BONFIRE, "run", write_spec(tmp_path, search), "--pool", CONFIGS / "slurm/pool.toml"]
    sweep = json.loads(output(*run, "-o", "json", cwd=tmp_path))
    assert [trial["value"] for trial in sweep["trials"]] == [1] * 6
    assert slurm.jobs() == {}
    assert [path.name for path in tmp_path.glob("*") if path.is_file()] == []


def test_run_continues_after_a_kill_and_after_ctrl_c(tmp_path, slurm):
    (tmp_path / "pool.toml").write_text(pool([], idle="5m"))
    run = [BONFIRE, "run", write_spec(tmp_path, counting(tmp_path, 200)), "--pool", "pool.toml"]

    def wait_for_step(process, step):
        def has_step():
            assert process.poll() is None
            found = subprocess.run(
                [BONFIRE, "trial", "metrics", "last", "-o", "json"], cwd=tmp_path, capture_output=True
            )
            return found.returncode == 0 and any(point["step"] >= step for point in json.loads(found.stdout))

        wait_until(lambda: any("submitted" in line or "continues" in line for line in process.stderr), 120)
        wait_until(has_step, 120)

    with subprocess.Popen(run, cwd=tmp_path, stderr=subprocess.PIPE, text=True) as killed:
        wait_for_step(killed, 5)
        killed.kill()
    job = slurm.jobs()
    with subprocess.Popen([*run, "--resume"], cwd=tmp_path, stderr=subprocess.PIPE, text=True) as paused:
        wait_for_step(paused, 80)
        assert slurm.jobs() == job and len(job) == 1
        paused.send_signal(signal.SIGINT)
        assert paused.wait(120) == 1
    assert slurm.jobs() == {}
    output(*run, "--resume", cwd=tmp_path)
    attempts = json.loads(output(BONFIRE, "trial", "why", "last", "-o", "json", cwd=tmp_path))["attempts"]
    assert [attempt["from_step"] >= 80 for attempt in attempts] == [False, True], attempts
    assert slurm.jobs() == {}


def test_a_job_is_replaced_under_a_limit_on_submitted_jobs(tmp_path, slurm):
    (tmp_path / "pool.toml").write_text(pool([], idle="5m"))
    spec = f"""
command:
  - sh
  - -c
  - 'cd {tmp_path}; touch begun; until [ -e go ]; do sleep 0.1; done; echo "{{\\"y\\": 1}}" >> $BONFIRE_METRICS'
search:
  objective: {{ metric: y, goal: maximize }}
  limit: {{ trials: 4 }}
  parameters: {{ x: {{ min: 0.0, max: 1.0 }} }}"""
    # None of these may change what the pool's commands do.
    variables = {"SCANCEL_PARTITION": "other", "SBATCH_WAIT": "1", "SBATCH_ARRAY_INX": "1-3"}
    with limit("MaxSubmitJobsPerUser", 1), running(tmp_path, spec, **variables):
        wait_until((tmp_path / "begun").exists, 120)
        status = [BONFIRE, "fleet", "status", "--data", str(tmp_path / "bonfire-data")]
        wait_until(lambda: "QOSMaxSubmitJobPerUserLimit" in output(*status), 120)
        [first] = slurm.jobs()
        slurm.cancel(first)
        wait_until(lambda: set(slurm.jobs()) - {first}, 120)
        (tmp_path / "go").touch()
    assert slurm.jobs() == {}


def test_run_waits_for_a_controller_that_is_away(tmp_path, slurm):
    (tmp_path / "pool.toml").write_text(pool([]))
    with ExitStack() as stack, controller_away():
        stack.enter_context(running(tmp_path, "command: ['true']"))("Unable to contact slurm controller")
    assert slurm.jobs() == {}


@pytest.mark.parametrize(
    ("options", "more", "message"),
    [
        (["--partition=nowhere"], "", "Invalid partition name"),
        ([], 'setup = "module load cuda"', "module: command not found"),
        (["--nodes=2"], "", "each job of a pool has one node"),
        ([], "offers = { gpus = 1 }", "no worker has a GPU"),
    ],
)
def test_run_says_why_jobs_bring_no_worker(tmp_path, slurm, options, more, message):
    (tmp_path / "pool.toml").write_text(pool(options, more))
    spec = write_spec(tmp_path, "command: ['true']\n" + ("resources: { gpu: 1 }" if "gpus" in more else ""))
    done = subprocess.run([BONFIRE, "run", spec, "--pool", "pool.toml"], cwd=tmp_path, capture_output=True, text=True)
    assert done.returncode == 1 and message in done.stderr.partition("error: ")[2], done.stderr
    assert slurm.jobs() == {}


@pytest.mark.parametrize(("option", "reason"), [("--nodes=9", "PartitionConfig"), ("--time=9-0", "PartitionTimeLimit")])
def test_the_reason_of_a_job_that_waits_is_passed_on(tmp_path, slurm, option, reason):
    with Coordinator(tmp_path, pool([option])) as coordinator:
        coordinator.submit("command: ['true']")
        coordinator.wait_for_reason(f"1 job waiting ({reason})")
        coordinator.run("sweep", "cancel", "last")
        wait_until(lambda: not slurm.jobs(), 120)


def test_a_group_gets_all_its_members(tmp_path, slurm):
    with Coordinator(tmp_path, pool(["--cpus-per-task=2"], idle="2s")) as coordinator:
        output("sbatch", "--nodes=2", "--exclusive", "--output=/dev/null", "--wrap", "sleep 15")
        coordinator.submit("command: [sh, -c, 'test $WORLD_SIZE = 4']\nresources: { workers: 4 }")
        wait_until(lambda: len(coordinator.json("fleet", "list")) == 2, 120)
        early = {worker["worker"] for worker in coordinator.json("fleet", "list")}
        coordinator.completed()
        log = (tmp_path / "coordinator.log").read_text()
        assert log.count("asking for a worker") == 4 and all(name in log for name in early), log


@pytest.mark.parametrize("end", ["time limit", "scancel"])
def test_the_job_script_saves_when_slurm_signals_all_processes(tmp_path, slurm, end):
    with Coordinator(tmp_path, "") as coordinator:
        environment = {
            **os.environ,
            "PATH": f"{Path(BONFIRE).parent}:{os.environ['PATH']}",
            "BONFIRE_COORDINATOR": f"127.0.0.1:{coordinator.port}",
            "BONFIRE_TOKEN_FILE": "data/worker-token",
        }
        sbatch = ["sbatch", "--parsable", "--mem=1000", CONFIGS / "slurm/workers.sbatch"]
        job = output(*sbatch, cwd=tmp_path, env=environment).strip()
        wait_until(lambda: len(coordinator.json("fleet", "list")) == 4, 120)
        assert {(w["slots"], w["memory"] >> 20) for w in coordinator.json("fleet", "list")} == {(1, 1000)}
        coordinator.submit(counting(tmp_path, 100_000))
        wait_until(lambda: coordinator.busy_workers() and coordinator.json("trial", "metrics", "last"), 120)
        if end == "scancel":
            output("scancel", job)
        else:
            output("scontrol", "update", f"JobId={job}", "EndTime=now+2")
        wait_until(lambda: not slurm.jobs() and not coordinator.busy_workers(), 120)
        why = coordinator.json("trial", "why", "last")
        assert why["state"] == "pending" and why["attempts"][0]["end"] == "saved and yielded its slot", why
        assert coordinator.json("trial", "show", "last")["checkpoints"]
