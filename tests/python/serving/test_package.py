"""A model as a container image: it repeats, others can read it, and its file system runs."""

import gzip
import io
import json
import os
import platform
import signal
import subprocess
import tarfile
import urllib.request

import botocore.session
import botocore.validate
import kubernetes_validate
import pytest
import yaml

from support import needs
from support.fleet import fleet
from support.servers import digits

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    folder = tmp_path_factory.mktemp("package")
    with fleet(folder / "data", "--workers", "1") as running:
        running.run("run", "configs/digits.yaml", "--quiet", "--set", "search.limit.trials=2")
        running.run("model", "register", "last", "digits")
        manifests = ["--kubernetes", str(folder / "digits.yaml"), "--ecs", str(folder / "ecs")]
        for image in ["image", "again"]:
            running.run("package", "digits", str(folder / image), "--name", "example.org/digits:1", *manifests)
    return folder


def blob(image, about):
    return (image / "blobs" / about["digest"].replace(":", "/")).read_bytes()


def test_the_same_model_gives_the_same_image(folder):
    first, second = [(folder / image / "index.json").read_bytes() for image in ["image", "again"]]
    assert first == second


def test_skopeo_reads_the_image(folder):
    # Only Debian's package comes with a policy for signatures. The image has none.
    copy = ["--insecure-policy", "copy", f"oci:{folder}/image:1", f"dir:{folder}/copied"]
    subprocess.run([needs.program("skopeo"), *copy], check=True, capture_output=True)
    assert (folder / "copied" / "manifest.json").exists()


def test_it_is_also_an_archive_of_docker(folder):
    archive = folder / "image.tar"
    subprocess.run(["tar", "-cf", archive, "-C", folder / "image", "."], check=True)
    copy = ["--insecure-policy", "copy", f"docker-archive:{archive}:example.org/digits:1", f"dir:{folder}/loaded"]
    subprocess.run([needs.program("skopeo"), *copy], check=True, capture_output=True)


def test_its_file_system_runs(folder):
    chroot = [needs.program("chroot")]
    if os.getuid() != 0:
        needs.mounts()
        chroot = [needs.program("unshare"), "--map-root-user", *chroot]
    image = folder / "image"
    index = json.loads((image / "index.json").read_text())
    manifest = json.loads(blob(image, index["manifests"][0]))
    config = json.loads(blob(image, manifest["config"]))["config"]
    root = folder / "root"
    for layer in manifest["layers"]:
        with tarfile.open(fileobj=io.BytesIO(gzip.decompress(blob(image, layer)))) as archive:
            archive.extractall(root, filter="tar")
    listen = ["127.0.0.1:0" if word.startswith("0.0.0.0") else word for word in config["Cmd"]]
    environment = dict(variable.split("=", 1) for variable in config["Env"])
    command = [*chroot, str(root), *config["Entrypoint"], *listen]
    with subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, text=True) as process:
        try:
            address = process.stdout.readline().split("http://")[1].strip()
            rows, _ = digits()
            body = json.dumps({"rows": rows[:1]}).encode()
            with urllib.request.urlopen(f"http://{address}/v1/predict", body) as answer:
                found = json.load(answer)
            assert (found["model"], found["version"]) == ("digits", "1")
            # The health check of ECS runs in this file system, too.
            task = json.loads((folder / "ecs" / "task-definition.json").read_text())
            kind, *check, _address = task["containerDefinitions"][0]["healthCheck"]["command"]
            assert kind == "CMD"
            check = [*chroot, str(root), *check, address]
            subprocess.run(check, env=environment, check=True)
        finally:
            process.send_signal(signal.SIGINT)


def test_manifests_pass_the_schemas(folder):
    documents = list(yaml.safe_load_all((folder / "digits.yaml").read_text()))
    assert [document["kind"] for document in documents][:2] == ["Deployment", "Service"]
    for document in documents:
        kubernetes_validate.validate(document, "1.34", strict=True)
    model = botocore.session.get_session().get_service_model("ecs")
    for file, call in [("task-definition", "RegisterTaskDefinition"), ("service", "CreateService")]:
        document = json.loads((folder / "ecs" / f"{file}.json").read_text())
        shape = model.operation_model(call).input_shape
        report = botocore.validate.ParamValidator().validate(document, shape)
        assert not report.has_errors(), report.generate_report()


def test_kubernetes_lets_a_server_finish_and_leaves_the_replicas_to_the_autoscaler(folder):
    deployment, _, autoscaler, _ = yaml.safe_load_all((folder / "digits.yaml").read_text())
    assert "replicas" not in deployment["spec"] and autoscaler["spec"]["minReplicas"] == 2
    pod = deployment["spec"]["template"]["spec"]
    pause = pod["containers"][0]["lifecycle"]["preStop"]["sleep"]["seconds"]
    # After the pause, the server accepts requests for 5 s, and each may take 30 s.
    assert pause > 0 and pod["terminationGracePeriodSeconds"] > pause + 5 + 30


def test_ecs_gets_logs_and_the_architecture(folder):
    task = json.loads((folder / "ecs" / "task-definition.json").read_text())
    assert task["runtimePlatform"]["cpuArchitecture"] == {"x86_64": "X86_64", "aarch64": "ARM64"}[platform.machine()]
    logs = task["containerDefinitions"][0]["logConfiguration"]
    assert logs["logDriver"] == "awslogs"
    assert {"awslogs-group", "awslogs-region", "awslogs-stream-prefix"} <= set(logs["options"])
