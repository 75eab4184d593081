"""An encoder of texts, the pooling of its tokens, and a linear head. Written by bonfire checkpoint export."""

from typing import Any

import torch
from transformers.modeling_outputs import SequenceClassifierOutput

from transformers import AutoConfig, AutoModel, PretrainedConfig, PreTrainedModel


class PooledConfig(PretrainedConfig):  # type: ignore[misc]
    model_type = "pooled"

    def __init__(self, body: dict[str, Any] | None = None, pooling: str = "mean", **settings: Any) -> None:
        self.body = body
        self.pooling = pooling
        super().__init__(**settings)


class PooledForSequenceClassification(PreTrainedModel):  # type: ignore[misc]
    config_class = PooledConfig

    def __init__(self, config: PooledConfig) -> None:
        super().__init__(config)
        self.body = AutoModel.from_config(AutoConfig.for_model(**(config.body or {})))
        self.body.pooler = None
        self.head = torch.nn.Linear(self.body.config.hidden_size, config.num_labels)
        self.post_init()

    def forward(
        self, input_ids: torch.Tensor, attention_mask: torch.Tensor, labels: torch.Tensor | None = None
    ) -> SequenceClassifierOutput:
        tokens = self.body(input_ids=input_ids, attention_mask=attention_mask).last_hidden_state
        is_token = attention_mask.unsqueeze(-1).bool()
        if self.config.pooling == "cls":
            features = tokens[:, 0]
        elif self.config.pooling == "max":
            features = tokens.masked_fill(~is_token, -torch.inf).amax(1)
        else:
            features = (tokens * is_token).sum(1) / is_token.sum(1).clamp(min=1)

        logits = self.head(features)
        if labels is None:
            return SequenceClassifierOutput(logits=logits)
        if self.config.problem_type == "regression":
            return SequenceClassifierOutput(loss=torch.nn.functional.mse_loss(logits[:, 0], labels), logits=logits)
        return SequenceClassifierOutput(loss=torch.nn.functional.cross_entropy(logits, labels), logits=logits)
