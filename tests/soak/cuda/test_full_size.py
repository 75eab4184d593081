"""ResNet-50 and BERT-base on an A100. Large tensors get other kernels than the small models of test_trials.py."""

import json
from pathlib import Path

import numpy as np
import pytest

from comparison import ARITHMETICS, TIMES_ERROR_OF_CPU
from support.cuda_machine import Machine
from support.ptx import parse

ROWS = 32


def resnet(blocks, side):
    sizes = {"blocks": blocks, "channels": [64, 128, 256, 512], "bottleneck": True}
    sizes |= {"size": side, "crop": 1, "interpolation": "bilinear", "mean": [0] * 3, "std": [1] * 3}
    return {"architecture": {"resnet": sizes}, "input": {"image": [3, side, side]}}


def bert(layers, vocabulary):
    sizes = {"layers": layers, "heads": 12, "width": 768, "inner_width": 3_072, "vocabulary": vocabulary}
    sizes |= {"positions": 512, "token_types": 2, "epsilon": 1e-12, "dropout": 0, "attention_dropout": 0}
    return {"architecture": {"bert": sizes}, "input": {"bytes": {"context": 128}}}


# Further blocks and layers repeat the shapes of the second one.
ALL_SHAPES = {"resnet": resnet([2] * 4, 224), "bert": bert(2, 30_522)}
# The widths are those of the real networks. Fewer rows and pixels keep the soak within an hour.
FULL_WIDTH = {"resnet": resnet([1] * 4, 64) | {"rows": 8}, "bert": bert(1, 251) | {"rows": 4}}


def make_machine(folder, **variables):
    """Also has the variables that a worker gives to the process of a step."""
    machine = Machine(folder, "80", STAND_IN_MIB="40960", **variables)
    libraries = Path(machine.variables["CUDA_PATH"], "lib")
    (folder / "libnvrtc.so").symlink_to(libraries / "libnvrtc.so.12")
    for builtins in libraries.glob("libnvrtc-builtins.so.*"):
        (folder / builtins.name).symlink_to(builtins)
    machine.variables["LD_LIBRARY_PATH"] += f":{folder}"
    machine.variables["XDG_CACHE_HOME"] = str(machine.shared_kernels())
    return machine


def step(machine, network, precision, device):
    """An evaluation and a backward pass, as `worker check --speed` compares them."""
    task = {"Step": network | {"precision": precision, "device": device}}
    return json.loads(machine.output("executor", "gpu", json.dumps(task)))


@pytest.mark.parametrize("precision", ["f32", "bf16", "f16"])
@pytest.mark.parametrize("family", ALL_SHAPES)
def test_the_first_and_last_block_of_each_launch_stay_within_their_tensors(tmp_path, family, precision):
    machine = make_machine(tmp_path, STAND_IN_BLOCKS="ends")
    result = step(machine, ALL_SHAPES[family] | {"rows": ROWS}, precision, {"cuda": 0})
    # Most values were not computed, so the result means nothing.
    assert "Ok" in result or "finite" in result["Err"]["text"], result
    (process,) = machine.take_calls()
    launches = set(process.values("launch"))
    assert set(process.values("ran")) == launches
    products = [one for one in launches if "matmul" in parse(machine.records / f"{one.split('/')[0]}.ptx")[0]]
    print(f"{len(launches)} distinct launches, of which {len(products)} are products")
    # The forward pass alone has so many shapes.
    assert len(products) > {"resnet": 23, "bert": 6}[family]


def gradient_errors(found, exact):
    least = 0.01 * exact["steps"][0][1]
    return {
        path: np.linalg.norm(np.subtract(values, expected)) / max(np.linalg.norm(expected), least)
        for (path, values), (_, expected) in zip(found["gradients"], exact["gradients"], strict=True)
    }


@pytest.mark.parametrize("family", FULL_WIDTH)
def test_layers_of_full_width_have_the_gradients_of_the_cpu(tmp_path, family):
    machine = make_machine(tmp_path)
    found, rounded, exact = (
        step(machine, FULL_WIDTH[family], precision, device)["Ok"]
        for precision, device in [("bf16", {"cuda": 0}), ("bf16", "cpu"), ("f32", "cpu")]
    )
    allowed = TIMES_ERROR_OF_CPU * max(gradient_errors(rounded, exact).values())
    errors = gradient_errors(found, exact)
    loss = abs(found["steps"][0][0] / exact["steps"][0][0] - 1)
    print(f"the loss differs by {loss:.1e}, gradients by {max(errors.values()):.1e} of {allowed:.1e} allowed")
    assert loss < ARITHMETICS["bf16"].loss_tolerance
    assert all(error < allowed for error in errors.values()), errors
