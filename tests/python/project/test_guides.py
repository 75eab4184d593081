"""Follows the README and the guides. support/pages.py says how; searches get fewer trials than on the pages."""

import csv
import json
import re
import shlex
import shutil
import signal
import sys
from pathlib import Path

import pytest

from support import needs
from support.mlflow_servers import OFFLINE, server_python
from support.pages import BLOCK, match_output, reading
from support.paths import ROOT
from support.waiting import wait_until

GUIDES = ROOT / "docs/guides"


@pytest.fixture
def reader(tmp_path):
    with reading(tmp_path, Path(sys.executable).parent) as reader:
        yield reader


@pytest.fixture
def with_pytorch(tmp_path):
    with reading(tmp_path, needs.torch_python().parent) as reader:
        yield reader


def document(reader, command, machine=""):
    return json.loads(reader.run(f"bonfire {command} -o json --quiet", machine))


def stop(process, how=signal.SIGINT):
    process.send_signal(how)
    return process.wait(120)


def holding(file, condition=""):
    """A line for the loop of a script. It waits after the third epoch, as long as this file exists."""
    exists = f"__import__('os').path.exists({str(file)!r})"
    return f"    while epoch == 3 and {exists}{condition}: __import__('time').sleep(0.05)\n"


def saved_epochs(reader, sweep):
    """The latest epoch of each trial that has a checkpoint."""
    saved = sorted(document(reader, f"checkpoint list {sweep}"), key=lambda checkpoint: checkpoint["epoch"])
    return {checkpoint["trial"]: checkpoint["epoch"] for checkpoint in saved}


def submitted(process):
    def name():
        return re.search(r"(\S+) is submitted", process.log.read_text())

    return wait_until(name, process=process, details=process.log.read_text)[1]


def test_the_readme_trains_on_two_workers_and_has_the_same_weights_after_a_kill(reader):
    changes = {"/tmp/": "", "configs/data/digits.csv": f"{ROOT}/configs/data/digits.csv", "epochs: 300": "epochs: 50"}
    changes["--epochs 400"] = "--epochs 55"
    changes["bonfire-data/worker-token"] = "../laptop/bonfire-data/worker-token"
    reader.open("README.md", changes)
    reader.follow(until="sweep watch")
    wait_until(lambda: saved_epochs(reader, "last"))
    stop(reader.servers["third"], signal.SIGKILL)
    reader.start(reader.servers["third"].command.line, "third")
    reader.follow(until="trial resume")
    starts = [document(reader, f"trial show last/{number}")["attempt_history"] for number in range(3)]
    assert any(len(history) > 1 for history in starts)
    reader.follow(until="search.py")
    wait_until(lambda: max(saved_epochs(reader, "last").values()) == 55)


@pytest.mark.slow
def test_a_script_is_tuned_here_and_on_a_fleet_that_loses_a_worker(with_pytorch, tmp_path):
    reader, hold = with_pytorch, tmp_path / "hold"
    last_line = 'val_loss {loss:.6f}")\n'
    changes = {last_line: last_line + holding(hold), "=6\ntrain-w3z": "=1\ntrain-w3z"}
    reader.open("docs/guides/script.md", changes)
    reader.follow()
    [undisturbed] = document(reader, "trial list last")

    shutil.copy(reader.path("train.py"), reader.path(machine="first"))
    shutil.copy(reader.path("tune.yaml"), reader.path(machine="first"))
    reader.home = "first"
    reader.open("docs/guides/fleet.md", {" --name": " --slots 1 --name"})
    reader.follow(until="token create")
    wait_until(lambda: len(document(reader, "fleet list")) == 2)
    hold.touch()
    run = reader.start("bonfire run tune.yaml --set search.limit.trials=2")
    sweep = submitted(run)
    wait_until(lambda: len(saved_epochs(reader, sweep)) == 2, process=run, details=run.log.read_text)
    stop(reader.servers["third"], signal.SIGKILL)
    hold.unlink()
    assert run.wait(300) == 0, run.log.read_text()
    reader.run("bonfire checkpoint export best best.pt --best")

    trials = [document(reader, f"trial show {sweep}/{number}") for number in range(2)]
    [(lost, continued)] = [trial["attempt_history"] for trial in trials if trial["attempts"] > 1]
    assert lost["worker"].startswith("third") and continued["worker"].startswith("second")
    assert continued["from_step"] > 0
    assert trials[0]["value"] == undisturbed["value"]
    assert reader.path("best.pt").stat().st_size > 1000


