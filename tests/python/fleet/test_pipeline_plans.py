"""What `--resume` decides for a pipeline, what it says about that, and how users steer it."""

import json
import shutil
import threading
from contextlib import suppress

import pytest

from support.relay import Relay
from support.team import team
from support.waiting import wait_until


@pytest.fixture(scope="module")
def fleet():
    with team("[limits]\ntrial_seconds_max = 259200\n") as fleet:
        fleet.add("ann", "submitter")
        fleet.start_worker("first")
        yield fleet


class Project:
    """A folder that the worker shares. Each step notes its name in a log when it starts."""

    def __init__(self, fleet, name):
        self.fleet, self.disk = fleet, fleet.home("ann") / name
        self.folder = self.disk / "project"
        self.folder.mkdir(parents=True)
        self.file = self.folder / "steps.yaml"

    def write(self, **steps):
        def spec(name, script, more=None):
            command = ["sh", "-ec", f"echo {name} >> {self.disk}/log; {script}"]
            return {"kind": "sweep", "version": 1, "name": name, "command": command, "files": [], **(more or {})}

        self.file.write_text("\n---\n".join(json.dumps(spec(name, *step)) for name, step in steps.items()))

    def resume(self, *flags, code=0):
        """The steps that have started."""
        (self.disk / "log").write_text("")
        self.said = self.fleet.by("ann", "run", self.file, "--resume", *flags, code=code)
        return sorted((self.disk / "log").read_text().split())

    def json(self, *words):
        process = self.fleet.start("ann", *words, self.file, "--resume", "-o", "json")
        output, errors = process.communicate(timeout=120)
        assert process.returncode == 0, errors.decode()
        return json.loads(output)["steps"]


@pytest.fixture
def project(fleet, request):
    return Project(fleet, request.node.name[5:30])


def test_a_dry_run_names_the_key_or_the_file_and_changes_nothing(fleet, project):
    (project.folder / "a.sh").write_text("echo 1 > rows")
    (project.disk / "raw").write_text("1")
    project.write(
        a=("sh a.sh", {"files": ["a.sh"]}),
        b=(":", {"inputs": {"rows": "a/rows"}}),
        c=(f"cat {project.disk}/raw",),
        d=(":",),
        e=(":",),
    )
    assert project.resume() == list("abcde")
    (project.folder / "a.sh").write_text("echo 1 > rows # a comment")
    (project.disk / "raw").write_text("2")

    before = [row["sweep"] for row in fleet.json("sweep", "list")]
    plan = project.json("run", "--dry-run", "--set=d:keep=[out]", "--set=e:limits.time=1h")
    assert [step["action"] for step in plan] == ["runs", "runs_if_inputs_differ", "runs", "runs", "stays"]
    for step, named in zip(plan, ["a.sh", "inputs.rows", f"{project.disk}/raw", "keep"], strict=False):
        assert named in step["reason"]
    assert [row["sweep"] for row in fleet.json("sweep", "list")] == before

    assert project.resume("--rerun=e") == ["a", "c", "e"]
    assert project.resume("--rerun=f", code=2) == [] and "no such step" in project.said


def test_equal_inputs_spare_a_step_without_a_client_but_links_to_the_outside_do_not(fleet, project):
    (project.disk / "far").write_text("1")
    (project.folder / "make.sh").write_text(f"echo 1 > rows; ln -s {project.disk}/far link")
    project.write(
        make=("sh make.sh", {"files": ["make.sh"]}),
        rows=("cp {inputs.a} copy", {"inputs": {"a": "make/rows"}}),
        link=("cat {inputs.a}", {"inputs": {"a": "make/link"}}),
        end=("cat {inputs.a}/copy {inputs.b}", {"inputs": {"a": "rows", "b": "make/link"}, "after": "link"}),
    )
    project.resume()
    (project.disk / "log").write_text("")
    _, rows, _, last = (step["sweep"] for step in project.json("sweep", "submit", "--rerun=make"))
    fleet.run("sweep", "watch", last)
    assert (project.disk / "log").read_text().split() == ["make", "link", "end"]
    kept = fleet.json("sweep", "show", rows)["step"]["kept"]
    assert fleet.json("trial", "show", f"{rows}/0")["trial"] == f"{kept}/0"
    assert project.resume() == []


def test_a_reversal_runs_a_step_whose_file_on_a_shared_disk_was_overwritten(project):
    rows = project.disk / "rows"
    for size in [64, 128, 64]:
        project.write(write=(f"echo {size} > {rows}",), read=(f"cp {rows} {project.disk}/read", {"after": "write"}))
        project.resume()
        assert (project.disk / "read").read_text() == f"{size}\n"
    rows.unlink()
    assert project.resume() == ["read", "write"] and str(rows) in project.said


