"""For test_reader.py: usual and wrong loops over a loader, in one process, since PyTorch takes long to import."""

import contextlib
import io
import os
from itertools import islice
from pathlib import Path

import bonfire
import torch
from reader_data import PATTERNS, number_of
from torch.utils.data import DataLoader, DistributedSampler, Subset


class Doubled(bonfire.Dataset):
    def __getitem__(self, number):
        return 2 * super().__getitem__(number)


def loader_of(size=20, shuffle=True, kind="tar", **options):
    options.setdefault("seed", 0)
    return bonfire.DataLoader(bonfire.Dataset(PATTERNS[kind], number_of), size, shuffle, collate_fn=list, **options)


def resumed(state, *arguments, **options):
    loader = loader_of(*arguments, **options)
    loader.load_state_dict(state)
    return loader


def flat(batches):
    return [row for batch in batches for row in batch]


def of_processes(count, batches):
    """The batches of all processes together."""
    found = []
    for rank in range(count):
        os.environ.update(RANK=str(rank), WORLD_SIZE=str(count))
        found.append(list(batches()))
    del os.environ["RANK"], os.environ["WORLD_SIZE"]
    return [flat(step) for step in zip(*found, strict=True)]


@contextlib.contextmanager
def warns(*topics):
    bonfire._warned.clear()
    with contextlib.redirect_stderr(io.StringIO()):
        yield
    assert bonfire._warned == set(topics), bonfire._warned


def check_usual_loops(first, second, state):
    assert sorted(flat(first)) == sorted(flat(second)) == list(range(203)) and first != second
    assert flat(loader_of(shuffle=False)) == list(range(203))
    assert of_processes(4, lambda: resumed(state, 5)) == first[4:]
    for context in ["fork", "spawn"]:
        loader = resumed(state, num_workers=1, multiprocessing_context=context, persistent_workers=True)
        assert next(iter(loader)) == first[4]
        assert loader.state_dict()["rows"] == 100
        assert [list(loader), list(loader), loader.epoch] == [first[4:], second, 2]

    read = []
    loader = resumed(state)
    loader.dataset.transform = lambda row: read.append(number_of(row))
    loader.sampler.set_epoch(0)
    before = torch.get_rng_state()
    assert len(list(loader)) == 7 and read == flat(first[4:])
    assert torch.equal(before, torch.get_rng_state())

    # Loops that end early, or just after the last batch.
    loader, valid = loader_of(), loader_of(shuffle=False)
    assert list(islice(loader, 3)) + list(islice(loader, 8)) == first
    at_end = resumed(loader.state_dict())
    assert list(loader) == second
    assert [at_end.epoch, list(at_end), list(at_end)] == [0, [], second]
    assert list(islice(valid, 2)) == list(valid)[:2]

    def with_sampler():
        sampler = DistributedSampler(range(203), 2, int(os.environ["RANK"]))
        loader = loader_of(10, False, sampler=sampler)
        sampler.set_epoch(1)
        return loader

    assert of_processes(2, with_sampler) == second
    doubled = bonfire.DataLoader(Doubled(PATTERNS["parquet"], number_of), 203, True)
    assert sorted(next(iter(doubled)).tolist()) == list(range(0, 406, 2))
    assert len(list(DataLoader(loader_of(kind="parquet").dataset, 1))) == 203


def check_wrong_loops(first, state):
    with warns("reader-batch-size"):
        assert sorted(flat(of_processes(2, lambda: resumed(state)))) == sorted(flat(first[4:]))
    with warns("reader-changed"):
        assert len(flat(resumed(state, kind="parquet"))) == 203
    with warns("reader-changed"):
        stretches = loader_of(shuffle=False)
        next(iter(stretches))
        saved = stretches.state_dict()
        assert sorted(flat(of_processes(2, lambda: resumed(saved, 10, False)))) == list(range(203))
    with warns("reader-repeats"):
        assert len(flat(of_processes(2, lambda: loader_of(1, False)))) == 204
    with warns("reader-order"):
        data = loader_of(kind="parquet").dataset
        list(DataLoader(data, 20, sampler=DistributedSampler(data, 2, 0)))
    with warns("reader-same-batch"):
        loader = loader_of()
        assert [next(iter(loader)) for _ in range(11)] == [first[0]] * 11
    with warns("reader-same-order"):
        assert list(loader_of(seed=None)) == first
    with warns():
        assert list(loader_of(seed=1)) != first
        both = bonfire.DataLoader(torch.utils.data.ConcatDataset([data, data]), 50, True, collate_fn=list)
        assert sorted(flat(both)) == sorted(2 * flat(first))
    with warns("reader-rest-of-epoch"):
        loader = loader_of()
        assert [len(list(islice(loader, 8))) for _ in range(2)] == [8, 3]
    with warns("reader-begins-anew"):
        bonfire.resume = Path("model.pt")
        list(loader_of())
    for wrong, error in [
        (lambda: bonfire.DataLoader(Subset(data, [0])), "not a Subset"),
        (lambda: list(bonfire.DataLoader(bonfire.Dataset([data, data], weights=[1, 2]))), "shuffle=True"),
        (lambda: loader_of(sampler=range(9)), "chooses the order"),
        (lambda: list(loader_of(204, drop_last=True)), "leaves no batch"),
    ]:
        try:
            wrong()
        except (TypeError, ValueError) as raised:
            assert error in str(raised), raised
        else:
            raise AssertionError(error)


if __name__ == "__main__":
    with warns():
        undisturbed, stopped = loader_of(), loader_of()
        epochs = list(undisturbed), list(undisturbed)
        list(islice(stopped, 4))
        check_usual_loops(*epochs, stopped.state_dict())
    check_wrong_loops(epochs[0], stopped.state_dict())
