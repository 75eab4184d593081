"""Steps wait for each other, hand over their files, and run again only when something has changed."""

import json
import random
import re
import shutil
import subprocess
import sys

import pytest

from support.coordinators import coordinators
from support.paths import ROOT
from support.team import team
from support.waiting import wait_until


@pytest.fixture(scope="module")
def fleet():
    with team() as fleet:
        for name, role in {
            "ann": "submitter",
            "bob": "submitter",
            "boss": "user",
            "guest": "read",
            "rack": "worker",
        }.items():
            fleet.add(name, role)
        fleet.start_worker("first")
        yield fleet


def step(name, script, **more):
    return {"kind": "sweep", "version": 1, "name": name, "command": ["sh", "-ec", script], "files": [], **more}


def search(values, **more):
    return {"sampler": {"kind": "grid"}, "parameters": {"x": {"values": values}}, **more}


def tuning(before=":", **more):
    """The best value and its checkpoint are those of x=1 after the second of three epochs."""
    epoch = "echo epoch $e loss $(( {x} + e % 2 )); echo {x}@$e > model.pt; sleep 1.5"
    script = f"{before}; for e in 1 2 3; do {epoch}; done"
    metrics = {"epoch": r"epoch (\d+)", "loss": r"loss (\d+)"}
    grid = search([3, 1], objective={"metric": "loss", "goal": "minimize"}, scheduler={"kind": "none"})
    return step("tune", script, metrics=metrics, checkpoint={"files": "model.pt"}, search=grid, **more)


def write(folder, *steps):
    (folder / "steps.yaml").write_text("\n---\n".join(map(json.dumps, steps)))
    return folder / "steps.yaml"


def run(fleet, file, *flags, code=0):
    """The names of the sweeps."""
    process = fleet.start("ann", "run", file, "-o", "json", *flags)
    output, errors = process.communicate(timeout=240)
    assert process.returncode == code, (output + errors).decode()
    return [one["sweep"] for one in json.loads(output)["steps"]]


def test_the_example_gives_the_weights_and_the_figures_of_its_steps_by_hand(fleet, tmp_path):
    example = ROOT / "examples/pipeline"
    _, tune, evaluate = run(fleet, example / "pipeline.yaml")
    subprocess.run([sys.executable, example / "prepare.py"], cwd=tmp_path, env={"BONFIRE_DATA": ROOT / "configs/data"})
    spec = (example / "pipeline.yaml").read_text().split("---")[1].replace("inputs: ", "# ")
    (tmp_path / "tune.yaml").write_text(spec.replace("{inputs.rows}", "train.csv"))
    by_hand = fleet.json("run", tmp_path / "tune.yaml")
    best = fleet.json("sweep", "show", tune)["best"]["trial"]
    for name, trial in [("a", best), ("b", by_hand["best"]["trial"])]:
        fleet.run("checkpoint", "export", trial, tmp_path / f"{name}.safetensors", "--best")
    assert (tmp_path / "a.safetensors").read_bytes() == (tmp_path / "b.safetensors").read_bytes()
    figures = fleet.run("evaluate", tmp_path / "b.safetensors", tmp_path / "held-back.csv").splitlines()
    [accuracy] = [line.strip() for line in figures if line.strip().startswith("accuracy")]
    wait_until(lambda: accuracy in fleet.run("trial", "logs", f"{evaluate}/0"), 30)
    assert run(fleet, example / "pipeline.yaml", "--resume")[1:] == [tune, evaluate]
    assert run(fleet, example / "pipeline.yaml", "--rerun=prepare")[1:] == [tune, evaluate]
    longer = run(fleet, example / "pipeline.yaml", "--resume", "--set=tune:search.limit.trials=7")
    assert longer[1] == tune and longer[2] != evaluate and len(fleet.json("trial", "list", tune)) == 7
    assert "has the same results" in fleet.by("ann", "trial", "repeat", best)


@pytest.mark.slow
def test_inputs_have_the_bytes_of_jobs_arrays_and_winners_and_outlast_their_sweeps(fleet, tmp_path):
    made = tmp_path / "made"
    (made / "many files").mkdir(parents=True)
    chance = random.Random(1)
    for number, size in enumerate([0, 70 << 20, *(chance.randrange(3000) for _ in range(1500))]):
        (made / f"many files/{number}").write_bytes(chance.randbytes(size))
    checks = [
        f"diff -r {made} {{inputs.all}}",
        f"cmp '{made}/many files/7' '{{inputs.one}}'",
        "test $(cat {inputs.tasks}/*/part | sort | xargs | tr -d ' ') = 456",
        "test $(cat {inputs.best}/checkpoint/model.pt) = 1@2",
        """grep -x '{{"x":1}}' {inputs.best}/parameters.json""",
    ]
    inputs = {"all": "make", "one": "make/many files/7", "tasks": "parts", "best": "tune"}
    steps = [step("make", f"cp -r {made}/* ."), step("parts", "echo {x} > part", search=search([4, 5, 6])), tuning()]
    *before, last = run(fleet, write(tmp_path, *steps, step("use", "; ".join(checks), inputs=inputs)))
    data = fleet.json("trial", "show", f"{last}/0")["provenance"]["data"]
    assert data["inputs.one"].startswith(f"many files/7 of {before[0]}/0") and "@2 " in data["inputs.best"]
    for sweep in before:
        fleet.by("ann", "sweep", "delete", sweep)
    fleet.run("gc")
    fleet.end("first")
    shutil.rmtree(fleet.folder / "first", ignore_errors=True)
    fleet.start_worker("first")
    fleet.by("ann", "trial", "repeat", f"{last}/0")
    assert fleet.json("trial", "show", "use-repeat/0")["provenance"]["data"] == data


