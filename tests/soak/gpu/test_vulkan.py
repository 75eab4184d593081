"""The numbers that the real binary computes with Vulkan: on this machine's GPU, or on a software driver."""

import json
import signal
import subprocess
from pathlib import Path

import pytest

from support.cuda_machine import FAMILIES, Machine, has_toolkit, write_spec
from support.hold import Hold
from support.paths import BONFIRE, ROOT
from support.tiny_networks import read_weights
from support.waiting import wait_until
from vulkan import VARIABLES, bonfire, weights

# Every gradient is clipped, so its norm affects the weights.
CLIPPED = ["--set=optimizer.clip_norm=0.01", "--set=train.epochs=2", "--quiet"]
SMALL = {
    "mlp": [],
    "cnn": ["--set=model.channels=[8]"],
    "transformer": ["--set=model.layers=1", "--set=model.width=32"],
    "resnet": ["--set=data.augment.flip=true"],
    "bert": [],
}


def test_the_check_passes(tmp_path):
    report = json.loads(bonfire(tmp_path, "worker", "check", "-o", "json"))
    models = report["gpus"][0]["models"]
    assert [model["model"] for model in models[:3]] == ["mlp", "cnn", "transformer"]
    for model in models[:3]:
        assert model["exact_resume"] and model["samples_per_second"] > 0
    compared = [model for model in models if not model["skipped"]]
    assert all(model["loss_difference"] < 0.01 and 0 < model["gradient_difference"] < 0.1 for model in compared)
    assert {"regression", "odd cnn", "odd transformer"} <= {model["model"] for model in compared}
    assert {model["precision"] for model in compared} >= {"f32", "f16"}
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("kind", SMALL)
def test_a_killed_trial_ends_with_the_same_bits(tmp_path, kind):
    run = ["run", write_spec(tmp_path, kind), *CLIPPED, *SMALL[kind], "--set=checkpoint.every=5 steps"]
    hold = Hold(tmp_path)
    hold.at(7)
    killed = subprocess.Popen([BONFIRE, *run], cwd=tmp_path, env=VARIABLES | hold.variables, stdout=subprocess.DEVNULL)
    wait_until(lambda: hold.is_reached() and has_checkpoint(tmp_path), process=killed)
    killed.kill()
    assert killed.wait() == -signal.SIGKILL
    bonfire(tmp_path, *run, "--resume")
    trial = json.loads(bonfire(tmp_path, "trial", "show", "last", "-o", "json"))
    assert trial["exact"] and 0 < trial["attempt_history"][-1]["from_step"] < 24
    resumed = weights(tmp_path)
    bonfire(tmp_path, *run)
    assert weights(tmp_path) == resumed


@pytest.mark.parametrize("family", FAMILIES)
def test_a_pretrained_network_changes_as_on_the_cpu(tmp_path, family):
    run = ["run", write_spec(tmp_path, family), "--quiet", "--set=optimizer.kind=sgd", "--set=optimizer.lr=0.05"]
    if family == "bert":  # dropout draws other numbers on a GPU
        config = tmp_path / "bert/config.json"
        without = {"hidden_dropout_prob": 0, "attention_probs_dropout_prob": 0}
        config.write_text(json.dumps(json.loads(config.read_text()) | without))
    published, changes = read_weights(tmp_path / family / "model.safetensors"), []
    for gpus in "01":
        bonfire(tmp_path, *run, f"--set=resources.gpu={gpus}")
        bonfire(tmp_path, "checkpoint", "export", "last", f"{gpus}.safetensors")
        found = read_weights(tmp_path / f"{gpus}.safetensors")
        changes.append([a - b for name in published for a, b in zip(found[name][1], published[name][1], strict=True)])
    largest = max(map(abs, changes[0]))
    assert largest > 1e-4 and changes[1] == pytest.approx(changes[0], abs=0.01 * largest)


def has_checkpoint(folder):
    listed = subprocess.run([BONFIRE, "checkpoint", "list", "last", "-o", "json"], cwd=folder, capture_output=True)
    return listed.returncode == 0 and json.loads(listed.stdout)


def test_two_workers_end_with_the_weights_of_one(tmp_path):
    """Both workers offer the same GPU."""
    run = ["run", write_spec(tmp_path, "mlp"), *CLIPPED, "--set=train.virtual_shards=4", "--set=model.norm=batch"]
    start = {"cwd": tmp_path, "env": VARIABLES, "stdout": subprocess.DEVNULL}
    processes = [subprocess.Popen([BONFIRE, "coordinator", "--port", "0"], **start)]
    try:
        address = tmp_path / "bonfire-data/address"
        wait_until(address.exists, process=processes[0])
        joining = ["--coordinator", address.read_text().strip(), "--address", "127.0.0.1", "--gpus", "gpu:0"]
        processes.append(subprocess.Popen([BONFIRE, "worker", *joining], **start))
        bonfire(tmp_path, *run)
        alone = weights(tmp_path)
        processes.append(subprocess.Popen([BONFIRE, "worker", *joining], **start))
        bonfire(tmp_path, *run, "--set=resources.workers=2")
        assert "2 workers train it" in bonfire(tmp_path, "trial", "logs", "last")
        assert weights(tmp_path) == alone
    finally:
        for process in reversed(processes):
            process.terminate()
            process.wait(60)


@pytest.mark.skipif(has_toolkit(), reason="this machine has a CUDA toolkit")
def test_run_says_why_a_gpu_of_nvidia_trains_with_vulkan(tmp_path):
    manifest = json.loads(next(Path("/usr/share/vulkan/icd.d").glob("lvp_icd*")).read_text())
    software = f'-DSOFTWARE_DRIVER="{manifest["ICD"]["library_path"]}"'
    for source, library in {"vulkan_pci.c": "vulkan.so", "nvml.c": "libnvidia-ml.so.1"}.items():
        flags = ["-std=gnu2x", "-shared", "-fPIC", "-DPCI_BUS=0x81", software, "-o", tmp_path / library]
        subprocess.run(["cc", ROOT / "tests/support/stand_in" / source, *flags], check=True)
    manifest["ICD"]["library_path"] = str(tmp_path / "vulkan.so")
    (tmp_path / "icd.json").write_text(json.dumps(manifest))

    without_nvrtc = {"PATH": "/nonexistent", "CUDA_PATH": "/nonexistent"}
    with_vulkan = {"VK_ICD_FILENAMES": str(tmp_path / "icd.json"), "CUBECL_WGPU_DEFAULT_DEVICE": "Cpu"}
    machine = Machine(tmp_path, "80", **without_nvrtc, **with_vulkan)
    machine.variables["LD_LIBRARY_PATH"] = f"{tmp_path}:{machine.variables['LD_LIBRARY_PATH']}"
    done = machine.run("run", write_spec(tmp_path, "linear"))
    assert done.returncode == 0, done.stderr
    assert "/0 is training on cuda:0 of " in done.stderr and "(Vulkan with llvmpipe" in done.stderr
    reason = "cuda:0 trains with Vulkan instead of CUDA, and so without tensor cores: CUDA's compiler NVRTC or its"
    assert reason in done.stderr and "bonfire worker install-nvrtc" in done.stderr, done.stderr
