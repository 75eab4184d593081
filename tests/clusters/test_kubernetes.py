"""configs/kubernetes on the real control plane. The coordinator runs outside of it, with the role of the manifests."""

import json
import os
import subprocess
from contextlib import contextmanager
from pathlib import Path

import pytest
from waiting import wait_until

from kubelet import Kubelet
from scenario import CONFIGS, Coordinator, disturbed_sweep, output, undisturbed

SCRIPT = Path(__file__).parent / "kubernetes.sh"
ONE = CONFIGS / "kubernetes/one"


class Kubernetes:
    def __init__(self, folder):
        self.kubectl = ["kubectl", f"--kubeconfig={folder}/kubeconfig", f"--cache-dir={folder}/cache", "-n", "bonfire"]
        self.folder = folder

    def run(self, *arguments):
        return output(*self.kubectl, *arguments)

    def get(self, kinds, selector):
        return json.loads(self.run("get", kinds, f"--selector={selector}", "--output=json"))["items"]

    def apply(self, folder):
        # Violations of the security level are warnings for a StatefulSet.
        self.run("apply", "--kustomize", folder, "--validate=strict", "--warnings-as-errors")

    def jobs(self):
        objects = self.get("jobs,pods,secrets", "bonfire-job")
        # Pods come after their Jobs.
        ordered = sorted(objects, key=lambda each: each["kind"] == "Pod")
        return {f"bonfire-{o['metadata']['labels']['bonfire-job']}": o.get("spec", {}).get("nodeName") for o in ordered}

    def cancel(self, name):
        self.run("delete", "pods", f"--selector=job-name={name}", "--wait=false")

    @contextmanager
    def fleet(self, folder, config=(), template=()):
        """A coordinator with the files of the manifests, in which the pairs of `config` and `template` are replaced."""

        def replaced(file, pairs):
            text = file.read_text()
            for old, new in pairs:
                text = text.replace(old, new)
            return text

        for file in ONE.glob("*-worker.yaml"):
            (folder / file.name).write_text(replaced(file, template))
        admin = (self.folder / "kubeconfig").read_text()
        token = self.run("create", "token", "bonfire").strip()
        kubeconfig = self.folder / "coordinator.kubeconfig"
        kubeconfig.write_text(admin.replace(admin.split('token: "')[1].split('"')[0], token))
        environment = {**os.environ, "KUBECONFIG": str(kubeconfig), "KUBECACHEDIR": str(self.folder / "cache")}
        local = ('coordinator = "bonfire"', 'idle = "5s"\ncoordinator = "127.0.0.1"')
        text = replaced(ONE / "coordinator.toml", [local, *config])
        with Kubelet(self.kubectl, folder), Coordinator(folder, text, environment) as coordinator:
            yield coordinator
            subprocess.run([*self.kubectl, "delete", "resourcequota", "--all"], capture_output=True)
            if coordinator.json("sweep", "show", "last")["state"] == "running":
                coordinator.run("sweep", "cancel", "last")
            wait_until(lambda: not self.jobs() and not coordinator.jobs(), 120)


@pytest.fixture(scope="module")
def kubernetes(tmp_path_factory):
    folder = tmp_path_factory.mktemp("cluster")
    output(SCRIPT, "up", folder, env={**os.environ, "NODES": "4"})
    try:
        cluster = Kubernetes(folder)
        cluster.apply(ONE)
        yield cluster
    finally:
        output(SCRIPT, "down", folder)


def test_a_disturbed_sweep_ends_with_the_same_weights(tmp_path, kubernetes):
    spec, expected = undisturbed(tmp_path, seconds=40)
    time_limit = ("\nspec:\n", "\nspec:\n  activeDeadlineSeconds: 30\n")
    with kubernetes.fleet(tmp_path, [("slots = 4", "slots = 1")], [time_limit]) as coordinator:
        disturbed_sweep(coordinator, kubernetes, spec, expected)


def test_the_reason_of_the_scheduler_is_passed_on(tmp_path, kubernetes):
    with kubernetes.fleet(tmp_path, [("gpus = 1", "gpus = 8")], [("gpu: 1", "gpu: 8")]) as coordinator:
        coordinator.submit("command: ['true']\nresources: { gpu: 8 }")
        coordinator.wait_for_reason("Insufficient nvidia.com/gpu")
        assert [name.rsplit("-", 1)[0] for name in kubernetes.jobs()] == ["bonfire-gpu"]


def test_the_reason_of_a_quota_is_passed_on(tmp_path, kubernetes):
    with kubernetes.fleet(tmp_path) as coordinator:
        kubernetes.run("create", "quota", "small", "--hard=requests.cpu=2")
        wait_until(lambda: "used" in kubernetes.run("get", "quota", "small", "--output=json"), 120)
        coordinator.submit("command: ['true']")
        coordinator.wait_for_reason("exceeded quota: small")


def test_a_pool_pauses_and_shows_the_last_lines(tmp_path, kubernetes):
    broken = ("max = 4", 'max = 4\nworker = ["bonfire", "worker", "--ports=9-1"]')
    with kubernetes.fleet(tmp_path, [broken]) as coordinator:
        coordinator.submit("command: ['true']")
        coordinator.wait_for_reason("paused after repeated failures")
        assert "FIRST-LAST" in coordinator.run("fleet", "list")


def test_the_pods_of_one_and_of_three_coordinators_are_admitted(kubernetes):
    wait_until(lambda: len(kubernetes.get("pods", "app=bonfire")) == 1, 120)
    kubernetes.apply(CONFIGS / "kubernetes/three")
    wait_until(lambda: len(kubernetes.get("pods", "app=bonfire")) == 3, 120)
