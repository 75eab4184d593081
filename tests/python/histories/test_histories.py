"""Random histories of a real fleet: many on SeaweedFS, or three short ones on moto (`scripts/soak.sh histories`)."""

import itertools
import os
import random
import shutil
import subprocess
import tempfile
import time
import traceback
from pathlib import Path

import pytest

from history import STEPS, History
from support.paths import BONFIRE, RELEASED
from support.seaweed import seaweed
from support.stores import moto

pytestmark = pytest.mark.slow

MINUTES = float(os.environ.get("BONFIRE_HISTORY_MINUTES", "0"))
FIRST_SEED = int(os.environ.get("BONFIRE_HISTORY_SEED", "0"))


@pytest.fixture(scope="module")
def store_port(tmp_path_factory):
    with seaweed(tmp_path_factory.mktemp("seaweed")) if MINUTES else moto() as port:
        yield port


def failure(seed, steps, store_port):
    """What goes wrong in a sequence, if anything. The seed chooses the number of coordinators, and a store."""
    first_binary = RELEASED if any(name == "upgrade" for name, _ in steps) else BONFIRE
    folder = Path(tempfile.mkdtemp())
    history = History(folder, 3 if seed & 2 else 1, store_port if seed & 1 else None, first_binary)
    try:
        history.start_all()
        for name, number in steps:
            getattr(history, name)(number)
        history.finish()
    except (AssertionError, OSError, subprocess.TimeoutExpired):
        logs = [f"{log.name}:\n{log.read_text()[-1500:]}" for log in folder.glob("*.log")]
        return "\n".join([traceback.format_exc(), *logs])
    finally:
        history.close()
        shutil.rmtree(folder, ignore_errors=True)


def shorten(steps, fails):
    """Leaves out ever smaller parts, until no single step can be left out."""
    size = len(steps) // 2
    while size:
        start, before = 0, len(steps)
        while start < len(steps):
            rest = steps[:start] + steps[start + size :]
            if fails(rest):
                steps = rest
            else:
                start += size
        size = size // 2 if size > 1 else int(len(steps) < before)
    return steps


def check(seed, length, store_port):
    chance = random.Random(seed)
    names = ["train", "register", "run_program", *chance.choices(list(STEPS), list(STEPS.values()), k=length)]
    if RELEASED and seed % 3 == 0:
        names.insert(len(names) // 3, "upgrade")
    steps = [(name, chance.randrange(100)) for name in names]
    print(f"seed {seed}: {steps}", flush=True)
    if problem := failure(seed, steps, store_port):
        print(f"seed {seed} fails: {problem}", flush=True)
        # Shortening takes many runs, so the short sequences do without it.
        shortest = shorten(steps, lambda rest: failure(seed, rest, store_port)) if MINUTES else steps
        pytest.fail(f"seed {seed} fails with {shortest}\n{problem}")


def test_a_failing_sequence_is_shortened():
    assert shorten(list(range(20)), lambda steps: {3, 11, 12} <= set(steps)) == [3, 11, 12]


@pytest.mark.parametrize("first_seed", [FIRST_SEED] if MINUTES else [0, 1, 2])
def test_histories(first_seed, store_port):
    end = time.monotonic() + MINUTES * 60
    for seed in itertools.count(first_seed):
        check(seed, 24 if MINUTES else 8, store_port)
        if time.monotonic() > end:
            break


@pytest.mark.released
@pytest.mark.parametrize("seed", [0, 3])
def test_a_history_with_an_upgrade(seed, store_port):
    check(seed, 8, store_port)


def test_a_retraining_with_a_store_outlasts_a_rotated_token(store_port):
    problem = failure(1, [("train", 0), ("retrain", 1)], store_port)
    assert not problem, problem
