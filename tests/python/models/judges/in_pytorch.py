"""Loads exported weights into PyTorch's own layers. Answers each line of JSON with the outputs for its rows."""

import json
import sys
import traceback
from pathlib import Path

import torch
from safetensors.torch import load_file
from torch import nn
from torch.nn import functional


def loaded(layer, weights, name):
    """The layer with the weights under this name, which are removed from `weights`."""
    keys = [key for key in weights if key.startswith(name + ".")]
    layer.load_state_dict({key.removeprefix(name + "."): weights.pop(key) for key in keys})
    return layer.eval()


def linear(weights, name, x):
    return loaded(nn.Linear(x.shape[-1], len(weights[name + ".bias"])), weights, name)(x)


def layer_norm(weights, name, x):
    return loaded(nn.LayerNorm(x.shape[-1]), weights, name)(x)


def built_in(file, inputs):
    """Runs the code of the manual, with this file."""
    page = (Path(__file__).parents[4] / "docs/reference/export.md").read_text()
    code = page.partition("\n## PyTorch\n")[2].partition("```python\n")[2].partition("```")[0]
    names = {}
    exec(code.replace('"model.safetensors"', repr(str(file))), names)
    return names["network"](torch.tensor(inputs))


def mean_over_text(x, is_text):
    return (x * is_text[..., None]).sum(1) / is_text.sum(1, keepdim=True)


def residual(spec, weights, inputs):
    """The model of examples/custom-model."""
    x = linear(weights, "input", torch.tensor(inputs))
    for block in (f"blocks.{number}" for number in range(int(spec["model"]["options"]["blocks"]))):
        wide = linear(weights, f"{block}.wide", layer_norm(weights, f"{block}.norm", x))
        x = x + linear(weights, f"{block}.narrow", functional.gelu(wide))
    return linear(weights, "output", x)


def pretrained(spec, weights, inputs, folder):
    """`folder` has the published network. Its files say how it pools."""
    from transformers import AutoConfig, AutoModel, AutoTokenizer

    def read(name):
        return json.loads((folder / name).read_text()) if (folder / name).exists() else {}

    config = AutoConfig.from_pretrained(folder)
    tensors = {key: weights.pop(key) for key in list(weights) if not key.startswith("head.")}
    body, report = type(AutoModel.from_config(config)).from_pretrained(
        None, config=config, state_dict=tensors, output_loading_info=True
    )
    assert not report["unexpected_keys"], report
    assert all(key.startswith("pooler.") or key.endswith("_tracked") for key in report["missing_keys"]), report
    if "text" not in spec["data"]:
        found = body(torch.tensor(inputs))
        is_resnet = config.model_type == "resnet"
        return linear(weights, "head", found.pooler_output.flatten(1) if is_resnet else found.last_hidden_state[:, 0])
    prompts, pooling = read("config_sentence_transformers.json"), read("1_Pooling/config.json")
    prompt = prompts["prompts"][prompts["default_prompt_name"]] if prompts else ""
    texts = [(prompt + text).lower() if read("sentence_bert_config.json") else prompt + text for text in inputs]
    limit = {"truncation": True, "max_length": spec["data"]["text"]["context"]}
    tokens = AutoTokenizer.from_pretrained(folder)(texts, padding=True, return_tensors="pt", **limit)
    is_text = tokens["attention_mask"]
    x = body(input_ids=tokens["input_ids"], attention_mask=is_text).last_hidden_state
    if pooling.get("pooling_mode") == "max":
        return linear(weights, "head", x.masked_fill(is_text[..., None] == 0, -torch.inf).amax(1))
    return linear(weights, "head", x[:, 0] if pooling.get("pooling_mode_cls_token") else mean_over_text(x, is_text))


def outputs(file, inputs):
    spec, weights = json.loads(file.with_suffix(".json").read_text())["spec"], load_file(file)
    match spec["model"]["kind"]:
        case "pretrained":
            found = pretrained(spec, weights, inputs, file.with_name(spec["model"]["name"].split("@")[0]))
        case "custom":
            found = residual(spec, weights, inputs)
        case _:
            return built_in(file, inputs).tolist()
    assert not weights, f"unused weights: {list(weights)}"
    return found.tolist()


if __name__ == "__main__":
    torch.set_grad_enabled(False)
    torch.set_num_threads(1)
    for request in map(json.loads, sys.stdin):
        try:
            answer = {"outputs": outputs(Path(request["file"]), request["inputs"])}
        except Exception:
            answer = {"error": traceback.format_exc()}
        print(json.dumps(answer), flush=True)
