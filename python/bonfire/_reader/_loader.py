"""`bonfire.DataLoader`: gives each process its rows, and knows how far the epoch is."""

# PyTorch is only installed where it is used.
# mypy: disable-error-code="import-not-found"

from __future__ import annotations

import functools
import os
import random
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from typing import Any

import bonfire

from .._runtime._names import keep_pickled_names
from ._ahead import read_ahead
from ._dataset import Batch, Dataset
from ._order import LANES, VERSION, Plan
from ._rows import ParquetRows

_LOOKS_MAX = 10
# Stored bytes of the row groups that a process keeps decoded.
_OPEN_BYTES_MAX = 1 << 30
# After a validation on several processes: how many collective calls were made up to its last batch.
_calls_at_validation: int | None = None
# The shuffled orders that loops have begun.
_begun: set[tuple[object, ...]] = set()


class DataLoader:
    """Like PyTorch's, but gives each process its own rows, and can continue within an epoch.

    Args:
        dataset: The rows: a `bonfire.Dataset`, or a ConcatDataset of several.
        batch_size: The rows in a batch of each process.
        shuffle: Use another order in each epoch.
        drop_last: Leave out the last batch if it is not full.
        sampler: A DistributedSampler, of which it only takes the settings and the epoch.
        seed: Gives this loader an order of its own, together with `bonfire.seed`.
        options: Passed to PyTorch's loader, such as `num_workers` and `collate_fn`.
    """

    # It is no subclass of PyTorch's, so that Lightning and accelerate do not divide its rows again.

    _has_seed = False

    def __init__(
        self,
        dataset: Dataset,
        batch_size: int = 1,
        shuffle: bool = False,
        *,
        drop_last: bool = False,
        sampler: Any = None,
        seed: int | None = None,
        **options: Any,
    ) -> None:
        import torch.utils.data

        if type(dataset) is torch.utils.data.ConcatDataset:
            dataset = Dataset(vars(dataset)["datasets"])
        _check_arguments(dataset, batch_size, sampler, options)
        self.dataset, self.batch_size, self.drop_last = dataset, batch_size, drop_last
        # Usual loops and Lightning call `sampler.set_epoch`. Lightning also needs `batch_sampler`.
        self.sampler = self.batch_sampler = Batches(
            dataset, batch_size, bool(shuffle), drop_last, str(bonfire.seed)
        )
        self.sampler.seed += f"/{seed}" if seed else ""
        self._has_seed = seed is not None
        if sampler is not None:
            self.sampler.follow(sampler)
        # With PyTorch's global generator, a resumed run would draw one number more.
        self._generator = None
        if options.get("generator") is None:
            self._generator = options["generator"] = torch.Generator()
        self._loader = torch.utils.data.DataLoader(
            dataset, batch_sampler=self.sampler, **options
        )
        self._saved: Mapping[str, Any] | None = None
        self._looks = 0
        _call_before("accelerate", "Accelerator", "prepare", _warn_of_prepare)
        for package in ("lightning.pytorch", "pytorch_lightning"):
            module = f"{package}.trainer.connectors.logger_connector.result"
            _call_before(module, "_ResultMetric", "compute", _allow_fractions)

    @property
    def epoch(self) -> int:
        """The present epoch, counted from 0. It advances when a loop over the loader ends."""
        return self.sampler.epoch

    def __len__(self) -> int:
        return len(self.sampler)

    def __iter__(self) -> Iterator[Any]:
        # As a generator it starts late. After a resume, Lightning calls `iter` before `set_epoch`.
        global _calls_at_validation
        batches = self.sampler
        plan = batches.plan()
        was_left = batches.taken > 1
        self._choose_start(plan)
        rank, epoch = batches.place()[0], batches.epoch
        if self._generator:
            # It seeds the random numbers of transforms in the loader's processes.
            key = f"{batches.seed} {epoch} {batches.start} {rank}"
            self._generator.manual_seed(random.Random(key).getrandbits(63))
        for batch in self._loader:
            # Counted here, because the sampler runs ahead of the training.
            batches.done = plan.end_of_step(batches.done)
            batches.taken += 1
            if batches.taken == 2 and plan.shuffle:
                self._check_repeat()
            if not plan.shuffle and plan.count_steps(batches.done) == 0:
                _calls_at_validation = _count_calls() if plan.processes > 1 else None
            yield batch
        if was_left and batches.start:
            bonfire._warn(
                "reader-rest-of-epoch",
                f"a loop has got only {batches.taken} of {len(self)} batches: the rest of a loop "
                "that was left early, as by break or zip. For a new order in each loop, as in "
                "PyTorch, call loader.sampler.set_epoch(epoch) before it",
            )
        batches.move(epoch + 1, 0)

    def _check_repeat(self) -> None:
        batches = self.sampler
        order = (
            self.dataset._fingerprint,
            batches.seed,
            batches.epoch,
            batches.start,
            batches.place(),
        )
        if order in _begun and not (self._has_seed or batches.is_placed):
            bonfire._warn(
                "reader-same-order",
                f"two loops get the rows of {self.dataset._pattern} in the same order, unlike in "
                "PyTorch: call loader.sampler.set_epoch(epoch) on a new loader for each epoch, "
                "and give loaders that run side by side each its own seed=",
            )
        _begun.add(order)

    def state_dict(self) -> dict[str, Any]:
        """The position after the last batch that was taken. It is the same in all processes."""
        batches = self.sampler
        position = {"epoch": batches.epoch, "rows": batches.done, "seed": batches.seed}
        return {**position, **(self._saved or batches.describe())}

    def load_state_dict(self, state: Mapping[str, Any]) -> None:
        """Continue at a saved position, also with another number of processes.

        Args:
            state: What `state_dict` has returned.
        """
        self.sampler.seed, self.sampler.is_placed = state["seed"], True
        self.sampler.move(state["epoch"], state["rows"])
        # It is compared later, since the processes may not have met yet.
        self._saved = {name: state[name] for name in self.sampler.describe()}

    def _choose_start(self, plan: Plan) -> None:
        batches = self.sampler
        epoch, start = batches.epoch, batches.start
        # After a single batch, as with next(iter(loader)), the script has only had a look.
        self._looks = self._looks + 1 if batches.taken == 1 and len(self) > 1 else 0
        if batches.taken > 1 and plan.count_steps(batches.done) == 0:
            epoch, start = epoch + 1, 0  # the loop has ended without asking for more
        elif batches.taken > 1:
            # The loop was left early. A training goes on from there, and a validation begins anew.
            start = batches.done if plan.shuffle else 0
        if self._saved:
            start = self._check_saved(self._saved, start)
            self._saved = None
        batches.move(epoch, start)
        if self._looks == _LOOKS_MAX:
            bonfire._warn(
                "reader-same-batch",
                "next(iter(loader)) gives the same batch each time: keep the iterator",
            )
        if bonfire.resume and plan.shuffle and not batches.is_placed:
            bonfire._warn(
                "reader-begins-anew",
                "the trial continues, but its loader begins with the first batch of the first "
                "epoch: save loader.state_dict(), and pass it to loader.load_state_dict",
            )

    def _check_saved(self, saved: Mapping[str, Any], start: int) -> int:
        """Where to continue, if the position was counted under other conditions."""
        rows_min = saved["total"] if self.drop_last else 1
        is_within = 0 < start <= saved["length"] - rows_min
        if self.sampler.check_change(saved, "the epoch begins anew" * is_within):
            return start
        # An epoch that was complete stays so.
        return len(self.dataset) if start and not is_within else 0


