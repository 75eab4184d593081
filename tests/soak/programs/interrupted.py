"""Trains a line with the callback for Lightning or transformers: 4 epochs of 4 steps.

The first attempt is killed in the second epoch. The second attempt waits in the third epoch until it is told to stop.
"""

import copy
import json
import os
import signal
import sys
import time
from pathlib import Path

import bonfire
import torch

ATTEMPT = json.loads(Path(os.environ["BONFIRE_PARAMS"]).read_text())["attempt"]
RANK, SIZE = int(os.environ.get("RANK", 0)), int(os.environ.get("WORLD_SIZE", 1))

torch.manual_seed(0)
# All rows are equal, so the weights only depend on the number of steps and the state of the optimiser.
row = torch.rand(4)
rows = [{"row": row, "labels": row.sum()}] * (4 * SIZE)
layer = torch.nn.Linear(4, 1)
undisturbed = copy.deepcopy(layer)


def loss_of(layer, row, labels):
    return (layer(row).squeeze(-1) - labels).square().mean()


def begin(step):
    if RANK == 0:
        print(f"attempt {ATTEMPT} step {step}")
    if (ATTEMPT, step, RANK) == (1, 7, 0):
        os.kill(os.getpid(), signal.SIGKILL)
    if (ATTEMPT, step, RANK) == (2, 10, SIZE - 1):
        print("waiting for a stop:", os.environ["BONFIRE_STOP"])
        while not bonfire.should_stop():
            time.sleep(0.05)


def with_lightning():
    import bonfire.lightning
    import lightning

    class Line(lightning.LightningModule):
        def __init__(self):
            super().__init__()
            self.layer = layer

        def training_step(self, batch):
            begin(self.global_step + 1)
            return loss_of(self.layer, **batch)

        def validation_step(self, batch):
            self.log("eval_loss", loss_of(self.layer, **batch), batch_size=1)

        def on_train_epoch_end(self):
            self.log("steps", float(self.global_step))

        def configure_optimizers(self):
            return torch.optim.Adam(self.parameters(), lr=0.01)

    loader = torch.utils.data.DataLoader(rows)
    callbacks = [bonfire.lightning.Callback()]
    quiet = {"logger": False, "enable_checkpointing": False, "enable_progress_bar": False}
    trainer = lightning.Trainer(accelerator="cpu", max_epochs=4, callbacks=callbacks, **quiet)
    trainer.fit(Line(), loader, loader, ckpt_path=bonfire.resume)


def with_transformers():
    import bonfire.transformers
    import transformers

    class Line(torch.nn.Module):
        def __init__(self):
            super().__init__()
            self.layer = layer

        def forward(self, row, labels):
            if self.training:
                begin(trainer.state.global_step + 1)
            return {"loss": loss_of(self.layer, row, labels)}

    arguments = transformers.TrainingArguments(
        output_dir="out",
        num_train_epochs=4,
        per_device_train_batch_size=1,
        learning_rate=0.01,
        lr_scheduler_type="constant",
        max_grad_norm=0,
        eval_strategy="epoch",
        save_strategy="epoch",
        save_total_limit=1,
        use_cpu=True,
        disable_tqdm=True,
    )
    callbacks = [bonfire.transformers.Callback()]
    trainer = transformers.Trainer(Line(), arguments, train_dataset=rows, eval_dataset=rows, callbacks=callbacks)
    trainer.train(resume_from_checkpoint=bonfire.resume)


{"lightning": with_lightning, "transformers": with_transformers}[sys.argv[1]]()

optimizer = torch.optim.Adam(undisturbed.parameters(), lr=0.01)
for _ in range(16):
    optimizer.zero_grad()
    loss_of(undisturbed, **rows[0]).backward()
    optimizer.step()
torch.testing.assert_close(layer.state_dict(), undisturbed.state_dict())
print(f"attempt {ATTEMPT} has the weights of an undisturbed run")
