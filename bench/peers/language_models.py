"""Whole jobs with a small language model, beside transformers and PEFT in f32. Prints one JSON object per line.

Each side is a new process. Its memory is the peak of the proportional set sizes of all its processes.
"""

import argparse
import calendar
import contextlib
import json
import os
import random
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

TEXT = Path(__file__).resolve().parents[2] / "configs/data/moby_dick.txt"
CITIES = ["Lisbon", "Oslo", "Buenos Aires", "Nairobi", "Kuala Lumpur", "Vancouver", "Addis Ababa", "Wellington"]
GOODS = ["crates of lemons", "spare pumps", "rolls of linen", "bicycle frames", "sacks of green coffee"]
# The numbers of rows for training and validation, and the learning rates.
TRAININGS = {
    "chats": (160, 32, [2e-3]),
    "texts": (8, 2, [2e-4]),
    "sweep": (32, 8, [1e-4, 2e-4, 3e-4, 5e-4, 1e-3, 2e-3, 3e-3, 5e-3]),
}
# The number of prompts, and the most tokens of an answer.
GENERATIONS = {"answers": (32, 48), "story": (1, 256)}
TEXT_TOKENS = 1_024

Row = dict[str, Any]


def chat(draw: random.Random) -> Row:
    month, day, number = draw.randint(1, 12), draw.randint(1, 28), draw.randint(100, 9_999)
    source, target = draw.sample(CITIES, 2)
    late = draw.choice(["", f" It arrived {draw.randint(2, 40)} days late."])
    question = (
        f"On {calendar.month_name[month]} {day}, order {number} with {draw.randint(2, 500)} {draw.choice(GOODS)} "
        f"left the depot in {source} for a customer in {target}.{late}"
    )
    answer = json.dumps({"date": f"{month:02}-{day:02}", "order": number, "from": source, "late": bool(late)})
    return {"messages": [{"role": "user", "content": question}, {"role": "assistant", "content": answer}]}


def write_rows(folder: Path, job: str, model: str) -> None:
    import transformers

    train, valid = TRAININGS[job][:2] if job in TRAININGS else (8, GENERATIONS[job][0])
    draw = random.Random(1)
    rows = [chat(draw) for _ in range(train + valid)]
    if job == "story":
        rows[-1]["messages"] = [{"role": "user", "content": "Write a long story about a whale."}]
    if job == "texts":
        tokenizer = transformers.AutoTokenizer.from_pretrained(model)
        tokens = tokenizer(TEXT.read_text()[50_000:150_000], verbose=False)["input_ids"]
        starts = range(0, len(rows) * TEXT_TOKENS, TEXT_TOKENS)
        rows = [{"text": tokenizer.decode(tokens[start : start + TEXT_TOKENS - 8])} for start in starts]
    for name, part in [("train", rows[:train]), ("valid", rows[train:])]:
        (folder / f"{name}.jsonl").write_text("".join(json.dumps(row) + "\n" for row in part))


def read_rows(name: str) -> list[Row]:
    return [json.loads(line) for line in Path(f"{name}.jsonl").read_text().splitlines()]


def peer(job: str, name: str) -> None:
    """Prints the best validation loss, or the seconds of the generation alone."""
    import peft
    import torch
    import transformers

    tokenizer = transformers.AutoTokenizer.from_pretrained(name)
    base = transformers.AutoModelForCausalLM.from_pretrained(name, dtype=torch.float32)

    def prompt(row: Row) -> Any:
        return tokenizer.apply_chat_template(row["messages"][:1], add_generation_prompt=True, tokenize=False)

    def example(row: Row) -> Row:
        before = tokenizer(prompt(row))["input_ids"] if "messages" in row else []
        learnt = tokenizer((row.get("text") or row["messages"][1]["content"]) + tokenizer.eos_token)["input_ids"]
        return {"input_ids": before + learnt, "labels": [-100] * len(before) + learnt}

    if job in GENERATIONS:
        began = time.monotonic()
        texts = [prompt(row) for row in read_rows("valid")]
        prompts = tokenizer(texts, padding=True, padding_side="left", return_tensors="pt")
        written = base.generate(**prompts, max_new_tokens=GENERATIONS[job][1], do_sample=False)
        answers = tokenizer.batch_decode(written[:, prompts["input_ids"].shape[1] :], skip_special_tokens=True)
        print(json.dumps({"seconds": time.monotonic() - began, "result": sum(map(len, answers))}))
        return

    losses = []
    # Eight long texts at a time would need more than 20 GB.
    rows = 1 if job == "texts" else 8
    for rate in TRAININGS[job][2]:
        transformers.set_seed(1)
        adapters = peft.LoraConfig(r=8, lora_alpha=16, target_modules="all-linear", task_type="CAUSAL_LM")
        model = peft.get_peft_model(base, adapters)
        settings = transformers.TrainingArguments(
            "peft",
            num_train_epochs=1,
            per_device_train_batch_size=rows,
            per_device_eval_batch_size=rows,
            gradient_accumulation_steps=8 // rows,
            learning_rate=rate,
            lr_scheduler_type="cosine",
            use_cpu=True,
            report_to="none",
            save_strategy="no",
            disable_tqdm=True,
        )
        train, valid = ([example(row) for row in read_rows(part)] for part in ["train", "valid"])
        trainer = transformers.Trainer(model, settings, transformers.DataCollatorForSeq2Seq(tokenizer), train, valid)
        trainer.train()
        losses.append(trainer.evaluate()["eval_loss"])
        model.save_pretrained("peft")
        base = model.unload()
    print(json.dumps({"result": min(losses)}))


