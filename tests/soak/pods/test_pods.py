"""The image, the Compose file and configs/kubernetes on a real node. The tests build on each other, in this order."""

import json
import re

import pytest

from node import LOAD, VERSION, Fleet, Node, blocks, replaced
from support.scenario import YIELDED, disturbed_sweep, undisturbed
from support.waiting import wait_until

GUIDE, REFERENCE = "docs/guides/kubernetes.md", "docs/reference/clusters.md"
IMAGE = f"registry.example.com/bonfire:{VERSION}"
TOKEN = re.compile("[0-9a-f]{64}")
LIMITS = 'limits: { cpu: "1", memory: 2Gi }'
ONE_SLOT = ("slots = 4", "slots = 1")
ONE_JOB = ("max = 4", "max = 1")


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Node(tmp_path_factory.mktemp("pods")) as node:
        node.provide_base()
        node.type(replaced(blocks(GUIDE)[0], ("scripts/package.sh && ", "")))
        yield node


@pytest.fixture(scope="module")
def cluster(node):
    """The first two steps of the guide, with pods that fit on a small machine."""
    _, build, start, *_ = blocks(GUIDE)
    dockerfile = replaced(
        blocks(GUIDE, "dockerfile")[0], ("RUN pip install --no-cache-dir torch numpy", node.provide_pytorch())
    )
    (node.checkout / "Dockerfile").write_text(dockerfile)
    node.type(replaced(build, (f"docker push {IMAGE}", LOAD.format(IMAGE))))
    one = "configs/kubernetes/one"
    node.edit(f"{one}/coordinator.yaml", ('cpu: "1", memory: 1Gi', "cpu: 100m, memory: 200Mi"))
    node.edit(f"{one}/coordinator.toml", ('"16GiB"', '"2GiB"'), ("max = 4", 'max = 4\nidle = "10s"'))
    small = ("ephemeral-storage: 20Gi", "ephemeral-storage: 10Mi, cpu: 100m, memory: 200Mi")
    node.edit(f"{one}/cpu-worker.yaml", small, ('limits: { cpu: "4", memory: 16Gi }', LIMITS))
    node.type(start)
    node.kubectl("exec", "bonfire-0", "--", "test", "-s", "/data/fleet/token")
    node.type(blocks(GUIDE)[3].splitlines()[0])
    return node


def program(script, more=""):
    return f"command: {json.dumps(['bash', '-c', script])}\n{more}"


def ended(fleet):
    """The first trial of the last sweep, when that has ended."""
    wait_until(lambda: fleet.json("sweep", "show", "last")["state"] != "running", 900)
    return fleet.json("trial", "why", fleet.json("sweep", "show", "last")["sweep"] + "/0")


def test_the_image_names_its_user_and_has_nvrtc(node):
    check = """import ctypes, getpass, glob, nvidia, os
(library,) = glob.glob(nvidia.__path__[0] + "/cuda_nvrtc/lib/libnvrtc.so.*")
major = ctypes.c_int()
ctypes.CDLL(library).nvrtcVersion(ctypes.byref(major), ctypes.byref(ctypes.c_int()))
print(getpass.getuser(), major.value, os.environ["LD_LIBRARY_PATH"])"""
    printed = node.run("docker", "run", "--rm", "--user=10001", f"bonfire:{VERSION}", "python3", "-c", check)
    assert printed.split() == ["bonfire", "12", "/usr/local/nvidia/lib64"]


def test_compose_trains_and_logs_no_token(node):
    compose = "docker compose -f configs/compose/compose.yaml"
    (steps,) = [block for block in blocks("docs/reference/install.md") if compose in block]
    node.edit(
        "configs/digits.yaml",
        (re.search(r"trials: \d+", (node.checkout / "configs/digits.yaml").read_text())[0], "trials: 2"),
    )
    try:
        assert " completed " in node.type(steps + "bonfire fleet list -o json > workers.json")
        workers = json.loads((node.checkout / "workers.json").read_text())
        assert [worker["state"] for worker in workers] == ["ready", "ready"]
        log = node.type(f"{compose} logs")
        assert "--coordinator coordinator:7400 --token-file" in log and not TOKEN.search(log)
        assert node.type(f"{compose} exec -T worker df -h --output=size /dev/shm").split() == ["Size", "8.0G"]
        node.type(f"{compose} stop")
        assert set(node.type(f"{compose} ps --all --format '{{{{.ExitCode}}}}'").split()) == {"0"}
    finally:
        node.type(f"{compose} down --volumes")


