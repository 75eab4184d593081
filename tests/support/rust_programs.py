"""Programs with the crates in rust/, by hand and as trials."""

import json
import os
import random
import re
import subprocess
import tempfile
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

from support.fleet import Fleet
from support.waiting import wait_until

Json = dict[str, Any]

# Runs a program. Its first start is frozen after two checkpoints, so that a kill cannot come too late.
FREEZE = """
[ -z "$BONFIRE_RESUME" ] && [ "${RANK:-0}" = 0 ] || exec "$@"
"$@" &
until [ "$(grep -c '"checkpoint":' "$BONFIRE_METRICS")" -ge 2 ]; do kill -0 $! || exit; sleep 0.01; done
kill -STOP $!
echo frozen
wait
"""


def by_hand(folder: Path, command: Sequence[Any], parameters: Json, shards: int = 1, **variables: object) -> str:
    """What a program prints."""
    with tempfile.NamedTemporaryFile("w") as plan:
        print(json.dumps({"parameters": parameters}), file=plan, flush=True)
        variables |= {"BONFIRE_PARAMS": plan.name, "BONFIRE_VIRTUAL_SHARDS": shards}
        environment = os.environ | {name: str(value) for name, value in variables.items()}
        done = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    return done.stdout


def printed(output: str, name: str = "checksum of the weights") -> Any:
    [value] = re.findall(rf"{name}: (.*)", output)
    return json.loads(value)


def write_images(folder: Path, count: int, size: int) -> None:
    """Files for the switch `files` of rust/variants. They are sorted by class."""
    generator = random.Random(1)
    for split, files in [("train", count), ("valid", 8)]:
        for number in range(files):
            # `a-b/` comes before `a/` as a text, but not as a path.
            file = folder / split / ["a", "a-b", "b", "ü"][number % 4] / f"{number}.bin"
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_bytes(bytes([number % 4]) + generator.randbytes(size - 1))


class RustFleet(Fleet):
    def worker(self, name: str, *flags: str, launcher: Sequence[str] = (), **settings: Any) -> None:
        words = self.worker_words(self.folder / name, self.address, name=name, **settings)
        process = self.spawn(name, *words, *flags, launcher=launcher)
        wait_until(lambda: name in [one["worker"] for one in self.json("fleet", "list")], process=process)

    def submit(
        self,
        command: Sequence[Any],
        parameters: Json,
        freezes: bool = False,
        search: Json | None = None,
        **settings: Any,
    ) -> str:
        """Returns the name of the first trial. A list in `parameters` has values to search."""
        (self.folder / "freeze.sh").write_text(FREEZE)
        space = {name: {"values": one if isinstance(one, list) else [one]} for name, one in parameters.items()}
        objective = {"metric": "valid.loss", "goal": "minimize"}
        spec = {
            "kind": "sweep",
            "version": 1,
            "name": "rust",
            "files": ["freeze.sh"],
            "command": ["sh", "freeze.sh"] * freezes + [str(word) for word in command],
            "search": {"objective": objective, "sampler": {"kind": "grid"}, "parameters": space, **(search or {})},
        }
        (self.folder / "spec.yaml").write_text(json.dumps(spec | settings))
        return str(self.json("sweep", "submit", self.folder / "spec.yaml")["sweep"]) + "/0"

    def log(self, trial: str) -> str:
        return self.attempt("trial", "logs", trial).stdout

    def sweep(self, trial: str) -> Any:
        return self.json("sweep", "show", trial.split("/")[0])

    def until(self, trial: str, condition: Callable[[], object]) -> None:
        wait_until(condition, details=lambda: self.log(trial) + self.logs()[-3000:])

    def ended(self, trial: str) -> Any:
        self.until(trial, lambda: self.sweep(trial)["state"] != "running")
        return self.json("trial", "show", trial)

    def complete(self, trial: str) -> str:
        """The log of a trial that has completed without warnings."""
        assert self.ended(trial)["state"] == "completed", self.log(trial)
        assert self.sweep(trial).get("warnings", []) == []
        return self.log(trial)

    def topics(self, trial: str) -> set[str]:
        """The topics of the warnings of a trial that has completed."""
        assert self.ended(trial)["state"] == "completed", self.log(trial)
        return {warning["topic"] for warning in self.sweep(trial).get("warnings", [])}

    def wait_for_line(self, trial: str, text: str) -> None:
        self.until(trial, lambda: text in self.log(trial) or self.sweep(trial)["state"] != "running")
        assert text in self.log(trial)

    def pause_and_resume(self, trial: str) -> None:
        self.wait_for_line(trial, "waits for a pause")
        self.run("sweep", "pause", "last")
        self.until(trial, lambda: self.json("trial", "show", trial)["attempt_history"][0]["ended"])
        self.run("sweep", "resume", "last")

    def kill_frozen(self, trial: str) -> str:
        """Kills the first worker of a trial that `freezes`, and returns its name."""
        self.wait_for_line(trial, "frozen")
        self.until(trial, lambda: self.json("checkpoint", "list", trial))
        name: str = self.json("trial", "show", trial)["worker"].split()[0]
        self.end(name, kill=True)
        return name

    def starts(self, trial: str) -> list[int]:
        """The step from which each attempt has begun."""
        return [attempt["from_step"] for attempt in self.json("trial", "show", trial)["attempt_history"]]

    def values(self, trial: str, key: str = "valid.loss") -> list[float]:
        return [point["value"] for point in self.json("trial", "metrics", trial, "--key", key)]

    def close(self) -> None:
        for name in reversed(list(self.processes)):
            self.end(name, kill=True)
