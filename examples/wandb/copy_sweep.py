"""Copies a sweep to W&B, with a run for each trial: python copy_sweep.py SWEEP PROJECT

Needs `pip install wandb pandas`. With WANDB_MODE=offline, the runs stay in ./wandb. Each call creates new runs.
"""

import sys

import bonfire
import wandb

name, project = sys.argv[1:]
sweep = bonfire.load(name)
curves = sweep.curves()

for trial in sweep.trials:
    config = sweep.hyperparameters(trial["number"])
    with wandb.init(
        project=project, group=sweep.name, name=trial["trial"], config=config
    ) as run:
        if not curves.empty:
            # W&B takes the values of a step together, and the steps in their order.
            for step, points in curves[curves.trial == trial["trial"]].groupby("step"):
                run.log(dict(zip(points.key, points.value)), step=int(step))
        run.summary.update(
            {"bonfire.state": trial["state"], "bonfire.value": trial["value"]}
        )