def test_in_place_an_edit_during_the_run_is_a_change(project):
    (project.folder / "fit.sh").write_text("mkdir -p out; echo 1 > out/model")
    (project.folder / "settings").write_text("1")
    script = f"sh fit.sh settings out; touch {project.disk}/began; until test -e ../go; do sleep 0.05; done"
    project.write(fit=(script, {"workdir": "here"}), show=(":", {"after": "fit"}))
    show = project.json("sweep", "submit")[1]["sweep"]
    wait_until((project.disk / "began").exists, 60)
    (project.folder / "fit.sh").write_text("mkdir -p out; echo 2 > out/model")
    (project.disk / "go").touch()
    project.fleet.run("sweep", "watch", show)

    [fit, _] = project.json("run", "--dry-run")
    assert fit["reason"] == "fit.sh has changed"
    (project.folder / "fit.sh").write_text("mkdir -p out; echo 1 > out/model")
    assert project.resume() == []
    shutil.rmtree(project.folder / "out")
    assert project.resume() == ["fit", "show"]


def test_a_refusal_continues_cancels_and_submits_nothing(fleet, project):
    project.write(fails=("test -e ../never",), waits=(":", {"after": "fails"}), other=(":",))
    project.resume(code=1)
    before = [(row["sweep"], row["state"], row["spec_digest"]) for row in fleet.json("sweep", "list")]
    edits = ["--set=fails:resources.priority=-1", "--set=waits:env.A=1", "--set=other:env.A=1"]
    for refused in ["fails", "other"]:
        assert project.resume(*edits, f"--set={refused}:limits.time=9d", code=None) == []
        assert "limits.time" in project.said
        assert [(row["sweep"], row["state"], row["spec_digest"]) for row in fleet.json("sweep", "list")] == before


def test_the_last_step_of_a_file_is_still_that_step(project):
    project.write(only=(":",), gone=(":",))
    project.resume()
    project.write(only=(":",))
    assert project.resume("--set=limits.time=1h") == []
    assert project.resume("--set=only:env.A=1") == ["only"]


def test_a_stopped_step_continues_with_new_limits_after_its_inputs_have_proved_equal(fleet, project):
    def write(comment, time):
        # The quotes keep the file from counting as data of the step.
        slow = (f"test -e {project.disk}/g'o' || sleep 60", {"inputs": {"a": "source"}, "limits": {"time": time}})
        project.write(source=(f"echo 1 > rows # {comment}",), slow=slow)

    write("first", "1s")
    project.resume(code=1)
    [slow] = [row["sweep"] for row in fleet.json("sweep", "list") if row["sweep"].startswith("slow")]
    (project.disk / "go").touch()
    write("second", "1h")
    assert project.json("run")[1]["sweep"] == slow
    assert json.loads(fleet.request("ann", f"/v1/sweeps/{slow}/spec")[1])["limits"]["time"] == "3600000ms"


def test_a_moved_project_keeps_its_weights_but_another_checkout_runs(project):
    def go_to(name):
        project.folder, project.file = project.disk / name, project.disk / name / project.file.name

    (project.folder / "fit.sh").write_text("date +%N > weights")
    (project.folder / "raw").write_text("1")
    project.write(moved=("sh fit.sh raw", {"workdir": "here"}), report=(":", {"after": "moved"}))
    project.resume()
    project.folder.rename(project.disk / "new")
    go_to("new")
    assert project.resume() == []

    # Back at its first path, the folder has the results of the run in between.
    (project.folder / "raw").write_text("2")
    assert project.resume() == ["moved", "report"]
    project.folder.rename(project.disk / "project")
    go_to("project")
    assert "moved" not in project.resume()
    (project.folder / "raw").write_text("1")
    assert project.resume(code=2) == [] and "another path" in project.said

    shutil.copytree(project.folder, project.disk / "checkout", copy_function=shutil.copy)
    shutil.rmtree(project.folder)
    go_to("checkout")
    assert project.resume() == ["moved", "report"]


def test_in_place_the_user_decides_before_work_is_overwritten(project):
    (project.disk / "raw").write_text("1")
    (project.disk / "cache").mkdir()
    variables = {"RAW": f"{project.disk}/raw", "CACHE": f"{project.disk}/cache"}
    more = {"workdir": "here", "env": variables, "checkpoint": {"files": "last.pt"}}
    project.write(learn=("cp $RAW last.pt", more), judge=(":", {"after": "learn"}))
    project.resume()

    (project.disk / "cache/added").touch()
    assert project.resume() == []
    (project.folder / "last.pt").write_text("by hand")
    assert project.resume(code=2) == [] and "last.pt is no longer what the step has written" in project.said
    assert "--rerun learn" in project.said and "--keep learn" in project.said
    assert project.json("run", "--dry-run")[0]["action"] == "refuses"
    assert project.resume("--keep=learn") == []

    (project.disk / "raw").write_text("2")
    assert project.resume(code=2) == [] and "which it may load: last.pt" in project.said
    assert "last.pt" in project.fleet.by("ann", "run", project.file, code=2)
    assert project.resume("--rerun=learn") == ["judge", "learn"]
    assert [path.read_text() for path in project.folder.glob(".bonfire-earlier/*/last.pt")] == ["by hand"]


