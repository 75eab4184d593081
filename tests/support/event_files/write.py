"""Writes event files from a seed, with the habits of different scripts. Leaves a copy of them in OUT/SEED."""

import io
import itertools
import random
import shutil
import sys
import time
from pathlib import Path

import numpy
import tensorboardX
from tensorboard.compat.proto.event_pb2 import Event
from tensorboard.plugins.scalar.metadata import create_summary_metadata
from tensorboard.summary.writer.record_writer import RecordWriter
from tensorboard.util.tensor_util import make_tensor_proto

seed, out = int(sys.argv[1]), Path(sys.argv[2])
chance = random.Random(seed)
logs = out / f"absolute-{seed}" if seed % 4 == 3 else Path("runs/new")
first, batches = seed // 2 % 2, chance.randint(2, 30)
shutil.copytree("earlier", "runs/copied")


def number():
    return chance.choice([0, 0.9, chance.random(), chance.gauss(0, 1e6), chance.random() * 1e-9])


def train(add):
    for epoch in range(4):
        for batch in range(batches):
            add("Loss/train", chance.choice([number(), number(), float("nan")]), epoch * batches + batch)
        add("Loss/val", number(), (epoch + 1) * batches if seed % 3 == 0 else epoch + first)


if seed % 2:
    writer = tensorboardX.SummaryWriter(str(logs))
    writer.add_text("notes", "not a number")
    writer.add_histogram("weights", numpy.arange(9.0))
    train(writer.add_scalar)
    writer.close()
else:
    buffer, described = io.BytesIO(), set()
    records = RecordWriter(buffer)
    records.write(Event(wall_time=int(time.time()), file_version="brain.Event:2").SerializeToString())

    def add_tensor(tag, value, step):
        event = Event(wall_time=time.time(), step=step)
        tensor = make_tensor_proto(value, dtype=chance.choice([numpy.float32, numpy.float64]))
        added = event.summary.value.add(tag=tag, tensor=tensor)
        if chance.random() < 0.5:
            field = "float_val" if tensor.float_val else "double_val"
            kind = "<f4" if tensor.float_val else "<f8"
            added.tensor.tensor_content = numpy.array(getattr(tensor, field), kind).tobytes()
            added.tensor.ClearField(field)
        if tag not in described:
            described.add(tag)
            added.metadata.CopyFrom(create_summary_metadata(tag, ""))
        records.write(event.SerializeToString())

    train(add_tensor)
    # The file grows in pieces that end within records, and the last record is never completed.
    data = buffer.getvalue() + buffer.getvalue()[: chance.randint(0, 30)]
    ends = [0, *sorted(chance.sample(range(len(data)), 6)), len(data)]
    logs.mkdir(parents=True)
    with (logs / "events.out.tfevents.1.host").open("wb", buffering=0) as file:
        for start, end in itertools.pairwise(ends):
            file.write(data[start:end])
            time.sleep(0.1)
shutil.copytree(logs, out / str(seed))