class Batches:
    """The row numbers of this process, batch by batch, as a batch sampler for PyTorch."""

    def __init__(
        self, dataset: Dataset, size: int, shuffle: bool, drop_last: bool, seed: str
    ) -> None:
        self._dataset, self._size = dataset, size
        self._shuffle, self._drop_last = shuffle, drop_last
        self.seed = seed
        self.given_place: tuple[int, int] | None = None
        self.is_placed = False
        """Whether the script has said where to continue."""
        self.move(0, 0)

    def move(self, epoch: int, rows: int) -> None:
        self.epoch = epoch
        # Rows of the epoch before the present loop and up to its last batch, and its batches.
        self.start, self.done, self.taken = rows, rows, 0

    def follow(self, sampler: Any) -> None:
        """Takes the place of a DistributedSampler, on which the script goes on to call `set_epoch`."""
        self._shuffle = sampler.shuffle
        self.seed += f"+{sampler.seed}" if sampler.seed else ""
        self.given_place = sampler.rank, sampler.num_replicas
        sampler.set_epoch = self.set_epoch

    def set_epoch(self, epoch: int) -> None:
        self.is_placed = True
        # A position that was loaded for this epoch stays.
        is_kept = epoch == self.epoch and self.taken <= 1
        self.move(epoch, self.start if is_kept else 0)

    def place(self) -> tuple[int, int]:
        """Rank and number of processes. Lightning only starts them in `fit`, so they are not kept."""
        import torch.distributed as group

        if self.given_place:
            return self.given_place
        if group.is_available() and group.is_initialized():
            return group.get_rank(), group.get_world_size()
        return int(os.environ.get("RANK", "0")), int(os.environ.get("WORLD_SIZE", "1"))

    def plan(self) -> Plan:
        layout, processes = self._dataset._rows.layout, self.place()[1]
        return Plan(layout, self._size, processes, self._shuffle, self._drop_last)

    def describe(self) -> dict[str, Any]:
        """What the global batches depend on, besides the seed and the epoch."""
        plan = self.plan()
        order = "shuffled" if plan.shuffle else f"in {plan.processes} stretches"
        return {
            "data": self._dataset._fingerprint,
            "length": len(self._dataset),
            "order": f"{order}, version {VERSION}",
            "total": plan.total,
        }

    def check_change(self, saved: Mapping[str, Any], consequence: str) -> bool:
        """Warns of changes since a checkpoint. Returns whether its position still means the same rows."""
        now, pattern = self.describe(), self._dataset._pattern
        if saved["data"] != now["data"]:
            text = (
                f"the files of {pattern} have changed since the checkpoint, or their window or weights "
                f"({saved['length']:,} rows then, {now['length']:,} now)"
            )
        elif saved["order"] != now["order"]:
            text = f"the order of {pattern} was {saved['order']}, and is now {now['order']}"
        else:
            if saved["total"] != now["total"]:
                bonfire._warn(
                    "reader-batch-size",
                    f"the batch size of all processes together was {saved['total']}, and is now "
                    f"{now['total']}, so the batches differ from those of an undisturbed run, and "
                    "a trainer that counts steps may repeat or skip rows, or a validation: "
                    "divide a fixed batch size by the number of processes",
                )
            return True
        bonfire._warn("reader-changed", ", so ".join(filter(None, [text, consequence])))
        return False

    def __len__(self) -> int:
        return self.plan().count_steps()

    def __iter__(self) -> Iterator[Batch]:
        plan = self.plan()
        self._check_plan(plan)
        key = f"{self.seed} {self.epoch}"
        batches = plan.batches(self.place()[0], key, self.start)
        if self._dataset._is_streamed:
            batches = read_ahead(self._dataset._rows, batches, self._size)
        return map(Batch, batches)

    def _check_plan(self, plan: Plan) -> None:
        pattern, layout = self._dataset._pattern, plan.layout
        if layout.quotas and not plan.shuffle:
            raise ValueError(f"the weights of {pattern} need shuffle=True")
        if repeats := plan.count_repeats(self.start):
            bonfire._warn(
                "reader-repeats",
                f"an epoch over {pattern} ends with fewer rows in a step than the "
                f"{plan.processes} processes, so {repeats} count twice, unlike on fewer "
                "processes: use a larger batch size or fewer processes, or drop_last=True",
            )
        if plan.count_steps() == 0:
            raise ValueError(
                f"{pattern} has {layout.rows} rows, so drop_last=True leaves no batch of {plan.total}"
            )
        pieces = len(layout.firsts) - 1
        open_bytes = layout.size // pieces * min(pieces, LANES) // plan.processes
        is_parquet = isinstance(self._dataset._rows, ParquetRows)
        if plan.shuffle and is_parquet and open_bytes > _OPEN_BYTES_MAX:
            bonfire._warn(
                "reader-row-groups",
                f"to shuffle {pattern}, each process that loads keeps {open_bytes >> 20:,} MiB "
                "of row groups in memory, and more once they are decoded: write row groups "
                "of about 1 MiB, which also mix better",
            )