def test_in_place_the_code_is_what_the_command_can_reach(project):
    files = {"fit.py": "import net\nopen('w', 'w').write(net.W)", "net.py": "W = '1'", "plot.py": "", "README.md": ""}
    for name, text in files.items():
        (project.folder / name).write_text(text)
    more = {"workdir": "here", "files": ["."]}
    project.write(reach=("python3 -B fit.py", more), after=(":", {"after": "reach"}))
    project.file.write_text(project.file.read_text().replace(', "files": ["."]', ""))
    project.resume()
    for name in ["plot.py", "README.md"]:
        (project.folder / name).write_text("# edited")
    assert project.resume() == []
    (project.folder / "net.py").write_text("W = '2'; import importlib; importlib.import_module('os')")
    assert project.resume() == ["after", "reach"] and (project.folder / "w").read_text() == "2"
    (project.folder / "plot.py").write_text("")
    assert project.resume(code=2) == [] and "plot.py has changed, and the step may have used it" in project.said


@pytest.mark.parametrize("followers", [{}, {"follows": (":", {"after": "reads"})}])
def test_data_that_only_a_script_names_is_not_taken_for_unchanged(fleet, followers):
    project = Project(fleet, f"named{len(followers)}")
    (project.folder / "fit.py").write_text("print(open('rows.csv').read(), file=open('out.txt', 'w'))")
    (project.folder / "rows.csv").write_text("1")
    name = "reads" if followers else "alone"
    project.write(**{name: ("python3 fit.py", {"workdir": "here"})}, **followers)
    project.fleet.by("ann", "run", project.file)
    assert project.resume() == []
    (project.folder / "rows.csv").write_text("2")
    assert project.resume(code=2) == [] and "rows.csv was touched since" in project.said


def test_a_change_anywhere_in_a_large_folder_is_seen(project):
    (project.disk / "images").mkdir()
    for number in range(300):
        (project.disk / f"images/{number:03}").write_text("1")
    project.write(count=(f"ls {project.disk}/images",), then=(":", {"after": "count"}))
    project.resume()
    assert project.resume() == []
    (project.disk / "images/299").write_text("2")
    assert project.resume() == ["count", "then"]


def test_a_grid_that_loses_its_best_point_gets_another_winner(project):
    for values, runs in [([1, 2, 3], 3), ([2, 3], 0), ([1, 2], 2)]:
        objective = {"metric": "s", "goal": "maximize"}
        search = {"objective": objective, "sampler": {"kind": "grid"}, "parameters": {"x": {"values": values}}}
        project.write(
            grid=("echo s={x}", {"search": search, "metrics": {"s": "s=([0-9]+)"}}),
            use=(f"echo {{inputs.w.x}} > {project.disk}/winner", {"inputs": {"w": "grid"}}),
        )
        assert project.resume().count("grid") == runs
        assert (project.disk / "winner").read_text() == f"{max(values)}\n"


class SlowRelay(Relay):
    """Holds the request that carries out a plan, until `passes` is set."""

    def __init__(self, port):
        super().__init__(port)
        self.holds, self.passes = threading.Event(), threading.Event()

    def copy(self, source, target):
        with suppress(OSError):
            while data := source.recv(1 << 16):
                if b"POST /v1/steps/resume" in data:
                    self.holds.set()
                    self.passes.wait(120)
                target.sendall(data)


def test_a_step_that_starts_between_the_plan_and_its_request_runs_once(fleet, project):
    def write(rows):
        project.write(
            make=(f"echo {rows} > rows",),
            racing=("sh fit.sh {inputs.a}/rows", {"inputs": {"a": "make"}, "workdir": "here"}),
            late=("cat model", {"after": "racing", "workdir": "here"}),
        )

    (project.folder / "fit.sh").write_text("cat $1 > model; touch ../began; until test -e ../go; do sleep 0.05; done")
    (project.disk / "go").touch()
    write(1)
    project.resume()
    for name in ["go", "began", "log"]:
        (project.disk / name).unlink()
    write(2)
    late = project.json("sweep", "submit")[2]["sweep"]
    wait_until((project.disk / "began").exists, 60)

    with SlowRelay(int(fleet.address.split(":")[1])) as relay:
        threading.Thread(target=relay.serve_forever, daemon=True).start()
        process = fleet.start("ann", "run", project.file, "--resume", "--coordinator", relay.address)
        assert relay.holds.wait(60)
        (project.disk / "go").touch()
        fleet.run("sweep", "watch", late)
        relay.passes.set()
        _, errors = process.communicate(timeout=120)
        relay.shutdown()
    assert process.returncode == 0, errors.decode()
    assert (project.disk / "log").read_text().split() == ["make", "racing", "late"]
