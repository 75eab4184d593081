"""The hook in Python: which value a script's own checkpoint has, and how the script continues from it."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from outcomes import grid, warnings_of
from support.own_checkpoints import commands_in, write_optimizer, write_spec
from support.paths import BONFIRE, ROOT

# The weights are the number of steps, and the loss is their distance from 2.25. No script takes any time to train.
# Without a main guard, a script must fork its processes, which is not the default from Python 3.14 on.
HEAD = """import bonfire, json, multiprocessing, os, queue, shutil, signal, sys, threading, time
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from torch.optim.optimizer import step
if __name__ == "__main__": multiprocessing.set_start_method("fork")
w = 0
def train():
    global w; step(); w += 1
def report(): print("loss", abs(w - 2.25))
def save(weights=None, mode="w", name="last/a"):
    os.makedirs("last", exist_ok=True)
    with open(name, mode) as file: file.write(str(weights or w))
def save_late(weights): time.sleep(0.1); save(weights)
def start(kind, take, work=save_late): kind(target=lambda: [work(item) for item in iter(take, 0)]).start()
"""
LOOP = "for _ in range(4): train(); "
HABITS = {
    "reports first": f"save()\n{LOOP}report(); save()",
    "saves first": f"report()\n{LOOP}save(); report()",
    "logs": f"{LOOP}save(); bonfire.log(loss=abs(w - 2.25))",
    "saves between": f"{LOOP}w % 2 or report(); save()",
    "summary": f"{LOOP}report(); save()\nprint('loss 7')",
    "reloads": f"{LOOP}report(); save()\nsave(1)",
    "deletes": "for _ in range(2): train(); save(); report()\nshutil.rmtree('last')",
    "edits": f"save()\n{LOOP}report(); save(mode='r+')",
    "reuses a file": f"save()\n{LOOP}report(); os.rename('last/a', 'b'); save(name='b'); os.rename('b', 'last/a')",
    "pool": f"pool = ThreadPoolExecutor(1)\n{LOOP}report(); pool.submit(lambda w=w: (time.sleep(0.1), save(w)))",
    "fork": "for _ in range(2): train(); train(); report(); os.fork() or (save(), os._exit(0)); train(); os.wait()",
    "queue": f"q = queue.Queue(); start(threading.Thread, q.get)\n{LOOP}report(); q.put(w)\nq.put(0)",
    "file by file": "q = queue.Queue(); start(threading.Thread, q.get, lambda item: (time.sleep(0.2), save(*item)))\n"
    f"{LOOP}report(); q.put([w]); q.put([w, 'w', 'last/b'])\nq.put(0)",
    "process": "q = multiprocessing.Queue(); start(multiprocessing.Process, q.get)\n"
    f"{LOOP}report(); q.put(w)\nq.put(0)",
    "pipe": "a, b = multiprocessing.Pipe(); start(multiprocessing.Process, b.recv)\n"
    f"{LOOP}a.send(w); report()\na.send(0)",
    "process executor": f"pool = ProcessPoolExecutor(1)\n{LOOP}report(); pool.submit(save_late, w)",
    "process pool": "pool = multiprocessing.Pool(1)\n"
    f"{LOOP}report(); pool.apply_async(save_late, [w])\npool.close(); pool.join()",
    "thread": "for _ in range(2): train(); train(); report(); save(); "
    "t = threading.Timer(0.2, save, [w, 'w', 'last/b']); t.start(); train(); t.join()",
    "stalled worker": f"{LOOP}os.system(f'kill -STOP {{os.getppid()}}; (sleep 0.2; kill -CONT {{os.getppid()}}) &'); "
    "report(); save()",
}


def write_project(folder, script, cases=("any",), **settings):
    write_optimizer(folder)
    (folder / "train.py").write_text(HEAD + script)
    settings = {"checkpoint": {"files": "last", "keep": {"last": 99}}, "metrics": {"loss": r"loss (\S+)"}, **settings}
    write_spec(folder, command=[sys.executable, "train.py", "{case}"], search=grid(case=list(cases)), **settings)


def shown(folder, trial="last/0"):
    return json.loads(commands_in(folder)("trial", "show", trial, "-o", "json"))


def exported(folder, checkpoint):
    path = folder / checkpoint.replace("/", "-")
    if not path.exists():
        commands_in(folder)("checkpoint", "export", checkpoint, path)
    return [int(file.read_text()) for file in path.iterdir()]


def test_each_checkpoint_has_the_value_of_its_weights(tmp_path):
    write_project(tmp_path, f"exec({HABITS!r}[sys.argv[1]])", HABITS)
    assert not [topic for topic in warnings_of(tmp_path, "run", "tune.yaml", "--slots=4") if "checkpoint" in topic]
    for number, habit in enumerate(HABITS):
        valued = [one for one in shown(tmp_path, f"last/{number}")["checkpoints"] if one["value"] is not None]
        best = min(valued, key=lambda one: one["value"])
        assert best["value"] == 0.25, habit
        for one in (best, valued[-1]):
            losses = [abs(weights - 2.25) for weights in exported(tmp_path, one["checkpoint"])]
            assert losses == [one["value"]] * (2 if habit in ("thread", "file by file") else 1), habit


@pytest.mark.slow
@pytest.mark.parametrize("method", ["spawn", "forkserver"])
def test_a_process_that_is_not_forked_saves_the_weights_that_it_was_given(tmp_path, method):
    # Pickling the weights makes a step, so the training has always gone on when a new child first runs.
    script = f"""
