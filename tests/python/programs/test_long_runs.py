"""The log and the values of a program that runs for long."""

import re

import pytest

WAITS = 'until [ -e "$MARKS/end" ]; do %s; sleep 0.3; done'


@pytest.mark.slow
def test_a_long_log_has_its_beginning_its_newest_lines_and_its_end(ready):
    ready.submit(f"seq -f '%0999g' 20000; {WAITS % ':'}; echo last")
    ready.until(lambda: "020000" in ready.attempt("trial", "logs", "last/0", "--tail", 1).stdout)
    (ready.folder / "end").touch()
    ready.until(lambda: ready.trial()["state"] == "completed")
    lines = ready.run("trial", "logs", "last/0").splitlines()
    numbers = [int(number) for line in lines for number in re.findall(r"\d{999}", line)]
    assert numbers[:16000] == list(range(1, 16001)) and numbers[-999:] == list(range(19002, 20001))
    assert len(numbers) < 19000 and any("left out" in line for line in lines)
    assert ready.run("trial", "logs", "last/0", "--tail", 5).splitlines() == lines[-5:]


def test_the_log_shows_a_progress_bar_before_its_end(ready):
    ready.submit(WAITS % r"printf '\r 1%%|#   | 7/9000' >&2")
    ready.until(lambda: "7/9000" in ready.attempt("trial", "logs", "last/0").stdout)


@pytest.mark.slow
def test_a_burst_of_objective_values_does_not_lose_the_worker(ready):
    script = r"""seq 40000 | sed 's/.*/{"step": &, "loss": -&}/' >>"$BONFIRE_METRICS" """
    ready.job(script, search={"objective": {"metric": "loss", "goal": "minimize"}})
    assert (ready.trial()["value"], ready.trial()["attempts"]) == (-40000, 1)
