"""`-o jsonl` and specs from standard input, and the Python module, which uses both."""

import importlib
import json
import os
import signal
import subprocess
from pathlib import Path

import pytest

from support.paths import BONFIRE, MODULE

HEAD = "kind: sweep\nversion: 1\nname: a\n"
GRID = {"goal": "minimize", "sampler": "grid"}


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    (tmp_path / "project").mkdir()
    monkeypatch.chdir(tmp_path / "project")


@pytest.fixture
def bonfire(monkeypatch):
    monkeypatch.setenv("PATH", str(Path(BONFIRE).parent), prepend=os.pathsep)
    monkeypatch.syspath_prepend(MODULE)
    return importlib.import_module("bonfire")


def command(*arguments, stdin="", **variables):
    environment = {**os.environ, **variables}
    return subprocess.run([BONFIRE, *arguments], input=stdin, env=environment, capture_output=True, text=True)


def lines(*arguments, code=0, **options):
    """The messages of a command by their kind. Each line must be JSON."""
    done = command(*arguments, "-o", "jsonl", **options)
    assert (done.returncode, done.stderr) == (code, ""), done.stdout
    kinds = {}
    for message in map(json.loads, done.stdout.splitlines()):
        kinds.setdefault(message["kind"], []).append(message)
    return kinds


def test_a_run_from_standard_input_says_everything_as_json():
    Path("train.sh").write_text("""echo 'at postgres://ann:TOP@db/shop'; echo '{"loss": 3}' >> $BONFIRE_METRICS""")
    spec = HEAD + "command: [sh, train.sh]\nresources: { gpu_numbers: true }"
    run = lines("run", "-", stdin=spec, BONFIRE_LOG="bonfire=info")
    (submitted,), (warning,), (result,) = run["submitted"], run["warning"], run["result"]
    name = submitted["sweep"]
    assert list(run).index("submitted") < list(run).index("progress")
    assert "resources.gpu_numbers: only has an effect" in warning["text"]
    assert {"kind": "trial_log", "trial": f"{name}/0", "text": "at postgres://ann:***@db/shop"} in run["trial_log"]
    assert any(log["level"] == "info" and name in log["text"] for log in run["log"])
    last = run["progress"][-1]
    assert (last["sweep"], last["state"], last["counts"], last["limit"]) == (name, "completed", {"completed": 1}, 1)
    assert result["document"] == json.loads(command("sweep", "show", name, "-o", "json").stdout)

    watch = lines("sweep", "watch", "last")
    assert watch["progress"][0]["sweep"] == name and watch["result"] == [result]
    assert lines("run", "-", "--resume", "--quiet", stdin=spec) == {"warning": [warning], "result": [result]}

    # Results that come in parts, and those that have no document.
    parts = [part["document"] for part in lines("trial", "metrics", "last/0", "--key", "loss")["result"]]
    assert [point["value"] for part in parts for point in part] == [3]
    followed = [part["document"] for part in lines("trial", "logs", "last/0", "--follow")["result"]]
    assert followed == lines("trial", "logs", "last/0")["result"][0]["document"]
    assert lines("completions", "bash")["result"][0]["text"] == command("completions", "bash").stdout


def test_errors_have_their_parts_in_fields():
    (error,) = lines("run", "-", "--set", "train.epochs=x", stdin=HEAD + "command: [ls]\ncomand: 1", code=2)["error"]
    assert (error["text"], error["exit_code"]) == ("2 problems in <stdin>", 2)
    places = {(problem["key"], problem["line"], problem["column"]) for problem in error["problems"]}
    assert places == {("train.epochs", None, None), ("comand", 5, 1)} and "<stdin>:5:1: comand" in error["details"]
    (error,) = lines("sweep", "list", code=3)["error"]
    assert "bonfire run SPEC" in error["hint"] and error["hint"] not in error["text"]
    (error,) = lines("run", "a.yaml", "postgres://ann:TOP@db/shop", code=2)["error"]
    assert error["text"].startswith("unexpected argument 'postgres://ann:***@db/shop'")


def test_other_commands_read_standard_input():
    Path("rows.csv").write_text("x,name,y\n" + "".join(f"{i % 7},n{i},{i % 2}\n" for i in range(40)))
    spec = HEAD + "task: classification\nmodel: { kind: linear }\ndata: { dataset: rows.csv, label: y }"
    done = command("validate", "-", stdin=spec)
    kinds = lines("validate", "-", stdin=spec)
    printed = [f"note: {notice['text']}" for notice in kinds["notice"]] + [note["text"] for note in kinds["note"]]
    assert (done.stdout, done.stderr.splitlines()) == ("<stdin> is valid\n", printed)
    assert command("sweep", "preview", "-", stdin=spec).returncode == 0
    first, second = (lines("apply", "-", stdin=spec)["result"][0]["document"]["sweep"] for _ in range(2))
    assert first == second
    lines("apply", "-", stdin="kind: dataset\nname: d\nsource: { url: rows.csv }")
    for stdin in ("", "#" * (20 << 20)):
        done = command("run", "-", stdin=stdin)
        assert done.returncode == 2 and "in <stdin>" in done.stderr


def test_a_paused_sweep_from_standard_input_is_resumed_by_its_name():
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen([BONFIRE, "run", "-", "-o", "jsonl"], **pipes) as run:
        with run.stdin:
            run.stdin.write(HEAD + "command: [sleep, '600']")
        messages = map(json.loads, run.stdout)
        name = next(message["sweep"] for message in messages if message["kind"] == "submitted")
        run.send_signal(signal.SIGTERM)
        hints = [message["text"] for message in messages if message["kind"] == "hint"]
    assert hints == [f"{name} is paused; resume it with: bonfire sweep resume {name}"]


def test_tune_shows_each_warning_once_and_no_advice_about_commands(bonfire, capsys):
    def tune(trials, **options):
        spec, goal = {"resources.gpu_numbers": True}, {"valid.accuracy": "minimize"}
        sweep = bonfire.tune(
            lambda x: x, {"x": bonfire.Range(0.0, 1.0)}, goal=goal, trials=trials, spec=spec, **options
        )
        return sweep.name, capsys.readouterr().err

    name, printed = tune(2, quiet=True)
    goal, numbers = printed.splitlines()
    assert goal.startswith("warning: search.objective.goal: ")
    assert numbers.startswith("warning: resources.gpu_numbers: only has an effect")
    # Lower limits cannot continue the sweep.
    other, printed = tune(1)
    assert other != name and printed.count(numbers) == 1 and f"{other} is submitted" in printed
    assert "--resume" not in printed and printed.endswith(", completed\n")


def test_a_quiet_run_shows_only_warnings(bonfire, capsys):
    Path("prod.env").touch()
    bonfire.run({"kind": "sweep", "version": 1, "name": "a", "command": ["true"]}, quiet=True)
    [warning] = capsys.readouterr().err.splitlines()
    assert warning.startswith("warning: not uploaded") and "prod.env" in warning
