"""Compares a sweep with the runs by hand. What is right comes only from these runs, and from the scripts' journal."""

import hashlib
from collections.abc import Iterator
from itertools import pairwise

from habits import FAILURES, LOSSES, Event
from journal import Line, Start
from machines import ENVIRONMENT
from play import Outcome, Trial

# Each problem begins with the name of its rule and a colon.
Problems = Iterator[str]


def problems(outcome: Outcome) -> list[str]:
    if outcome.obstacle:
        return [f"obstacle: {outcome.obstacle}"]
    comparisons = [Comparison(outcome, trial) for trial in outcome.trials]
    found = list(check_sweep(outcome))
    for comparison in comparisons:
        found += [f"{problem} (trial {comparison.document['number']})" for problem in comparison.problems()]
    return found


def check_sweep(outcome: Outcome) -> Problems:
    case, documents = outcome.case, [trial.document for trial in outcome.trials]
    values = [document["value"] for document in documents if document["value"] is not None]
    best = (outcome.sweep["best"] or {}).get("value")
    if best != min(values, default=None):
        yield f"winner: it has {best}, and the trials have {values}"
    happened = {event.kind for start in outcome.starts for event in events_of(outcome, start)}
    if not case.stop_epoch and "limit" not in happened and len(documents) != len(case.rates):
        yield f"sweep: it has {len(documents)} of {len(case.rates)} trials"
    if case.stop_epoch and not case.rung and not happened:
        stop_at = outcome.spec["search"]["objective"]["stop_at"]
        if best is None or best > stop_at:
            yield f"sweep: it has ended with {best}, although a script reaches {stop_at}"


def events_of(outcome: Outcome, start: Start) -> list[Event]:
    return [outcome.case.events[line["number"]] for line in start.all("event")]


def digest(content: bytes) -> str:
    return hashlib.sha256(content).hexdigest()


