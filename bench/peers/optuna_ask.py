"""H2: median milliseconds for a suggestion of Optuna's TPE and its result, with ten real parameters, in memory.

usage: optuna_ask.py FINISHED_TRIALS SUGGESTIONS
"""

import random
import statistics
import sys
import time

import optuna

SPACE = {f"x{number}": optuna.distributions.FloatDistribution(-5, 5) for number in range(10)}


def loss(parameters: dict[str, float]) -> float:
    return sum(x * x for x in parameters.values())


def median_ms(finished: int, suggestions: int) -> float:
    study = optuna.create_study(sampler=optuna.samplers.TPESampler(seed=0))
    uniform = random.Random(0).uniform
    for _ in range(finished):
        parameters = {name: uniform(span.low, span.high) for name, span in SPACE.items()}
        study.add_trial(optuna.create_trial(params=parameters, distributions=SPACE, value=loss(parameters)))
    seconds = []
    for _ in range(suggestions):
        began = time.perf_counter()
        trial = study.ask(SPACE)
        study.tell(trial, loss(trial.params))
        seconds.append(time.perf_counter() - began)
    return statistics.median(seconds) * 1e3


if __name__ == "__main__":
    optuna.logging.set_verbosity(optuna.logging.ERROR)
    print(median_ms(*map(int, sys.argv[1:])))
