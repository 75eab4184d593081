"""For Lightning's Trainer.

trainer = lightning.Trainer(callbacks=[bonfire.lightning.Callback()])
trainer.fit(model, ckpt_path=bonfire.resume)
"""

# Lightning is only installed where it is used.
# mypy: disable-error-code="import-not-found, misc"

from __future__ import annotations

import math
import os
import tempfile
from collections.abc import Mapping
from typing import Any

import lightning.pytorch as pl
from lightning.pytorch.loggers.logger import DummyLogger

import bonfire


class _Logger(DummyLogger):
    """Reports metrics. Unlike a callback, a logger gets each value once, when it is new."""

    def __init__(self, trainer: pl.Trainer, position: Mapping[str, Any]) -> None:
        super().__init__()
        self._trainer = trainer
        self._position = position

    @property
    def save_dir(self) -> str:
        return str(self._trainer.default_root_dir)

    def log_metrics(self, metrics: Mapping[str, Any], step: int | None = None) -> None:

        if self._position and self._trainer.is_global_zero:
            bonfire.log(**{**metrics, **self._position})


class Callback(pl.Callback):
    """Reports what the model logs, and saves after each epoch and validation.

    If the trial must stop, it saves and ends the script. Outside a trial it does nothing.
    """

    def __init__(self) -> None:
        self._is_trial = "BONFIRE_METRICS" in os.environ
        # Step and completed epochs after the last batch; empty before the first.
        self._position: dict[str, Any] = {}
        self._saved_step: int | None = None

    def on_train_start(self, trainer: pl.Trainer, *_: Any) -> None:
        if not self._is_trial:
            return
        if bonfire.resume and trainer.global_step == 0:
            raise RuntimeError(
                "the trial continues from a checkpoint, but the Trainer has not loaded it; "
                "call trainer.fit(..., ckpt_path=bonfire.resume)"
            )
        others = [other for other in trainer.loggers if not isinstance(other, _Logger)]
        trainer.loggers = [*others, _Logger(trainer, self._position)]
        # Lightning's own handler would end the training without a checkpoint.
        bonfire._handle_sigterm()

    def on_train_epoch_start(self, trainer: pl.Trainer, *_: Any) -> None:
        self._stop_if_asked(trainer)

    def on_train_batch_end(
        self, trainer: pl.Trainer, module: Any, outputs: Any, batch: Any, index: int
    ) -> None:
        if not self._is_trial:
            return
        batches = trainer.num_training_batches
        is_last = index + 1 == batches or (
            math.isinf(batches) and trainer.is_last_batch
        )
        epoch = trainer.current_epoch + (1 if is_last else (index + 1) / batches)
        has_stepped = (index + 1) % trainer.accumulate_grad_batches == 0
        self._position.update(step=trainer.global_step, epoch=epoch)
        # A checkpoint has no gradients, and the end of an epoch has its validation first.
        if has_stepped and not is_last:
            self._stop_if_asked(trainer)

    def on_validation_end(self, trainer: pl.Trainer, *_: Any) -> None:
        if trainer.state.fn == "fit" and self._position.get("epoch", 0) % 1:
            self._save(trainer)

    def on_train_epoch_end(self, trainer: pl.Trainer, *_: Any) -> None:
        self._save(trainer)

    def _stop_if_asked(self, trainer: pl.Trainer) -> None:
        # All processes must decide alike, or some would wait for the others.
        decide = trainer.strategy.reduce_boolean_decision
        if self._is_trial and decide(bonfire.should_stop(), all=False):
            self._save(trainer)
            # With trainer.should_stop, the script would go on as if the training were complete.
            bonfire._exit_stopped()

    def _save(self, trainer: pl.Trainer) -> None:
        if self._position.get("step") in (None, self._saved_step):
            return
        self._saved_step = self._position["step"]
        with tempfile.TemporaryDirectory(dir=".") as folder:
            path = os.path.join(folder, "last.ckpt")
            trainer.save_checkpoint(path)
            if trainer.is_global_zero:
                bonfire.save(path, **self._position)
        trainer.strategy.barrier()
