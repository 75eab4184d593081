"""examples/burn with fusion and autotune, under a worker with two emulated A100s."""

import json
import signal
import subprocess

import pytest

from support.cuda_machine import Machine
from support.rust_programs import FREEZE
from support.waiting import wait_until

# Each shard has 8 rows, as the validation has. Every further size would be tuned anew.
PARAMETERS = {"images": 40, "batch_size": 16, "epochs": 3, "model.channels": 4, "model.dropout": 0, "lr": 0.003}
# Products in TF32 round their factors by up to this much.
TOLERANCE = 2**-11
# A GPU draws other first weights than the CPU. So all trials begin with the checkpoint of one epoch on the CPU.
FROM_FIRST_EPOCH = ["sh", "-c", '[ -n "$BONFIRE_RESUME" ] || export BONFIRE_RESUME="$0"; exec "$@"']


@pytest.fixture(scope="module")
def machine(tmp_path_factory):
    made = Machine(tmp_path_factory.mktemp("machine"), "80,80")
    made.share_kernels()
    (made.folder / "freeze.sh").write_text(FREEZE)
    return made


def write_spec(machine, binary, launcher=(), parameters=PARAMETERS, **resources):
    space = {name: {"values": [value]} for name, value in parameters.items()}
    spec = {
        "kind": "sweep",
        "version": 1,
        "name": "shapes",
        "files": ["freeze.sh"],
        "build": {"command": "test -f freeze.sh", "product": str(binary)},
        "command": [*map(str, launcher), str(binary)],
        "env": ["STAND_IN_GPUS", "STAND_IN_FOLDER"],
        "train": {"virtual_shards": 2},
        "checkpoint": {"every": "1 steps"},
        "resources": resources,
        "retry": {"attempts": 1},
        "search": {
            "objective": {"metric": "valid.loss", "goal": "minimize"},
            "sampler": {"kind": "grid"},
            "parameters": space,
        },
    }
    (machine.folder / "spec.yaml").write_text(json.dumps(spec))


def run(machine, *flags):
    """Returns the losses of the validations, and the calls of the processes that have trained."""
    machine.take_calls()
    machine.output("run", "spec.yaml", "--quiet", *flags)
    warnings = json.loads(machine.output("sweep", "show", "last", "-o", "json")).get("warnings", [])
    assert {warning["topic"] for warning in warnings} <= {"build-changed"}, warnings
    points = json.loads(machine.output("trial", "metrics", "last", "--key=valid.loss", "-o", "json"))
    # The worker's test of a GPU has only a few launches.
    trained = [process for process in machine.take_calls() if len(process.values("launch")) > 100]
    return [point["value"] for point in points], trained


@pytest.fixture(scope="module", params=["learner", "own-loop"])
def train(request, project, machine):
    """Trains on GPUs, compares the losses with those of the CPU, and returns the calls."""
    name = request.param
    write_spec(machine, project / "cpu" / name, parameters=PARAMETERS | {"epochs": 1})
    [first], _ = run(machine)
    machine.output("checkpoint", "export", "last", machine.folder / name)
    launcher = [*FROM_FIRST_EPOCH, machine.folder / name]
    write_spec(machine, project / "cpu" / name, launcher)
    expected, _ = run(machine)
    assert len(expected) == 2 and abs(expected[-1] / first - 1) > 20 * TOLERANCE

    def on_gpus(workers=1, is_killed=False):
        write_spec(machine, project / "cuda" / name, ["sh", "freeze.sh"] * is_killed + launcher, gpu=1, workers=workers)
        if is_killed:
            kill_after_checkpoint(machine)
        losses, processes = run(machine, *["--resume"] * is_killed)
        print(f"{name}: {losses} on GPUs, {expected} on the CPU")
        assert losses == pytest.approx(expected, rel=TOLERANCE)
        return processes

    return on_gpus


def kill_after_checkpoint(machine):
    earlier = machine.last_trial()["trial"]

    def is_frozen():
        return (
            (machine.folder / "bonfire-data/address").exists()
            and earlier not in machine.run("trial", "show", "last").stdout
            and "frozen" in machine.run("trial", "logs", "last").stdout
            and json.loads(machine.output("checkpoint", "list", "last", "-o", "json"))
        )

    killed = subprocess.Popen(
        [machine.binary, "run", "spec.yaml", "--quiet"], cwd=machine.folder, env=machine.variables
    )
    try:
        wait_until(is_frozen, 3600, process=killed)
    finally:
        killed.kill()
    assert killed.wait() == -signal.SIGKILL


def compiled(process):
    """Once a process has loaded the compiler, the stand-in reports all its further kernels as compiled."""
    return [call[1] for call in process.calls if call[0] == "load" and call[2] == "compiled"]


def test_the_example_has_the_losses_of_the_cpu_and_compiles_no_kernel_again(train):
    (first,) = train()
    (second,) = train()
    for process in (first, second):
        print(len(process.values("load")), "kernels,", len(compiled(process)), "compiled")
    assert second.values("load") and not compiled(second)


def test_the_example_continues_after_a_kill(train, machine):
    train(is_killed=True)
    assert 3 < machine.last_trial()["attempt_history"][-1]["from_step"] < 9


def test_the_example_runs_on_two_gpus(train):
    assert sorted(process.values("open")[0] for process in train(workers=2)) == ["GPU-0a", "GPU-1a"]


def test_the_example_learns_from_its_own_first_weights_with_dropout(project, machine):
    write_spec(machine, project / "cuda/learner", parameters=PARAMETERS | {"model.dropout": 0.2, "lr": 0.01}, gpu=1)
    run(machine)
    points = json.loads(machine.output("trial", "metrics", "last", "--key=train.loss", "-o", "json"))
    assert points[-1]["value"] < 0.7 * points[0]["value"]
