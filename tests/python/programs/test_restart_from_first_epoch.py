"""After a restart from epoch 1, a script that counts from its first epoch again repeats only the checkpoint's epoch."""

import csv
import json

import pytest

from outcomes import grid, warnings_of
from support.own_checkpoints import commands_in, write_optimizer, write_spec

# The weights are the number of their steps. The only trial is killed once, after its first checkpoint.
SCRIPT = """import bonfire, os, random
from torch.optim.optimizer import step
path = bonfire.resume if {hands_in} else os.path.exists("last") and "last"
done, w = map(int, open(path).read().split()) if path else (0, 0)
def report(epoch, loss):
    bonfire.log(epoch=epoch, loss=loss) if {hands_in} else print("epoch", epoch, "loss", loss)
if done and {evaluates_first}: report(done, 0.9 ** w + random.random() / 100)
for epoch in range({first}, 4):
    for _ in range(2): {has_optimizer} and step(); w += 1
    report(epoch, 0.9 ** w)
    if epoch == 2 and not os.path.exists({mark!r}): open({mark!r}, "w").close(); os.kill(os.getpid(), 9)
    open("last", "w").write(f"{{epoch}} {{w}}")
    if {hands_in}: bonfire.save("last")
"""


@pytest.mark.slow
@pytest.mark.parametrize(("has_optimizer", "hands_in"), [(True, False), (False, False), (False, True)])
@pytest.mark.parametrize("begins_again", [True, False])
def test_only_a_script_that_trains_its_first_epoch_again_is_marked(tmp_path, has_optimizer, hands_in, begins_again):
    """The honest script evaluates its restored weights, and gets another value for them."""
    write_optimizer(tmp_path)
    script = SCRIPT.format(
        has_optimizer=has_optimizer,
        hands_in=hands_in,
        evaluates_first=not begins_again,
        first=1 if begins_again else "done + 1",
        mark=str(tmp_path / "killed"),
    )
    (tmp_path / "train.py").write_text(script)
    watched = {"metrics": {"epoch": r"epoch (\d+)", "loss": r"loss (\S+)"}, "checkpoint": {"files": "last"}}
    settings = {} if hands_in else watched
    write_spec(tmp_path, command=["python3", "train.py", "{lr}"], search=grid(lr=[0.1]), **settings)

    warnings_of(tmp_path, "run", "tune.yaml")
    trial = json.loads(commands_in(tmp_path)("trial", "show", "best", "-o", "json"))
    epochs = 4 if begins_again else 3
    assert [attempt["from_step"] for attempt in trial["attempt_history"]] == [0, 1]
    assert (trial["value"], trial["trained"]["epochs"]) == (0.9 ** (2 if begins_again else 6), epochs)
    mark = {"unit": "epoch", "trained": 4, "expected": 3}
    assert trial.get("extra_training") == (mark if begins_again else None)

    commands_in(tmp_path)("sweep", "export", "last", "trials.csv")
    (row,) = csv.DictReader((tmp_path / "trials.csv").read_text().splitlines())
    assert row.get("extra_training") == ("4 epochs instead of 3" if begins_again else None)
