"""For the Trainer of Hugging Face's transformers.

trainer = Trainer(..., callbacks=[bonfire.transformers.Callback()])
trainer.train(resume_from_checkpoint=bonfire.resume)
"""

# These packages are only installed where they are used.
# mypy: disable-error-code="import-not-found, misc"

from __future__ import annotations

import json
import os
from contextlib import suppress
from pathlib import Path
from typing import Any

import torch
from transformers import Trainer, TrainerCallback, TrainerControl, TrainerState
from transformers import TrainingArguments as Arguments

import bonfire

from ._reader._loader import Batches
from ._runtime import _optimizers
from ._runtime._reporting import position_of
from ._runtime._stopping import exit_stopped

# In each checkpoint: the parameters and settings with which the training has begun.
_SETTINGS = "bonfire_settings.json"
# And what the order of a `bonfire.Dataset` has depended on.
_ORDER = "bonfire_order.json"


class Callback(TrainerCallback):
    """Reports what the Trainer logs, and keeps each checkpoint that it saves.

    If the trial must stop, it saves and ends the script. It gives a `bonfire.Dataset` the order of
    `bonfire.DataLoader`; outside a trial it does nothing else.
    """

    def __init__(self) -> None:
        self._is_trial = "BONFIRE_METRICS" in os.environ
        # After the last step of an epoch, its evaluation must come before a stop.
        self._is_epoch_ending = False
        self._settings: _optimizers.Settings | None = None
        self._batches: _TrainerBatches | None = None
        if bonfire.resume:
            self._read_settings_before_loading()

    def _read_settings_before_loading(self) -> None:
        # No callback runs after the Trainer has made its optimiser, and before it loads the state.
        load = getattr(Trainer, "_load_optimizer_and_scheduler", None)
        if load is None:
            return

        def read_and_load(trainer: Any, *arguments: Any, **keywords: Any) -> Any:
            self._settings = _optimizers.read(
                [trainer.optimizer], [trainer.lr_scheduler]
            )
            return load(trainer, *arguments, **keywords)

        Trainer._load_optimizer_and_scheduler = read_and_load

    def on_train_begin(
        self,
        args: Arguments,
        state: TrainerState,
        control: TrainerControl,
        optimizer: Any = None,
        lr_scheduler: Any = None,
        train_dataloader: Any = None,
        **_: Any,
    ) -> None:
        self._batches = _replace_batches(train_dataloader, args)
        folder = bonfire.resume or _checkpoint(args, state.global_step)
        if self._batches and state.global_step and (folder / _ORDER).exists():
            order = json.loads((folder / _ORDER).read_text("utf-8"))
            self._batches.check_change(
                order, "rows of this epoch repeat or are skipped"
            )
        if bonfire.resume and state.global_step == 0:
            raise RuntimeError(
                "the trial continues from a checkpoint, but the Trainer has not loaded it; "
                "call trainer.train(resume_from_checkpoint=bonfire.resume)"
            )
        if bonfire.resume:
            path = bonfire.resume / _SETTINGS
            saved = json.loads(path.read_text("utf-8")) if path.exists() else None
            _optimizers.apply(saved, self._settings, [optimizer], [lr_scheduler])
            # The Trainer forgets a best checkpoint whose absolute path has changed.
            best = _best_checkpoint(args, state)
            if best and not state.best_model_checkpoint:
                state.best_model_checkpoint = str(best)
        elif self._is_trial:
            self._settings = _optimizers.read([optimizer], [lr_scheduler])

    def on_step_end(
        self, args: Arguments, state: TrainerState, control: TrainerControl, **_: Any
    ) -> None:
        self._is_epoch_ending = state.epoch % 1 == 0 or control.should_training_stop
        if self._must_stop(args) and not self._is_epoch_ending:
            control.should_save = True

    def on_epoch_end(
        self, args: Arguments, state: TrainerState, control: TrainerControl, **_: Any
    ) -> None:
        self._is_epoch_ending = False
        if self._must_stop(args):
            control.should_save = True

    def on_log(
        self,
        args: Arguments,
        state: TrainerState,
        control: TrainerControl,
        logs: dict[str, Any],
        **_: Any,
    ) -> None:
        if self._is_trial and state.is_world_process_zero:
            bonfire.log(**{**logs, "step": state.global_step})

    def on_save(
        self, args: Arguments, state: TrainerState, control: TrainerControl, **_: Any
    ) -> None:
        # This also waits until all processes have written their files.
        must_stop = self._must_stop(args)
        if self._batches and args.should_save:
            path = _checkpoint(args, state.global_step) / _ORDER
            with suppress(FileNotFoundError):  # a search of the Trainer saves elsewhere
                path.write_text(json.dumps(self._batches.describe()), "utf-8")
        if self._is_trial:
            self._save(args, state)
        # After the last step, exit code 0 may complete the trial, so the rest of the script must run.
        is_unfinished = state.global_step < state.max_steps
        if must_stop and is_unfinished and not self._is_epoch_ending:
            # With should_training_stop, the script would go on as if the training were complete.
            exit_stopped()

    def _save(self, args: Arguments, state: TrainerState) -> None:
        folder = _checkpoint(args, state.global_step)
        if state.is_world_process_zero and self._settings:
            (folder / _SETTINGS).write_text(json.dumps(self._settings), "utf-8")
        # Each process writes the state of its random numbers, and with FSDP its part of the model.
        is_split = not args.save_on_each_node or bool(args.fsdp or args.deepspeed)
        shard = args.world_size > 1 and is_split
        if shard:
            torch.distributed.barrier()
        if shard or state.is_world_process_zero:
            position = position_of(state.epoch, state.global_step)
            best = filter(None, [_best_checkpoint(args, state)])
            bonfire._save(folder, position, shard, best, in_place=True, is_shared=shard)

    def _must_stop(self, args: Arguments) -> bool:
        """The same in all processes, or some would wait for the others. All must call it."""
        if not self._is_trial:
            return False
        if not torch.distributed.is_initialized():
            return bonfire.should_stop()
        votes = torch.tensor(int(bonfire.should_stop()), device=args.device)
        torch.distributed.all_reduce(votes)
        return bool(votes)


