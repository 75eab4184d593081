"""How programs count their epochs, and the warnings about searches that cannot be right."""

import json
import subprocess
import sys

import pytest

from outcomes import curve, grid, warnings_of
from support.own_checkpoints import commands_in, write_spec
from support.paths import BONFIRE

PRINTED = {"epoch": r"Epoch (\d+)", "loss": r"loss (\S+)"}
# It continues if it gets a checkpoint. Its loss is lr divided by the number of epochs that it has trained.
FROM_ZERO = """lr=$1; first=0; [ -z "$2" ] || first=$(cat "$2")
for epoch in $(seq $first 3); do
  echo "Epoch $epoch loss $((lr / (epoch + 1)))"; sleep 0.3
  echo $((epoch + 1)) > "$BONFIRE_SAVES/$epoch"
  echo "{\\"epoch\\": $epoch, \\"checkpoint\\": \\"$BONFIRE_SAVES/$epoch\\"}" >> "$BONFIRE_METRICS"
  sleep 0.1; [ ! -e "$BONFIRE_STOP" ] || exit 0
done
"""


def write_paused_sweep(folder, *resume):
    (folder / "train.sh").write_text(FROM_ZERO)
    scheduler = {"kind": "asha", "min": 2, "max": 4, "eta": 2, "pause": True}
    command = ["sh", "train.sh", "{lr}", *resume]
    write_spec(folder, command=command, metrics=PRINTED, search=grid(scheduler, lr=[12, 24]))


def test_epochs_from_zero_are_counted_also_after_a_pause_and_a_fork(tmp_path):
    write_paused_sweep(tmp_path, "{resume}")
    # With two slots, the worse trial may reach the rung first and go on. The fork needs its checkpoint of the rung.
    assert warnings_of(tmp_path, "run", "tune.yaml", "--slots=1") == {}
    best = json.loads(commands_in(tmp_path)("trial", "show", "best", "-o", "json"))
    assert (best["epochs"], best["attempts"]) == (4, 2)
    assert {(one["epoch"], one["value"]) for one in best["checkpoints"]} <= {(1, 12), (2, 6), (3, 4), (4, 3)}
    assert curve(tmp_path, "best") == [(1, 12), (2, 6), (3, 4), (4, 3)]
    warnings = warnings_of(tmp_path, "trial", "fork", "last/1@2", "--set", "lr=120")
    assert curve(tmp_path, "last/2")[2:] == [(3, 40), (4, 30)]
    assert "lr=120" in warnings.pop("learning-rate") and not warnings


def test_a_script_that_ignores_its_checkpoint_gets_a_warning(tmp_path):
    write_paused_sweep(tmp_path)
    assert list(warnings_of(tmp_path, "run", "tune.yaml", "--slots=2")) == ["begins-anew"]


def test_an_evaluation_before_the_training_is_no_epoch_in_later_trials(tmp_path):
    command = ["sh", "-c", "for n in 0 1 2; do echo Epoch $n loss {x}; done"]
    search = {**grid(x=[1, 2]), "limit": {"parallel": 1}}
    write_spec(tmp_path, files=[], command=command, metrics=PRINTED, train={"epochs": 2}, search=search)
    assert list(warnings_of(tmp_path, "run", "tune.yaml", "--slots=1")) == ["untrained-epoch"]
    assert [epoch for epoch, _ in curve(tmp_path, "last/1")] == [0, 1, 2]


