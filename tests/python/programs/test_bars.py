"""Values that a script only shows in the progress bars of tqdm."""

import sys

from outcomes import curve, grid, warnings_of
from support.own_checkpoints import commands_in, write_spec

LOSSES = [9, 9, 3, 5]
NESTED = f"""import sys, time, tqdm
outer = tqdm.tqdm(list(enumerate({LOSSES}, 1)))
for epoch, loss in outer:
    if "named" in sys.argv[1]:
        outer.set_description(f"Epoch {{epoch}}")
    for _ in tqdm.trange(6, leave="leave" in sys.argv[1]):
        time.sleep(0.3 if "slower" in sys.argv[1] and epoch == 3 else 0.15)
    tqdm.tqdm.write("validating")
    outer.set_postfix(loss=loss)
    with open("last.pt", "w") as file:
        file.write(str(epoch))
    if "print" in sys.argv[1]:
        print("saved")
"""
CARRIED = """import tqdm
for loss in [3, 1, 2]:
    for _ in tqdm.trange(6, postfix={"loss": loss}):
        pass
"""


def write_sweep(folder, script, styles):
    (folder / "train.py").write_text(script)
    spec = {"metrics": {"epoch": r"Epoch (\d+)", "loss": r"loss=(\d+)"}, "checkpoint": {"files": "last.pt"}}
    write_spec(folder, command=[sys.executable, "train.py", "{style}"], search=grid(style=styles), **spec)


def test_the_values_in_an_outer_bar_have_their_own_epochs_and_checkpoints(tmp_path):
    # After a slower epoch, the last bar shows its speed as s/it instead of it/s.
    styles = ["print", "named print", "named leave", "leave", "slower"]
    write_sweep(tmp_path, NESTED, styles)
    assert warnings_of(tmp_path, "run", "tune.yaml", "--slots=5") == {}
    for number, style in enumerate(styles):
        assert curve(tmp_path, f"last/{number}") == list(enumerate(LOSSES, 1)), style
        commands_in(tmp_path)("checkpoint", "export", f"last/{number}", "best.pt", "--best")
        assert (tmp_path / "best.pt").read_text() == "3", style


def test_bars_that_begin_with_their_value_get_a_warning(tmp_path):
    write_sweep(tmp_path, CARRIED, ["any"])
    assert list(warnings_of(tmp_path, "run", "tune.yaml")) == ["bar-value", "no-checkpoint"]  # it never saves