context = multiprocessing.get_context({method!r})
class Weights(int):
    def __reduce__(self): train(); return int, (int(self),)
class Saver(context.Process):
    def run(self): save(self.weights)
def target(): child = context.Process(target=save, args=[Weights(w)]); child.start(); return child.join
def subclass(): child = Saver(); child.weights = Weights(w); child.start(); return child.join
def pool(): task = workers.apply_async(save, [w]); train(); return task.get
def executor(): task = workers.submit(save, w); train(); return task.result
if __name__ == "__main__":
    if sys.argv[1] == "pool": workers = context.Pool(1)
    if sys.argv[1] == "executor": workers = ProcessPoolExecutor(1, context)
    for _ in range(3): train(); report(); wait = globals()[sys.argv[1]](); wait()
"""
    habits = ["target", "subclass", "pool", "executor"]
    write_project(tmp_path, script, habits)
    assert "checkpoint-order" not in warnings_of(tmp_path, "run", "tune.yaml", "--slots=4")
    for number, habit in enumerate(habits):
        checkpoints = shown(tmp_path, f"last/{number}")["checkpoints"]
        pairs = [(*exported(tmp_path, one["checkpoint"]), one["value"]) for one in checkpoints]
        assert pairs == [(1, 1.25), (3, 0.75), (5, 2.75)], habit


@pytest.mark.slow
def test_a_validation_in_the_background_belongs_to_the_weights_of_its_job(tmp_path):
    head = """
def validate(weights): time.sleep(0.1); print("loss", abs(weights - 2.25))
def work(weights): save_late(weights); time.sleep(0.2); return weights
"""
    # The training waits for room in these queues, so each value comes between the same two steps as a later save.
    habits = [
        f"q = {module}.Queue(1); start({kind}, q.get, lambda w: ({tasks}))\n{LOOP}q.put(w)\nq.put(0)"
        for module, kind in [("queue", "threading.Thread"), ("multiprocessing", "multiprocessing.Process")]
        for tasks in ("save(w), validate(w)", "validate(w), save(w)")
    ]
    habits += [
        f"pool = {kind}(1)\n{LOOP}pool.submit(work, w).add_done_callback(lambda done: validate(done.result()))"
        for kind in ("ThreadPoolExecutor", "ProcessPoolExecutor")
    ]
    habits += [
        f"pool = multiprocessing.Pool(1)\n{LOOP}pool.apply_async(work, [w], {{}}, validate)\npool.close(); pool.join()"
    ]
    write_project(tmp_path, f"{head}exec({habits!r}[int(sys.argv[1])])", range(len(habits)))
    assert "checkpoint-order" not in warnings_of(tmp_path, "run", "tune.yaml", "--slots=4")
    for number, habit in enumerate(habits):
        checkpoints = shown(tmp_path, f"last/{number}")["checkpoints"]
        pairs = [(*exported(tmp_path, one["checkpoint"]), one["value"]) for one in checkpoints]
        if "pool" in habit and pairs[0] == (1, None):
            del pairs[0]  # until the first callback, nothing shows that a value follows the end of a job
        assert (2, 0.25) in pairs and all(value == abs(weights - 2.25) for weights, value in pairs), (habit, pairs)


@pytest.mark.slow
def test_the_best_weights_survive_a_validation_that_reports_one_epoch_later(tmp_path):
    script = """
