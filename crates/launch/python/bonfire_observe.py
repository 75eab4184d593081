"""Observes the libraries of a program, as far as the worker asks for it in BONFIRE_OBSERVE.

`events`: writers of event files flush each event. Otherwise a value could arrive two minutes after
its checkpoint, or be lost at a pause.
`fork`: with the values of the parameters that a fork has changed, as in `fork:0.02:64`. See bonfire_forks.py.
`rate`: one of these parameters is a learning rate.
`saves`: see bonfire_hook.py.
"""

from __future__ import annotations

import json
import os
import sys
from contextlib import suppress
from functools import wraps
from types import ModuleType
from typing import Any

from bonfire_imports import after_import


def _note(**note: object) -> None:
    """See `Note` in metrics.rs."""
    with suppress(KeyError, OSError), open(os.environ["BONFIRE_METRICS"], "a") as file:
        file.write(json.dumps({"bonfire": note}) + "\n")


def _adapt_writer(module: ModuleType) -> None:
    write = module.RecordWriter.write
    known = set()

    @wraps(write)
    def write_at_once(self: Any, data: bytes) -> None:
        write(self, data)
        with suppress(Exception):
            file = self._writer
            path = os.fsdecode(getattr(file, "name", None) or file.filename)
            # In a bucket, each flush would upload the whole file.
            if "://" not in path:
                self.flush()
                if path not in known:
                    known.add(path)
                    _note(event_file=os.path.abspath(path))

    module.RecordWriter.write = write_at_once


def _adapt_optimizer(module: ModuleType) -> None:
    import bonfire_forks

    values = _wanted.partition("fork:")[2].partition(",")[0].split(":")
    bonfire_forks.adapt(module, list(map(float, values)), "rate" in _wanted, lambda: _note(optimizer=True))


_wanted = os.environ.get("BONFIRE_OBSERVE", "")
if "saves" in _wanted and sys.hexversion >= 0x03080000:
    # Without the hook, the worker polls the files.
    with suppress(OSError, KeyError, ValueError, AttributeError):
        __import__("bonfire_hook")
if "events" in _wanted:
    after_import("tensorboard.summary.writer.record_writer", _adapt_writer)
    after_import("tensorboardX.record_writer", _adapt_writer)
if "fork:" in _wanted:
    after_import("torch.optim.optimizer", _adapt_optimizer)