def megabytes(pid: int) -> float:
    """Of a process and all that it has started."""
    total = 0.0
    with contextlib.suppress(OSError, IndexError):
        total += int(Path(f"/proc/{pid}/smaps_rollup").read_text().split("\nPss:")[1].split()[0]) / 1_024
        for children in Path(f"/proc/{pid}/task").glob("*/children"):
            total += sum(megabytes(int(child)) for child in children.read_text().split())
    return total


def timed(command: list[str], folder: Path) -> tuple[Row, str]:
    began, peak = time.monotonic(), 0.0
    with (folder / "output").open("w") as output, subprocess.Popen(command, cwd=folder, stdout=output) as process:
        while process.poll() is None:
            peak = max(peak, megabytes(process.pid))
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(0.5)
    if process.returncode != 0:
        raise RuntimeError(f"{command} has failed")
    return {"seconds": time.monotonic() - began, "megabytes": peak}, (folder / "output").read_text()


def with_peft(job: str, model: str, folder: Path) -> Row:
    measured, output = timed([sys.executable, "-P", __file__, job, "--model", model, "--as-peer"], folder)
    return measured | dict(json.loads(output.splitlines()[-1]))


def with_bonfire(job: str, model: str, folder: Path) -> Row:
    """A generation is a whole `predict`. Its adapters have not changed, so both sides write the same answers."""
    rates = TRAININGS[job][2] if job in TRAININGS else [1e-30]
    spec: Row = {"kind": "sweep", "version": 1, "name": job, "task": "language_model", "train": {"epochs": 1}}
    spec["data"] = {"dataset": "train.jsonl", "valid": "valid.jsonl" if job in TRAININGS else "train.jsonl"}
    spec["model"] = {"kind": "pretrained", "name": model}
    if len(rates) == 1:
        spec["optimizer"] = {"lr": rates[0]}
    else:
        spec["search"] = {"sampler": {"kind": "grid"}, "parameters": {"optimizer.lr": {"values": rates}}}
    (folder / "spec.yaml").write_text(json.dumps(spec))

    with tempfile.TemporaryDirectory() as fleet:
        bonfire = [os.environ["BONFIRE_BIN"], "--data", fleet, "--quiet", "-o", "json"]
        measured, _ = timed([*bonfire, "run", "spec.yaml"], folder)
        if job in TRAININGS:
            sweep = json.loads(subprocess.check_output([*bonfire, "sweep", "show", "last"]))
            return measured | {"result": sweep["best"]["value"]}
        export = f"{fleet}/model.safetensors"
        subprocess.check_output([*bonfire, "checkpoint", "export", "best", export])
        measured, output = timed(
            [*bonfire, "predict", export, "valid.jsonl", f"--tokens={GENERATIONS[job][1]}"], folder
        )
        return measured | {"result": sum(len(row["prediction"]) for row in json.loads(output)["predictions"])}


def measure(job: str, model: str, pairs: int) -> Row:
    load = os.getloadavg()[0]
    ours: list[Row] = []
    theirs: list[Row] = []
    with tempfile.TemporaryDirectory() as name:
        write_rows(Path(name), job, model)
        for pair in range(pairs):
            for runs, side in [(ours, with_bonfire), (theirs, with_peft)][:: -1 if pair % 2 else 1]:
                runs.append(side(job, model, Path(name)))

    ratios = [their["seconds"] / our["seconds"] for our, their in zip(ours, theirs, strict=True)]
    medians = [{key: statistics.median(run[key] for run in runs) for key in runs[0]} for runs in (ours, theirs)]
    return {
        "name": job,
        "bonfire": medians[0],
        "transformers": medians[1],
        "result": "validation loss" if job in TRAININGS else "characters written",
        "ratio": statistics.median(ratios),
        "ratio_low": min(ratios),
        "runs": pairs,
        "load": load,
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("jobs", nargs="*", default=[*TRAININGS, *GENERATIONS])
    parser.add_argument("--model", default="HuggingFaceTB/SmolLM2-135M-Instruct")
    parser.add_argument("--pairs", type=int, default=3)
    parser.add_argument("--as-peer", action="store_true", help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    for job in arguments.jobs:
        if arguments.as_peer:
            peer(job, arguments.model)
        else:
            print(json.dumps(measure(job, arguments.model, arguments.pairs)), flush=True)


if __name__ == "__main__":
    main()