@pytest.mark.slow
def test_a_hydra_project_gets_its_overrides(with_pytorch):
    reader = with_pytorch
    reader.open("docs/guides/hydra.md", {"0.01, 0.1]": "0.1]"})
    reader.follow()
    [narrow, _] = document(reader, "trial list last")
    by_hand = reader.run("python3 train.py optimizer.lr=0.1 model.width=16")
    assert narrow["value"] == min(map(float, re.findall(r"val_loss (\S+)", by_hand)))


TINY_MODEL = """
import sys, transformers as t
t.ByT5Tokenizer().save_pretrained(sys.argv[1])
shape = dict(vocab_size=384, hidden_size=16, intermediate_size=16, num_hidden_layers=1, num_attention_heads=2)
t.LlamaForCausalLM(t.LlamaConfig(**shape)).save_pretrained(sys.argv[1])
"""


@pytest.mark.slow
def test_a_script_with_peft_leaves_the_adapters_of_its_best_value(with_pytorch, tmp_path):
    reader, tiny = with_pytorch, tmp_path / "tiny"
    reader.run(f"python3 -c {shlex.quote(TINY_MODEL)} {tiny}")
    reader.open("docs/guides/peft.md", {"HuggingFaceTB/SmolLM2-135M-Instruct": str(tiny), "1e-3, 3e-3]": "3e-3]"})
    reader.follow()
    history = json.loads(reader.path("adapter/trainer_state.json").read_text())["log_history"]
    assert history[-1]["eval_loss"] == pytest.approx(document(reader, "trial show best")["value"], rel=1e-3)
    assert reader.path("adapter/adapter_model.safetensors").exists()


def test_a_search_is_widened_and_its_winner_confirmed(reader):
    shutil.copy(ROOT / "configs/data/digits.csv", reader.path())
    # `importance` needs 16 trials. With one at a time, the search is the same in each run.
    changes = {"trials: 20": "parallel: 1, trials: 16", "trials=30": "trials=20", "epochs: 12": "epochs: 3"}
    reader.open("docs/guides/search.md", changes)
    importance = reader.follow(until="sweep edit")
    assert importance.index("optimizer.lr") < min(importance.index("model.dropout"), importance.index("model.hidden"))
    reader.follow()
    assert document(reader, "trial show best")["parameters"]["optimizer.lr"] > 3e-3


def test_variants_are_tuned_compared_and_reported(reader):
    shutil.copy(ROOT / "configs/data/digits.csv", reader.path())
    reader.open("docs/guides/compare.md", {"trials: 6": "parallel: 1, trials: 2", "epochs: 10": "epochs: 3"})
    reader.follow()
    assert len(document(reader, "sweep list")) == 4
    assert reader.path("report.html").read_text().count("<td>digits-") == 2 * 4


def test_a_transformer_has_the_same_weights_on_one_worker_and_on_two_machines(reader):
    reader.path("moby_dick.txt").write_text((ROOT / "configs/data/moby_dick.txt").read_text()[:3000])
    reader.open("docs/guides/distributed.md", {"width: 128": "width: 32"})
    reader.follow(until="resources.slots")
    on_the_fleet, reader.steps = reader.steps, []

    reader.open("docs/guides/fleet.md", {" --name": " --slots 2 --name"})
    reader.follow(until="fleet list")
    wait_until(lambda: len(document(reader, "fleet list")) == 2)
    reader.steps = on_the_fleet
    reader.follow()
    reader.run("bonfire checkpoint export last/0 fleet.safetensors && cmp one.safetensors fleet.safetensors")


def test_a_model_is_trained_longer_forked_moved_and_started_on_new_rows(reader):
    shutil.copy(ROOT / "configs/data/digits.csv", reader.path())
    reader.open("docs/guides/resume.md")
    reader.follow()
    assert "mlp" in document(reader, "trial show last")["provenance"]["source"]["started from"]


