"""Pretrained language models, with tiny random ones. transformers and PEFT are the judges."""

import json
import random
import shutil
import subprocess
import urllib.request
from pathlib import Path

import pyarrow
import pyarrow.parquet
import pytest

from model_folder import Folder, post
from support.fleet import fleet
from support.needs import torch_python

FAMILIES = ["llama", "mistral", "qwen2", "qwen3"]
SPEC = {
    "kind": "sweep",
    "version": 1,
    "name": "tuned",
    "task": "language_model",
    "data": {"dataset": "chats.jsonl", "valid": "valid.jsonl"},
    "model": {"kind": "pretrained", "name": "./base"},
}
ONE_STEP_OF_SGD = {
    "data": SPEC["data"] | {"batch": 64},
    "optimizer": {"kind": "sgd", "lr": 1.0, "momentum": 0.0, "weight_decay": 0.0, "clip_norm": "none"},
    "schedule": {"kind": "constant", "warmup": 0.0},
    "train": {"epochs": 1},
}


def judge(*words):
    script = Path(__file__).with_name("judges") / "decoders.py"
    done = subprocess.run([torch_python(), "-P", script, *words], capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    return done.stdout


def chats(count, seed):
    draw = random.Random(seed)

    def message(role, words):
        known = ["the", "colour", "of", "a", "whale", "is", "grey", "Größe", "鯨"]
        return {"role": role, "content": " ".join(draw.choices(known, k=draw.randint(1, words)))}

    def chat():
        system = [{"role": "system", "content": "a whale is grey"}] * draw.randint(0, 1)
        turns = [[message("user", 25), message("assistant", 6)] for _ in range(draw.randint(1, 2))]
        tools = draw.choice([None, [{"name": "a<b", "parameters": {"é": [1, 2]}}]])
        return {"messages": system + [one for turn in turns for one in turn], "tools": tools}

    return [chat() for _ in range(count)]


def call(**arguments):
    calls = [{"function": {"name": "find", "arguments": arguments}}]
    return [{"role": "user", "content": "a"}, {"role": "assistant", "content": "", "tool_calls": calls}]


def write_rows(path, rows):
    path.write_text("".join(json.dumps(row) + "\n" for row in rows))


def fill(folder):
    write_rows(folder / "chats.jsonl", chats(24, 1))
    write_rows(folder / "valid.jsonl", chats(7, 2))
    (folder / "s.yaml").write_text(json.dumps(SPEC))
    return Folder(folder)


@pytest.fixture(scope="module")
def bases(tmp_path_factory):
    folder = tmp_path_factory.mktemp("decoders")
    judge("write", folder)
    return folder


@pytest.fixture
def here(bases, tmp_path):
    shutil.copytree(bases / "llama/base", tmp_path / "base")
    return fill(tmp_path)


def edit(path, **changes):
    path.write_text(json.dumps(json.loads(path.read_text()) | changes))


def adapters(here):
    shutil.rmtree(here.path / "adapters", ignore_errors=True)
    here.run("checkpoint", "export", "last", "adapters", "--format", "peft")
    return (here.path / "adapters/adapter_model.safetensors").read_bytes()


def test_losses_gradients_and_answers_are_those_of_transformers(bases):
    found = {}
    for family in FAMILIES:
        here = fill(bases / family)
        edit(here.path / "s.yaml", **ONE_STEP_OF_SGD)
        here.run("run", "s.yaml", "--set=model.train=all")
        here.run("checkpoint", "export", "last", "whole", "--format", "transformers")
        # In the first step, half of each adapter has no gradient.
        for steps in (1, 2):
            here.run("run", "s.yaml", f"--set=train.epochs={steps}", "--set=model.lora.rank=3")
            here.run("checkpoint", "export", "last", f"step{steps}", "--format", "peft")
        here.run("checkpoint", "export", "best", "merged", "--format", "transformers")
        here.run("checkpoint", "export", "best", "own.safetensors")
        predicted = here.json("predict", "own.safetensors", "valid.jsonl", "--tokens=12")["predictions"]
        found[family] = here.json("evaluate", "best", "valid.jsonl") | {
            "value": here.json("sweep", "show", "last")["best"]["value"],
            "answers": [row["prediction"] for row in predicted],
        }

    for family, expected in json.loads(judge("judge", bases)).items():
        own = found[family]
        assert own["base"]["loss"] == pytest.approx(expected["base"], rel=1e-5), family
        assert [own["value"], own["metrics"]["loss"]] == pytest.approx([expected["loss"]] * 2, rel=1e-5), family
        assert own["answers"] == expected["answers"], family
        assert max(expected["lora"], expected["all"]) < 1e-3, family


def test_a_kill_and_a_second_worker_change_no_bit(here):
    run = ["run", "s.yaml", "--set=train.virtual_shards=2", "--set=checkpoint.every=2 steps"]
    run += ["--set=model.lora.dropout=0.1"]
    here.kill_at(5, run, lambda: "@" in here.attempt("checkpoint", "list", "last").stdout)
    here.run(*run, "--resume")
    trial = here.json("trial", "show", "last")
    assert trial["exact"] and trial["attempt_history"][-1]["from_step"] > 0
    resumed = adapters(here)

    (here.path / "bonfire-data").rename(here.path / "first")
    with fleet(here.path / "bonfire-data", "--workers", "2"):
        here.run(*run, "--set=resources.workers=2")
        assert "2 workers train it" in here.run("trial", "logs", "last")
        assert adapters(here) == resumed and here.json("trial", "show", "last")["value"] == trial["value"]
        here.run(*run, "--set=model.lora.dropout=0")
        assert adapters(here) != resumed


def test_each_form_of_the_rows_gives_the_same_adapters(here):
    pairs = [{"prompt": f"whale {number}", "completion": ["007", "NA", "1.50"][number % 3]} for number in range(12)]
    as_chats = [
        [{"role": "user", "content": pair["prompt"]}, {"role": "assistant", "content": pair["completion"]}]
        for pair in pairs
    ]
    write_rows(here.path / "pairs.jsonl", pairs)
    write_rows(here.path / "lists.jsonl", [{"prompt": chat[:1], "completion": chat[1:]} for chat in as_chats])
    write_rows(here.path / "chats.jsonl", [{"messages": chat} for chat in as_chats])
    pyarrow.parquet.write_table(pyarrow.table({"messages": as_chats}), here.path / "chats.parquet")

    found = set()
    for name in ["chats.jsonl", "chats.parquet", "pairs.jsonl", "lists.jsonl"]:
        here.run("init", name)
        spec = Path(name).with_suffix(".yaml")
        here.run("run", spec, "--set=model.name=./base")
        (here.path / spec).unlink()
        found.add(adapters(here))
    assert len(found) == 1


def test_a_model_learns_to_answer_and_to_stop(here):
    pairs = [{"prompt": "whale", "completion": "is grey"}, {"prompt": "colour", "completion": "Größe"}]
    for name in ["chats.jsonl", "valid.jsonl"]:
        write_rows(here.path / name, pairs)
    assert "assistant\n«is grey<|end|>»" in here.run("validate", "s.yaml")
    here.run("run", "s.yaml", "--set=model.train=all", "--set=optimizer.lr=0.01", "--set=train.epochs=40")
    assert here.run("generate", "best", "colour") == "Größe\n"
    assert here.json("generate", "best", "whale", "--tokens=1")["cut"]
    evaluation = here.json("evaluate", "best", "valid.jsonl")
    assert (evaluation["metrics"]["exact"], evaluation["base"]["exact"]) == (1, 0)

    drawn = [here.run("generate", "best", "a", "--temperature=9", "--tokens=9", f"--seed={seed}") for seed in "112"]
    assert drawn[0] == drawn[1] != drawn[2]
    assert "has no adapters" in here.refusal("checkpoint", "export", "best", "none", "--format", "peft")


def test_a_registered_model_serves_the_answers_of_predict(here):
    here.run("run", "s.yaml")
    here.run("model", "register", "best", "chat")
    rows = [row | {"tokens": 12} for row in chats(7, 2)]
    expected = [row["prediction"] for row in here.json("predict", "chat", "valid.jsonl", "--tokens=12")["predictions"]]
    alone = here.json("generate", "chat", "whale")
    (here.path / "one.jsonl").write_text(json.dumps({"messages": [{"role": "user", "content": "whale"}]}))
    assert [row["prediction"] for row in here.json("predict", "chat", "one.jsonl")["predictions"]] == [alone["text"]]

    with here.served("chat") as address:
        found = post(address, {"rows": [*rows, {"prompt": "whale", "tokens": 2}]})["predictions"]
        assert [answer["text"] for answer in found[:-1]] == expected and len(set(expected)) > 1
        assert (found[-1]["tokens"], found[-1]["cut"]) == (2, True)

        inputs = [{"name": "prompt", "datatype": "BYTES", "shape": [1], "data": ["whale"]}]
        body = json.dumps({"inputs": inputs}).encode()
        outputs = json.load(urllib.request.urlopen(f"http://{address}/v2/models/m/infer", body))["outputs"]
        assert {one["name"]: one["data"] for one in outputs} == {"text": [alone["text"]], "cut": [alone["cut"]]}

        for row, problem in [
            ({}, "needs messages or a prompt"),
            ({"messages": []}, "needs messages or a prompt"),
            ({"prompt": 5}, "needs messages or a prompt"),
            ({"messages": [{"role": "assistant", "content": "a"}]}, "no message to answer"),
            ({"prompt": "a", "temperature": 1}, "is unknown"),
            ({"prompt": "a", "tokens": 0}, "tokens must be a whole number"),
            ({"prompt": "a " * 600}, "reads only 512"),
        ]:
            status, text = post(address, {"rows": [{"prompt": "a"}, row]})
            assert status == 400 and "row 2" in text and problem in text


@pytest.mark.slow
@pytest.mark.parametrize(("precision", "bits"), [("bf16", 8), ("f16", 11)])
@pytest.mark.parametrize("part", ["lora", "all"])
def test_half_precision_changes_the_loss_only_by_its_rounding(here, precision, bits, part):
    def loss(precision):
        here.run("run", "s.yaml", f"--set=train.precision={precision}", f"--set=model.train={part}")
        return here.json("trial", "show", "last")["value"]

    assert 0 < abs(loss(precision) / loss("f32") - 1) < 2**-bits


def test_a_fork_may_change_the_dropout_but_not_the_rank(here):
    here.run("run", "s.yaml", "--set=train.epochs=1")
    here.run("trial", "fork", "best", "--epochs=2", "--set=model.lora.dropout=0.1")
    assert "model.lora.rank cannot change" in here.attempt("trial", "fork", "best", "--set=model.lora.rank=2").stderr


def test_init_takes_chats_in_another_form_for_no_plain_text(here):
    turns = [[{"from": "human", "value": f"whale {number}"}, {"from": "gpt", "value": "grey"}] for number in range(99)]
    write_rows(here.path / "shared.jsonl", [{"conversations": chat} for chat in turns])
    assert 'the column "conversations" has chats' in here.refusal("init", "shared.jsonl")


def test_only_the_wanted_answers_are_learnt_as_the_template_writes_them(here):
    def example(messages):
        write_rows(here.path / "chats.jsonl", [{"messages": messages}] * 2)
        return here.run("validate", "s.yaml")

    # As in Mistral, the system prompt stands only before a last question.
    (here.path / "base/chat_template.jinja").write_text(
        "{% for m in messages if m.role != 'system' %}{% if m.role == 'user' %}"
        "[{{ messages[0].content ~ ': ' if loop.last and messages[0].role == 'system' else '' }}{{ m.content }}]"
        "{% else %} {{ m.content }}{{ m.tool_calls | tojson if m.tool_calls else '' }}<|end|>{% endif %}{% endfor %}"
    )
    question, answer = {"role": "user", "content": "whale"}, {"role": "assistant", "content": "end"}
    assert "[grey: whale]« end<|end|>»" in example([{"role": "system", "content": "grey"}, question, answer])
    assert "[whale] end<|end|>[whale]« end<|end|>»" in example([question, answer | {"weight": 0}, question, answer])

    calls = [call(city="Köln"), call(year=2000)]
    pyarrow.parquet.write_table(pyarrow.table({"messages": calls}), here.path / "calls.parquet")
    assert '"arguments": {"city": "Köln"}' in here.run("validate", "s.yaml", "--set=data.dataset=calls.parquet")


@pytest.mark.slow
def test_resume_notices_another_base_in_the_folder(here):
    def sweeps():
        here.run("run", "p.yaml", "--resume")
        return here.run("sweep", "list").count("tuned-")

    follower = {"kind": "sweep", "version": 1, "name": "next", "after": "tuned", "command": ["true"], "files": []}
    (here.path / "p.yaml").write_text(f"{json.dumps(SPEC)}\n---\n{json.dumps(follower)}\n")
    here.run("run", "p.yaml")
    first = sweeps()
    template = here.path / "base/chat_template.jinja"
    template.write_text("whale" + template.read_text())
    second = sweeps()
    assert second > first
    (here.path / "base").rename(here.path / "away")
    assert sweeps() == second

    (here.path / "away").rename(here.path / "base")
    here.run("run", "s.yaml")
    weights = here.path / "base/model.safetensors"
    weights.write_bytes(weights.read_bytes()[:-2] + bytes(2))
    done = here.attempt("run", "s.yaml", "--resume")
    assert done.returncode == 3 and "the folder of a pretrained network has other data" in done.stderr
    assert "model.from" not in done.stderr


def test_plain_text_is_divided_and_not_cut(here):
    for name in ["chats.jsonl", "valid.jsonl"]:
        write_rows(here.path / name, [{"text": "the whale is grey" + " whale" * 20}, {"text": ""}])
    said = here.run("validate", "s.yaml", "--set=data.text.context=10")
    assert "3 examples with 28 tokens, of which the model learns 25" in said and "<|begin|>«the whale" in said
    here.run("run", "s.yaml", "--set=data.text.context=10")
    assert here.json("generate", "best", "the", "--tokens=3")["tokens"] == 3


@pytest.mark.parametrize(
    ("row", "problem"),
    [
        ([{"role": "user", "content": "a"}], "no message with the role assistant"),
        ([{"role": "user", "content": "a"}, {"role": "bot", "content": "b"}], 'message 2 has the role "bot"'),
        ([{"from": "human", "value": "a"}], "message 1 has no role"),
        ([{"role": "user", "content": "a " * 600}, {"role": "assistant", "content": "b"}], "reads only 512"),
        (None, "the chat is missing"),
        (call(city="Köln"), "tool_calls, which the model's chat template leaves out"),
    ],
)
def test_a_bad_row_is_named_with_its_line_before_any_training(here, row, problem):
    write_rows(here.path / "valid.jsonl", [*chats(3, 2), {"messages": row}])
    for command in ["validate", "run"]:
        said = here.refusal(command, "s.yaml")
        assert problem in said and "valid.jsonl" in said and "line 4" in said
    assert "tuned-" not in here.attempt("sweep", "list").stdout


@pytest.mark.slow
def test_what_is_not_implemented_is_refused_by_name(here):
    config = (here.path / "base/config.json").read_text()
    for key, value in [("model_type", "gemma"), ("rope_scaling", {"rope_type": "yarn"}), ("hidden_act", "gelu")]:
        edit(here.path / "base/config.json", **{key: value})
        assert (value if key == "model_type" else key) in here.refusal("validate", "s.yaml")
        (here.path / "base/config.json").write_text(config)
    assert "resources.memory is" in here.refusal("run", "s.yaml", "--set=resources.memory=100KiB")

    endless = "{% for a in range(99999) %}{% for b in range(99999) %}{% endfor %}{% endfor %}"
    (here.path / "base/chat_template.jinja").write_text(endless)
    write_rows(here.path / "chats.jsonl", chats(2, 1))
    assert "ran out of fuel" in here.refusal("validate", "s.yaml")
