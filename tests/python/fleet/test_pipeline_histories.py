"""After any history, `--resume` gives the bytes of a fresh run, and runs no step without need.

It may also refuse, if that changes nothing. The user then runs the named steps again.

A seed decides which steps run in place, and what users, operators and machines do between two runs. The same scripts,
run by hand in an empty folder, give the right bytes.
"""

import json
import os
import random
import re
import shutil
import subprocess
from collections import Counter
from dataclasses import dataclass
from pathlib import Path

import pytest

from support.team import team
from support.waiting import wait_until

pytestmark = pytest.mark.slow

FIRST_SEED = int(os.environ.get("BONFIRE_PIPELINE_SEED", "0"))
HISTORIES = int(os.environ.get("BONFIRE_PIPELINE_HISTORIES", "3"))
ROUNDS = 5
TASKS = ["1", "2", "3"]

# Each step has a script, and a library that the command does not name. The library sets $value.
WORK = {
    "prepare": 'mkdir -p rows; echo "$(cat $2) $1 $value" > rows/all',
    "parts": 'mkdir -p $3; echo "$(cat $2/all) $1 $value $task" > $3/part',
    "train": "echo $(cat $2/*/parts/*/part | sort) $1 $value > model; cp model last.pt; echo $$ > $3",
    "evaluate": 'echo "$(cat $2) $1 $value" > score',
    "report": 'echo "$(cat ${2:-/dev/null}) $1 $value" > report',
}
# The files for the test itself are only appended to. Otherwise bonfire must assume that the script reads them.
SCRIPT = """. ./{name}-lib.sh; task=${{4:-}}
while [ -e {top}/hang-{name}-$value-$task ]; do echo $$ >> {top}/hanging; sleep 0.05; done
{work}
echo {name} $task >> {top}/finished
"""
OUTPUTS = {
    "prepare": ["rows/all"],
    "parts": [f"parts/{task}/part" for task in TASKS],
    "train": ["model"],
    "evaluate": ["score"],
    "report": ["report"],
}
PREDECESSOR = {"parts": "prepare", "train": "parts", "evaluate": "train", "report": "train"}
STEERING = [
    ("limits", {"time": "2h"}),
    ("resources", {"memory": "1GiB"}),
    ("resources", {"priority": -1}),
    ("retry", {"attempts": 3}),
]


@dataclass
class Result:
    """A completed sweep of a step."""

    sweep: str
    own: tuple
    predecessor: str | None
    input_bytes: list | None
    has_outputs: bool = True
    has_checkpoint: bool = True


