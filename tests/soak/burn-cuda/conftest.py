import os
import shutil

import pytest

from support.outside_projects import build, outside
from support.paths import ROOT


@pytest.fixture(scope="session")
def project(tmp_path_factory):
    """examples/burn with its binaries in `cpu` and `cuda`. The second build has no lock file of ours."""
    folder = outside("burn", tmp_path_factory.mktemp("project"))
    build(folder, "--bin learner --bin own-loop")
    shutil.move(folder / "target/debug", folder / "cpu")
    (folder / "Cargo.lock").unlink()
    shutil.copy(ROOT / "tests/soak/burn-cuda/many-tensors.rs", folder / "src/bin")
    with pytest.MonkeyPatch.context() as patch:
        # The build must not depend on the machine's nvcc.
        patch.setenv("PATH", str(ROOT / "tests/support/stand_in"), prepend=os.pathsep)
        build(folder, "--features cuda --bin learner --bin own-loop --bin many-tensors")
    shutil.move(folder / "target/debug", folder / "cuda")
    return folder
