"""Divides the threads of a trial among its ranks.

Launchers only do that if OMP_NUM_THREADS is not set, and then take the cores of the whole machine or one thread.
BONFIRE_THREADS has the number of threads on this worker, and the variables that bonfire has set to this number.
"""

from __future__ import annotations

import os
import sys

from bonfire_imports import after_import

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any


def _number(name: str) -> int:
    text = os.environ.get(name, "")
    return max(int(text), 1) if text.isdecimal() else 1


def _divide(ranks: int) -> dict[str, int]:
    """Returns the changed variables. `ranks`: on all workers together."""
    total, *names = os.environ.get("BONFIRE_THREADS", "1").split()
    share = max(int(total) * _number("PET_NNODES") // ranks, 1)
    # A variable with another value is already divided, or the script has chosen that value.
    changed = {name: share for name in names if os.environ.get(name) == total and share < int(total)}
    os.environ.update(dict.fromkeys(changed, str(share)))
    return changed


def _adapt_torch(module: Any) -> None:
    """The first process of Lightning, and the processes of `multiprocessing.spawn`, become ranks after their start."""
    from functools import wraps

    torch, init = sys.modules["torch"]._C, module.init_process_group
    at_import = torch.get_num_threads()

    @wraps(init)
    def init_process_group(*arguments: Any, **options: Any) -> Any:
        result = init(*arguments, **options)
        share = _divide(module.get_world_size()).get("OMP_NUM_THREADS", at_import)
        # With another number than at the import, the script has called set_num_threads itself.
        if share < at_import == torch.get_num_threads():
            torch.set_num_threads(share)
        return result

    module.init_process_group = init_process_group


# torchrun, accelerate and DeepSpeed set the first variable; Open MPI and MPICH set the others.
_divide(max(map(_number, ["WORLD_SIZE", "OMPI_COMM_WORLD_SIZE", "PMI_SIZE"])))
after_import("torch.distributed.distributed_c10d", _adapt_torch)
