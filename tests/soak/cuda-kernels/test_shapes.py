"""Which kernels the matrix products of large networks get on an A100, by their share of the multiply-adds of a step."""

import math
import re
import subprocess
from dataclasses import dataclass
from functools import cache

import pytest

from support.cuda_machine import NETWORKS, CountingMachine, write_networks
from support.emulator import WHEELS
from support.ptx import follow, parse

MULTIPROCESSORS = 108


@dataclass
class Product:
    multiply_adds: int
    blocks: int
    threads: int
    spills: bool


@pytest.fixture
def machine(tmp_path):
    return CountingMachine(tmp_path, "80", STAND_IN_MIB="40960")


@cache
def spills(ptx):
    """Whether the kernel has too few registers, and keeps values in memory."""
    command = [WHEELS / "cuda_nvcc/bin/ptxas", "--verbose", "-arch=sm_80", ptx, "-o", f"{ptx}.bin"]
    log = subprocess.run(command, check=True, capture_output=True, text=True).stderr
    return max(map(int, re.findall(r"(\d+) bytes spill stores", log))) > 0


def products(machine, kind, settings, step=1):
    (process,) = machine.train(kind, "train.precision=bf16", "train.log_every=1000", *settings)
    launches = [launch for launch in machine.launches(process, step) if "matmul" in parse(launch.ptx)[0]]
    return [
        Product(work.on_tensor_cores + work.elsewhere, math.prod(launch.grid), launch.threads, spills(launch.ptx))
        for launch, work in zip(launches, map(follow, launches), strict=True)
    ]


def percent(found, condition):
    return 100 * sum(one.multiply_adds for one in found if condition(one)) / sum(one.multiply_adds for one in found)


@pytest.mark.parametrize(("name", "family", "settings"), NETWORKS, ids=[network[0] for network in NETWORKS])
def test_products_fill_the_gpu_and_hardly_spill(machine, capsys, name, family, settings):
    write_networks(machine.folder)
    found = products(machine, family, settings)
    spilling = percent(found, lambda one: one.spills)
    filling = percent(found, lambda one: one.blocks >= MULTIPROCESSORS)
    total = sum(one.multiply_adds for one in found)
    with capsys.disabled():
        print(f"\n{name} in bf16: {len(found)} products with {total / 1e9:.0f} billion multiply-adds")
        print(f"  {spilling:5.1f} % in kernels that spill")
        print(f"  {filling:5.1f} % in at least {MULTIPROCESSORS} blocks")
        for threads in sorted({one.threads for one in found}):
            share = percent(found, lambda one, threads=threads: one.threads == threads)
            print(f"  {share:5.1f} % in blocks of {threads} threads")
    assert spilling < 5 and filling > 90


@pytest.mark.parametrize(("rows", "expected"), [(521, True), (512, False)])
def test_a_tall_product_spills_only_if_its_rows_cannot_be_divided(machine, rows, expected):
    found = products(machine, "mlp", [f"data.batch={rows}", "model.hidden=[128]", "train.epochs=2"], step=0)
    assert any(one.spills for one in found) == expected
