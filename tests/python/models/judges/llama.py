"""Repeats a training of a llama with transformers and torch.optim.Muon.

python llama.py FOLDER ...   each has the exports `before` and `after`, and the texts; prints JSON
"""

import json
import sys
from pathlib import Path

import torch
import transformers

CONTEXT = 12
STEPS = 3
SETTINGS = {"lr": 0.01, "weight_decay": 0.1}


def load(folder):
    return transformers.AutoModelForCausalLM.from_pretrained(folder)


def judge(folder):
    tokenizer = transformers.AutoTokenizer.from_pretrained(folder / "after")

    def tokens(text):
        return tokenizer.encode(text, add_special_tokens=False)

    def loss(model, name):
        windows = torch.tensor(tokens((folder / name).read_text())).unfold(0, CONTEXT + 1, CONTEXT)
        return torch.nn.functional.cross_entropy(model(windows[:, :-1]).logits.flatten(0, 1), windows[:, 1:].flatten())

    model = load(folder / "before")
    before = {name: values.clone() for name, values in model.state_dict().items()}
    hidden = [values for name, values in model.named_parameters() if name.endswith("_proj.weight")]
    others = [values for name, values in model.named_parameters() if not name.endswith("_proj.weight")]
    optimizers = [
        torch.optim.Muon(hidden, adjust_lr_fn="match_rms_adamw", **SETTINGS),
        torch.optim.AdamW(others, eps=1e-4, **SETTINGS),
    ]
    for _ in range(STEPS):
        model.zero_grad()
        loss(model, "train.txt").backward()
        torch.nn.utils.clip_grad_norm_(model.parameters(), 1.0)
        for optimizer in optimizers:
            optimizer.step()

    ours = load(folder / "after")
    errors = [
        float((ours.state_dict()[name] - values).norm() / (values - before[name]).norm())
        for name, values in model.state_dict().items()
    ]
    text = tokens("the colour")
    start = len(text)
    for _ in range(CONTEXT):
        text.append(int(ours(torch.tensor([text[-CONTEXT:]])).logits[0, -1].argmax()))
    answer = tokenizer.decode(text[start:])
    return {"error": max(errors), "loss": loss(ours, "valid.txt").item(), "answer": answer}


if __name__ == "__main__":
    torch.set_num_threads(1)
    # PyTorch orthogonalises in bf16, which would hide all but large errors.
    torch.Tensor.bfloat16 = torch.Tensor.clone
    print(json.dumps([judge(Path(folder)) for folder in sys.argv[1:]]))