class Comparison:
    """One trial, and its run by hand."""

    def __init__(self, outcome: Outcome, trial: Trial) -> None:
        self.outcome, self.trial, self.document = outcome, trial, trial.document
        self.case, self.habits = outcome.case, outcome.case.habits
        rate = str(self.document["parameters"].get("lr", self.case.rates[0]))
        self.starts = [start for start in outcome.starts if start.rate == rate]
        self.by_hand = outcome.by_hand[rate]
        self.losses = {line["epoch"]: line["loss"] for line in self.by_hand.all("reports")}
        self.weights: dict[int, set[str]] = {}
        for line in self.by_hand.all("dumped"):
            self.weights.setdefault(line["epoch"], set()).add(line["digest"])
        self.contents = [*trial.artifacts, *(file for files in trial.checkpoints.values() for file in files)]
        self.events = [event for start in self.starts for event in events_of(outcome, start)]
        self.is_winner = (outcome.sweep["best"] or {}).get("trial") == self.document["trial"]

    def problems(self) -> Problems:
        yield from self.check_state()
        yield from self.check_starts()
        # Without epochs in its event files, a continued script has them counted from the label of its checkpoint.
        counts_on = self.habits.reports == "tensorboard" and not self.habits.epoch_scalar and len(self.starts) > 1
        if not (counts_on and self.is_order_unclear()):
            yield from self.check_value()
        if not self.is_order_unclear():
            yield from self.check_checkpoints()
            yield from self.check_best_weights()
        for start in self.starts:
            yield from self.check_files(start)
        if any(ENVIRONMENT["API_KEY"].encode() in content for content in self.contents):
            yield "secret: a file with the key can be fetched"

    def is_order_unclear(self) -> bool:
        """Whether the times may fit two orders of saves and reports, and the sweep says so.

        A slow start before an untrained checkpoint looks like a first epoch, and a validation like the next one.
        """
        habits = self.habits
        may_mislead = habits.saves_untrained or (habits.works_between and habits.saves_first)
        topics = [warning["topic"] for warning in self.outcome.sweep.get("warnings", [])]
        return may_mislead and not (habits.announces or habits.has_optimizer) and "checkpoint-order" in topics

    def is_lost(self, start: Start) -> bool:
        return any(event.kind in LOSSES for event in events_of(self.outcome, start))

    def has_finished(self, start: Start) -> bool:
        return len(start.all("finished")) == self.habits.processes

    def saved(self, start: Start) -> list[int]:
        """The epochs of the checkpoints that the script has written whole."""
        return [] if self.is_lost(start) else start.epochs("saved", 2 if self.habits.sharded else 1)

    def surely_saved(self, start: Start) -> list[int]:
        """Those of which bonfire can know it. The newest files of a script that was cut short may be incomplete."""
        is_known = self.habits.saves == "call" or (self.has_finished(start) and not start.lines[-1]["told"])
        return self.saved(start) if is_known else self.saved(start)[:-1]

    def epoch_of(self, files: list[bytes]) -> int | None:
        """The epoch after which the run by hand has saved exactly these files."""
        return next((epoch for epoch, saved in self.weights.items() if saved == set(map(digest, files))), None)

    def check_state(self) -> Problems:
        state, kinds = self.document["state"], {event.kind for event in self.events}
        allowed = {"completed"}
        if kinds & set(FAILURES) and not self.case.retries:
            allowed.add("failed")
        if self.case.rung:
            allowed.add("pruned")
        if self.case.stop_epoch or any(event.kind == "limit" for event in self.case.events):
            allowed |= {"pruned", "cancelled"}
        if state not in allowed:
            yield f"state: it is {state}: {self.document['reason']}"
        # At the last rung, and at `stop_at`, the script is told to end like at any other.
        may_be_cut = self.case.pauses_at_rungs or self.case.stop_epoch
        has_ended = any(line["rank"] == 0 for start in self.starts for line in start.all("finished"))
        if state == "completed" and not may_be_cut and not has_ended:
            yield "state: it is completed, but the script has never come to its end"

    def check_starts(self) -> Problems:
        result = self.by_hand.all("finished")[0]["result"]
        # By hand, too, a script that is ended between two of its files has an old best.pt afterwards.
        is_torn = any(set(start.epochs("saves")) - set(start.epochs("saved")) for start in self.starts)
        for start in self.starts:
            for line in start.all("crashed"):
                yield f"script: start {start.attempt} fails with {line['error']}"
            for line in start.all("reports"):
                if line["loss"] != self.losses[line["epoch"]]:
                    yield f"script: start {start.attempt} computes another loss in epoch {line['epoch']} than by hand"
            if any(line["result"] != result for line in start.all("finished")) and not is_torn:
                yield f"script: start {start.attempt} ends with other weights than by hand"
        if self.starts and self.starts[0].first_epoch():
            yield f"script: its first start continues after epoch {self.starts[0].first_epoch()}"
        for earlier, later in pairwise(self.starts):
            # From a rung, a trial continues with the checkpoint of that rung.
            saved = [] if self.case.pauses_at_rungs else self.surely_saved(earlier)
            first, expected = later.first_epoch(), max([*saved, earlier.first_epoch() or 0])
            if first is not None and first < expected:
                yield f"resume: start {later.attempt} continues after epoch {first}, but {expected} was saved"

    def counted_epochs(self) -> tuple[set[int], set[int]]:
        """The epochs whose values must count, and those whose values may."""
        must: set[int] = set()
        may: set[int] = set()
        for number, start in enumerate(self.starts):
            first = start.first_epoch()
            must = {epoch for epoch in must if first is None or epoch <= first}
            may |= set(start.epochs("reports"))
            continued = max((later.first_epoch() or 0 for later in self.starts[number + 1 :]), default=0)
            for line in start.all("reported"):
                epoch, is_last = line["epoch"], line == start.all("reported")[-1]
                # Nothing tells the last value of a script that was cut short from a running mean.
                is_unclear = self.habits.running_mean and is_last and not self.has_finished(start)
                is_unsure = is_unclear or self.is_lost(start)
                # A trial that continues after an epoch has its value, if that came before the checkpoint.
                is_behind = epoch < continued or (epoch == continued and not (is_unsure and self.habits.saves_first))
                if is_behind or not (is_unsure or line["told"]):
                    must.add(epoch)
        return must, may

    def check_value(self) -> Problems:
        must, may = self.counted_epochs()
        state, epochs, value = (self.document[key] for key in ("state", "epochs", "value"))
        # The epoch of a checkpoint counts, too. A scheduler or `stop_at` decides about an epoch that may have passed.
        most = max([0, *may, *(epoch for start in self.starts for epoch in start.epochs("saves"))])
        least = max(must, default=0)
        if state != "completed" and (self.case.rung or self.case.stop_epoch):
            least = min(least, self.case.rung or 1)
        saved = {epoch for start in self.starts for epoch in self.surely_saved(start)}
        if self.case.value is None:  # without evaluations, a trial has the epoch of its last checkpoint
            least = min(least, max(saved, default=0))
        if not least <= epochs <= most:
            yield f"epochs: it has {epochs}, and the script has trained {least} to {most}"
        if self.case.value:
            must, may = ({epoch for epoch in some if epoch <= epochs} for some in (must, may))
        curve = {point["epoch"]: point["value"] for point in self.trial.curve}
        if wrong := [epoch for epoch in must if curve.get(epoch) != self.losses[epoch]]:
            yield f"curve: it is {curve}, which differs from the run by hand in the epochs {wrong}"
        if self.case.value is None:
            return
        if state == "failed":  # it has the value of its best checkpoint
            must = must & saved if self.case.value == "best" else set()
        if value not in self.values(must, may):
            yield f"value: it is {value} after {epochs} epochs; by hand, it is one of {self.values(must, may)}"
        for rung, found in zip(self.outcome.sweep["rungs"], self.document.get("at_rungs") or [], strict=False):
            right = self.values(*({epoch for epoch in some if epoch <= rung["at"]} for some in self.counted_epochs()))
            if found is not None and found not in right:
                yield f"rung: it has {found} after {rung['at']} epochs; by hand, it is one of {right}"

    def values(self, must: set[int], may: set[int]) -> list[float | None]:
        """What the value of the trial can be."""
        if not must:
            return [None, *(self.losses[epoch] for epoch in may)]
        if self.case.value == "last":
            return [self.losses[epoch] for epoch in may if epoch >= max(must)]
        return [self.losses[epoch] for epoch in may if self.losses[epoch] <= min(map(self.losses.__getitem__, must))]

    def check_checkpoints(self) -> Problems:
        must, _ = self.counted_epochs()
        rescued = {epoch for start in self.starts for epoch in start.epochs("rescues")}
        for listed in self.document["checkpoints"]:
            name = listed["checkpoint"]
            epoch = self.epoch_of(self.trial.checkpoints[name])
            if epoch is None:
                yield f"checkpoint: {name} is none that the run by hand has written"
                continue
            right = {epoch}
            if self.habits.saves == "files" and listed["value"] is None:
                # Files do not tell their epoch: it may not have been reported, or the next one may have begun.
                right |= {epoch - 1} if epoch not in must or epoch in rescued else set()
                right |= {epoch + 1} if epoch in rescued and self.habits.announces else set()
            if listed["epoch"] not in right:
                yield f"checkpoint epoch: {name} has the weights of epoch {epoch}, and is listed with {listed['epoch']}"
            if listed["value"] not in (None, self.losses.get(epoch)):
                yield f"checkpoint value: {name} has the weights of epoch {epoch}, and is listed with {listed['value']}"

    def check_best_weights(self) -> Problems:
        epoch = next((epoch for epoch, loss in self.losses.items() if loss == self.document["value"]), None)
        if epoch is None:
            return
        why_none = self.is_winner and self.outcome.sweep["best"].get("no_weights")
        fetched = set(map(digest, self.contents))
        if self.habits.saves == "final":
            # Only the user can tell which files of a stopped script are weights, so the result may point there.
            has_weights = self.weights[self.habits.epochs] <= fetched
            is_right = (not why_none or "kept files" in why_none) if has_weights else why_none
            if self.is_winner and not is_right:
                yield f"winner's weights: the result says {why_none!r} about final.pt, which is wrong"
            return
        exported = self.epoch_of(self.trial.best)
        if exported == epoch:
            if why_none:
                yield f"winner's weights: they can be exported, but the result says: {why_none}"
            return
        if any(epoch in self.surely_saved(start) for start in self.starts):
            yield f"best weights: its value is that of epoch {epoch}, but --best exports epoch {exported}"
        elif self.is_winner and not why_none and not (exported is None and self.weights[epoch] <= fetched):
            yield f"winner's weights: its value is that of epoch {epoch}, --best exports {exported}, and nobody says so"
        is_saved = any(epoch in self.saved(start) for start in self.starts)
        is_hindered = any(event.lingers or event.kind in FAILURES + LOSSES for event in self.events)
        if is_saved and not self.weights[epoch] <= fetched:
            yield f"best weights: those of epoch {epoch} were saved, and cannot be fetched"
        elif self.is_winner and not is_saved and not is_hindered:
            yield f"time to save: the winner was ended before it had saved epoch {epoch}"

    def check_files(self, start: Start) -> Problems:
        """I23. Of the permissions, only `checkpoint.keep` can apply: beaten trials keep such small files, too."""
        present = self.contents + self.trial.left
        for file in start.files():
            # A file to which a later start has appended contains the earlier one.
            is_present = any(digest(content[: file["bytes"]]) == file["digest"] for content in present)
            if not is_present and not self.is_replaced(file):
                yield f"file: {file['path']} of start {start.attempt} cannot be fetched, and is at no named path"

    def is_replaced(self, file: Line) -> bool:
        """Whether it was in a checkpoint that has rightly made room for a later one."""
        epochs = [self.epoch_of(files) or 0 for files in self.trial.checkpoints.values()]
        is_older = any(file["digest"] in self.weights[epoch] for epoch in self.weights if epoch < max([0, *epochs]))
        return is_older and (self.case.slow_link or not self.case.keeps_all)