@pytest.mark.parametrize(
    ("script", "is_unused"),
    [
        ("print('loss 1')", True),
        ("import bonfire; bonfire.log(loss=bonfire.seed)", True),
        ("import bonfire, time; bonfire.log(loss=1); time.sleep(0.3); bonfire.params['dropout']", False),
        ("from bonfire import params; print('loss', params['dropout'])", False),
        ("import os; open(os.environ['BONFIRE_PARAMS']).read(); print('loss 1')", False),
    ],
)
def test_a_parameter_that_reaches_no_program_gets_a_warning(tmp_path, script, is_unused):
    search = grid(lr=[1], dropout=[0.5], seed=[1])
    write_spec(tmp_path, files=[], command=["python3", "-c", script, "{lr}"], metrics=PRINTED, search=search)
    warnings = warnings_of(tmp_path, "run", "tune.yaml")
    assert list(warnings) == ["unused-parameter"] * is_unused
    assert all("get dropout from" in text for text in warnings.values())


def test_an_option_that_can_lose_its_value_is_refused(tmp_path):
    search = grid(kind=["sgd", "adam"])
    search["parameters"]["m"] = {"values": [1], "when": {"kind": ["sgd"]}}
    write_spec(tmp_path, files=[], command=["echo", "loss 1", "--m", "{m}"], metrics=PRINTED, search=search)
    for command in ("validate", "run"):
        done = subprocess.run([BONFIRE, command, "tune.yaml"], cwd=tmp_path, capture_output=True)
        assert (done.returncode, done.stderr.count(b"--m stays without its value")) == (2, 1), done.stderr
    write_spec(tmp_path, files=[], command=["echo", "loss 1", ["--m", "{m}"]], metrics=PRINTED, search=search)
    assert warnings_of(tmp_path, "run", "tune.yaml") == {}


def test_a_range_from_0_to_1_gets_a_warning_and_a_summary_does_not_count(tmp_path):
    script = "echo Epoch 1 loss 3; echo Epoch 2 loss 2; echo test loss $0"
    search = {**grid(), "parameters": {"dropout": {"min": 0, "max": 1}}}
    write_spec(tmp_path, files=[], command=["sh", "-c", script, "{dropout}"], metrics=PRINTED, search=search)
    done = subprocess.run([BONFIRE, "validate", "tune.yaml"], cwd=tmp_path, capture_output=True, text=True)
    assert done.returncode == 0 and "has only the values 0 and 1" in done.stderr
    assert warnings_of(tmp_path, "run", "tune.yaml") == {}
    sweep = json.loads(commands_in(tmp_path)("sweep", "show", "last", "-o", "json"))
    assert [trial["value"] for trial in sweep["trials"]] == [2, 2]


@pytest.mark.parametrize("fold", ["for epoch in 1 2 3; do echo Epoch $epoch loss $0.$k; done", "echo Fold $k: loss $k"])
def test_the_first_trial_with_values_of_several_folds_fails_its_search(tmp_path, fold):
    script = f"for k in 1 2 3; do {fold}; done"
    search = {**grid(x=[1, 2, 3]), "limit": {"parallel": 1}}
    write_spec(tmp_path, files=[], command=["sh", "-c", script, "{x}"], metrics=PRINTED, search=search)
    done = subprocess.run([BONFIRE, "run", "tune.yaml"], cwd=tmp_path, capture_output=True, text=True)
    assert done.returncode == 1 and "report the mean of the folds" in done.stdout + done.stderr
    sweep = json.loads(commands_in(tmp_path)("sweep", "show", "last", "-o", "json"))
    assert (sweep["best"], [trial["state"] for trial in sweep["trials"]].count("failed")) == (None, 1)


def test_one_bar_for_all_epochs_gets_a_warning(tmp_path):
    # The warning needs three saves. On a busy machine, the worker misses some saves that are so soon overwritten.
    script = r"for n in $(seq 12); do sleep 0.5; printf '\rloss %s' $n; echo $n > last.pt; done; echo"
    spec = {"metrics": PRINTED, "search": grid(seed=[1]), "checkpoint": {"files": "last.pt"}}
    write_spec(tmp_path, files=[], command=["sh", "-c", script], **spec)
    assert "single-value" in warnings_of(tmp_path, "run", "tune.yaml")


