"""What a seed stands for: the habits of a script, the search around it, and the events that happen to its trials."""

import random
from dataclasses import dataclass, replace

# The script waits for these, and its trial continues afterwards. `shutdown` is SIGTERM for the worker, `loss` SIGKILL.
INTERRUPTIONS = ["pause", "drain", "shutdown", "loss"]
# After these, the worker returns. `silence` freezes the worker, but not its script, until the trial runs elsewhere.
LOSSES = ["loss", "silence"]
# The script does these to itself: an exception, and SIGKILL.
FAILURES = ["error", "kill"]
# Seeds take these in turn. All seeds may have further events.
THEMES = ["pause", "rung", "error", "stop_at", "drain", "limit", "kill", "rung", "loss", "shutdown"]


@dataclass(frozen=True)
class Habits:
    epochs: int
    reports: str  # print, log (`bonfire.log`) or tensorboard
    first_epoch: int
    announces: bool  # prints the epoch in a line of its own, before it trains
    epoch_scalar: bool  # writes the epoch to TensorBoard, beside the loss
    running_mean: bool  # prints a value in the middle of its validation, too
    saves: str  # files (`checkpoint.files`), call (`bonfire.save`) or final (only at its end)
    saves_first: bool  # before it reports
    renames: bool
    folder: bool
    names: str  # one, each (for each epoch) or two (each, and it deletes all but the last two)
    best: str  # no, or whether it writes best.pt before or after its checkpoint
    loads_best: bool  # at its end, in all processes
    history: bool
    resumes: str  # flag (`{resume}`), search (it looks by itself) or pointer (a file with an absolute path)
    sigterm: str  # default, exits, saves, finishes (its epoch), asks (`bonfire.should_stop`) or ignores
    exit_code: int  # after SIGTERM
    processes: int
    sharded: bool
    shell: bool  # a shell script starts it
    saves_untrained: bool = False  # once, before its first epoch
    works_between: bool = False  # for longer than it trains, between its report and its save, in either order
    slow_best: bool = False  # a moment passes between best.pt and a checkpoint that follows it
    writes_beside: bool = False  # a hidden file, and one in ../results
    writes_secret: bool = False  # into a file, which must then stay on the worker
    has_optimizer: bool = False


@dataclass(frozen=True)
class Event:
    kind: str
    point: str  # training, validating, saving, between (saving and reporting), done (with both) or end
    epoch: int
    rank: int
    lingers: bool  # the script stays at this point for a while after it was told to end


@dataclass(frozen=True)
class Case:
    seed: int
    habits: Habits
    rates: list[str]  # the parameter of each trial
    value: str | None  # `search.objective.value`; None for a job, or an array of jobs
    rung: int | None  # the first one
    pauses_at_rungs: bool
    stop_epoch: int | None  # `stop_at` is the value of the last trial's script after this epoch
    retries: bool
    keeps_all: bool  # checkpoints
    shared: bool  # `workdir: shared`
    apart: bool  # each process has a worker of its own
    slow_link: bool
    leftovers: bool  # the project contains what a run by hand has written
    events: list[Event]


