"""For examples/fsdp: makes a tiny model, or prints the losses of a model as plain PyTorch finds them in one process.

judge_language_model.py make FOLDER
judge_language_model.py train FOLDER EXPORTED EPOCHS TEXTS LR
"""

import json
import sys
from pathlib import Path

import bonfire
import numpy
import torch
import transformers

action, folder, *rest = sys.argv[1:]
if action == "make":
    torch.manual_seed(0)
    transformers.ByT5Tokenizer().save_pretrained(folder)
    # An odd number of rows cannot be split evenly.
    shape = {"vocab_size": 385, "n_positions": 64, "n_embd": 16, "n_layer": 2, "n_head": 2}
    config = transformers.GPT2Config(**shape, bos_token_id=1, eos_token_id=1)
    transformers.GPT2LMHeadModel(config).save_pretrained(folder)
    sys.exit()

exported, epochs, texts, lr = rest
assert transformers.AutoTokenizer.from_pretrained(exported)("text").input_ids
train, valid = (
    torch.tensor(numpy.load(Path(texts, f"{name}.npy")).astype("int64")).view(-1, 64) for name in ["train", "valid"]
)
# The reader only supplies the order.
order = bonfire.DataLoader(bonfire.Dataset("train*", window=64, local=texts), 6, shuffle=True).sampler
model = transformers.AutoModelForCausalLM.from_pretrained(folder)
optimizer = torch.optim.AdamW(model.parameters(), lr=float(lr))
losses = []
for epoch in range(int(epochs)):
    order.set_epoch(epoch)
    for numbers in order:
        batch = train[list(numbers)]
        model(batch, labels=batch).loss.backward()
        optimizer.step()
        optimizer.zero_grad()
    with torch.no_grad():
        losses.append(model(valid, labels=valid).loss.item())
model, report = transformers.AutoModelForCausalLM.from_pretrained(exported, output_loading_info=True)
assert not any(report.values()), report
with torch.no_grad():
    print(json.dumps({"losses": losses, "exported": model(valid, labels=valid).loss.item()}))