def test_a_pattern_that_matches_nothing_is_named_as_the_cause(tmp_path):
    write_spec(tmp_path, files=[], command=["echo", "Loss {x}"], metrics=PRINTED, search=grid(x=[1]))
    done = subprocess.run([BONFIRE, "run", "tune.yaml"], cwd=tmp_path, capture_output=True, text=True)
    assert done.returncode != 0 and "no line of its output matches a pattern" in done.stdout + done.stderr


def test_an_export_does_not_replace_a_table(tmp_path):
    script = "echo weights > last.pt"
    write_spec(tmp_path, files=[], command=["sh", "-c", script], checkpoint={"files": "last.pt"})
    bonfire = commands_in(tmp_path)
    bonfire("run", "tune.yaml")
    for name, is_replaced in [("rows.csv", False), ("model.bin", True)]:
        (tmp_path / name).write_text("mine")
        done = subprocess.run([BONFIRE, "checkpoint", "export", "last", name], cwd=tmp_path, capture_output=True)
        assert (done.returncode == 0) == is_replaced
        assert (tmp_path / name).read_text() == ("weights\n" if is_replaced else "mine")


def test_checkpoints_have_their_epochs_without_a_search(tmp_path):
    script = "for n in 0 1 2; do sleep 1.2; echo Epoch $n loss 1; echo $n > last; done"
    checkpoint = {"files": "last", "keep": {"last": 9}}
    write_spec(tmp_path, files=[], command=["sh", "-c", script], metrics=PRINTED, checkpoint=checkpoint)
    bonfire = commands_in(tmp_path)
    bonfire("run", "tune.yaml")
    saved = json.loads(bonfire("checkpoint", "list", "last", "-o", "json"))
    assert len(saved) > 1
    for number, one in enumerate(saved):
        bonfire("checkpoint", "export", one["checkpoint"], f"exported-{number}")
        assert int((tmp_path / f"exported-{number}").read_text()) + 1 == one["epoch"]


def test_a_quiet_run_names_the_checkpoints_that_it_leaves_out(tmp_path):
    (tmp_path / "last.pt").write_text("from a run by hand")
    write_spec(tmp_path, command=["true"], checkpoint={"files": "last.pt"})
    done = subprocess.run([BONFIRE, "run", "tune.yaml", "--quiet"], cwd=tmp_path, capture_output=True, text=True)
    assert done.returncode == 0 and "warning: left out" in done.stderr and "last.pt" in done.stderr


def test_a_worker_that_stalls_for_longer_than_an_epoch_says_so(tmp_path):
    script = """kill -STOP $PPID
for epoch in 1 2 3; do sleep 0.6; echo $epoch > last.pt; echo "Epoch $epoch loss $1"; done
kill -CONT $PPID; sleep 0.1
"""
    (tmp_path / "train.sh").write_text(script)
    spec = {"metrics": PRINTED, "search": grid(lr=[1]), "checkpoint": {"files": "last.pt"}}
    write_spec(tmp_path, command=["sh", "train.sh", "{lr}"], **spec)
    assert "checkpoint-order" in warnings_of(tmp_path, "run", "tune.yaml")


def test_a_checkpoint_does_not_get_the_value_before_one_that_is_read_late(tmp_path):
    # Each of the last two lines is only read after the save that follows it.
    script = """for epoch in 1 2 3; do
  sleep 0.3; [ $epoch = 1 ] || kill -STOP $PPID
  sleep 0.4; echo "Epoch $epoch loss $epoch"; echo $epoch > last.pt
  sleep 0.4; kill -CONT $PPID
done
"""
    (tmp_path / "train.sh").write_text(script)
    spec = {"metrics": PRINTED, "search": grid(lr=[1]), "checkpoint": {"files": "last.pt"}}
    write_spec(tmp_path, command=["sh", "train.sh", "{lr}"], **spec)
    bonfire = commands_in(tmp_path)
    bonfire("run", "tune.yaml")
    last = json.loads(bonfire("checkpoint", "list", "last", "-o", "json"))[-1]
    bonfire("checkpoint", "export", last["checkpoint"], "exported")
    assert (tmp_path / "exported").read_text() == "3\n"
    assert last["epoch"] == 3 and last.get("value") in (None, 3)


