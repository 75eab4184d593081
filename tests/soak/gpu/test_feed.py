"""What keeps a GPU busy: features, threads for augmentation, and local updates. Numbers come from Vulkan."""

import json
import os
import subprocess
from contextlib import contextmanager

import pytest

from support.cuda_machine import FAMILIES, CountingMachine, write_spec
from support.paths import BONFIRE
from support.tiny_networks import read_weights
from support.waiting import wait_until
from vulkan import VARIABLES, bonfire, weights

HEAD = ["--quiet", "--set=model.train=head", "--set=optimizer.kind=sgd", "--set=optimizer.lr=0.05"]


@contextmanager
def running(folder, *arguments):
    """A coordinator or worker, whose log is the file of its name."""
    with (folder / f"{arguments[0]}.log").open("w") as log:
        process = subprocess.Popen([BONFIRE, *arguments], cwd=folder, env=VARIABLES, stdout=log, stderr=log)
    try:
        wait_until((folder / "bonfire-data/address").exists, process=process)
        yield
    finally:
        process.terminate()
        process.wait(60)


@pytest.mark.parametrize("family", FAMILIES)
def test_features_from_a_gpu_give_the_head_that_those_from_the_cpu_give(tmp_path, family):
    spec, heads = write_spec(tmp_path, family), []
    for gpus, device in [(0, "the CPU"), (1, "Vulkan")]:
        folder = tmp_path / str(gpus)
        folder.mkdir()
        with running(folder, "up", "--port", "0"):
            bonfire(folder, "run", spec, *HEAD, f"--set=resources.gpu={gpus}")
            bonfire(folder, "checkpoint", "export", "last", "model.safetensors")
            bonfire(folder, "run", spec, *HEAD, "--set=resources.gpu=0", "--set=data.split.seed=5")
        (line,) = [line for line in (folder / "up.log").read_text().splitlines() if "computes features" in line]
        assert device in line
        heads.append(read_weights(folder / "model.safetensors")["head.weight" if family == "bert" else "fc.weight"][1])
    largest = max(map(abs, heads[0]))
    assert largest > 1e-3 and heads[1] == pytest.approx(heads[0], abs=1e-3 * largest)


def test_wrong_features_of_a_gpu_are_not_stored(tmp_path):
    """This GPU computes nothing."""
    machine = CountingMachine(tmp_path, "80,80", CUDA_VISIBLE_DEVICES="1")
    run = ["run", write_spec(tmp_path, "bert"), *HEAD, "--set=optimizer.lr=0.5", "--set=train.epochs=20"]
    assert machine.run(*run).returncode != 0
    shown = machine.output("trial", "show", "last")
    assert "the features that the GPU computes differ from those of the CPU by 100.0 %" in shown
    assert {gpu for process in machine.take_calls() for gpu in process.values("open")} == {"GPU-1a"}
    machine.output(*run, "--set=resources.gpu=0")
    assert json.loads(machine.output("trial", "show", "last", "-o", "json"))["value"] > 0.6


def test_a_trial_on_the_only_gpu_has_all_cores(tmp_path):
    bonfire(tmp_path, "run", write_spec(tmp_path, "linear"), "--quiet", "--workers", "1")
    shown = bonfire(tmp_path, "checkpoint", "show", "last").splitlines()
    assert ["threads", str(len(os.sched_getaffinity(0)))] in [line.split() for line in shown]


@pytest.mark.parametrize("codec", ["f32", "int8"])
def test_local_updates_on_two_workers_end_with_the_weights_of_one(tmp_path, codec):
    """Both workers offer the same GPU."""
    run = ["run", write_spec(tmp_path, "mlp"), "--quiet", "--set=train.virtual_shards=2", "--set=model.norm=batch"]
    run += ["--set=train.device=gpu", f"--set=train.strategy={{kind: local_updates, inner_steps: 5, codec: {codec}}}"]
    with running(tmp_path, "up", "--port", "0"):
        bonfire(tmp_path, *run)
        assert "Vulkan" in bonfire(tmp_path, "trial", "logs", "last")
        assert json.loads(bonfire(tmp_path, "trial", "show", "last", "-o", "json"))["value"] > 0.3
        alone = weights(tmp_path)
        address = (tmp_path / "bonfire-data/address").read_text().strip()
        with running(tmp_path, "worker", "--coordinator", address, "--address", "127.0.0.1"):
            bonfire(tmp_path, *run, "--set=resources.workers=2")
            assert "2 workers train it" in bonfire(tmp_path, "trial", "logs", "last")
        assert weights(tmp_path) == alone


def test_the_speed_of_a_network_with_random_weights_is_measured_and_a_step_is_compared(tmp_path):
    """The processes that `worker check --speed` starts, with sizes that a software driver can train."""
    sizes = {"layers": 1, "heads": 2, "width": 8, "inner_width": 16, "vocabulary": 251, "positions": 8}
    sizes |= {"token_types": 2, "epsilon": 1e-12, "dropout": 0.1, "attention_dropout": 0.1}
    job = {"architecture": {"bert": sizes}, "input": {"bytes": {"context": 8}}, "rows": 2}
    job |= {"precision": "f32", "device": {"gpu": None}}
    speed = json.loads(bonfire(tmp_path, "executor", "gpu", json.dumps({"Speed": job})))["Ok"]
    embeddings, norms, head = (251 + 8 + 2) * 8, 3 * 2 * 8, 9 * 10
    assert speed["parameters"] == embeddings + norms + 4 * 9 * 8 + 9 * 16 + 17 * 8 + head
    assert speed["samples_per_second"] > 0
    on_gpu, on_cpu = (
        json.loads(bonfire(tmp_path, "executor", "gpu", json.dumps({"Step": job | {"device": device}})))["Ok"]
        for device in [job["device"], "cpu"]
    )
    assert on_gpu["steps"][0] == pytest.approx(on_cpu["steps"][0], rel=1e-3)
    assert any(dict(on_cpu["gradients"])["body.words.weight"])
    for (path, found), (_, expected) in zip(on_gpu["gradients"], on_cpu["gradients"], strict=True):
        assert found == pytest.approx(expected, rel=1e-2, abs=1e-4), path