class _TrainerBatches(Batches):
    """With what accelerate expects of a batch sampler. The Trainer itself skips the steps that are done."""

    accumulation = 1

    def describe(self) -> dict[str, Any]:
        # The Trainer finds its position from the steps of the optimiser.
        return {**super().describe(), "total": self.batch_size * self.accumulation}

    @property
    def sampler(self) -> _TrainerBatches:
        return self

    @property
    def batch_size(self) -> int:
        return self.plan().total


def _replace_batches(loader: Any, args: Arguments) -> _TrainerBatches | None:
    """Only replaces plain shuffling, not an order that the script has chosen."""
    dataset = getattr(loader, "dataset", None)
    if not isinstance(dataset, bonfire.Dataset) or not hasattr(loader, "rng_types"):
        return None  # a loader without `rng_types` reads for all processes
    # With several processes, accelerate deals out the batches of PyTorch's sampler.
    shard = loader.batch_sampler
    whole = getattr(shard, "batch_sampler", shard)
    sampler = getattr(whole, "sampler", None)
    is_random = isinstance(sampler, torch.utils.data.RandomSampler)
    if not is_random or getattr(sampler, "replacement", False):
        return None
    place = getattr(shard, "process_index", 0), getattr(shard, "num_processes", 1)
    seed = str(args.seed if args.data_seed is None else args.data_seed)
    size = loader.total_batch_size // place[1]
    batches = _TrainerBatches(dataset, size, True, whole.drop_last, seed)
    batches.given_place, batches.accumulation = place, args.gradient_accumulation_steps
    # PyTorch refuses to set this attribute. With only another sampler, accelerate would fill up the
    # last batch with repeated rows.
    vars(getattr(loader, "base_dataloader", loader))["batch_sampler"] = batches
    return batches


def _checkpoint(args: Arguments, step: int | None) -> Path:
    return Path(args.output_dir, f"checkpoint-{step}")


def _best_checkpoint(args: Arguments, state: TrainerState) -> Path | None:
    step = getattr(state, "best_global_step", None)
    path = _checkpoint(args, step)
    if step is None and state.best_model_checkpoint:
        path = Path(state.best_model_checkpoint)
    return path if path.exists() else None
