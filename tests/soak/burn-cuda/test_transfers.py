"""The exchange of a burn project's gradients on GPUs: its numbers, its transfers and its waits."""

import json
from itertools import pairwise

import pytest

from support.cuda_machine import Calls, Machine
from support.rust_programs import printed

WEIGHTS, CHANNELS = 4_000_000, 1_600
# A BatchNorm has two trained vectors and two statistics.
GRADIENT_BYTES = 4 * (WEIGHTS + 4 * CHANNELS)


def train(project, folder, sizes, workers, blocks):
    """The calls of each worker, and the log. A step has four virtual shards."""
    folder.mkdir()
    machine = Machine(folder, "80,80", STAND_IN_BLOCKS=blocks)
    # With its own path to NVRTC, the program needs no build of bonfire for CUDA.
    (folder / "libnvrtc.so").symlink_to(f"{machine.variables['CUDA_PATH']}/lib/libnvrtc.so.12")
    machine.variables["LD_LIBRARY_PATH"] += f":{folder}:{machine.variables['CUDA_PATH']}/lib"
    binary = str(project / "cuda/many-tensors")
    spec = {
        "kind": "sweep",
        "version": 1,
        "name": "tensors",
        "files": [],
        "build": {"command": "true", "product": binary},
        "command": [binary, *map(str, sizes)],
        "env": ["STAND_IN_GPUS", "STAND_IN_FOLDER", "STAND_IN_BLOCKS", "CUDA_PATH", "LD_LIBRARY_PATH"],
        "train": {"virtual_shards": 4},
        "resources": {"gpu": 1, "workers": workers},
        "retry": {"attempts": 1},
    }
    (folder / "spec.yaml").write_text(json.dumps(spec))
    machine.output("run", "spec.yaml", "--quiet")
    # The worker's test of a GPU has only a few launches.
    trained = [process for process in machine.take_calls() if len(process.values("launch")) > 100]
    assert len(trained) == workers
    return trained, machine.output("trial", "logs", "last")


def late_steps(process):
    """Each begins with the upload of a mean. The first steps also tune kernels."""
    starts = [at for at, call in enumerate(process.calls) if call[:2] == ["upload", str(GRADIENT_BYTES)]]
    assert len(starts) == 10
    return [Calls(process.pid, process.calls[start:end]) for start, end in pairwise(starts[3:])]


def transferred(calls, direction):
    return sum(map(int, calls.values(direction)))


def test_a_step_moves_the_gradient_once_and_more_tensors_add_no_wait(project, tmp_path):
    waits = {}
    for layers in [8, 80]:
        processes, _ = train(project, tmp_path / str(layers), [layers, WEIGHTS, CHANNELS], 2, "none")
        steps = [step for process in processes for step in late_steps(process)]
        for step in steps:
            assert transferred(step, "download") == GRADIENT_BYTES
            assert GRADIENT_BYTES <= transferred(step, "upload") < 1.01 * GRADIENT_BYTES
        print(layers, "layers, uploads in each step:", [len(step.values("upload")) for step in steps])
        print("launches behind each wait:", steps[-1].values("wait"))
        waits[layers] = sum(len(step.values("wait")) for step in steps) / len(steps)
    print("waits in a step, by layers:", waits)
    assert 0 < waits[80] <= waits[8]


@pytest.mark.parametrize("workers", [1, 2])
def test_weights_and_statistics_change_by_the_mean_of_the_shards(project, tmp_path, workers):
    """The sizes are odd, so the tensors begin at any place of the flat vector. They need two concatenations."""
    processes, log = train(project, tmp_path / "trial", [6, 6 * 1_001, 6 * 5], workers, "all")
    means = [layer * (1 + 2 + 3 + 4) / 4 for layer in range(1, 7)]
    expected = [value for mean in means for value in (-10 * 0.1 * mean, (1 - 0.9**10) * mean)]
    assert printed(log, "of each layer") == pytest.approx(expected, rel=1e-5)
    # A single worker keeps its gradients on the GPU.
    assert (transferred(processes[0], "download") < 4 * 6 * 1_001) == (workers == 1)