def test_followers_wait_for_a_retry_and_get_nothing_of_the_failed_attempt(fleet, tmp_path):
    (tmp_path / "job.sh").write_text("echo half > stale; exit 1")
    steps = [
        step("broken", "sh job.sh", files=["job.sh"]),
        step("second", "test $(ls {inputs.a}) = whole", inputs={"a": "broken"}),
    ]
    file = write(tmp_path, *steps, step("third", ":", after="second"))
    broken, second, third = run(fleet, file, code=1)
    waiting = {one["sweep"]: one for one in fleet.json("queue")["waiting"]}
    assert waiting[third]["after"] == [second] and f"{broken} has failed" in waiting[third]["reason"]
    assert f"{broken} has failed" in fleet.by("bob", "run", "--after", third, "--", "true", code=1)
    assert second in fleet.by("ann", "sweep", "delete", broken, code=None)
    (tmp_path / "job.sh").write_text("echo all > whole")
    fleet.by("ann", "sweep", "retry", broken, file)
    fleet.by("bob", "sweep", "watch", "last")
    assert run(fleet, file, "--resume") == [broken, second, third]


def test_resume_runs_only_changed_steps_and_their_followers(fleet, tmp_path):
    def ran(code=0, **changes):
        (tmp_path / "log").write_text("")
        needs = {"a": [], "b": ["a"], "c": ["b"], "d": ["a"]}
        steps = [
            step(name, f"echo {name} >> {tmp_path}/log; sh {name}.sh", files=[f"{name}.sh"], after=after)
            for name, after in needs.items()
        ]
        run(fleet, write(tmp_path, *(one | changes.get(one["name"], {}) for one in steps)), "--resume", code=code)
        return "".join(sorted(set((tmp_path / "log").read_text().split())))

    for name in "abcd":
        (tmp_path / f"{name}.sh").write_text(":")
    assert [ran(), ran(), ran(b={"keep": ["*.pt"]}), ran(d={"env": {"A": "1"}})] == ["abcd", "", "bc", "d"]
    (tmp_path / "b.sh").write_text("exit 1")
    assert ran(code=1) == "b"
    (tmp_path / "b.sh").write_text(f"test -e {tmp_path}/mended")
    assert ran(code=1) == "b"
    (tmp_path / "mended").touch()
    assert ran() == "bc"
    assert [ran(code=1, b={"command": ["false"]}), ran()] == ["", ""]
    assert fleet.json("queue")["waiting"] == []


def test_a_step_in_place_hands_over_what_keep_names_from_outside_its_folder(fleet):
    home = fleet.home("ann")
    first = step("write", "test -e kept.txt || wc raw > kept.txt; echo 2 > other.log", workdir="here")
    second = step("read", "echo {inputs.a}/* > seen", workdir="here", inputs={"a": "write"})
    assert "add keep" in fleet.by("ann", "run", write(home, first, second), code=2)
    file = write(home, first | {"keep": ["*.txt"]}, second)
    names = []
    for size in [2 << 20, 3 << 20]:
        (home / "raw").write_bytes(bytes(size))
        names.append(run(fleet, file, "--resume")[0])
        [path] = (home / "seen").read_text().split()
        assert path.endswith("/kept.txt") and not path.startswith(str(home))
    assert names[0] != names[1] == run(fleet, file, "--resume")[0]


def test_tasks_that_were_taken_out_of_an_array_are_not_handed_over(fleet, tmp_path):
    merge = step("merge", f"cat {{inputs.a}}/*/part | sort > {tmp_path}/merged", inputs={"a": "shards"})
    for values in [[1, 2, 3], [1, 3, 4]]:
        run(fleet, write(tmp_path, step("shards", "echo {x} > part", search=search(values)), merge), "--resume")
        assert (tmp_path / "merged").read_text().split() == list(map(str, values))


