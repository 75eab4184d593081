"""For Lightning's Trainer.

trainer = lightning.Trainer(callbacks=[bonfire.lightning.Callback()])
trainer.fit(model, ckpt_path=bonfire.resume)
"""

# Lightning is only installed where it is used.
# mypy: disable-error-code="import-not-found, misc"

from __future__ import annotations

import math
import os
import shutil
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

import lightning.pytorch as pl
from lightning.pytorch.loggers.logger import DummyLogger

import bonfire

from ._runtime import _optimizers
from ._runtime._stopping import exit_stopped, handle_sigterm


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


class _Saver(pl.callbacks.Checkpoint):
    """Saves after ModelCheckpoint and EarlyStopping, so that their states are those of this epoch."""

    def __init__(
        self, save: Callable[[pl.Trainer], None], position: Mapping[str, Any]
    ) -> None:
        self._save = save
        self._position = position

    def on_validation_end(self, trainer: pl.Trainer, *_: Any) -> None:
        if trainer.state.fn == "fit" and self._position.get("epoch", 0) % 1:
            self._save(trainer)

    def on_train_epoch_end(self, trainer: pl.Trainer, *_: Any) -> None:
        self._save(trainer)


class Callback(pl.Callback):
    """Reports what the model logs, and saves after each epoch and validation.

    If the trial must stop, it saves and ends the script. Outside a trial it does nothing.
    """

    def __init__(self) -> None:
        self._is_trial = "BONFIRE_METRICS" in os.environ
        # Step and completed epochs after the last batch; empty before the first.
        self._position: dict[str, Any] = {}
        self._saved_step: int | None = None
        # Those with which the script has made its optimisers, and those in the checkpoint.
        self._settings: _optimizers.Settings | None = None
        self._loaded_settings: _optimizers.Settings | None = None

    def on_fit_start(self, trainer: pl.Trainer, *_: Any) -> None:
        if self._is_trial:
            self._settings = _optimizers.read(trainer.optimizers, _schedulers(trainer))

    def state_dict(self) -> dict[str, Any]:
        return self._settings or {}

    def load_state_dict(self, state_dict: dict[str, Any]) -> None:
        self._loaded_settings = state_dict

    def on_train_start(self, trainer: pl.Trainer, *_: Any) -> None:
        if not self._is_trial:
            return
        if bonfire.resume and trainer.global_step == 0:
            raise RuntimeError(
                "the trial continues from a checkpoint, but the Trainer has not loaded it; "
                "call trainer.fit(..., ckpt_path=bonfire.resume)"
            )
        if bonfire.resume:
            optimizers, schedulers = trainer.optimizers, _schedulers(trainer)
            _optimizers.apply(
                self._loaded_settings, self._settings, optimizers, schedulers
            )
        trainer.callbacks = [*trainer.callbacks, _Saver(self._save, self._position)]
        others = [other for other in trainer.loggers if not isinstance(other, _Logger)]
        trainer.loggers = [*others, _Logger(trainer, self._position)]
        # Lightning's own handler would end the training without a checkpoint.
        handle_sigterm()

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

    def on_train_end(self, trainer: pl.Trainer, *_: Any) -> None:
        trainer.callbacks = [c for c in trainer.callbacks if not isinstance(c, _Saver)]

    def _stop_if_asked(self, trainer: pl.Trainer) -> None:
        # All processes must decide alike, or some would wait for the others.
        decide = trainer.strategy.reduce_boolean_decision
        if self._is_trial and decide(bonfire.should_stop(), all=False):
            self._save(trainer)
            # With trainer.should_stop, the script would go on as if the training were complete.
            exit_stopped()

    def _save(self, trainer: pl.Trainer) -> None:
        if self._position.get("step") in (None, self._saved_step):
            return
        self._saved_step = self._position["step"]
        # Relative, because Lightning sends it to workers that have other working directories.
        path = Path(".bonfire-save", "last.ckpt")
        trainer.save_checkpoint(path)
        # Strategies that split the model write a folder, to which each process adds its part.
        shard = trainer.strategy.broadcast(path.is_dir())
        if shard or trainer.is_global_zero:
            others = _files_of_model_checkpoints(trainer)
            bonfire._save(path, self._position, shard, others, is_shared=shard)
        trainer.strategy.barrier()
        shutil.rmtree(path.parent, ignore_errors=True)
        trainer.strategy.barrier()


def _schedulers(trainer: pl.Trainer) -> list[Any]:
    return [config.scheduler for config in trainer.lr_scheduler_configs]


def _files_of_model_checkpoints(trainer: pl.Trainer) -> list[str]:
    """The best checkpoints that the script keeps by itself."""
    paths = []
    for callback in trainer.checkpoint_callbacks:
        if getattr(callback, "monitor", None):
            paths.append(callback.best_model_path)
            paths.extend(callback.best_k_models if callback.save_top_k > 0 else [])
    return [path for path in paths if path]
