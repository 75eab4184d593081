"""Trains a line with the checkpoints of Lightning or transformers, and knows nothing of what runs it.

The second of 6 epochs is the best. If the file MARK does not exist, the script makes it and kills itself in the middle
of saving the fourth epoch.
"""

import argparse
import os
import signal
import time
from pathlib import Path

import torch

parser = argparse.ArgumentParser()
parser.add_argument("library")
parser.add_argument("--lr", type=float)
parser.add_argument("--epochs", type=int)
parser.add_argument("--resume")
args = parser.parse_args()

weight = torch.nn.Parameter(torch.zeros(1))
train, valid = ([{"labels": torch.tensor([label])}] * 2 for label in (1.0, 0.2))


def loss_of(labels):
    time.sleep(float(os.environ.get("EPOCH_SECONDS", "0")) / len(train) * torch.is_grad_enabled())
    return (weight - labels).square().mean()


def kill_once(epoch, path):
    if epoch == 4 and not Path(os.environ["MARK"]).exists():
        Path(os.environ["MARK"]).touch()
        Path(path).write_bytes(b"the first half")
        time.sleep(0.5)
        os.kill(os.getpid(), signal.SIGKILL)


def with_lightning():
    import lightning
    from lightning.pytorch.callbacks import ModelCheckpoint
    from lightning.pytorch.plugins.io import TorchCheckpointIO

    class Line(lightning.LightningModule):
        def __init__(self):
            super().__init__()
            self.weight = weight

        def training_step(self, batch):
            return loss_of(**batch)

        def validation_step(self, batch):
            self.log("loss", loss_of(**batch), batch_size=1)

        def test_step(self, batch):
            pass

        def on_train_epoch_end(self):
            print(f"epoch {self.current_epoch + 1} loss {self.trainer.callback_metrics['loss']:.8f}")

        def configure_optimizers(self):
            return torch.optim.Adam(self.parameters(), lr=args.lr)

    class Files(TorchCheckpointIO):
        def save_checkpoint(self, checkpoint, path, storage_options=None):
            kill_once(checkpoint["epoch"] + 1, path)
            super().save_checkpoint(checkpoint, path)

    best = ModelCheckpoint("out", filename="best-{epoch}", monitor="loss")
    last = ModelCheckpoint("out", filename="last-{epoch}")
    quiet = {"logger": False, "enable_progress_bar": False, "enable_model_summary": False}
    trainer = lightning.Trainer(
        accelerator="cpu", max_epochs=args.epochs, callbacks=[best, last], plugins=Files(), **quiet
    )
    loaders = [torch.utils.data.DataLoader(rows) for rows in (train, valid)]
    model = Line()
    trainer.fit(model, *loaders, ckpt_path=args.resume)
    trainer.test(model, loaders[1], ckpt_path="best", verbose=False)


def with_transformers():
    import transformers

    class Line(torch.nn.Module):
        def __init__(self):
            super().__init__()
            self.weight = weight

        def forward(self, labels):
            return {"loss": loss_of(labels)}

    class Trainer(transformers.Trainer):
        def log(self, logs, *_):
            if "eval_loss" in logs:
                print(f"epoch {self.state.epoch:.0f} loss {logs['eval_loss']:.8f}")

        def _save_optimizer_and_scheduler(self, folder):
            kill_once(self.state.epoch, f"{folder}/optimizer.pt")
            super()._save_optimizer_and_scheduler(folder)

    arguments = transformers.TrainingArguments(
        output_dir="out",
        num_train_epochs=args.epochs,
        per_device_train_batch_size=1,
        learning_rate=args.lr,
        eval_strategy="epoch",
        save_strategy="epoch",
        load_best_model_at_end=True,
        use_cpu=True,
        disable_tqdm=True,
    )
    Trainer(Line(), arguments, train_dataset=train, eval_dataset=valid).train(resume_from_checkpoint=args.resume)


{"lightning": with_lightning, "transformers": with_transformers}[args.library]()
print(f"best weight {weight.item():.8f}")