from torch.nn.modules.module import Module
kind, call, reporter = sys.argv[1].split()
begun, go = multiprocessing.Semaphore(0), multiprocessing.Semaphore(0)
def show(loss): print("loss", loss)
def validate(weights):
    getattr(Module(), call)(); begun.release(); go.acquire(); loss = abs(weights - 2.25)
    {"prints": show, "logs": lambda loss: bonfire.log(loss=loss), "returns": id}[reporter](loss)
    return loss
def fork(*task): child = multiprocessing.Process(target=task[0], args=task[1:]); child.start(); return child
submit = {"thread": ThreadPoolExecutor(1).submit, "process": ProcessPoolExecutor(1).submit, "fork": fork}[kind]
def finish(task):
    go.release(); loss = task.join() if kind == "fork" else task.result()
    if reporter == "returns": show(loss)
for _ in range(6):
    train(); save(); w > 1 and finish(task); task = submit(validate, w); begun.acquire()
finish(task)
"""
    habits = [
        f"{kind} {call} {reporter}"
        for kind, call in [("thread", "eval"), ("process", "load_state_dict"), ("fork", "eval")]
        for reporter in ("prints", "logs", "returns")
        if (kind, reporter) != ("fork", "returns")
    ]
    write_project(tmp_path, script, habits, checkpoint={"files": "last"})
    (tmp_path / "torch/nn/modules").mkdir(parents=True)
    (tmp_path / "torch/nn/modules/module.py").write_text("class Module: eval = load_state_dict = lambda self: self")
    assert "checkpoint-order" in warnings_of(tmp_path, "run", "tune.yaml", "--slots=4")
    bonfire = commands_in(tmp_path)
    for number, habit in enumerate(habits):
        folder = tmp_path / str(number)
        bonfire("checkpoint", "export", f"last/{number}", folder, "--best")
        # Only the line that a pool's task prints is known to belong to the task's weights.
        if ("prints" not in habit or "fork" in habit) and (folder / "a").read_text() != "2":
            bonfire("trial", "artifact", "get", f"last/{number}", "possibly-best", folder / "rivals")
        assert "2" in [file.read_text() for file in folder.rglob("a")], habit


def test_saves_that_never_meet_a_value_are_stored_with_a_warning(tmp_path):
    write_project(tmp_path, "for _ in range(12): train(); report() if w % 4 else save()")
    assert "checkpoint-order" in warnings_of(tmp_path, "run", "tune.yaml")
    assert [one["value"] for one in shown(tmp_path)["checkpoints"]] == [None] * 3


@pytest.mark.parametrize(
    ("variables", "start", "is_linked"),
    [
        ({}, "", True),
        ({"BONFIRE_HOOK": "off"}, "", False),
        ({}, "os.mkdir('far'); os.symlink('far', 'last')", False),
    ],
)
def test_only_announced_files_of_the_trial_are_linked(tmp_path, variables, start, is_linked):
    script = f"""{start}
train(); report(); save(); train()
kept = os.path.dirname(os.environ["BONFIRE_METRICS"]) + "/copies/last/a"
while not os.path.exists(kept): time.sleep(0.01)
assert os.path.samefile(kept, "last/a") == {is_linked}
"""
    write_project(tmp_path, script, env=variables)
    commands_in(tmp_path)("run", "tune.yaml")
    assert exported(tmp_path, "last/0") == [1]


def test_a_rung_waits_for_its_save_in_the_background(tmp_path):
    script = """
if bonfire.resume: print("has", sorted(os.listdir("last"))); sys.exit()
train(); report()
threading.Thread(target=lambda: (save(1), time.sleep(1), save(1, name="last/b"))).start()
while not os.path.exists("last/a"): time.sleep(0.01)
train(); report(); time.sleep(600)
"""
    write_project(tmp_path, script)
    scheduler = "search.scheduler={kind: asha, min: 1, max: 2, eta: 2, pause: true}"
    commands_in(tmp_path)("run", "tune.yaml", "--set", scheduler)
    assert exported(tmp_path, "last/0") == [1, 1]


def test_a_rung_waits_for_its_save_in_a_queue(tmp_path):
    script = f"""