def _check_arguments(
    dataset: object, batch_size: object, sampler: object, options: Mapping[str, Any]
) -> None:
    from torch.utils.data import DistributedSampler

    if not isinstance(dataset, Dataset):
        raise TypeError(
            f"bonfire.DataLoader needs a bonfire.Dataset, not a {type(dataset).__name__}; "
            "to split the rows, keep the parts in separate files"
        )
    if len(dataset) != dataset._rows.layout.rows:
        raise TypeError("a subclass of bonfire.Dataset must not change its length")
    if not isinstance(batch_size, int) or batch_size < 1:
        raise ValueError(f"batch_size must be at least 1, but is {batch_size}")
    is_known = sampler is None or type(sampler) is DistributedSampler
    if not is_known or "batch_sampler" in options or not options.get("in_order", True):
        raise TypeError(
            "bonfire.DataLoader chooses the order itself: "
            "leave out sampler, batch_sampler and in_order"
        )


def check_report() -> None:
    """For `bonfire.log`: warns if the processes have not added up what they found in a validation."""
    global _calls_at_validation
    calls, _calls_at_validation = _calls_at_validation, None
    if calls is not None and calls == _count_calls():
        bonfire._warn(
            "reader-share",
            "each process has read only its own part of the validation rows, and the first "
            "reports without the others: let all of them validate, and add up their sums and "
            "counts with torch.distributed.all_reduce",
        )


