"""Tiny random decoders that transformers writes, and what transformers and PEFT compute with them.

python decoders.py write FOLDER       a folder for each family
python decoders.py judge FOLDER       compares the results that the test has left in those folders; prints JSON
"""

import json
import sys
from pathlib import Path

import peft
import tokenizers
import torch
import transformers
from safetensors.torch import load_file

CHATML = (
    "{% for m in messages %}{{ '<|start|>' + m['role'] + '\\n' + m['content'] | trim + '<|end|>\\n' }}{% endfor %}"
    "{% if add_generation_prompt %}{{ '<|start|>assistant\\n' }}{% endif %}"
)
# As in Qwen3, only the last answer has a block for thoughts.
THINKS = """{%- if tools %}{{ tools | tojson }}{% endif %}
{%- for m in messages %}
    {{- '<|start|>' + m.role + '\\n' }}
    {%- if loop.last and m.role.startswith('assi') %}<think></think>{% endif %}
    {{- m.content.strip() + '<|end|>\\n' }}
{%- endfor %}
{%- if add_generation_prompt %}{{ '<|start|>assistant\\n' }}{% endif %}"""
STRETCHED = {
    "rope_type": "llama3",
    "rope_theta": 500.0,
    "factor": 8.0,
    "low_freq_factor": 1.0,
    "high_freq_factor": 4.0,
    "original_max_position_embeddings": 64,
}
FAMILIES = {
    "llama": ({"rope_parameters": STRETCHED, "tie_word_embeddings": True}, "{{ bos_token }}" + CHATML, torch.bfloat16),
    "mistral": ({"sliding_window": 20, "head_dim": 12}, CHATML, torch.float16),
    "qwen2": ({}, CHATML, torch.float32),
    "qwen3": ({"head_dim": 16, "tie_word_embeddings": True}, THINKS, torch.bfloat16),
}
SIZES = {"num_hidden_layers": 2, "hidden_size": 40, "intermediate_size": 56, "num_attention_heads": 4}


def new_tokenizer(template):
    inner = tokenizers.Tokenizer(tokenizers.models.BPE())
    inner.pre_tokenizer = tokenizers.pre_tokenizers.ByteLevel(add_prefix_space=False)
    inner.decoder = tokenizers.decoders.ByteLevel()
    special = ["<|begin|>", "<|stop|>", "<|start|>", "<|end|>"]
    alphabet = tokenizers.pre_tokenizers.ByteLevel.alphabet()
    trainer = tokenizers.trainers.BpeTrainer(special_tokens=special, initial_alphabet=alphabet, show_progress=False)
    inner.train_from_iterator(["system user\nassistant\nthe colour of a whale is grey"], trainer)
    inner.post_processor = tokenizers.processors.TemplateProcessing("<|begin|> $A", special_tokens=[("<|begin|>", 0)])
    return transformers.PreTrainedTokenizerFast(
        tokenizer_object=inner, bos_token="<|begin|>", eos_token="<|stop|>", chat_template=template
    )


def write(folder):
    for family, (settings, template, dtype) in FAMILIES.items():
        torch.manual_seed(1)
        tokenizer = new_tokenizer(template)
        settings = SIZES | settings | {"num_key_value_heads": 2, "max_position_embeddings": 512, "eos_token_id": 1}
        config = transformers.AutoConfig.for_model(family, vocab_size=len(tokenizer) + 3, **settings)
        model = transformers.AutoModelForCausalLM.from_config(config)
        for name, values in model.named_parameters():
            torch.nn.init.normal_(values, 1.0 if "norm" in name else 0.0, 0.2)
        model.to(dtype).save_pretrained(folder / family / "base")
        tokenizer.save_pretrained(folder / family / "base")


def load(folder):
    return transformers.AutoModelForCausalLM.from_pretrained(folder, dtype=torch.float32)


def tokens_of(tokenizer, row, count, asks):
    messages = row["messages"][:count]
    text = tokenizer.apply_chat_template(messages, tools=row.get("tools"), add_generation_prompt=asks, tokenize=False)
    return tokenizer(text, add_special_tokens=False)["input_ids"]


def mean_loss(model, tokenizer, rows):
    """Over the tokens of all answers, each after its own prompt, and without the line break after its end."""
    losses = []
    for row in rows:
        for index, message in enumerate(row["messages"]):
            if message["role"] == "assistant":
                first = len(tokens_of(tokenizer, row, index, True))
                tokens = torch.tensor(tokens_of(tokenizer, row, index + 1, False)[:-1])
                logits = model(tokens[None]).logits[0, first - 1 : -1]
                losses.append(torch.nn.functional.cross_entropy(logits, tokens[first:], reduction="none"))
    return torch.cat(losses).mean()


def step_error(model, tokenizer, rows, after):
    """How far a step of SGD with the rate 1 is from these weights, as a share of the largest gradient of a tensor."""
    mean_loss(model, tokenizer, rows).backward()
    trained = {name: values for name, values in model.named_parameters() if values.requires_grad}
    assert len(trained) == len(after), (trained.keys(), after.keys())
    errors = []
    for name, values in trained.items():
        error = values - values.grad - after[name.replace(".default", "")]
        errors.append((error.abs().max() / values.grad.abs().max().clamp(min=1e-2)).item())
    return max(errors)


def judge(folder):
    rows, valid = ([json.loads(line) for line in (folder / name).open()] for name in ["chats.jsonl", "valid.jsonl"])
    tokenizer = transformers.PreTrainedTokenizerFast.from_pretrained(folder / "merged")
    merged = transformers.AutoModelForCausalLM.from_pretrained(folder / "merged")
    adapted = peft.PeftModel.from_pretrained(load(folder / "base"), folder / "step1", is_trainable=True)

    def answer(row):
        prompt = tokens_of(tokenizer, row, -1, True)
        written = merged.generate(torch.tensor([prompt]), max_new_tokens=12, do_sample=False)
        return tokenizer.decode(written[0, len(prompt) :], skip_special_tokens=True)

    return {
        "base": mean_loss(load(folder / "base"), tokenizer, valid).item(),
        "loss": mean_loss(merged, tokenizer, valid).item(),
        "answers": [answer(row) for row in valid],
        "lora": step_error(adapted, tokenizer, rows, load_file(folder / "step2/adapter_model.safetensors")),
        "all": step_error(load(folder / "base"), tokenizer, rows, load_file(folder / "whole/model.safetensors")),
    }


if __name__ == "__main__":
    top = Path(sys.argv[2])
    if sys.argv[1] == "write":
        write(top)
    else:
        print(json.dumps({family: judge(top / family) for family in FAMILIES}))