@pytest.mark.slow
def test_results_are_read_and_sent_to_other_trackers(reader):
    shutil.copy(ROOT / "configs/data/digits.csv", reader.path())
    reader.open("docs/guides/results.md")
    variables = " ".join(f"{name}={value}" for name, value in OFFLINE.items())
    server = reader.start(f"{variables} {server_python()} -m mlflow server --port 5000 --workers 1", "first")
    reader.follow(until="--mlflow")
    wait_until(lambda: "startup complete" in server.log.read_text(), process=server, details=server.log.read_text)
    reader.follow()

    assert document(reader, "sweep show last")["mlflow"]["complete"]
    assert len(list(reader.path("logs").iterdir())) == 3


def test_the_readme_tunes_a_function(reader):
    reader.open("README.md")
    reader.steps = reader.steps[-2:]
    assert abs(float(re.search(r"'x': ([\d.]+)", reader.follow())[1]) - 2) < 0.2


@pytest.mark.slow
def test_a_pytorch_script_is_paused_and_continued(with_pytorch, tmp_path):
    reader, hold = with_pytorch, tmp_path / "hold"
    shutil.copytree(ROOT / "examples/pytorch", reader.path(), dirs_exist_ok=True)
    script, check = reader.path("train.py"), "    if bonfire.should_stop():\n"
    script.write_text(script.read_text().replace(check, holding(hold, " and not bonfire.should_stop()") + check))
    reader.open(
        "docs/guides/pytorch.md",
        {"run tune.yaml --set search.limit.trials=9": "run tune.yaml --set search.limit.trials=1"},
    )
    reader.follow(until="bonfire run")
    hold.touch()
    run = reader.begin()
    sweep = submitted(run)
    wait_until(lambda: saved_epochs(reader, sweep) == {f"{sweep}/0": 3}, process=run, details=run.log.read_text)
    run.send_signal(signal.SIGINT)
    assert "--resume" in reader.finish(run, code=1)
    hold.unlink()
    reader.follow()
    trial = document(reader, "trial show best")
    assert ([attempt["from_step"] for attempt in trial["attempt_history"]], trial["epochs"]) == ([0, 3], 27)


@pytest.mark.slow
def test_two_processes_train_on_streamed_photographs(with_pytorch):
    reader = with_pytorch
    shutil.copytree(ROOT / "examples/large-dataset", reader.path(), dirs_exist_ok=True)
    reader.open("docs/guides/multi-gpu.md")
    reader.follow()
    # Guessing gives a third.
    assert document(reader, "trial show best")["value"] > 0.8
    assert document(reader, "sweep show last").get("warnings", []) == []


def test_a_burn_project_has_the_same_weights_by_hand_and_on_two_machines(reader):
    def checksum(output):
        return re.search(r"checksum of the weights: (\d+)", output)[1]

    reader.home = "first"
    spec = (ROOT / "examples/burn/tune.yaml").read_text()
    spec = spec.replace("trials: 12", "trials: 3").replace("min: 1,", "min: 3,")
    # An optimised build of burn would take too long, so this has the tests' binary, and few images.
    spec = re.sub("cargo build.*", f"install -D {needs.rust_programs()}/learner target/release/learner", spec)
    reader.path("tune.yaml").write_text(spec + "    images: { values: [40] }\n    model.channels: { values: [2] }\n")
    reader.open("docs/guides/burn.md")
    alone = checksum(reader.follow(until="trial show"))
    assert checksum(reader.follow(until="coordinator")) == alone and reader.path("best/model.bpk").exists()
    reader.follow()
    assert checksum(reader.run("bonfire trial logs best")) == alone


def test_the_notebook_loads_its_best_model(reader):
    reader.open("docs/guides/notebook.md", {"trials=24": "trials=3"})
    cells = [block["text"] for block in reader.blocks if block["language"] == "python"]
    check = "assert model.score(x_valid, y_valid) == sweep.best['value'] and len(trials) == 3 and len(curves) > 9"
    reader.path("cells.py").write_text("\n".join([*cells, check]))
    printed = reader.run("python3 cells.py")
    shown = [
        line.strip() for block in reader.blocks if block["language"] == "text" for line in block["text"].splitlines()
    ]
    assert match_output(shown, printed) is not None, printed


def test_the_examples_of_tune_run_one_after_another(reader):
    reader.open("docs/reference/python.md")
    reader.path("cells.py").write_text("\n".join(block["text"] for block in reader.blocks))
    printed = reader.run("python3 cells.py")
    assert re.findall("warning: ([^,]*)", printed) == ["each trial changes its own copy of results"], printed
    assert len(document(reader, "sweep list")) == 6  # two of the eight calls continue the first sweep