def choose(seed: int) -> Case:
    chance = random.Random(seed)
    habits = choose_habits(chance)
    theme = THEMES[seed % len(THEMES)]
    searches = theme in ("rung", "stop_at", "limit") or chance.random() < 0.75
    if habits.reports == "tensorboard" and not searches:  # without an objective, nothing else tells epochs from batches
        habits = replace(habits, epoch_scalar=True)
    has_rungs = theme == "rung" or (searches and chance.random() < 0.1)
    # Only the last weights of such a script can be had, and `stop_at` needs the best value.
    is_last = theme != "stop_at" and not has_rungs and chance.random() < (0.7 if habits.saves == "final" else 0.1)
    shared = habits.processes == 2 and (habits.loads_best or chance.random() < 0.5)
    kinds = [theme] if theme not in ("rung", "stop_at") else []
    kinds += chance.choices(INTERRUPTIONS + FAILURES, k=chance.random() < 0.3)
    trials = chance.choice([2, 3]) if has_rungs else chance.choice([1, 1, 2]) if searches else 1
    case = Case(
        seed=seed,
        habits=habits,
        rates=["0.1", "0.2", "0.3"][:trials],
        value=("last" if is_last else "best") if searches else None,
        rung=chance.choice([1, 2]) if has_rungs else None,
        pauses_at_rungs=has_rungs and habits.saves != "final" and chance.random() < 0.6,
        stop_epoch=chance.randint(1, habits.epochs) if theme == "stop_at" else None,
        retries=chance.random() < 0.5,
        keeps_all=chance.random() < 0.5,
        shared=shared,
        # An absolute path is only the same on the same worker.
        apart=habits.processes == 2 and not shared and habits.resumes != "pointer" and chance.random() < 0.5,
        slow_link=chance.random() < (0.5 if theme in ("stop_at", "limit") else 0.15),
        leftovers=chance.random() < 0.2,
        events=[choose_event(chance, habits, kind) for kind in kinds],
    )
    # These are drawn last, so that all else about a seed stays as it was.
    is_watched = habits.saves == "files" and searches
    untrained = is_watched and chance.random() < 0.25
    case = replace(
        case,
        habits=replace(
            habits,
            saves_untrained=untrained,
            works_between=is_watched and chance.random() < (0.6 if untrained else 0.15),
            slow_best=habits.best == "before" and chance.random() < 0.5,
            writes_beside=chance.random() < 0.5,
            writes_secret=chance.random() < 0.3,
            has_optimizer=random.Random(f"optimizer {seed}").random() < 0.5,
        ),
    )
    if not searches and chance.random() < 0.5:
        case = replace(case, rates=["0.1", "0.2", "0.3"])
    # After the first seeds, half of the jobs and arrays lose their worker in the place of their theme.
    if (theme == "loss" or (not searches and seed >= len(THEMES))) and chance.random() < 0.5:
        # On another worker, an absolute path would be wrong.
        is_silent = habits.resumes != "pointer" and (theme == "loss" or chance.random() < 0.5)
        case = replace(case, events=[choose_event(chance, habits, "silence" if is_silent else "loss")])
    return case


def choose_habits(chance: random.Random) -> Habits:
    def sometimes(share: float = 0.5) -> bool:
        return chance.random() < share

    saves = chance.choices(["files", "call", "final"], [6, 3, 1])[0]
    reports = chance.choices(["print", "log", "tensorboard"], [2, 6, 1] if saves == "call" else [6, 1, 3])[0]
    processes = 2 if sometimes(0.35) else 1
    sharded = processes == 2 and saves != "final" and sometimes()
    best = "no" if sharded or saves == "final" else chance.choice(["no", "before", "after"])
    # One process cannot save for all of them.
    handlers = ["default", "default", "exits", "finishes", "ignores", "exits" if sharded else "saves"]
    handlers += ["asks", "asks"] * (saves == "call")
    # Without a folder, each process has a file with its rank in the name. `{resume}` could name only one of them.
    has_rank_files = sharded and saves == "files" and sometimes(0.3)
    resumes = ["search"] if has_rank_files else ["flag", "search", "pointer"]
    return Habits(
        epochs=chance.choice([3, 4]),
        reports=reports,
        # The functions of the module take the number of completed epochs.
        first_epoch=1 if reports == "log" or saves == "call" else chance.choice([0, 1]),
        announces=reports == "print" and sometimes(),
        running_mean=reports == "print" and sometimes(0.25),
        saves=saves,
        saves_first=saves != "final" and sometimes(0.4),
        renames=sometimes(0.4),
        folder=not has_rank_files if sharded else sometimes(0.35),
        names=chance.choice(["one", "each"] if sharded else ["one", "one", "each", "two"]),
        best=best,
        # `bonfire.save` restores only what it was given.
        loads_best=best != "no" and saves == "files" and sometimes(0.6),
        history=sometimes(),
        resumes=chance.choice(resumes) if saves == "files" else "flag",
        sigterm=chance.choice(handlers),
        exit_code=chance.choice([0, 0, 1, 143]),
        processes=processes,
        sharded=sharded,
        shell=sometimes(0.15),
        epoch_scalar=reports == "tensorboard" and sometimes(0.3),
    )


def choose_event(chance: random.Random, habits: Habits, kind: str) -> Event:
    points = ["training", "done", "end"] + ["saving"] * (habits.saves != "final")
    # Without a line for the epoch, a checkpoint belongs to the nearest evaluation, so the script must not wait there.
    if kind in FAILURES or habits.saves == "call" or (habits.saves == "files" and habits.announces):
        points += ["between"]
    points += ["validating"] * 3 * habits.running_mean + ["done", "end"] * (kind == "error")
    point = chance.choice(points)
    # In the first epoch, nothing shows that a value is a running mean.
    epoch = habits.epochs if point == "end" else chance.randint(1 + (point == "validating"), habits.epochs)
    is_everywhere = point in ("training", "done", "end") or (point == "saving" and habits.sharded)
    rank = chance.randrange(habits.processes) if is_everywhere else 0
    return Event(kind, point, epoch, rank, lingers=kind not in FAILURES + LOSSES and chance.random() < 0.3)