@pytest.mark.parametrize(
    ("second", "said"),
    [
        ({"after": "two"}, "steps.yaml:3:.*cycle"),
        ({"inputs": {"a": "ome"}}, "steps.yaml:3:.*ome"),
        ({"command": ["cat", "{inputs.a}"]}, "steps.yaml:3:.*inputs has no entry a"),
        ({"resources": {"priority": 5}}, "step two: resources.priority"),
        ({"search": search([1], objective={"metric": "a", "goal": "minimize"}) | {"from": ["gone"]}}, "gone"),
    ],
)
def test_a_file_is_submitted_whole_or_not_at_all(fleet, tmp_path, second, said):
    before = len(fleet.json("sweep", "list"))
    file = write(tmp_path, step("one", ":"), step("two", ":") | second)
    assert re.search(said, fleet.by("ann", "sweep", "submit", file, code=None), re.DOTALL)
    assert len(fleet.json("sweep", "list")) == before


def test_an_input_has_only_what_its_user_may_read(fleet):
    (fleet.home("bob") / "private.txt").write_text("password")
    fleet.by("bob", "run", "--name=theirs", "--set=env.KEY=password", "--", "sh", "-c", "echo 1 > public.txt")
    said = fleet.by("ann", "run", "--set=inputs.a=theirs/private.txt", "--", "true", code=1)
    assert "has no private.txt, but public.txt" in " ".join(said.split())
    for path, allowed in [("/v1/steps", {"ann", "boss"}), ("/v1/inputs", {"rack"}), ("/v1/steps/a/rows", set())]:
        assert {who for who in ["ann", "boss", "guest", "rack"] if fleet.request(who, path, [])[0] != 403} == allowed


def test_a_job_cannot_submit_into_nowhere(fleet):
    submit = ["run", "--", "bonfire", "sweep", "submit"]
    assert "--after" in fleet.by("bob", *submit, "--", "true", code=2)
    fleet.by("bob", *submit, "--data=own", "--", "true")


@pytest.mark.slow
def test_the_client_the_leader_and_a_worker_die_in_different_steps(tmp_path):
    def gate(name):
        return f"echo {name} >> {tmp_path}/starts; until [ -e {tmp_path}/{name} ]; do sleep 0.1; done"

    def starts():
        return (tmp_path / "starts").read_text().split()

    (tmp_path / "starts").touch()
    prepare = step("prepare", f"{gate('prepare')}; seq 3 > rows")
    inputs = {"rows": "prepare/rows", "best": "tune/checkpoint/model.pt"}
    evaluate = step("evaluate", gate("evaluate") + "; cat {inputs.rows} {inputs.best} > result", inputs=inputs)
    file = write(tmp_path, prepare, tuning(gate("tune"), after="prepare"), evaluate)
    with coordinators(tmp_path) as three:
        three.worker("first")
        client = subprocess.Popen(three.command("run", file))
        three.others.append(client)
        kills = {"prepare": client.kill, "tune": lambda: three.kill(three.leader()), "evaluate": three.others[0].kill}
        for name, kill in kills.items():
            wait_until(lambda name=name: name in starts(), details=three.logs)
            kill()
            if name == "evaluate":
                three.worker("second")
            (tmp_path / name).touch()
        assert three.json("run", file, "--resume")["completed"]
        three.run("trial", "artifact", "get", "evaluate/0", "result", tmp_path / "result")
    assert (tmp_path / "result").read_text().split() == ["1", "2", "3", "1@2"]
    assert starts() == ["prepare", "tune", "tune", "evaluate", "evaluate"]


@pytest.mark.parametrize("place", [{}, {"workdir": "here", "keep": ["train", "a"]}])
def test_a_split_that_is_made_of_links_arrives_whole(fleet, tmp_path, place, request):
    raw = tmp_path / "raw"
    (raw / "cats").mkdir(parents=True)
    for name in ["dog", "cats/1"]:
        (raw / name).write_text(name)
    modes = {path: path.stat().st_mode for path in raw.rglob("*")}
    script = (
        f"mkdir -p train a/b; echo own > train/own; ln -s own train/again; ln -s {raw}/* train; ln -s ../../train a/b"
    )
    by_hand = tmp_path / "by-hand"
    by_hand.mkdir()
    subprocess.run(["sh", "-ec", script], cwd=by_hand, check=True)
    split = step("split", script, **place)
    if place:
        del split["files"]
        fleet.start_worker("sharing", shared=[str(tmp_path)])
        request.addfinalizer(lambda: fleet.end("sharing"))
    compare = f"diff -r {by_hand}/train {{inputs.all}}; diff -r {by_hand}/a {{inputs.deep}}; grep cats {{inputs.one}}"
    inputs = {"all": "split/train", "deep": "split/a", "one": "split/train/cats/1"}
    # The second reader gets the folder from the worker's cache.
    readers = [step("read", compare, inputs=inputs), step("reread", compare, inputs=inputs, after=["read"])]
    run(fleet, write(tmp_path, split, *readers))
    assert {path: path.stat().st_mode for path in raw.rglob("*")} == modes