def customers(numbers):
    """Most of those who have not logged in for 55 days leave, and get a refund."""
    for i in numbers:
        logins, days = i * 11 % 31, i * 37 % 59
        refund, label = (5 + i % 20, "yes") if days >= 55 and i % 5 else (0, "no")
        date, plan = f"2025-{1 + i // 125:02}-{1 + i % 125 // 5:02}", ["basic", "plus", "pro"][i % 3]
        yield f"C{10_000 + i},{date},{plan},{logins},{days},{refund},{label}"


def test_a_table_with_a_leak_leads_to_predictions_and_to_a_deployment(reader):
    reader.open("docs/guides/table.md")
    header, new = reader.block("csv").splitlines()[0], list(customers(range(1000, 1300)))
    reader.path("customers.csv").write_text("\n".join([header, *customers(range(1000))]))
    # Neither the refund nor the label is known yet.
    reader.path("new.csv").write_text("\n".join(row.rsplit(",", 2)[0] for row in [header, *new]))
    reader.follow(until="validate")
    spec = reader.path("customers.yaml")
    edited = re.sub(r"(?s)\ndata:\n.*\ntask:", f"\n{reader.block('yaml')}task:", spec.read_text())
    spec.write_text(edited.replace("trials: 40", "trials: 4"))
    assert 'baseline: always predicting "no" has valid.average_precision 0.0' in reader.follow(until="explain")
    explained = reader.follow(until="refit")
    assert explained.index("days_since_login") < min(explained.index("plan"), explained.index("logins"))
    reader.follow()

    predicted = list(csv.DictReader(reader.path("predicted.csv").read_text().splitlines()))
    assert [row["customer_id"] for row in predicted] == [row.split(",")[0] for row in new]
    left = {row.split(",")[0] for row in new if row.endswith("yes")}
    named = {row["customer_id"] for row in predicted if row["prediction"] == "yes"}
    assert 2 * len(left & named) / (len(left) + len(named)) > 0.6

    needs.program("curl")
    reader.open("docs/guides/serve.md")
    reader.follow()
    assert re.search(r"^ +2 +production ", reader.run("bonfire model show churn"), re.M)


def test_a_fleet_for_a_team_is_backed_up_and_restarted(reader, tmp_path):
    def both_are_ready():
        return [worker["state"] for worker in document(reader, "fleet list")] == ["ready"] * 2

    def values(sweep):
        return {trial["parameters"]["x"]: trial["value"] for trial in sweep["trials"] if trial["value"] is not None}

    changes = {"submit digits.yaml": "submit digits.yaml --set search.limit.trials=6", " --name": " --slots 1 --name"}
    reader.open("docs/guides/fleet.md", changes)
    reader.open("docs/guides/team.md")
    reader.follow(until="fleet list")
    wait_until(lambda: len(document(reader, "fleet list")) == 2)
    reader.follow()
    digits = document(reader, "sweep show last")
    starts = [document(reader, f"trial show last/{number}")["attempt_history"][0] for number in range(2)]
    assert {start["worker"] for start in starts} == {"second", "third"}
    assert digits["best"]["value"] > 0.95

    reader.open("docs/guides/backups.md", {" --name": " --slots 1 --name"})
    coordinator = reader.servers["first"]
    reader.follow(until="--listen")
    assert (stop(reader.servers["first"]), stop(coordinator)) == (0, 0)
    reader.follow(until="fleet close")
    wait_until(both_are_ready)
    reader.follow(until="bonfire worker")
    assert stop(reader.servers["second"]) == 0
    reader.follow()

    # What the README says of Ctrl-C also holds on a fleet whose coordinator crashes meanwhile.
    # Two trials end, two wait before their last epoch, and two have not begun.
    # A printed epoch counts as soon as the next is printed, and else only after 5 s.
    # The quotes keep the file from counting as data of the sweep.
    script = f"echo 1 $0; echo 2 $0; until [ $0 -le 2 ] || [ -e {tmp_path}/g'o' ]; do sleep 0.1; done; echo 3 $0.5"
    spec = {
        "kind": "sweep",
        "version": 1,
        "name": "waits",
        "command": ["sh", "-c", script, "{x}"],
        "files": ["waits.yaml"],
        "metrics": {"epoch": r"^(\d) ", "score": r"^\d (\S+)"},
        "search": {
            "objective": {"metric": "score", "goal": "maximize"},
            "sampler": {"kind": "grid"},
            "parameters": {"x": {"values": [1, 2, 3, 4, 5, 6]}},
        },
    }
    reader.home = "first"
    reader.path("waits.yaml").write_text(json.dumps(spec))
    wait_until(both_are_ready)
    run = reader.start("bonfire run waits.yaml")
    sweep = submitted(run)
    wait_until(lambda: len(values(document(reader, "sweep show last"))) == 4, process=run, details=run.log.read_text)
    assert stop(run) == 1 and "--resume" in run.log.read_text()
    paused = document(reader, "sweep show last")
    assert (paused["state"], values(paused)) == ("paused", {1: 1.5, 2: 2.5, 3: 3, 4: 4})
    stop(reader.servers["first"], signal.SIGKILL)
    again = reader.start("bonfire coordinator --listen 0.0.0.0", "first")
    wait_until(lambda: "join " in again.log.read_text(), process=again, details=again.log.read_text)
    (tmp_path / "go").touch()
    assert f"{sweep} completed" in reader.run("bonfire run waits.yaml --resume")
    done = document(reader, "sweep show last")
    assert (done["sweep"], done["state"], len(done["trials"])) == (paused["sweep"], "completed", 6)
    assert values(done) == {x: x + 0.5 for x in range(1, 7)} and done["best"]["value"] == 6.5
    ended = [trial for trial in paused["trials"] if trial["state"] == "completed"]
    # Only their places have changed.
    unplaced = [trial | {"place": None} for trial in done["trials"]]
    assert len(ended) == 2 and all(trial | {"place": None} in unplaced for trial in ended)
    assert {trial["worker"] for trial in done["trials"]} == {"second", "third"}
    assert document(reader, f"sweep show {digits['sweep']}")["trials"] == digits["trials"]


