"""A generated script gives the same results as a trial as by hand, whatever happens to the trial.

BONFIRE_BY_HAND_SEEDS chooses the seeds, as `0..300` or `7,31`; see `scripts/soak.sh by-hand`. With
BONFIRE_CONTAINER_ENGINE, the trials run in containers.
"""

import copy
import json
import os
import shutil
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import pytest

from habits import choose
from machines import ENVIRONMENT, coordinator
from play import play
from project import script
from support import engines
from support.waiting import wait_until
from verdict import problems


def numbers(text):
    ranges = (part.partition("..") for part in text.split(","))
    return [seed for first, _, end in ranges for seed in range(int(first), int(end or int(first) + 1))]


# In the last two, the worker of an array crashes or falls silent.
SEEDS = numbers(os.environ.get("BONFIRE_BY_HAND_SEEDS", "0..10,16,39"))
# Scripts mostly wait.
AT_ONCE = int(os.environ.get("BONFIRE_BY_HAND_AT_ONCE", "10"))
# Nothing happens to this one. Its results are falsified afterwards.
CALM = replace(choose(0), seed=1_000_000, events=[], value="best", rung=None, slow_link=False)


@pytest.fixture(scope="module")
def image():
    if not engines.NAME:
        yield None
        return
    with engines.open_engine() as engine:
        ENVIRONMENT.update(engine.variables, PATH=f"{ENVIRONMENT['PATH']}:{os.environ['PATH']}")
        yield engine.load(*engines.image_with_tools("one", python=True))
        wait_until(lambda: not engine.containers(), 60, details=engine.containers)


@pytest.fixture(scope="module")
def outcomes(tmp_path_factory, image):
    """Plays all seeds in the background."""
    folder = tmp_path_factory.mktemp("by-hand")

    def play_case(case):
        try:
            return play(case, fleet, folder / str(case.seed), image)
        finally:
            shutil.rmtree(folder / str(case.seed), ignore_errors=True)

    with coordinator(folder) as fleet, ThreadPoolExecutor(AT_ONCE) as pool:
        yield {case.seed: pool.submit(play_case, case) for case in [*map(choose, SEEDS), CALM]}
        pool.shutdown(cancel_futures=True)
    shutil.rmtree(folder)


def story(outcome):
    """All that is needed to understand a failure."""
    case = outcome.case
    lines = [f"{case}", "", script(case), f"spec: {json.dumps(outcome.spec)}", ""]
    for rate, start in outcome.by_hand.items():
        lines.append(f"by hand, lr {rate}: {[line['loss'] for line in start.all('reports')]}")
    for start in outcome.starts:
        steps = [line for line in start.lines if line["what"] not in ("changes", "wrote", "dumped", "reports")]
        words = [f"{'!' * s['told']}{s['what']} {s.get('epoch', s.get('number', ''))}/{s['rank']}" for s in steps]
        lines.append(
            f"lr {start.rate}, start {start.attempt} (what epoch/rank, ! once told to end): {', '.join(words)}"
        )
    lines.append(f"sweep: { ({key: outcome.sweep.get(key) for key in ('state', 'reason', 'best')}) }")
    for trial in outcome.trials:
        document = trial.document
        keys = ("trial", "parameters", "state", "reason", "value", "epochs", "at_rungs", "not_kept")
        lines += ["", str({key: document.get(key) for key in keys})]
        lines.append(f"checkpoints: {[(one['step'], one['epoch'], one['value']) for one in document['checkpoints']]}")
        lines.append(f"artifacts: {[one['name'] for one in document.get('artifacts', [])]}")
        lines += [f"  {line['time'][17:23]} [{line['attempt']}] {line['text']}" for line in trial.log]
    return "\n".join([*lines, "", f"alone: BONFIRE_BY_HAND_SEEDS={case.seed} scripts/soak.sh by-hand"])


@pytest.mark.parametrize("seed", SEEDS)
def test_a_trial_does_what_its_script_does_by_hand(seed, outcomes):
    outcome = outcomes[seed].result()
    if found := problems(outcome):
        pytest.fail("\n".join([*found, "", story(outcome)]), pytrace=False)


@pytest.mark.parametrize(
    ("rule", "falsify"),
    [
        ("value", lambda trial: trial.document.update(value=0.001)),
        ("epochs", lambda trial: trial.document.update(epochs=trial.document["epochs"] - 1)),
        ("state", lambda trial: trial.document.update(state="failed")),
        ("curve", lambda trial: trial.curve.clear()),
        ("checkpoint epoch", lambda trial: trial.document["checkpoints"][0].update(epoch=9)),
        ("checkpoint value", lambda trial: trial.document["checkpoints"][0].update(value=0.001)),
        ("checkpoint", lambda trial: next(iter(trial.checkpoints.values())).pop()),
        ("best weights", lambda trial: trial.best.clear()),
        ("file", lambda trial: trial.artifacts.clear()),
    ],
)
def test_a_wrong_result_is_noticed(rule, falsify, outcomes):
    outcome = copy.deepcopy(outcomes[CALM.seed].result())
    assert not problems(outcome), story(outcome)
    falsify(outcome.trials[0])
    assert rule in [problem.split(":")[0] for problem in problems(outcome)]
