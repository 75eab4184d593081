"""The features that timm and transformers compute, with their own preprocessing."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import timm
import torch
from PIL import Image


def read_images(model: Any, files: Sequence[Path]) -> torch.Tensor:
    transform = timm.data.create_transform(**timm.data.resolve_model_data_config(model))
    return torch.stack([transform(Image.open(file).convert("RGB")) for file in files])


def image_features(model: Any, files: Sequence[Path]) -> torch.Tensor:
    images = read_images(model, files).to(memory_format=torch.channels_last)
    return model.forward_head(model.forward_features(images), pre_logits=True)


def transformers_features(model: Any, processor: Any, files: Sequence[Path]) -> torch.Tensor:
    found = model(**processor([Image.open(file).convert("RGB") for file in files], return_tensors="pt"))
    return found.pooler_output.flatten(1) if model.config.model_type == "resnet" else found.last_hidden_state[:, 0]


def text_features(model: Any, tokenizer: Any, texts: Sequence[str], context: int = 128) -> torch.Tensor:
    tokens = tokenizer(list(texts), padding=True, truncation=True, max_length=context, return_tensors="pt")
    mask = tokens["attention_mask"].unsqueeze(-1)
    return (model(**tokens).last_hidden_state * mask).sum(1) / mask.sum(1)
