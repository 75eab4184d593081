"""For test_reader_resumes.py: trains with one library, and notes which rows it reads and trains on.

resumed.py LIBRARY FOLDER. While FOLDER/hold exists, it waits before step HELD.
"""

import json
import os
import sys
import time
from pathlib import Path

import bonfire
import torch
import torch.distributed as dist
from reader_data import PATTERNS, number_of

TOTAL, EPOCHS, SAVE_STEPS, HELD = 12, 3, 5, 27
LIBRARY, FOLDER = sys.argv[1], Path(sys.argv[2])
PROCESSES, RANK = int(os.environ.get("WORLD_SIZE", "1")), int(os.environ.get("RANK", "0"))


def note(kind, value):
    with (FOLDER / f"{kind}-{PROCESSES}-{RANK}").open("a") as file:
        file.write(json.dumps(value) + "\n")


def decode(row):
    note("read", number_of(row))
    return {"numbers": number_of(row)}


class Model(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.weight = torch.nn.Parameter(torch.zeros(1))

    def forward(self, numbers):
        return {"loss": ((self.weight - numbers / 100) ** 2).mean()}


def begin_step(step, numbers):
    """Steps count from 1."""
    note("steps", [step, numbers.tolist()])
    while step == HELD and (FOLDER / "hold").exists():
        time.sleep(0.05)


def with_ddp():
    import accelerate

    if "RANK" in os.environ:
        dist.init_process_group("gloo")
    model, step = Model(), 0
    wrapped = torch.nn.parallel.DistributedDataParallel(model) if PROCESSES > 1 else model
    data = bonfire.Dataset(PATTERNS["files"], decode, local="data")
    # The processes of the loader differ after the resume, too.
    options = {"num_workers": 1, "multiprocessing_context": "spawn"} if PROCESSES == 2 else {"num_workers": 2}
    loader = bonfire.DataLoader(data, TOTAL // PROCESSES, shuffle=True, persistent_workers=True, **options)
    if bonfire.resume:
        step, state = torch.load(bonfire.resume)
        loader.load_state_dict(state)
    for _ in range(loader.epoch, EPOCHS):
        for batch in loader:
            step += 1
            begin_step(step, **batch)
            wrapped(**batch)["loss"].backward()
            if step % SAVE_STEPS == 0:
                torch.save((step, loader.state_dict()), "state.pt")
                bonfire.save("state.pt", step=step)

    valid = bonfire.DataLoader(bonfire.Dataset(PATTERNS["tar"], number_of, local="data"), 7)
    total = sum(batch.sum() for batch in valid)
    if PROCESSES > 1:
        dist.all_reduce(total)
    bonfire.log(epoch=EPOCHS, step=step, total=total)
    note("warnings", sorted(bonfire._warned))
    # Two mistakes, at which the warnings are aimed.
    bonfire.log(step=step, own=sum(batch.sum() for batch in valid))
    if PROCESSES > 1:
        accelerate.Accelerator(cpu=True).prepare(bonfire.DataLoader(data))
        dist.barrier()


def with_lightning():
    import bonfire.lightning
    import lightning

    class Module(lightning.LightningModule):
        def __init__(self):
            super().__init__()
            self.model = Model()

        def training_step(self, batch):
            begin_step(self.global_step + 1, **batch)
            return self.model(**batch)["loss"]

        def validation_step(self, numbers):
            self.log("mean", numbers.double().mean(), batch_size=len(numbers), sync_dist=True)

        def on_validation_end(self):
            if not self.trainer.sanity_checking:
                note("validations", [self.global_step, self.trainer.callback_metrics["mean"].item()])

        def configure_optimizers(self):
            return torch.optim.SGD(self.parameters(), lr=0.1)

    train = bonfire.Dataset(PATTERNS["tar"], decode, local="data")
    valid = bonfire.Dataset(PATTERNS["files"], number_of, local="data")
    trainer = lightning.Trainer(
        max_epochs=EPOCHS,
        val_check_interval=SAVE_STEPS,
        callbacks=[bonfire.lightning.Callback()],
        devices=int(os.environ.get("LOCAL_WORLD_SIZE", "1")),
        num_nodes=PROCESSES // int(os.environ.get("LOCAL_WORLD_SIZE", "1")),
        strategy="ddp" if PROCESSES > 1 else "auto",
        logger=False,
        enable_checkpointing=False,
        enable_progress_bar=False,
    )
    loaders = bonfire.DataLoader(train, TOTAL // PROCESSES, shuffle=True), bonfire.DataLoader(valid, 20)
    trainer.fit(Module(), *loaders, ckpt_path=bonfire.resume)
    note("warnings", sorted(bonfire._warned))


def with_transformers():
    import bonfire.transformers
    import transformers

    class Trainer(transformers.Trainer):
        def training_step(self, model, inputs, *others):
            begin_step(self.state.global_step + 1, inputs["numbers"])
            return super().training_step(model, inputs, *others)

    arguments = transformers.TrainingArguments(
        "out",
        per_device_train_batch_size=TOTAL // PROCESSES,
        num_train_epochs=EPOCHS,
        save_steps=SAVE_STEPS,
        use_cpu=True,
        disable_tqdm=True,
        report_to=[],
    )
    data = bonfire.Dataset(PATTERNS["parquet"], decode, local="data")
    trainer = Trainer(Model(), arguments, train_dataset=data, callbacks=[bonfire.transformers.Callback()])
    trainer.train(resume_from_checkpoint=bonfire.resume)
    note("warnings", sorted(bonfire._warned))


if __name__ == "__main__":
    {"ddp": with_ddp, "lightning": with_lightning, "transformers": with_transformers}[LIBRARY]()
