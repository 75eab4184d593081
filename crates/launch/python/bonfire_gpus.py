"""Keeps a script that sets CUDA_VISIBLE_DEVICES on the GPUs of its trial, which BONFIRE_GPUS lists.

Numbers in that variable count the GPUs of the machine, so "0" may be the GPU of somebody else. Here they count those of
the trial. `os.environ` keeps the script's own text, because scripts read it back; only CUDA gets the other value.
"""

from __future__ import annotations

import os

_VISIBLE = "CUDA_VISIBLE_DEVICES"
_putenv = os.putenv


def _own_gpus(wanted: str) -> str:
    own = os.environ.get("BONFIRE_GPUS", "").split(",")
    numbers = [entry.strip() for entry in wanted.split(",") if entry.strip()]
    # With resources.gpu_numbers, the trial's own GPUs are numbers too.
    if own == [""] or not all(map(str.isdecimal, numbers)) or set(numbers) <= set(own):
        return wanted
    if max(map(int, numbers)) >= len(own):
        return ",".join(own[: len(numbers)])
    return ",".join(own[int(number)] for number in numbers)


def _put_variable(name: str | bytes, value: str | bytes) -> None:
    _putenv(name, _own_gpus(os.fsdecode(value)) if os.fsdecode(name) == _VISIBLE else value)


vars(os)["putenv"] = _put_variable
# A shell or a launcher may have set it for this process.
if _VISIBLE in os.environ:
    _put_variable(_VISIBLE, os.environ[_VISIBLE])