class History:
    def __init__(self, fleet, seed):
        self.fleet, self.chance = fleet, random.Random(seed)
        self.top = fleet.home("ann") / str(seed)
        self.folder = self.top / "project"
        self.folder.mkdir(parents=True)
        (self.top / "finished").touch()
        share = [0, 1, 0.5][seed % 3]
        self.in_place = {name for name in WORK if self.chance.random() < share}
        # The names differ between histories, since a step may take over the sweeps of a file that has moved.
        self.names = {name: f"{name}{seed}" for name in WORK}
        self.state = {(name, key): 0 for name in WORK for key in ["option", "value", "comment"]} | {
            ("prepare", "raw"): 0
        }
        self.earlier_states, self.steering = [], {name: {} for name in WORK}
        self.results = {name: [] for name in WORK}
        self.current, self.forced, self.events, self.count = {}, [], [], 0
        self.overwritten, self.deleted_tasks, self.advised, self.counts = set(), set(), set(), Counter()

    def fresh_number(self):
        self.count += 1
        return self.count

    def command(self, name, source, task="{x}"):
        more = {
            "prepare": [str(self.top / "raw")],
            "parts": [source, f"parts/{task}", task],
            "train": [source, "metrics.json"],
            "evaluate": [source],
            "report": ["model"] if {"train", "report"} <= self.in_place else [],
        }
        return ["sh", "-e", f"{name}.sh", str(self.state[name, "option"]), *more[name]]

    def spec(self, name):
        grid = {"sampler": {"kind": "grid"}, "parameters": {"x": {"values": TASKS}}}
        names = self.names
        own = {
            "prepare": {"keep": ["rows"]},
            "parts": {"keep": ["parts/{x}" if name in self.in_place else "parts"], "search": grid},
            "train": {"keep": ["model"], "checkpoint": {"files": "last.pt"}},
            "evaluate": {"keep": ["score"]},
            "report": {"keep": ["report"], "after": names["train"]},
        }[name]
        path = {"parts": "/rows", "train": "", "evaluate": "/checkpoint/last.pt"}
        if name in path:
            own["inputs"] = {"a": names[PREDECESSOR[name]] + path[name]}
        own |= {"workdir": "here"} if name in self.in_place else {"files": [f"{name}.sh", f"{name}-lib.sh"]}
        head = {"kind": "sweep", "version": 1, "name": names[name], "command": self.command(name, "{inputs.a}")}
        return head | own | self.steering[name]

    def write_code(self, folder, top):
        for name, work in WORK.items():
            script = SCRIPT.format(name=name, work=work, top=top) + f"# {self.state[name, 'comment']}\n"
            replace(folder / f"{name}.sh", script)
            replace(folder / f"{name}-lib.sh", f"value={self.state[name, 'value']}\n")

    def write(self):
        self.write_code(self.folder, self.top)
        replace(self.top / "raw", str(self.state["prepare", "raw"]))
        replace(self.folder / "steps.yaml", "\n---\n".join(json.dumps(self.spec(name)) for name in WORK))

    def by_hand(self):
        """The outputs of each step in a fresh run."""
        folder = self.top / "by-hand"
        shutil.rmtree(folder, ignore_errors=True)
        (folder / "tasks").mkdir(parents=True)
        (folder / "tasks/0").symlink_to(folder)
        self.write_code(folder, folder)
        sources = {"parts": "rows", "train": "tasks", "evaluate": "last.pt"}
        for name in WORK:
            for task in TASKS if name == "parts" else [""]:
                subprocess.run(self.command(name, sources.get(name), task), cwd=folder, check=True)
        return {name: [(folder / path).read_text() for path in paths] for name, paths in OUTPUTS.items()}

    def bonfire(self, *words):
        process = self.fleet.start("ann", *words, "-o", "json", stdin=subprocess.DEVNULL)
        output, errors = process.communicate(timeout=120)
        self.events.append(f"$ {' '.join(map(str, words))}\n{errors.decode()}")
        assert process.returncode in [0, 2], output.decode()[-2000:]
        return json.loads(output) if process.returncode == 0 else {"refusal": output.decode() + errors.decode()}

    def everything(self):
        files = {path: path.read_bytes() for path in self.folder.rglob("*") if path.is_file()}
        return files, [row["sweep"] for row in self.fleet.json("sweep", "list")]

    def resume(self, *verb):
        """The sweeps of the steps."""
        self.write()
        for _ in WORK:
            before = self.everything()
            forced = [f"--rerun={self.names[name]}" for name in self.forced]
            answer = self.bonfire(*verb, self.folder / "steps.yaml", "--resume", *forced)
            if "steps" in answer:
                self.counts["commands"] += 1
                return dict(zip(WORK, (step["sweep"] for step in answer["steps"]), strict=True))
            self.follow_refusal(answer["refusal"], before)
        raise AssertionError("the advice does not end the refusals")

    def follow_refusal(self, text, before):
        assert self.everything() == before, "a refusal has changed something"
        named = [name for name in WORK if f"--rerun {self.names[name]}" in text]
        assert named and set(named) <= self.in_place, text
        self.counts["refusals"] += 1
        # Only `train` has a checkpoint that a new run would load.
        assert set(named) <= {"train", *self.overwritten}, f"a needless refusal: {text}"
        for sweep in re.findall(r"bonfire sweep cancel ([\w-]+)", text):
            self.fleet.run("sweep", "cancel", sweep)
            wait_until(lambda sweep=sweep: self.fleet.json("sweep", "show", sweep)["state"] == "cancelled", 60)
        self.forced = [*self.forced, *named]
        self.advised |= set(named)

    def resume_to_the_end(self):
        """With `run`, or without a client that follows the steps."""
        if self.chance.random() < 0.25:
            return self.resume("run")
        sweeps = self.resume("sweep", "submit")

        def results():
            rows = [json.loads(self.fleet.request("ann", f"/v1/sweeps/{one}/summary")[1]) for one in sweeps.values()]
            assert not [row for row in rows if row["state"] in ["failed", "cancelled"] or step_of(row).get("blocked")]
            sweeps.update(zip(WORK, (step_of(row).get("kept", row["sweep"]) for row in rows), strict=True))
            return all(row["state"] == "completed" and "kept" not in step_of(row) for row in rows)

        wait_until(results, 120)
        return sweeps

    def edit(self):
        self.earlier_states.append(dict(self.state))
        key = self.chance.choice(list(self.state))
        self.state[key] = self.fresh_number()
        return key

    def revert(self):
        if self.earlier_states:
            self.state = self.earlier_states.pop()

    def steer(self):
        key, value = self.chance.choice(STEERING)
        steering = self.steering[self.chance.choice(list(WORK))]
        if not steering.pop(key, None):
            steering[key] = value

    def force(self):
        self.forced = [self.chance.choice(list(WORK))]

    def delete_output(self):
        if self.in_place:
            name = self.chance.choice(sorted(self.in_place))
            output = self.chance.choice(OUTPUTS[name])
            (self.folder / output).unlink(missing_ok=True)
            self.deleted_tasks |= {output} if name == "parts" else set()
            for result in self.results[name]:
                result.has_outputs = False
            return name

    def overwrite_output(self):
        if self.in_place:
            name = self.chance.choice(sorted(self.in_place))
            (self.folder / self.chance.choice(OUTPUTS[name])).write_text("junk")
            self.overwritten.add(name)
            for result in self.results[name]:
                result.has_outputs = False
            return name

    def delete_checkpoint(self):
        for result in self.results["train"]:
            if result.sweep == self.current["train"] and result.has_checkpoint:
                for one in self.fleet.json("checkpoint", "list", f"{result.sweep}/0"):
                    self.fleet.run("checkpoint", "delete", one["checkpoint"])
                result.has_checkpoint = False

    def delete_sweep(self):
        """bonfire forgets a deleted sweep, and so has to run its step again."""
        name = self.chance.choice(list(WORK))
        results = self.results[name]
        if any(result.sweep == self.current[name] for result in results):
            self.fleet.run("sweep", "delete", self.current[name])
            others = [result for result in results if result.sweep != self.current[name]]
            self.results[name] = [] if name in self.in_place else others
        return name

    def disturb(self, kind):
        """Lets an edited step hang, and does something to that step meanwhile."""
        name = "parts" if kind == "stop" else self.chance.choice(["prepare", "parts", "train"])
        task = self.chance.choice(TASKS) if name == "parts" else ""
        self.earlier_states.append(dict(self.state))
        self.state[name, "value"] = self.fresh_number()
        gate, hanging = self.top / f"hang-{name}-{self.state[name, 'value']}-{task}", self.top / "hanging"
        gate.touch()
        hanging.unlink(missing_ok=True)
        sweep = self.resume("sweep", "submit")[name]
        self.forced = []

        def trials():
            return self.fleet.json("trial", "list", sweep)

        def unfinished():
            return [one for one in trials() if one["state"] != "completed"]

        process = Path("/proc", wait_until(lambda: hanging.exists() and hanging.read_text().split(), 60)[-1])
        wait_until(lambda: len(trials()) == (len(TASKS) if task else 1) and len(unfinished()) == 1, 60)
        self.events.append(f"{kind}: {sweep} {task}")

        if kind == "stop":
            self.fleet.run("trial", "stop", unfinished()[0]["trial"])
            wait_until(lambda: self.fleet.json("sweep", "show", sweep)["state"] != "running", 60)
        elif kind == "kill":
            self.fleet.end("first", kill=True)
            self.fleet.start_worker("first")
            wait_until(lambda: not is_alive(process), 60)
            wait_until(lambda: all(has_left_lost_worker(one) for one in unfinished()), 60)
        elif kind == "operator":
            edit = self.chance.choice(["limits.time=3d", "resources.priority=5"])
            self.fleet.run("sweep", "edit", sweep, "--set", edit)
        elif kind == "correct":
            # The tasks that have finished belong to the old code.
            lines = (self.top / "finished").read_text().splitlines(keepends=True)
            (self.top / "finished").write_text("".join(line for line in lines if line.split()[0] != name))
            self.state[name, "option"] += self.chance.randrange(2) * 100
            self.state[name, "value"] = self.fresh_number()
            return process
        gate.unlink()

    def check_need(self, name, sweeps, fresh, ran, was_forced):
        """Records the result of a step, after checking that the step ran only if it had to."""
        predecessor = PREDECESSOR.get(name)
        own = tuple(value for (step, _), value in self.state.items() if step == name)
        gets_bytes = name != "report" and predecessor not in self.in_place
        result = Result(sweeps[name], own, sweeps.get(predecessor), fresh.get(predecessor) if gets_bytes else None)

        def is_enough(old):
            has_same_sweep = old.predecessor == result.predecessor and not ran[predecessor]
            has_inputs = has_same_sweep or (gets_bytes and old.input_bytes == result.input_bytes)
            is_whole = old.has_outputs and (old.has_checkpoint or not ran["evaluate"])
            return old.own == own and has_inputs and is_whole

        earlier = self.results[name][-1:] if name in self.in_place else self.results[name]
        enough = [old.sweep for old in earlier if is_enough(old) and not was_forced]
        if ran[name]:
            # A step with checkpoints cannot wait to see whether its inputs differ.
            assert not enough or name in self.advised, f"{name} has run, although {enough} had its results"
            self.counts.update(runs=1, needless_runs=bool(enough))
            is_same_sweep = any(old.sweep == result.sweep for old in earlier)
            tasks = len(self.deleted_tasks) if is_same_sweep else len(TASKS)
            assert ran[name] == (tasks if name == "parts" else 1), f"{name} has run {ran[name]} times"
            self.results[name].append(result)
        else:
            assert sweeps[name] in enough, f"{name} has not run"

    def stored(self, name, sweep):
        folder = self.top / "stored"
        shutil.rmtree(folder, ignore_errors=True)
        self.fleet.run("trial", "artifact", "get", f"{sweep}/0", ".", folder)
        return [(folder / path).read_text() for path in OUTPUTS[name]]

    def play_round(self, is_first):
        usual = [self.edit] * 4 + [self.revert] * 3 + [self.steer, self.force]
        deletions = [self.delete_output, self.overwrite_output, self.delete_checkpoint, self.delete_sweep]
        for event in [] if is_first else self.chance.choices(usual + deletions, k=self.chance.randint(1, 2)):
            self.events.append(f"{event.__name__} {event() or ''}")

        forced, replaced = self.forced, None
        if not is_first and not forced and self.chance.random() < 0.4:
            replaced = self.disturb(self.chance.choice(["stop", "kill", "operator", "correct"]))
        self.current = self.resume_to_the_end()
        self.forced = []
        assert not (replaced and is_alive(replaced)), "a replaced step still runs"

        ran = Counter(line.split()[0] for line in (self.top / "finished").read_text().splitlines())
        (self.top / "finished").write_text("")
        fresh = self.by_hand()
        for name in WORK:
            if name in self.in_place:
                assert [(self.folder / path).read_text() for path in OUTPUTS[name]] == fresh[name], name
            elif name in ["evaluate", "report"]:  # the score has the outputs of all earlier steps
                assert self.stored(name, self.current[name]) == fresh[name], name
            self.check_need(name, self.current, fresh, ran, name in forced)
        self.overwritten, self.deleted_tasks, self.advised = set(), set(), set()


