"""What the kernels of each model consist of, for five generations of GPUs."""

import re
import subprocess
from itertools import product

import pytest

from support.cuda_machine import FAMILIES, MODELS, CountingMachine, arithmetic, write_spec
from support.emulator import WHEELS
from support.ptx import follow
from support.waiting import wait_until


@pytest.mark.parametrize(
    ("capability", "kind", "precision"),
    [
        *product(["75", "80", "90"], MODELS + FAMILIES, ["f32", "f16", "bf16"]),
        *(
            (gpu, *trial)
            for gpu in ["89", "120"]
            for trial in [("cnn", "bf16"), ("transformer", "f32"), ("mlp", "f16")]
        ),
    ],
)
def test_kernels_compile_and_add_in_f32_without_atomics(tmp_path, capability, kind, precision):
    machine = CountingMachine(tmp_path, capability)
    machine.share_kernels()
    if (capability, precision) == ("75", "bf16"):
        refused = machine.run("run", write_spec(machine.folder, kind), "--set=train.precision=bf16")
        assert refused.returncode == 2
        assert "has no bf16 in hardware; set train.precision to f16 or f32" in refused.stderr
        return
    (process,) = machine.train(kind, f"train.precision={precision}")
    assert len(process.passes()) == 12
    architecture = f"sm_{capability}" + "a" * (int(capability) >= 90)
    for kernel in process.values("load"):
        ptx = machine.records / f"{kernel}.ptx"
        assert not re.search(r"\b(atom|red)\.", ptx.read_text()), ptx
        for instruction in re.findall(r"\bmma\.sync\S*", ptx.read_text()):
            assert re.search(r"\.f32(\.\w+16|\.tf32)*\.f32$", instruction), ptx
        subprocess.run([WHEELS / "cuda_nvcc/bin/ptxas", f"-arch={architecture}", ptx, "-o", f"{ptx}.bin"], check=True)
    # A bias or a second gradient may be added in 16 bits. All sums over a batch have 8 terms or more.
    for launch in machine.launches(process, 1):
        assert follow(launch, only_half=True).chain < 8, launch


@pytest.mark.parametrize(
    ("kind", "settings"),
    [
        ("mlp", ["model.hidden=[5003]", "model.norm=layer"]),
        ("cnn", ["data.batch=300", "model.norm=batch"]),
        ("transformer", ["data.batch=160", "model.layers=1", "data.dataset={text}"]),
    ],
)
def test_long_sums_are_split_and_products_use_tensor_cores(tmp_path, kind, settings):
    """Each has sums of more than 5,000 terms."""
    machine = CountingMachine(tmp_path, "80")
    machine.share_kernels()
    text = tmp_path / "long.txt"
    text.write_text("Call me at noon. " * 2_500)
    (process,) = machine.train(kind, *(setting.format(text=text) for setting in settings))
    works = list(map(follow, machine.launches(process, 0)))
    assert 30 < max(work.chain for work in works if not work.is_product) < 1_000
    assert {work.on_tensor_cores > 0 for work in works if work.is_product} == {True}


@pytest.mark.parametrize("kind", MODELS + FAMILIES)
def test_a_resumed_trial_has_the_same_arithmetic(tmp_path, kind):
    """Fusion changes the rounding, so it must not depend on what the process has computed before."""
    machine = CountingMachine(tmp_path, "80")
    machine.share_kernels()
    (whole,) = machine.train(kind, "train.epochs=2")
    machine.train(kind)
    with machine.fleet():
        machine.output("trial", "resume", "last", "--epochs", "2")
        wait_until(lambda: machine.last_trial()["state"] == "completed", 600)
    (resumed,) = [process for process in machine.take_calls() if process.passes()]
    found, expected = arithmetic(machine, resumed.passes()), arithmetic(machine, whole.passes()[12:])
    del found[-1][len(expected[-1]) :]  # only the resumed trial evaluates the test rows again
    assert found == expected and all(found)
    assert machine.last_trial()["exact"]
