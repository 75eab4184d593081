"""Podman or Docker, as BONFIRE_CONTAINER_ENGINE names it, with a store of its own.

It needs root, and changes no setting of the machine.
"""

import json
import os
import shutil
import subprocess
import sysconfig
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from support import needs
from support.images import digest, image, save
from support.waiting import wait_until

NAME = os.environ.get("BONFIRE_CONTAINER_ENGINE", "")

PODMAN = {
    # The usual limits are higher than root may set in a sandbox.
    "CONTAINERS_CONF": """
[containers]
default_ulimits = ["nofile=4096:4096", "nproc=4096:4096"]
[engine]
runtime = "runc"
cgroup_manager = "cgroupfs"
events_logger = "none"
lock_type = "file"
tmp_dir = "{folder}/tmp"
[network]
network_config_dir = "{folder}/networks"
""",
    "CONTAINERS_STORAGE_CONF": """
[storage]
driver = "overlay"
graphroot = "{folder}/store"
runroot = "{folder}/run"
[storage.options.overlay]
skip_mount_home = "true"
""",
    "CONTAINERS_REGISTRIES_CONF": """
[[registry]]
location = "127.0.0.1"
insecure = true
""",
}


class Engine:
    def __init__(self, folder: Path) -> None:
        self.folder = folder
        # Workers need these.
        self.variables = {"BONFIRE_CONTAINER_ENGINE": NAME}
        self.daemon: subprocess.Popen[bytes] | None = None

    def attempt(self, *words: object) -> subprocess.CompletedProcess[str]:
        command = [NAME, *map(str, words)]
        return subprocess.run(command, capture_output=True, text=True, env=os.environ | self.variables)

    def run(self, *words: object) -> str:
        done = self.attempt(*words)
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()

    def containers(self) -> list[str]:
        return self.run("ps", "--all", "--format={{.Names}}").split()

    def load(self, layer: bytes, config: bytes) -> str:
        """Returns a name for the image that no worker tries to download."""
        save(self.folder / "image.tar", layer, config)
        self.run("load", "--input", self.folder / "image.tar")
        return f"image.invalid/test@{digest(config)}"

    def start_docker(self) -> None:
        """Without a bridge and a firewall, and with a /run of its own."""
        folder, log = self.folder, self.folder / "log"
        (folder / "daemon.json").write_text("{}")
        self.variables["DOCKER_HOST"] = f"unix://{folder}/socket"
        command = [needs.program("dockerd"), f"--config-file={folder}/daemon.json", f"--host=unix://{folder}/socket"]
        command += [f"--data-root={folder}/data", f"--exec-root={folder}/exec", f"--pidfile={folder}/pid"]
        command += ["--storage-driver=vfs", "--bridge=none", "--iptables=false", "--ip-forward=false"]
        script = 'mount -t tmpfs none /run && exec "$@" --ip-masq=false'
        with log.open("a") as output:
            command = ["unshare", "--mount", "sh", "-c", script, "sh", *command]
            self.daemon = subprocess.Popen(command, stdout=output, stderr=output)
        wait_until(lambda: self.attempt("ps").returncode == 0, process=self.daemon, details=log.read_text)

    def stop_docker(self) -> None:
        if self.daemon:
            self.daemon.terminate()
            self.daemon.wait(300)

    def remove_all(self) -> None:
        for name in self.containers():
            self.attempt("kill", name)
            self.attempt("rm", "--force", name)


@contextmanager
def open_engine() -> Iterator[Engine]:
    assert NAME in ("podman", "docker"), "BONFIRE_CONTAINER_ENGINE must be podman or docker"
    needs.program(NAME)
    with ExitStack() as cleanup:
        # The paths of sockets must be short.
        engine = Engine(Path(tempfile.mkdtemp(prefix=NAME, dir="/tmp")))
        cleanup.callback(shutil.rmtree, engine.folder, ignore_errors=True)
        cleanup.callback(engine.stop_docker)
        if NAME == "docker":
            engine.start_docker()
        else:
            for name, text in PODMAN.items():
                (engine.folder / name).write_text(text.format(folder=engine.folder))
                engine.variables[name] = str(engine.folder / name)
        cleanup.callback(engine.remove_all)
        yield engine


def image_with_tools(version: str, python: bool = False, **config: object) -> tuple[bytes, bytes]:
    """Like `image`, with further commands and compiled modules. `config` is added to that of the image."""
    programs = [f"/bin/{name}" for name in ("cp", "dd", "env", "id", "ln", "mkdir", "setsid")]
    library = Path(sysconfig.get_path("stdlib"))
    folders = (".", "collections", "encodings", "importlib", "json", "pathlib", "re", "urllib")
    compiled = [path for name in folders for path in library.glob(f"{name}/__pycache__/*[0-9].pyc")]
    compiled = [path for path in compiled if python and ".opt-" not in path.name]
    files = config.pop("files", {})
    layer, text = image(version, python, programs, {**{str(path): path for path in compiled}, **files})
    document = json.loads(text)
    document["config"].update(config)
    return layer, json.dumps(document).encode()