def test_a_pipeline_runs_on_one_machine_and_is_resumed(reader):
    reader.open(
        "docs/guides/pipeline.md", {"examples/pipeline/pipeline.yaml": f"{ROOT}/examples/pipeline/pipeline.yaml"}
    )
    reader.follow()
    assert len(document(reader, "trial list tune")) == 8


def test_a_sweep_is_submitted_with_curl_and_from_standard_input(reader):
    needs.program("curl")
    reader.open("docs/guides/automation.md")
    result = json.loads(reader.follow().splitlines()[-1])
    assert (result["kind"], result["document"]["best"]["parameters"]) == ("result", {"x": 2})


@pytest.mark.parametrize(
    ("page", "language", "file"),
    [
        ("pytorch.md", "python", "examples/pytorch/train.py"),
        ("pytorch.md", "yaml", "examples/pytorch/tune.yaml"),
        ("multi-gpu.md", "python", "examples/large-dataset/train.py"),
        ("multi-gpu.md", "yaml", "examples/large-dataset/train.yaml"),
        ("burn.md", "rust", "examples/burn/src/bin/learner.rs"),
        ("burn.md", "rust", "examples/burn/src/bin/own-loop.rs"),
        ("burn.md", "yaml", "examples/burn/tune.yaml"),
        ("pipeline.md", "yaml", "examples/pipeline/pipeline.yaml"),
        ("slurm.md", "toml", "configs/slurm/pool.toml"),
    ],
)
def test_an_excerpt_has_lines_of_its_file_in_their_order(page, language, file):
    blocks = [block["text"] for block in BLOCK.finditer((GUIDES / page).read_text()) if block["language"] == language]
    [excerpt] = [text for text in blocks if ("OwnLoop" in text) == ("own-loop" in file)]
    lines = iter((ROOT / file).read_text().splitlines())
    assert [line for line in excerpt.splitlines() if line.strip(" .") and line not in lines] == []


def test_an_output_may_differ_only_in_what_varies():
    shown = ["wave-k2f completed (all 6 trials ended): 6 trials, 43 s", "1  wave-k2f/5  0.25  completed  …"]
    printed = "wave-0aa completed (all 2 trials ended): 2 trials, 1 m 03 s\n 2 wave-0aa/10 1e-05 pruned  relu\n"
    assert match_output(shown, printed) == {"wave-k2f": "wave-0aa"}
    assert match_output(shown, printed.replace("completed", "failed")) is None
    assert match_output(shown, printed.replace("1e-05", "-")) is None
