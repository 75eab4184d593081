"""Trains a line with the callback for Lightning or transformers, and prints its learning rates and its best weight.

The first of 4 epochs is the best. A second argument is the step before which the first attempt is killed.
With `sharded`, Lightning splits the model with FSDP2.
"""

import json
import os
import signal
import sys
from pathlib import Path

import torch

ATTEMPT = json.loads(Path(os.environ["BONFIRE_PARAMS"]).read_text())["attempt"]
SIZE = int(os.environ.get("WORLD_SIZE", 1))
layer = torch.nn.Linear(1, 2, bias=False)
torch.nn.init.zeros_(layer.weight)
train, valid = ([{"labels": torch.tensor([label])}] * SIZE for label in (1.0, 0.2))


def loss_of(labels):
    return (layer(torch.ones(1)) - labels).square().sum()


def begin(step, optimizer):
    if (ATTEMPT, [str(step)]) == (1, sys.argv[2:]):
        os.kill(os.getpid(), signal.SIGKILL)
    group = optimizer.param_groups[0]
    print(f"step {step} rate {group['lr']:.6g} decay {group['weight_decay']:.6g}")


def print_weight():
    print(f"weight {layer(torch.ones(1)).mean().item():.4f}")


def with_lightning(strategy="auto"):
    import bonfire.lightning
    import lightning

    class Line(lightning.LightningModule):
        def __init__(self):
            super().__init__()
            self.layer = layer

        def configure_model(self):
            if strategy != "auto" and type(layer) is torch.nn.Linear:
                torch.distributed.fsdp.fully_shard(layer, mesh=self.device_mesh["data_parallel"])

        def training_step(self, batch):
            begin(self.global_step + 1, self.trainer.optimizers[0])
            return loss_of(**batch)

        def validation_step(self, batch):
            self.log("eval_loss", loss_of(**batch), batch_size=1)

        def test_step(self, batch):
            print_weight()

        def configure_optimizers(self):
            optimizer = torch.optim.SGD(self.parameters(), bonfire.params["lr"], weight_decay=bonfire.params["decay"])
            return [optimizer], [torch.optim.lr_scheduler.LambdaLR(optimizer, lambda step: 1 - step / 4)]

    keeps_best = strategy == "auto"
    callbacks = [bonfire.lightning.Callback(), lightning.pytorch.callbacks.ModelCheckpoint(monitor="eval_loss")]
    trainer = lightning.Trainer(
        accelerator="cpu",
        strategy=strategy,
        max_epochs=4,
        callbacks=callbacks[: 1 + keeps_best],
        enable_checkpointing=keeps_best,
        enable_progress_bar=False,
    )
    loaders = [torch.utils.data.DataLoader(rows) for rows in (train, valid)]
    model = Line()
    trainer.fit(model, *loaders, ckpt_path=bonfire.resume)
    trainer.test(model, loaders[1], ckpt_path="best" if keeps_best else None, verbose=False)


def with_sharded():
    from lightning.pytorch.strategies import ModelParallelStrategy

    with_lightning(ModelParallelStrategy(data_parallel_size=SIZE, tensor_parallel_size=1))


def with_transformers():
    import bonfire.transformers
    import transformers

    class Line(torch.nn.Module):
        def __init__(self):
            super().__init__()
            self.layer = layer

        def forward(self, labels):
            if self.training:
                begin(trainer.state.global_step + 1, trainer.optimizer)
            return {"loss": loss_of(labels)}

    arguments = transformers.TrainingArguments(
        output_dir=os.path.abspath("out"),
        num_train_epochs=4,
        learning_rate=bonfire.params["lr"],
        weight_decay=bonfire.params["decay"],
        optim="sgd",
        max_grad_norm=0,
        eval_strategy="epoch",
        save_strategy="epoch",
        save_total_limit=1,
        load_best_model_at_end=True,
        use_cpu=True,
        disable_tqdm=True,
    )
    callbacks = [bonfire.transformers.Callback()]
    trainer = transformers.Trainer(Line(), arguments, train_dataset=train, eval_dataset=valid, callbacks=callbacks)
    trainer.train(resume_from_checkpoint=bonfire.resume)
    print_weight()


{"lightning": with_lightning, "sharded": with_sharded, "transformers": with_transformers}[sys.argv[1]]()