def _count_calls() -> int | None:
    """The collective calls of this process so far. PyTorch has no public way to ask."""
    with suppress(Exception):
        groups = sys.modules["torch.distributed.distributed_c10d"]._world.pg_map
        return sum(group._get_sequence_number_for_group() for group in groups)
    return None


def _call_before(module: str, kind: str, name: str, hook: Callable[..., None]) -> None:
    """If the module is imported, `hook` gets the positional arguments of each call of a method."""
    owner = getattr(sys.modules.get(module), kind, None)
    if owner is None or hasattr(method := getattr(owner, name), "is_watched"):
        return

    @functools.wraps(method)
    def watched(self: Any, *arguments: Any, **keywords: Any) -> Any:
        hook(self, *arguments)
        return method(self, *arguments, **keywords)

    vars(watched)["is_watched"] = True
    setattr(owner, name, watched)


def _warn_of_prepare(_accelerator: Any, *arguments: Any) -> None:
    if any(isinstance(argument, DataLoader) for argument in arguments):
        bonfire._warn(
            "reader-accelerate",
            "accelerate does not prepare a bonfire.DataLoader, so leave it out. Its length "
            "already counts the steps of one process, while a prepared scheduler counts "
            "those of all. Move its batches to the device yourself, and use reduce, since "
            "gather_for_metrics needs batches of equal size",
        )


def _allow_fractions(metric: Any) -> None:
    """For a mean with `sync_dist`, Lightning averages the processes' numbers of rows as integers.

    That is only right if they are equal, which they are with PyTorch's repeated rows.
    """
    if hasattr(metric, "cumulated_batch_size"):
        metric.cumulated_batch_size = metric.cumulated_batch_size.to(metric.value.dtype)


keep_pickled_names(__name__)