def test_the_weights_that_may_be_the_best_are_kept_if_the_order_is_unclear(tmp_path):
    # Its start takes as long as an epoch, so its untrained checkpoint looks like that of the first one.
    script = """sleep 1; echo 0 > last.pt; epoch=0
for loss in 2 1 3; do
  epoch=$((epoch + 1)); sleep 0.5; echo "Epoch $epoch loss $(($1 * loss))"; sleep 1; echo $epoch > last.pt
done
"""
    (tmp_path / "train.sh").write_text(script)
    spec = {"metrics": PRINTED, "search": grid(lr=[1]), "checkpoint": {"files": "last.pt"}}
    write_spec(tmp_path, command=["sh", "train.sh", "{lr}"], **spec)
    assert "possibly-best" in warnings_of(tmp_path, "run", "tune.yaml")["checkpoint-order"]
    commands_in(tmp_path)("trial", "artifact", "get", "best", "possibly-best/last.pt", "best.pt")
    assert (tmp_path / "best.pt").read_text() == "2\n"


def candidates(folder, trial):
    """The contents of the checkpoint that is listed as the best, and of its rivals."""
    kept = folder / trial.replace("/", "-")
    commands_in(folder)("trial", "artifact", "get", trial, "possibly-best", kept)
    subprocess.run([BONFIRE, "checkpoint", "export", trial, kept / "listed", "--best"], cwd=folder)
    return [file.read_text() for file in kept.rglob("*") if file.is_file()]


def late(seconds):
    return f'| (while read -r line; do (sleep {seconds}; echo "$line") & done; wait)'


HOLDS_ONE = '| (read -r last; while read -r line; do echo "$last"; last=$line; done; echo "$last")'


@pytest.mark.slow
@pytest.mark.parametrize(
    ("start", "pipe", "is_stopped", "warns"),
    [
        (":", late(1.5), False, True),
        (":", f"| tee log {late(1)}", True, True),
        ("echo Epoch 0 loss 9", HOLDS_ONE, True, True),  # its times are those of a script that counts from 0
        (":", "| tee log", False, False),
    ],
)
def test_the_best_weights_are_kept_if_a_pipe_may_delay_the_lines(tmp_path, start, pipe, is_stopped, warns):
    script = f"""({start}; epoch=0
for loss in 3 1 2 {"4 5 6 7 8 9" if is_stopped else ""}; do
  epoch=$((epoch + 1)); sleep 1; echo "Epoch $epoch loss $(($1 * loss))"; echo $epoch > last.pt
done; sleep 0.3) {pipe}
"""
    (tmp_path / "train.sh").write_text(script)
    search = grid({"kind": "plateau", "patience": 1} if is_stopped else None, lr=[1])
    spec = {"metrics": PRINTED, "search": search, "checkpoint": {"files": "last.pt"}}
    write_spec(tmp_path, command=["sh", "train.sh", "{lr}"], **spec)
    warnings, bonfire = warnings_of(tmp_path, "run", "tune.yaml"), commands_in(tmp_path)
    assert ("checkpoint-order" in warnings) == warns, warnings
    assert curve(tmp_path, "best")[-1][1] == 2
    if warns:
        assert "2\n" in candidates(tmp_path, "last/0")
    else:
        bonfire("checkpoint", "export", "best", "best.pt", "--best")
        assert (tmp_path / "best.pt").read_text() == "2\n"