if bonfire.resume: sys.exit()
q = multiprocessing.Queue(); start(multiprocessing.Process, q.get, lambda item: (time.sleep(0.5), save(*item)))
def wait():
    while not os.path.exists("last/a"): time.sleep(0.01)
{LOOP}report(); q.put([w]); q.put([w, "w", "last/b"]); wait()
time.sleep(600)
"""
    write_project(tmp_path, script)
    scheduler = "search.scheduler={kind: asha, min: 2, max: 4, eta: 2, pause: true}"
    commands_in(tmp_path)("run", "tune.yaml", "--set", scheduler)
    assert exported(tmp_path, "last/0") == [2, 2]


def test_a_script_finds_the_restored_checkpoint_by_its_time(tmp_path):
    script = """
if bonfire.resume: sys.exit([max(["c2", "c4"], key=age) for age in (os.path.getmtime, os.path.getctime)] != ["c4"] * 2)
for _ in range(4): train(); report(); os.mkdir(f"c{w}"); save(name=f"c{w}/a")
train(); os.kill(os.getpid(), 9)
"""
    write_project(tmp_path, script, checkpoint={"files": "c*"})
    commands_in(tmp_path)("run", "tune.yaml")
    assert shown(tmp_path)["state"] == "completed"


RESUMES = """
if bonfire.resume: w = int(open("last/a").read()); print("continues from", w); CHECK
else: open("config", "w").close()
while w < 4:
    train()
    if w == 4 and not bonfire.resume: os.kill(os.getpid(), 9)
    report(); save("broken" if w == BROKEN and not bonfire.resume else w)
"""


def test_the_checkpoint_before_one_that_does_not_load_is_tried(tmp_path):
    script = RESUMES.replace("CHECK", "").replace("BROKEN", "3").replace("report()", "print('loss', 1 / w)")
    write_project(tmp_path, script, checkpoint={"files": "last"})
    bonfire = commands_in(tmp_path)
    bonfire("run", "tune.yaml")
    assert "continues from 2" in bonfire("trial", "logs", "last/0")
    assert exported(tmp_path, "last/0") == [4]
    bonfire("trial", "artifact", "get", "last/0", ".", "kept")
    assert "broken" in [file.read_text() for file in tmp_path.glob("kept/**/a")]


@pytest.mark.parametrize(
    ("check", "reason"), [("open('config')", 'add "config" to checkpoint.files'), ("1 / 0", "Zero")]
)
def test_a_restart_that_fails_for_another_reason_costs_no_checkpoint(tmp_path, check, reason):
    write_project(tmp_path, RESUMES.replace("CHECK", check).replace("BROKEN", "0"))
    assert subprocess.run([BONFIRE, "run", "tune.yaml"], cwd=tmp_path).returncode == 1
    trial = shown(tmp_path)
    assert reason in trial["reason"] and len(trial["checkpoints"]) == 3


@pytest.mark.parametrize("is_known", [True, False])
def test_a_fork_does_not_save_in_silence_to_the_folder_of_its_parent(tmp_path, is_known):
    script = f"""
load = json.load if {is_known} else lambda file: eval(file.read())
state = load(open("state")) if bonfire.resume else dict(folder=os.getcwd(), w=0)
w = state["w"]; train(); report(); os.makedirs(state["folder"] + "/last", exist_ok=True)
save(name=state["folder"] + "/last/a")
with open("state", "w") as file: json.dump(dict(state, w=w), file)
"""
    write_project(tmp_path, script, checkpoint={"files": ["last", "state"]})
    commands_in(tmp_path)("run", "tune.yaml")
    subprocess.run([BONFIRE, "trial", "fork", "last/0", "--set", "case=any"], cwd=tmp_path)
    if is_known:
        assert exported(tmp_path, "last/1") == [2]
    else:
        assert "working directory of an earlier start" in shown(tmp_path, "last/1")["reason"]


def test_a_script_goes_on_when_its_worker_dies_before_it_answers(tmp_path):
    (tmp_path / "hook").mkdir()
    (tmp_path / "hook/plan").write_text(f"last\n{tmp_path}\n")
    os.mkfifo(tmp_path / "hook/records")
    variables = {"BONFIRE_METRICS": str(tmp_path / "metrics"), "BONFIRE_OBSERVE": "saves"}
    variables["PYTHONPATH"] = str(ROOT / "crates/launch/python")
    with open(tmp_path / "hook/records", "r+b", 0) as records:
        command = [sys.executable, "-Bc", "for n in '12': print(n); open('last', 'w').write(n)"]
        script = subprocess.Popen(command, cwd=tmp_path, env=variables)
        next(line for line in records if line.startswith(b"replace"))
        assert not (tmp_path / "last").exists()
    assert script.wait(60) == 0 and Path(tmp_path, "last").read_text() == "2"
