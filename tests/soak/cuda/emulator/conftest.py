import os
from itertools import count

import pytest
from emulated_gpu import Gpu


@pytest.fixture
def new_gpu(tmp_path, monkeypatch):
    """Makes GPUs with settings such as `blocks="ends"`, which sets STAND_IN_BLOCKS."""
    numbers = count()

    def make(gpus=80, device=0, **settings):
        folder = tmp_path / str(next(numbers))
        folder.mkdir()
        for name in list(os.environ):
            if name.startswith(("STAND_IN_", "CUDA_")):
                monkeypatch.delenv(name)
        for name, value in {"gpus": gpus, "folder": folder, **settings}.items():
            monkeypatch.setenv(f"STAND_IN_{name.upper()}", str(value))
        return Gpu(folder, device)

    return make


@pytest.fixture
def gpu(new_gpu):
    return new_gpu()