def test_the_guide_tunes_a_script(cluster):
    (cluster.checkout / "train.py").write_text(blocks("docs/guides/script.md", "python")[0])
    (cluster.checkout / "tune.yaml").write_text(
        "{ kind: sweep, version: 1, name: train, command: [python3, train.py, '--lr={lr}'], files: [train.py],"
        r" metrics: { epoch: 'epoch (\d+)', loss: 'val_loss (\S+)' }, checkpoint: { files: last.pt },"
        " search: { objective: { metric: loss, goal: minimize }, limit: { trials: 2 },"
        " parameters: { lr: { min: 0.001, max: 0.1 } } } }"
    )
    assert "completed (all 2 trials ended)" in cluster.type(blocks(GUIDE)[3])
    assert (cluster.checkout / "best.pt").stat().st_size > 0
    log = Fleet(cluster).log()
    assert "--coordinator bonfire:7400 --token-file" in log and not TOKEN.search(log)
    for name in ["bonfire.bonfire", "bonfire.bonfire.svc.cluster.local"]:
        address = Fleet(cluster).access[0].split("=")[1]
        certificate = cluster.type(
            f"openssl s_client -connect {address} </dev/null | openssl x509 -noout -checkhost {name}"
        )
        assert "does match" in certificate


def test_a_packaged_model_is_loaded_by_docker_and_serves_in_a_restricted_pod(cluster):
    name = "registry.example.com/digits:1"
    cluster.type(f"""
        bonfire run configs/digits.yaml --data local
        bonfire model register last digits --data local
        bonfire package digits image --data local --name {name} --kubernetes digits.yaml --replicas 1
        tar -cC image . | docker load
        docker run --rm {name} --version
        tar -cC image . | ctr --namespace k8s.io images import -
        kubectl -n bonfire create secret generic digits-token --from-literal=token=0123456789abcdef
        kubectl -n bonfire apply --warnings-as-errors -f digits.yaml
        kubectl -n bonfire rollout status --timeout=10m deployment/digits
        kubectl -n bonfire delete -f digits.yaml""")


def test_a_disturbed_sweep_ends_with_the_same_weights(tmp_path, cluster):
    spec, expected = undisturbed(tmp_path, seconds=100)
    time_limit = ("\nspec:\n", "\nspec:\n  activeDeadlineSeconds: 90\n")
    too_long = (
        "the cluster ended its job: its pod was evicted: Pod was active on the node longer than the specified deadline"
    )
    with cluster.changed([ONE_SLOT], [time_limit]) as fleet:
        disturbed_sweep(fleet, cluster, spec, expected, YIELDED | {too_long})


def test_a_trial_that_fills_the_disk_fails_with_the_reason(cluster):
    with cluster.changed([ONE_SLOT], [(LIMITS, LIMITS.replace(" }", ", ephemeral-storage: 100Mi }"))]) as fleet:
        fleet.submit(program("head -c 200M /dev/zero > large; sleep 1000"))
        trial = ended(fleet)
        reasons = [trial["reasons"][0], *(attempt["end"] for attempt in trial["attempts"])]
        assert trial["state"] == "failed" and len(reasons) == 1 + 3, trial
        assert all("ephemeral local storage" in reason for reason in reasons), trial


def test_a_killed_trial_leaves_nothing_in_shared_memory(cluster):
    config = [ONE_SLOT, ONE_JOB, ('"10s"', '"60s"')]
    with cluster.changed(config, [("memory: 2Gi", "memory: 512Mi")]) as fleet:
        hungry = "head -c 300M /dev/zero > /dev/shm/left; exec python3 -c 'b\"x\" * 2**30'"
        fleet.submit(program(hungry, "retry: { attempts: 1 }"))
        first = ended(fleet)
        assert "out of memory" in first["reasons"][0], first
        fleet.submit(program('[ -z "$(ls -A /dev/shm)" ] && head -c 300M /dev/zero > /dev/shm/next'))
        second = ended(fleet)
        assert second["state"] == "completed" and second["attempts"][0]["worker"] == first["attempts"][0]["worker"]


def test_a_pod_without_limits_offers_its_requests(cluster):
    with cluster.changed([ONE_SLOT], [(LIMITS, ""), ("memory: 200Mi", "memory: 1Gi")]) as fleet:
        fleet.submit(
            program(
                '[ "$OMP_NUM_THREADS" = 1 ] && [ "$(taskset -p $$ | cut -d: -f2)" = "$(taskset -p 1 | cut -d: -f2)" ]'
            )
        )
        (worker,) = wait_until(lambda: fleet.json("fleet", "list"))
        assert worker["memory"] == 1 << 30 and ended(fleet)["state"] == "completed"


