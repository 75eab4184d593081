"""`bonfire worker check` on a GPU that computes rightly, and on a GPU that computes nothing."""

import json
import platform

from support.cuda_machine import CountingMachine, Machine


def test_the_check_passes_on_an_a100(tmp_path):
    report = json.loads(Machine(tmp_path, "80").output("worker", "check", "-o", "json"))
    (gpu,) = report["gpus"]
    for model in gpu["models"]:
        print("{model} in {precision}: loss {loss_difference:.1e}, gradient {gradient_difference:.1e}".format(**model))
    assert report["passed"] and len(gpu["models"]) == 16
    assert [model["exact_resume"] for model in gpu["models"][:3]] == [True] * 3


def test_the_check_fails_on_a_gpu_that_computes_nothing(tmp_path):
    checked = CountingMachine(tmp_path, "75", NVIDIA_API_KEY="a secret").run("worker", "check")
    assert checked.returncode == 1
    assert checked.stdout.count("the losses differ from those of the CPU by 100.0 %") == 11
    assert checked.stdout.count("in bf16: the GPU has no bf16") == 5
    facts = [platform.release(), "LD_LIBRARY_PATH=", "sm_75", "cuda_nvrtc/lib/libnvrtc.so.12"]
    numbers = ["step 6: loss 0.000000 (CPU ", "the gradient of output.weight differs by 1.0e0"]
    assert all(text in checked.stdout for text in facts + numbers), checked.stdout
    assert "a secret" not in checked.stdout
