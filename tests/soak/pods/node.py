"""A real node with Docker and Kubernetes, and a copy of the checkout in which the manual's commands are typed."""

import json
import os
import re
import shutil
import subprocess
import sys
import tomllib
import zipfile
from contextlib import contextmanager
from pathlib import Path

from support.paths import BONFIRE, MODULE, ROOT
from support.scenario import Commands, output
from support.waiting import wait_until

SCRIPT = Path(__file__).parent / "kubernetes.sh"
VERSION = output(BONFIRE, "--version").split()[1]
LOAD = "docker save {} | ctr --namespace k8s.io images import -"


def blocks(page, language="sh"):
    return re.findall(rf"^```{language}\n(.*?)^```$", (ROOT / page).read_text(), re.M | re.S)


def replaced(text, *pairs):
    for old, new in pairs:
        assert old in text, f"{old!r} is not in\n{text}"
        text = text.replace(old, new)
    return text


class Node:
    def __init__(self, folder):
        self.folder, self.checkout = folder / "cluster", folder / "checkout"
        for part in ["configs", "package", "examples/pytorch"]:
            shutil.copytree(ROOT / part, self.checkout / part)
        for name in ["scripts", "dist", "bin"]:
            (self.checkout / name).mkdir()
        shutil.copy(ROOT / "scripts/image.sh", self.checkout / "scripts")
        output("strip", "-o", self.checkout / "bin/bonfire", BONFIRE)
        self.environment = {**os.environ, "PATH": f"{self.checkout}/bin:{os.environ['PATH']}"}

    def __enter__(self):
        output(SCRIPT, "up", self.folder)
        return self

    def __exit__(self, *_):
        output(SCRIPT, "down", self.folder)

    def command(self, *words):
        return [SCRIPT, "run", self.folder, *words]

    def run(self, *words, **options):
        return output(*self.command(*words), cwd=self.checkout, env=self.environment, timeout=1800, **options)

    def type(self, lines):
        """Runs lines in a shell, and ends what they leave in the background."""
        return self.run("bash", "-ec", f"trap 'jobs -p | xargs -r kill || true' EXIT\n{lines}")

    def kubectl(self, *words, **options):
        return self.run("kubectl", "--namespace=bonfire", *words, **options)

    def get(self, kinds, selector):
        return json.loads(self.kubectl("get", kinds, f"--selector={selector}", "--output=json"))["items"]

    def create(self, *objects):
        self.kubectl("apply", "--filename=-", input=json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}))

    def edit(self, file, *pairs):
        path = self.checkout / file
        path.write_text(replaced(path.read_text(), *pairs))

    def jobs(self):
        """The names of all jobs, each with that of its pod or None."""
        objects = self.get("jobs,pods,secrets", "bonfire-job")
        jobs = {each["metadata"]["labels"]["bonfire-job"]: None for each in objects}
        pods = {o["metadata"]["labels"]["bonfire-job"]: o["metadata"]["name"] for o in objects if o["kind"] == "Pod"}
        return {f"bonfire-{job}": pod for job, pod in (jobs | pods).items()}

    def cancel(self, name):
        """Evicts the pod of a job, as `kubectl drain` does."""
        pod = self.jobs()[name]
        eviction = json.dumps({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}})
        self.kubectl("create", f"--raw=/api/v1/namespaces/bonfire/pods/{pod}/eviction", "--filename=-", input=eviction)

    def provide_base(self):
        """Stands in for what scripts/image.sh would download: the base image, with NVIDIA's wheels in it."""
        project = tomllib.loads((ROOT / "python/pyproject.toml").read_text())["project"]
        cuda = project["optional-dependencies"]["cuda"]
        wheels = self.checkout / "base/wheels"
        output(sys.executable, "-m", "pip", "download", "--quiet", "--no-deps", "--dest", wheels, *cuda)
        self.run(
            "docker",
            "import",
            "--change",
            "ENV PATH=/usr/local/bin:/usr/sbin:/usr/bin",
            os.environ["BONFIRE_BASE"],
            "debian",
        )
        (wheels.parent / "Dockerfile").write_text(
            "FROM debian\nCOPY wheels /wheels\nENV PIP_NO_INDEX=1 PIP_FIND_LINKS=/wheels"
        )
        base = re.search(r"^FROM (\S+)", (ROOT / "package/Dockerfile").read_text(), re.M)[1]
        self.run("docker", "build", "--tag", base, "base")
        shutil.rmtree(wheels)
        self.write_wheel(cuda)

    def write_wheel(self, cuda):
        """Like that of scripts/package.sh, which would build a release first."""
        name = f"bonfire_train-{VERSION}"
        metadata = ["Metadata-Version: 2.1", "Name: bonfire-train", f"Version: {VERSION}", "Provides-Extra: cuda"]
        metadata += [f"Requires-Dist: {package} ; extra == 'cuda'" for package in cuda]
        with zipfile.ZipFile(self.checkout / f"dist/{name}-py3-none-linux_{os.uname().machine}.whl", "w") as wheel:
            wheel.write(self.checkout / "bin/bonfire", f"{name}.data/scripts/bonfire")
            for file in (ROOT / "python/bonfire").rglob("*.py"):
                wheel.write(file, file.relative_to(MODULE))
            wheel.writestr(f"{name}.dist-info/METADATA", "\n".join(metadata))
            wheel.writestr(f"{name}.dist-info/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: false")
            wheel.writestr(f"{name}.dist-info/RECORD", "")

    def provide_pytorch(self):
        """Mounts this machine's PyTorch and its Python into workers, to save 3 GB. Returns a line for the image."""
        ask = "import sys, site; print(sys.base_prefix, site.getsitepackages()[0], '%d.%d' % sys.version_info[:2])"
        *paths, version = output(f"{os.environ['BONFIRE_TORCH']}/bin/python", "-c", ask).split()
        self.kubectl("apply", "--filename=configs/kubernetes/one/namespace.yaml")
        anywhere = {"nodeSelectorTerms": [{"matchExpressions": [{"key": "kubernetes.io/os", "operator": "Exists"}]}]}
        for name, path in zip(["python", "packages"], paths, strict=True):
            common, size = {"accessModes": ["ReadOnlyMany"], "storageClassName": name}, {"storage": "1Gi"}
            volume = {
                "local": {"path": os.path.realpath(path)},
                "capacity": size,
                "nodeAffinity": {"required": anywhere},
            }
            for kind, spec in [
                ("PersistentVolume", volume),
                ("PersistentVolumeClaim", {"resources": {"requests": size}}),
            ]:
                self.create({"apiVersion": "v1", "kind": kind, "metadata": {"name": name}, "spec": common | spec})
            mount = {"name": name, "mountPath": f"/opt/{name}", "readOnly": True}
            claim = {"name": name, "persistentVolumeClaim": {"claimName": name, "readOnly": True}}
            self.edit(
                "configs/kubernetes/one/cpu-worker.yaml",
                ("volumeMounts:\n", f"volumeMounts:\n        - {json.dumps(mount)}\n"),
                ("volumes:\n", f"volumes:\n    - {json.dumps(claim)}\n"),
            )
        start = "LD_LIBRARY_PATH=/opt/python/lib PYTHONPATH=$PYTHONPATH:/opt/packages"
        start += f' exec /opt/python/bin/python{version} "$@"'
        return f"RUN printf '#!/bin/sh\\n%s\\n' '{start}' > /usr/local/bin/python3 && chmod +x /usr/local/bin/python3"

    @contextmanager
    def changed(self, config=(), template=(), file="cpu-worker.yaml"):
        """Applies the folder `one` with these replacements. Afterwards, no job may be left."""
        folder = self.checkout / "configs/kubernetes/one"
        before = {path: path.read_text() for path in folder.iterdir()}
        try:
            self.edit(folder / "coordinator.toml", *config)
            self.edit(folder / file, *template)
            # Violations of the security level are warnings for a StatefulSet.
            self.kubectl("apply", "--kustomize", folder, "--validate=strict", "--warnings-as-errors")
        finally:
            for path, text in before.items():
                path.write_text(text)
        self.kubectl("rollout", "status", "statefulset/bonfire", "--timeout=10m")
        fleet = Fleet(self)
        fleet.wait_until_served()
        try:
            yield fleet
        finally:
            self.kubectl("delete", "resourcequota", "--all")
            if fleet.json("sweep", "show", "last")["state"] == "running":
                fleet.run("sweep", "cancel", "last")
            wait_until(lambda: not self.jobs() and not fleet.jobs())