@pytest.mark.slow
@pytest.mark.parametrize(("noise", "flushes"), [(0, False), (3_000, False), (0, True)])
def test_a_script_that_does_not_flush_its_values_gets_a_warning(tmp_path, noise, flushes):
    (tmp_path / "train.py").write_text(f"""import sys, time
output = open(1, "w", buffering=4096)
for epoch, loss in enumerate([3, 1, 2, 4, 5], 1):
    time.sleep(2)  # without the hook, a busy machine misses a save that is replaced within a second
    print("trained", file=output, flush={flushes})
    print("." * {noise} + f"\\nEpoch {{epoch}} loss {{int(sys.argv[1]) * loss}}", file=output)
    open("last.pt", "w").write(str(epoch))
""")
    spec = {"metrics": PRINTED, "search": grid(lr=[1]), "checkpoint": {"files": "last.pt"}}
    # With -I, Python runs without the hook.
    write_spec(tmp_path, command=[sys.executable, "-I", "train.py", "{lr}"], **spec)
    assert "a buffer" in warnings_of(tmp_path, "run", "tune.yaml")["checkpoint-order"]
    if noise or flushes:
        assert "2" in candidates(tmp_path, "last/0")


# Both evaluate before they train, and flush once in each epoch. So they look like a script that counts from 0.
LATE_PYTHON = """import io, os, sys, time
output = eval(sys.argv[1])
if sys.argv[2] == "stdout":
    sys.stdout = output
print("Epoch 0 loss 9", file=output)
for epoch, loss in enumerate([3, 1, 2, 4, 5, 6, 7, 8], 1):
    time.sleep(1)
    print("trained", file=output, flush=True)
    print(f"Epoch {epoch} loss {loss}", file=output)
    with open("last.pt", "w") as file:
        file.write(str(loss))
"""
LATE_PERL = """print "Epoch 0 loss 9\\n";
for $loss (3, 1, 2, 4, 5) {
  sleep 1; $| = 1; $| = 0; $epoch++; print "Epoch $epoch loss $loss\\n";
  open FILE, ">last.pt"; print FILE $loss; close FILE;
}
"""


@pytest.mark.slow
@pytest.mark.parametrize("is_prompt", [True, False])
def test_a_buffer_that_is_flushed_once_in_each_epoch_loses_no_weights(tmp_path, is_prompt):
    (tmp_path / "late.py").write_text(LATE_PYTHON)
    (tmp_path / "late.pl").write_text(LATE_PERL)
    prompt = [
        "python3 late.py 'io.TextIOWrapper(sys.stdout.buffer)' stdout",
        "python3 late.py 'os.fdopen(1, \"w\")' stdout",
        "python3 late.py 'sys.stdout.reconfigure(write_through=False) or sys.stdout' own",
    ]
    late = [
        "python3 late.py 'io.TextIOWrapper(sys.stdout.buffer)' own",
        "python3 late.py 'os.fdopen(1, \"w\")' own",
        "python3 -c 'import os; os.system(\"perl late.pl\")'",
    ]
    commands = prompt if is_prompt else late
    (tmp_path / "train.sh").write_text(
        "case $1 in\n" + "".join(f"{n}) {c};;\n" for n, c in enumerate(commands)) + "esac"
    )
    search = grid({"kind": "plateau", "patience": 1}, case=list(range(len(commands))))
    spec = {"metrics": PRINTED, "search": search, "checkpoint": {"files": "last.pt"}}
    write_spec(tmp_path, command=["sh", "train.sh", "{case}"], **spec)
    warnings, bonfire = warnings_of(tmp_path, "run", "tune.yaml", "--slots=3"), commands_in(tmp_path)
    topics = [topic for topic in warnings if "checkpoint" in topic]
    assert topics == [] if is_prompt else "checkpoint-order" in topics, warnings
    for number, command in enumerate(commands):
        if is_prompt:
            bonfire("checkpoint", "export", f"last/{number}", f"best-{number}", "--best")
            assert (tmp_path / f"best-{number}").read_text() == "1", command
        else:
            assert "1" in candidates(tmp_path, f"last/{number}"), command
