"""The GPU memory that `validate` estimates for pretrained networks, beside what a trial allocates from the stand-in."""

import json
import re
import subprocess
from itertools import accumulate

import pytest

from support.cuda_machine import CountingMachine
from support.hold import Hold
from support.tiny_networks import write_bert, write_pictures, write_resnet
from support.waiting import wait_until

GIB = 1 << 30
# What the estimate counts for the driver's context, which the stand-in does not have.
CONTEXT = GIB // 2


def write_spec(folder, family, batch):
    """ResNet-50, or BERT-base with texts that fill its 512 tokens. Both have only zeros."""
    data = {"dataset": "./rows", "label": "label", "batch": batch}
    if family == "resnet":
        write_resnet(folder / "network", bottleneck=True, full_size=True)
        write_pictures(folder / "rows", 5 * batch)
    else:
        write_bert(folder / "network", full_size=True)
        lines = (f"{'sky ' * (512 + row)},class{row % 2}" for row in range(5 * batch))
        (folder / "rows.csv").write_text("\n".join(["text,label", *lines]))
        data |= {"dataset": "./rows.csv", "text": {"column": "text", "context": 512}}
    spec = {"kind": "sweep", "version": 1, "name": family, "task": "classification", "data": data}
    spec |= {"model": {"kind": "pretrained", "name": "./network", "train": "all"}, "resources": {"gpu": 1}}
    (folder / "spec.yaml").write_text(json.dumps(spec))


def allocated(machine, settings, step):
    """The most bytes that a process of a trial has up to this step."""
    hold = Hold(machine.folder)
    hold.at(step)
    command = [machine.binary, "run", "spec.yaml", "--quiet", *settings]
    with subprocess.Popen(command, cwd=machine.folder, env=machine.variables | hold.variables) as process:
        try:
            wait_until(hold.is_reached, 1800, process=process)
            processes = machine.take_calls()
        finally:
            process.kill()
    signs = {"allocate": 1, "free": -1}
    changes = ([signs[call[0]] * int(call[1]) for call in one.calls if call[0] in signs] for one in processes)
    return max(max(accumulate(of_one), default=0) for of_one in changes)


@pytest.mark.parametrize(
    ("family", "batch", "precision", "part"),
    [
        ("bert", 64, "f32", "all"),
        ("bert", 8, "bf16", "all"),
        ("bert", 8, "f32", "head"),
        ("resnet", 64, "bf16", "all"),
    ],
)
def test_a_trial_fits_and_fills_the_smallest_gpu_that_gets_no_warning(tmp_path, capsys, family, batch, precision, part):
    """On a larger GPU, the allocator would also keep pages that it no longer needs."""
    machine = CountingMachine(tmp_path, "80")
    write_spec(tmp_path, family, batch)
    settings = [f"--set=train.precision={precision}", f"--set=model.train={part}"]
    notes = machine.run("validate", "spec.yaml", *settings).stderr
    estimate = float(re.search(r"about (\S+) GiB of memory on each GPU", notes)[1]) * GIB
    machine.variables["STAND_IN_MIB"] = str(int(1.2 * estimate) >> 20)
    machine.variables["STAND_IN_USED_MIB"] = str(CONTEXT >> 20)
    found = CONTEXT + allocated(machine, settings, 3 if part == "all" else 1)
    with capsys.disabled():
        print(f"\n{family}, {batch} rows, {precision}, {part}: {estimate / GIB:.1f} GiB for {found / GIB:.1f} GiB")
    assert estimate < 1.3 * found