def test_the_reason_of_the_scheduler_is_passed_on(cluster):
    with cluster.changed([("gpus = 1", "gpus = 8")], [("gpu: 1", "gpu: 8")], "gpu-worker.yaml") as fleet:
        fleet.submit("command: ['true']\nresources: { gpu: 8 }")
        fleet.wait_for_reason("Insufficient nvidia.com/gpu")
        assert [name.rsplit("-", 1)[0] for name in cluster.jobs()] == ["bonfire-gpu"]


def test_the_reason_of_a_quota_is_passed_on(cluster):
    with cluster.changed() as fleet:
        cluster.kubectl("create", "quota", "small", "--hard=requests.cpu=150m")
        wait_until(lambda: "used" in cluster.kubectl("get", "quota", "small", "--output=json"))
        fleet.submit("command: ['true']")
        fleet.wait_for_reason("exceeded quota: small")


def test_a_pool_pauses_and_shows_the_last_lines(cluster):
    with cluster.changed([("max = 4", 'max = 4\nworker = ["bonfire", "worker", "--ports=9-1"]')]) as fleet:
        fleet.submit("command: ['true']")
        fleet.wait_for_reason("paused after repeated failures")
        assert "FIRST-LAST" in fleet.run("fleet", "list")


def test_pytorch_on_two_pods_survives_an_eviction_and_restarts_of_three_coordinators(cluster):
    cluster.edit("configs/kubernetes/one/coordinator.toml", ONE_SLOT)
    fleet = Fleet(cluster)
    before = fleet.json("sweep", "list")
    cluster.type(blocks(REFERENCE)[0])
    fleet.wait_until_served()
    assert len(fleet.json("sweep", "list")) == len(before)

    def weights():
        trial = ended(fleet)
        assert trial["state"] == "completed", trial
        return trial, re.findall(r"weights 2 (\w+)", fleet.run("trial", "logs", trial["trial"]))

    fleet.run("sweep", "submit", "examples/pytorch/distributed.yaml")
    _, expected = weights()
    assert len(expected) == 2 and len(set(expected)) == 1

    # Each attempt waits after five epochs, until its pod has the file `go`.
    hold = """    while epoch == first + 5 and not os.path.exists("/tmp/go"):
        __import__("time").sleep(0.2)
"""
    cluster.edit(
        "examples/pytorch/distributed.py", ("    torch.manual_seed(epoch)", hold + "    torch.manual_seed(epoch)")
    )
    sweep = fleet.run("sweep", "submit", "examples/pytorch/distributed.yaml").strip()

    def waiting_pods(step):
        """The workers' pods, once there is a checkpoint of this step."""
        wait_until(lambda: f"{sweep}/0@{step}" in fleet.run("checkpoint", "list", f"{sweep}/0"), 900)
        return [f"bonfire-{worker['worker']}" for worker in fleet.busy_workers()]

    cluster.cancel(waiting_pods(5)[0])
    jobs = waiting_pods(10)
    cluster.kubectl("rollout", "restart", "statefulset/bonfire")
    cluster.kubectl("rollout", "status", "statefulset/bonfire", "--timeout=10m")
    fleet.wait_until_served()
    for job in jobs:
        cluster.kubectl("exec", cluster.jobs()[job], "--", "touch", "/tmp/go")
    trial, found = weights()
    assert found == expected and [attempt["from_step"] for attempt in trial["attempts"]] == [0, 5], trial
    assert not TOKEN.search(cluster.kubectl("logs", "--selector=app=bonfire", "--tail=-1"))


def test_the_fleet_outlives_a_new_token_and_two_lost_volumes(cluster):
    fleet = Fleet(cluster)
    sweeps = [sweep["sweep"] for sweep in fleet.json("sweep", "list")]
    model = cluster.checkout / "before.pt"
    fleet.run("checkpoint", "export", "last", model)
    for steps in blocks(REFERENCE)[1:3]:
        cluster.type(steps)
        fleet.wait_until_served()
    assert [sweep["sweep"] for sweep in fleet.json("sweep", "list")] == sweeps
    fleet.run("checkpoint", "export", "last", "after.pt")
    assert (cluster.checkout / "after.pt").read_bytes() == model.read_bytes()
