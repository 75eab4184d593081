"""Loads exported weights into PyTorch's own layers. Answers each line of JSON with the outputs for its rows."""

import json
import sys
import traceback
from pathlib import Path

import torch
from safetensors.torch import load_file
from torch import nn
from torch.nn import functional

PAD = 256


def loaded(layer, weights, name):
    """The layer with the weights under this name, which are removed from `weights`."""
    keys = [key for key in weights if key.startswith(name + ".")]
    layer.load_state_dict({key.removeprefix(name + "."): weights.pop(key) for key in keys})
    return layer.eval()


def linear(weights, name, x):
    return loaded(nn.Linear(x.shape[-1], len(weights[name + ".bias"])), weights, name)(x)


def layer_norm(weights, name, x):
    return loaded(nn.LayerNorm(x.shape[-1]), weights, name)(x)


def normalise_and_activate(model, weights, block, x):
    is_image, channels = x.dim() == 4, x.shape[1]
    if model["norm"] == "batch":
        x = loaded((nn.BatchNorm2d if is_image else nn.BatchNorm1d)(channels), weights, f"{block}.norm.batch_norm")(x)
    elif model["norm"] == "layer" and is_image:
        x = loaded(nn.GroupNorm(1, channels), weights, f"{block}.norm.group_norm")(x)
    elif model["norm"] == "layer":
        x = layer_norm(weights, f"{block}.norm.layer_norm", x)
    return getattr(functional, model["activation"])(x)


def mlp(spec, weights, inputs):
    x = torch.tensor(inputs)
    for number in range(len(spec["model"].get("hidden", []))):
        x = linear(weights, f"layers.{number}.dense", x)
        x = normalise_and_activate(spec["model"], weights, f"layers.{number}", x)
    return linear(weights, "output", x)


def cnn(spec, weights, inputs):
    model, x = spec["model"], torch.tensor(inputs)
    for number, channels in enumerate(model["channels"]):
        x = loaded(nn.Conv2d(x.shape[1], channels, model["kernel"], padding="same"), weights, f"blocks.{number}.conv")(
            x
        )
        x = functional.max_pool2d(normalise_and_activate(model, weights, f"blocks.{number}", x), 2)
    x = getattr(functional, model["activation"])(linear(weights, "dense", x.flatten(1)))
    return linear(weights, "output", x)


def transformer(spec, weights, inputs):
    model, tokens, is_causal = spec["model"], torch.tensor(inputs), spec["task"] == "language_model"
    x = loaded(nn.Embedding(PAD + 1, model["width"]), weights, "tokens")(tokens) + weights.pop("positions.weight")
    is_text = tokens != PAD
    for layer in (f"encoder.layers.{number}" for number in range(model["layers"])):
        normalised = layer_norm(weights, f"{layer}.norm_2", x)
        parts = [linear(weights, f"{layer}.mha.{part}", normalised) for part in ["query", "key", "value"]]
        heads = [part.unflatten(2, (model["heads"], -1)).transpose(1, 2) for part in parts]
        mask = None if is_causal else is_text[:, None, None]
        attended = functional.scaled_dot_product_attention(*heads, attn_mask=mask, is_causal=is_causal)
        x = x + linear(weights, f"{layer}.mha.output", attended.transpose(1, 2).flatten(2))
        inner = linear(weights, f"{layer}.pwff.linear_inner", layer_norm(weights, f"{layer}.norm_1", x))
        x = x + linear(weights, f"{layer}.pwff.linear_outer", functional.gelu(inner))
    x = layer_norm(weights, "norm", x)
    return linear(weights, "output", x if is_causal else mean_over_text(x, is_text))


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
    if spec["model"]["kind"] == "pretrained":
        found = pretrained(spec, weights, inputs, file.with_name(spec["model"]["name"].split("@")[0]))
    else:
        networks = {"linear": mlp, "mlp": mlp, "cnn": cnn, "transformer": transformer, "custom": residual}
        found = networks[spec["model"]["kind"]](spec, weights, inputs)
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
