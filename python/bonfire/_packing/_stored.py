"""Writes the large variables of a function into the data directory. `_client/_variables.py` deletes them."""

from __future__ import annotations

import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from .._client._variables import STORE, lock_shared
from .._runner._payload import PICKLE
from . import _pickling


@contextmanager
def store(
    data: Path, digest: str, arrays: list[memoryview], own: Path
) -> Iterator[Path]:
    """Gives a folder with the arrays, and with the pickle from the folder `own`."""
    folder = data / STORE / digest
    content = folder / "content"
    with lock_shared(folder):
        if not content.exists():
            size, free = _pickling.size_of(arrays, own), shutil.disk_usage(folder).free
            if size > free:
                raise OSError(
                    f"the function's variables have {size >> 20} MiB, but {data} has room for {free >> 20} MiB; "
                    "open the data inside the function, or choose another folder with data="
                )
            new = Path(tempfile.mkdtemp(dir=folder), "new")
            new.mkdir()
            shutil.copyfile(own / PICKLE, new / PICKLE)
            _pickling.write_arrays(arrays, new)
            try:
                new.rename(content)
            except OSError:
                if not content.exists():  # otherwise another call was faster
                    raise
            shutil.rmtree(new.parent)
        yield content
