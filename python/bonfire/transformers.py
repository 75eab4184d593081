"""For the Trainer of Hugging Face's transformers.

trainer = Trainer(..., callbacks=[bonfire.transformers.Callback()])
trainer.train(resume_from_checkpoint=bonfire.resume)
"""

# These packages are only installed where they are used.
# mypy: disable-error-code="import-not-found, misc"

from __future__ import annotations

import os
from typing import Any

import torch
from transformers import TrainerCallback, TrainerControl, TrainerState
from transformers import TrainingArguments as Arguments

import bonfire


class Callback(TrainerCallback):
    """Reports what the Trainer logs, and keeps each checkpoint that it saves.

    If the trial must stop, it saves and ends the script. Outside a trial it does nothing.
    """

    def __init__(self) -> None:
        self._is_trial = "BONFIRE_METRICS" in os.environ
        # After the last step of an epoch, its evaluation must come before a stop.
        self._is_epoch_ending = False

    def on_train_begin(
        self, args: Arguments, state: TrainerState, control: TrainerControl, **_: Any
    ) -> None:
        if bonfire.resume and state.global_step == 0:
            raise RuntimeError(
                "the trial continues from a checkpoint, but the Trainer has not loaded it; "
                "call trainer.train(resume_from_checkpoint=bonfire.resume)"
            )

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
        if self._is_trial and state.is_world_process_zero:
            folder = os.path.join(args.output_dir, f"checkpoint-{state.global_step}")
            bonfire.save(folder, epoch=state.epoch, step=state.global_step)
        if must_stop and not self._is_epoch_ending:
            # With should_training_stop, the script would go on as if the training were complete.
            bonfire._exit_stopped()

    def _must_stop(self, args: Arguments) -> bool:
        """The same in all processes, or some would wait for the others. All must call it."""
        if not self._is_trial:
            return False
        if not torch.distributed.is_initialized():
            return bonfire.should_stop()
        votes = torch.tensor(int(bonfire.should_stop()), device=args.device)
        torch.distributed.all_reduce(votes)
        return bool(votes)