class Fleet(Commands):
    """The coordinators in the cluster, as a user reaches them through their service."""

    def __init__(self, node):
        self.node, self.folder = node, node.checkout
        address = node.kubectl("get", "service/bonfire", "--output=jsonpath={.spec.clusterIP}")
        self.access = [f"--coordinator={address}:7400", "--token-file=fleet.token"]

    def run(self, *arguments):
        if arguments[0] == "token":  # these commands work on the data directory
            return self.node.kubectl("exec", "bonfire-0", "--", "bonfire", *arguments, "--data=/data/fleet")
        return self.node.run("bonfire", *arguments, *self.access)

    def wait_until_served(self):
        command = self.node.command(BONFIRE, "fleet", "status", *self.access)
        wait_until(lambda: subprocess.run(command, cwd=self.folder, capture_output=True).returncode == 0)

    def log(self):
        return self.node.kubectl("logs", "bonfire-0")

    def files_of_pools(self):
        return self.node.kubectl("exec", "bonfire-0", "--", "ls", "-A", "/data/fleet/pools").split()

    def kill_and_start(self):
        """Kills the coordinator's process, which Kubernetes starts again."""

        def restarts():
            return self.node.get("pods", "app=bonfire")[0]["status"]["containerStatuses"][0]["restartCount"]

        before = restarts()
        self.node.type("ctr --namespace k8s.io tasks kill --signal KILL " + self.container_id())
        wait_until(lambda: restarts() > before)
        self.wait_until_served()

    def container_id(self):
        return self.node.get("pods", "app=bonfire")[0]["status"]["containerStatuses"][0]["containerID"].split("//")[1]
