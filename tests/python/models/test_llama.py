"""`model.kind: llama` and Muon. transformers and PyTorch's optimisers are the judges."""

import json
import random
import subprocess
from pathlib import Path

import pytest

from model_folder import Folder, post
from support.fleet import fleet
from support.needs import torch_python
from support.tiny_networks import write_language_task

SPEC = {
    "kind": "sweep",
    "version": 1,
    "name": "llama",
    "task": "language_model",
    "data": {"dataset": "train.txt", "valid": "valid.txt", "text": {"context": 12}, "batch": 1000},
    "model": {"kind": "llama", "layers": 2, "heads": 2, "width": 20},
    "optimizer": {"kind": "muon", "lr": 0.01, "weight_decay": 0.1, "eps": 1e-4},
    "schedule": {"kind": "constant", "warmup": 0.0},
    "train": {"epochs": 3},
}


def fill(folder, has_tokenizer=False):
    folder.mkdir(exist_ok=True)
    draw = random.Random(1)
    words = ["the", "colour", "of", "a", "whale", "is", "grey", "Größe"]
    for name, lines in [("train.txt", 70), ("valid.txt", 9)]:
        (folder / name).write_text("\n".join(" ".join(draw.choices(words, k=5)) for _ in range(lines)))
    model = SPEC["model"]
    if has_tokenizer:
        model = model | {"tokenizer": write_language_task(folder, "qwen2")["model"]["name"]}
    (folder / "s.yaml").write_text(json.dumps(SPEC | {"model": model}))
    return Folder(folder)


def test_steps_losses_and_texts_are_those_of_transformers_with_muon(tmp_path):
    folders = [fill(tmp_path / "bytes"), fill(tmp_path / "tokens", has_tokenizer=True)]
    found = []
    for here in folders:
        for name, rate in [("before", 1e-30), ("after", 0.01)]:
            here.run("run", "s.yaml", f"--set=optimizer.lr={rate}")
            here.run("checkpoint", "export", "last", name, "--format", "transformers")
        here.run("checkpoint", "export", "last", "own.safetensors")
        answer = here.json("generate", "own.safetensors", "the colour", "--tokens=12", "--temperature=0")["text"]
        found.append((here.json("trial", "metrics", "last", "--key=valid.loss")[-1]["value"], answer))
        (here.path / "new.jsonl").write_text('{"prompt": "the colour"}')
        predicted = here.json("predict", "own.safetensors", "new.jsonl", "--tokens=12")
        assert predicted["predictions"][0]["prediction"] == answer
        with here.served("own.safetensors") as address:
            assert post(address, {"rows": [{"prompt": "the colour"}]})["predictions"][0]["text"].startswith(answer)

    judge = [torch_python(), "-P", Path(__file__).with_name("judges") / "llama.py", *(one.path for one in folders)]
    for (loss, answer), expected in zip(found, json.loads(subprocess.check_output(judge)), strict=True):
        assert expected["error"] < 1e-3
        assert (loss, answer) == (pytest.approx(expected["loss"], rel=1e-5), expected["answer"])


@pytest.mark.slow
@pytest.mark.parametrize("has_tokenizer", [False, True])
def test_a_kill_and_a_second_worker_change_no_bit(tmp_path, has_tokenizer):
    here = fill(tmp_path, has_tokenizer)
    run = ["run", "s.yaml", "--set=train.virtual_shards=2", "--set=checkpoint.every=2 steps", "--set=data.batch=16"]
    here.kill_at(5, run, lambda: "@" in here.attempt("checkpoint", "list", "last").stdout)
    here.run(*run, "--resume")
    trial = here.json("trial", "show", "last")
    assert trial["exact"] and trial["attempt_history"][-1]["from_step"] > 0
    resumed = here.weights()

    (here.path / "bonfire-data").rename(here.path / "first")
    with fleet(here.path / "bonfire-data", "--workers", "2"):
        here.run(*run, "--set=resources.workers=2")
        assert "2 workers train it" in here.run("trial", "logs", "last")
        assert here.weights() == resumed


@pytest.mark.slow
def test_init_writes_a_llama_for_a_plain_text_and_it_can_be_fine_tuned(tmp_path):
    here = fill(tmp_path)
    here.run("init", "train.txt")
    here.run("run", "train.yaml", "--set=model.width=16", "--set=data.text.context=8")
    first = here.json("trial", "show", "last")
    assert (first["spec"]["model"]["kind"], first["spec"]["optimizer"]["kind"]) == ("llama", "muon")

    settings = ["--set=model.width=16", "--set=data.text.context=8", "--set=optimizer.lr=1e-30"]
    here.run("run", "train.yaml", *settings, f"--set=model.from={first['trial']}")
    assert here.json("trial", "show", "last")["value"] == first["value"]
    assert "use --format transformers" in here.refusal("checkpoint", "export", "last", "a.onnx", "--format=onnx")


@pytest.mark.parametrize(
    ("setting", "message"),
    [
        ("model.heads=4", "into even numbers"),
        ("model.tokenizer=./missing", "there is no folder ./missing"),
        ("model.tokenizer=train.txt", "train.txt is a file"),
        ("model.tokenizer=.", "has no tokenizer.json"),
        ("model={kind: pretrained, name: a/b}", "muon is for the built-in networks"),
    ],
)
def test_what_cannot_be_trained_is_refused(tmp_path, setting, message):
    assert message in fill(tmp_path).refusal("run", "s.yaml", f"--set={setting}")
