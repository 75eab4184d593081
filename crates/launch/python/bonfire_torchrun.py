"""Keeps torchrun from killing its ranks 30 seconds after SIGTERM. The worker decides how long they may save."""

from __future__ import annotations

import sys

from bonfire_imports import around

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

# Longer than `WRITING_MAX` in stop.rs.
_GRACE_SECONDS = 3600


def _close(close: Any, context: Any, *arguments: Any, **options: Any) -> Any:
    # torchrun also closes its ranks when one of them has failed. The others then hang, and must be killed as usual.
    if type(sys.exc_info()[1]).__name__ == "SignalException":
        arguments, options = arguments[:1], {**options, "timeout": _GRACE_SECONDS}
    return close(context, *arguments, **options)


around("torch.distributed.elastic.multiprocessing.api", "PContext.close", _close)
