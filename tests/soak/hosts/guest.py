"""Boots a guest in QEMU, and runs shell commands there. `init.sh` sets the guest up."""

import os
import shlex
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import count
from pathlib import Path

from support.lab import STAND_IN
from support.paths import BONFIRE, ROOT
from support.waiting import wait_until

MODULES = ["virtio_pci", "virtio_blk", "9pnet_virtio", "9p", "crc32c_generic", "ext4", "nfsd", "nfsv4"]
# Two nodes with two cores of two threads. The device on bus 0x81, which the stand-in takes for a GPU, is on node 1.
# The guest begins with two threads, since more are slow in emulation.
MACHINE = """
-accel tcg -cpu Nehalem,vendor=GenuineIntel -m 4G -smp 8,sockets=2,cores=2,threads=2 -nic none -display none -no-reboot
-object memory-backend-ram,id=m0,size=2G -numa node,nodeid=0,cpus=0-3,memdev=m0
-object memory-backend-ram,id=m1,size=2G -numa node,nodeid=1,cpus=4-7,memdev=m1
-device pxb,id=far,bus=pci.0,bus_nr=0x80,numa_node=1 -device pci-testdev,bus=far,addr=0
"""


@dataclass
class Job:
    path: Path
    qemu: subprocess.Popen[bytes]

    def read(self, suffix: str) -> str:
        file = self.path.with_suffix(suffix)
        return file.read_text() if file.exists() else ""

    def details(self) -> str:
        return self.read(".out") + self.read(".err") + self.path.with_name("console").read_text()[:1500]

    def wait(self, code: int = 0) -> str:
        """What the commands have printed: their result, or their error if one is expected."""
        found = wait_until(lambda: self.read(".code"), 1800, process=self.qemu, details=self.details)
        assert int(found) == code, self.details()
        return self.read(".err" if code else ".out")


class Guest:
    def __init__(self, jobs: Path, qemu: subprocess.Popen[bytes]) -> None:
        self.jobs, self.qemu, self.numbers = jobs, qemu, count()

    def as_root(self, commands: str) -> Job:
        path = self.jobs / str(next(self.numbers))
        path.write_text(commands)
        path.rename(path.with_suffix(".new"))
        return Job(path, self.qemu)

    def start(self, folder: str, commands: str, launcher: str = "") -> Job:
        """Runs commands as the user, in a folder of the home. `launcher`: what root puts before them."""
        script = shlex.quote(f"mkdir -p ~/{folder}; cd ~/{folder}\n{commands}")
        user = "setpriv --reuid user --regid user --clear-groups env HOME=/home/user USER=user"
        return self.as_root(f"{launcher} {user} bash -ec {script}")

    def run(self, folder: str, commands: str, launcher: str = "") -> str:
        return self.start(folder, commands, launcher).wait()


def write_initrd(packages: Path, version: str, root: Path) -> Path:
    for name in ["boot", "modules"]:
        (root / name).mkdir(parents=True)
    shutil.copy(Path(__file__).with_name("init.sh"), root / "init")
    for name in ["busybox", "exportfs", "rpc.mountd", "rpc.nfsd"]:
        shutil.copy(next(packages.glob(f"**/*bin/{name}")), root / "boot")
    listed = subprocess.check_output(["/sbin/modprobe", "-d", packages, "-S", version, "-aD", *MODULES], text=True)
    files = dict.fromkeys(line.split()[1] for line in listed.splitlines() if line.startswith("insmod"))
    for number, file in enumerate(files):
        shutil.copy(file, root / f"modules/{number:02}-{Path(file).name}")
    subprocess.run("find . | cpio --quiet -o -H newc > ../initrd", shell=True, cwd=root, check=True)
    return root.with_name("initrd")


@contextmanager
def boot(folder: Path) -> Iterator[Guest]:
    packages, jobs, opt = Path(os.environ["BONFIRE_GUEST"]), folder / "jobs", folder / "opt"
    jobs.mkdir()
    shutil.copytree(ROOT / "configs", opt / "configs")
    shutil.copy(Path(__file__).with_name("train.py"), opt)
    subprocess.run(["strip", "-o", opt / "bonfire", BONFIRE], check=True)
    library = opt / "libnvidia-ml.so.1"
    subprocess.run(["cc", "-std=gnu2x", "-shared", "-fPIC", "-DPCI_BUS=0x81", STAND_IN, "-o", library], check=True)
    subprocess.run(["/sbin/mkfs.ext4", "-q", folder / "disk", "8G"], check=True)
    (kernel,) = packages.glob("boot/vmlinuz-*")
    initrd = write_initrd(packages, kernel.name.removeprefix("vmlinuz-"), folder / "root")
    command = ["qemu-system-x86_64", *MACHINE.split(), "-kernel", str(kernel), "-initrd", str(initrd)]
    command += ["-append", "console=ttyS0 quiet panic=-1 mitigations=off maxcpus=2", "-serial", f"file:{jobs}/console"]
    command += ["-drive", f"file={folder}/disk,format=raw,if=none,id=disk,cache=unsafe"]
    command += ["-device", "virtio-blk-pci,drive=disk,bus=pci.0"]
    for tag, path in {"usr": "/usr,readonly=on", "opt": f"{opt},readonly=on", "jobs": jobs}.items():
        command += ["-fsdev", f"local,id={tag},path={path},security_model=none"]
        command += ["-device", f"virtio-9p-pci,fsdev={tag},mount_tag={tag},bus=pci.0"]
    with subprocess.Popen(command, stdin=subprocess.DEVNULL) as qemu:
        try:
            yield Guest(jobs, qemu)
        finally:
            qemu.kill()
