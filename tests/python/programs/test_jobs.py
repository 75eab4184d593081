"""Commands that run without a spec, and grids without an objective."""

import json
import random
import subprocess
import sys

from support.coordinators import coordinators
from support.own_checkpoints import commands_in, write_spec
from support.paths import BONFIRE
from support.waiting import wait_until

ARGUMENTS = "import json, sys; json.dump(sys.argv[2:], open(sys.argv[1], 'w')); print('has run'); sys.exit(37)"


def run(folder, *arguments):
    return subprocess.run([BONFIRE, *arguments], cwd=folder, capture_output=True, text=True)


def test_a_command_gets_its_arguments_and_gives_its_exit_code_as_by_hand(tmp_path):
    chance = random.Random(1)
    parts = [
        "{",
        "}",
        "{lr}",
        "{*}",
        "{resume}",
        "{a?--b}",
        "--gpu",
        "1e-3",
        "true",
        " ",
        "$HOME",
        '"',
        "\\",
        "é",
        "\n",
    ]
    words = ["", "010", "null", *parts, *("".join(chance.choices(parts, k=4)) for _ in range(200))]
    (tmp_path / "train.py").write_text(ARGUMENTS)
    by_hand = subprocess.run([sys.executable, "train.py", "by-hand.json", *words], cwd=tmp_path, capture_output=True)
    done = run(tmp_path, "run", "--", sys.executable, "train.py", str(tmp_path / "job.json"), *words)
    assert done.returncode == by_hand.returncode == 37, done.stderr
    assert (tmp_path / "job.json").read_text() == (tmp_path / "by-hand.json").read_text()
    assert "has run" in done.stderr and done.stdout.startswith("train-")


def test_all_of_a_long_output_is_shown(tmp_path):
    done = run(tmp_path, "run", "--", "seq", "50000")
    assert [int(line) for line in done.stderr.splitlines() if line.isdigit()] == list(range(1, 50_001))


def test_the_output_goes_on_after_a_restart_of_the_coordinator(tmp_path):
    (project := tmp_path / "project").mkdir()
    output, go = tmp_path / "output", tmp_path / "go"
    script = f"echo 1; until [ -e {go} ]; do sleep 0.1; done; echo 2; exit 5"
    with coordinators(tmp_path, count=1) as one, output.open("w") as file:
        one.worker("worker")
        wait_until(lambda: json.loads(one.run("fleet", "status", "-o", "json"))["workers"])
        job = subprocess.Popen([*one.command("run"), "--", "sh", "-c", script], cwd=project, stderr=file)
        one.others.append(job)
        wait_until(lambda: "1" in output.read_text().splitlines(), process=job)
        one.kill(one.ports[0])
        wait_until(lambda: "reconnect" in output.read_text(), process=job)
        one.start(one.ports[0])
        go.touch()
        assert job.wait(120) == 5
    assert [line for line in output.read_text().splitlines() if line.isdigit()] == ["1", "2"]


def test_a_single_word_is_a_spec_or_a_program(tmp_path):
    bonfire = commands_in(tmp_path)
    write_spec(tmp_path, command=["true"])
    (tmp_path / "plain").write_text((tmp_path / "tune.yaml").read_text())
    (tmp_path / "start.sh").write_text("#!/bin/sh\n")
    (tmp_path / "start.sh").chmod(0o755)
    names = [bonfire("sweep", "submit", "--", word) for word in ("tune.yaml", "plain", "./start.sh", "true")]
    assert [name.split("-")[0] for name in names] == ["test", "test", "start", "true"]
    assert run(tmp_path, "run", "--", "missing.yaml").returncode == 2
    done = run(tmp_path, "run", "--gpu", "64", "--", "true")
    assert done.returncode == 2 and "GPU" in done.stderr, done.stderr


def test_a_grid_without_an_objective_runs_each_point_and_fails_if_one_does(tmp_path):
    search = {"sampler": {"kind": "grid"}, "parameters": {"shard": {"values": [0, 1, 2]}}}
    script = f'touch {tmp_path}/shard-$0; [ "$0" != "$FAILS" ]'
    write_spec(tmp_path, command=["sh", "-c", script, "{shard}"], search=search, env={"FAILS": "none"})
    sweep = json.loads(commands_in(tmp_path)("run", "tune.yaml", "-o", "json"))
    assert (sweep["state"], [trial["state"] for trial in sweep["trials"]]) == ("completed", ["completed"] * 3)
    assert sorted(path.name for path in tmp_path.glob("shard-*")) == ["shard-0", "shard-1", "shard-2"]
    done = run(tmp_path, "run", "tune.yaml", "--set", "env.FAILS=1")
    assert done.returncode == 1 and "1 of 3 trials did not succeed" in done.stdout, done.stdout + done.stderr
    many = {**search, "parameters": {"shard": {"values": list(range(10))}}}
    write_spec(tmp_path, command=["sh", "-c", "[ $0 = 9 ]", "{shard}"], search=many)
    states = [trial["state"] for trial in json.loads(run(tmp_path, "run", "tune.yaml", "-o", "json").stdout)["trials"]]
    assert sorted(states) == ["completed"] + ["failed"] * 9
    done = run(tmp_path, "validate", "tune.yaml", "--set", "search.scheduler.kind=median")
    assert done.returncode == 2 and "search.objective" in done.stderr