def replace(path, text):
    """As an editor does, so that a running shell keeps its script."""
    if not path.exists() or path.read_text() != text:
        path.with_suffix(".new").write_text(text)
        path.with_suffix(".new").rename(path)


def step_of(row):
    """Empty if the neighbours of the step were deleted."""
    return row.get("step", {})


def is_alive(process):
    try:
        return (process / "stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except OSError:
        return False


def has_left_lost_worker(trial):
    return trial["attempts"] > 1 or (trial["state"] == "paused" and "may still run" not in trial["reason"])


@pytest.fixture(scope="module")
def fleet():
    with team() as fleet:
        fleet.add("ann", "submitter")
        fleet.start_worker("first")
        yield fleet


@pytest.mark.parametrize("seed", range(FIRST_SEED, FIRST_SEED + HISTORIES))
def test_resume_gives_the_bytes_of_a_fresh_run_and_runs_nothing_without_need(fleet, seed):
    history = History(fleet, seed)
    try:
        for number in range(ROUNDS):
            history.play_round(is_first=number == 0)
        print(dict(history.counts))
    except BaseException:
        print(f"in place: {sorted(history.in_place)}", *history.events, sep="\n")
        raise
    finally:
        shutil.rmtree(history.top, ignore_errors=True)  # this also ends the steps that hang
