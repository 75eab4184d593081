"""Compiled kernels are kept if the worker's folder reports the type of NFS, which cubecl's database refuses."""

import subprocess

from support.cuda_machine import CountingMachine
from support.paths import ROOT


def test_later_trials_compile_nothing_on_nfs(tmp_path):
    home, local, library = tmp_path / "home", tmp_path / "local", tmp_path / "nfs.so"
    home.mkdir()
    local.mkdir()
    subprocess.run(
        ["cc", "-Wall", "-Werror", "-shared", "-fPIC", ROOT / "tests/support/stand_in/nfs.c", "-o", library], check=True
    )
    variables = {"LD_PRELOAD": str(library), "STAND_IN_NFS": str(home.resolve()), "TMPDIR": str(local)}
    machine = CountingMachine(home, "80", **variables)

    def compiles(rate):
        (trial,) = machine.train("linear", f"optimizer.lr={rate}")
        return any(call[0] == "load" and call[2] == "compiled" for call in trial.calls)

    assert compiles(0.01)
    # Each has a new worker. Rarely, a trial needs a second form of a kernel.
    assert not all(map(compiles, [0.1, 0.2, 0.3, 0.4]))
    assert list(local.glob("bonfire-kernels-*/nvrtc-*/cubecl/*.db"))
