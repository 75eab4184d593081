"""A second run of a single spec gives the result of a fresh run, or is refused and changes nothing."""

import json
import os
import subprocess

import pytest

from support.fleet import BONFIRE

LOADS_ITS_CHECKPOINT = "import os, net\nif not os.path.exists('m.pt'): open('m.pt', 'w').write(net.W)"
HERE = {"workdir": "here"}


class Project:
    def __init__(self, top):
        self.top, self.folder, self.shell = top, top / "project", {}
        self.folder.mkdir()

    def write(self, files, command="python3 -B fit.py", **more):
        for name, text in files.items():
            (self.folder / name).write_text(text)
        spec = {"kind": "sweep", "version": 1, "name": "fit", "command": ["sh", "-ec", command], **more}
        (self.folder / "s.yaml").write_text(json.dumps(spec))

    def read(self, name):
        return (self.folder / name).read_text()

    def bonfire(self, *words, code=0):
        options = {"cwd": self.folder, "env": os.environ | self.shell, "timeout": 120}
        done = subprocess.run([BONFIRE, *words], capture_output=True, text=True, **options)
        assert done.returncode == code, done.stdout + done.stderr
        return done.stderr if code else done.stdout

    def run(self, *flags, code=0):
        return self.bonfire("run", "s.yaml", *flags, code=code)

    def sweep(self, *flags):
        return json.loads(self.run(*flags, "-o", "json"))["sweep"]

    def plan(self):
        return json.loads(self.run("--resume", "--dry-run", "-o", "json"))["steps"][0]


@pytest.fixture
def project(tmp_path):
    return Project(tmp_path)


@pytest.mark.parametrize("before", ["nothing", "--resume", "delete"])
def test_a_run_in_place_does_not_start_beside_its_old_checkpoint(project, before):
    project.write({"fit.py": LOADS_ITS_CHECKPOINT, "net.py": "W = '1'"}, checkpoint={"files": "m.pt"}, **HERE)
    first = project.sweep()
    assert project.sweep("--resume") == first
    (project.folder / "net.py").write_text("W = '22'")
    if before == "delete":
        project.bonfire("sweep", "delete", first, "--force")

    said = project.run(*["--resume"] * (before == "--resume"), code=2)
    assert "which it may load: m.pt" in said and "--rerun fit" in said and project.read("m.pt") == "1"
    project.run("--rerun", "fit")
    assert project.read("m.pt") == "22"
    assert [path.read_text() for path in project.folder.glob(".bonfire-earlier/*/m.pt")] == ["1"]


def test_a_checkpoint_is_loaded_if_the_user_says_so_or_its_job_comes_before(project):
    project.write({"m.pt": "by hand;"}, "printf more, >> m.pt", checkpoint={"files": "m.pt"}, **HERE)
    assert "--keep fit" in project.run(code=2)
    first = project.sweep("--keep", "fit")
    project.run("--after", first)
    assert project.read("m.pt") == "by hand;more,more,"


def test_another_grid_starts_beside_the_checkpoints_of_the_first(project):
    def grid(*rates):
        search = {"sampler": {"kind": "grid"}, "parameters": {"lr": {"values": rates}}}
        command = "mkdir -p runs/{lr}; echo {lr} > runs/{lr}/m.pt"
        project.write({}, command, search=search, checkpoint={"files": "runs/{lr}/m.pt"}, **HERE)

    for rates in [(1, 2), (3, 4)]:
        grid(*rates)
        project.run()
    grid(4, 5)
    assert "which it may load: runs/4/m.pt." in project.run(code=2)


def test_only_the_task_whose_output_is_missing_runs_again(project):
    search = {"sampler": {"kind": "grid"}, "parameters": {"i": {"values": [0, 1, 2]}}}
    command = "echo {i} >> ../log; mkdir -p out/{i}; echo {i} > out/{i}/r"
    project.write({}, command, search=search, keep=["out/{i}/r"], **HERE)
    first = project.sweep()
    (project.top / "log").write_text("")
    (project.folder / "out/1/r").unlink()
    assert project.sweep("--resume") == project.sweep("--resume") == first
    assert (project.top / "log").read_text() == project.read("out/1/r") == "1\n"


@pytest.mark.parametrize("place", [{}, HERE])
def test_after_an_edit_a_sweep_with_work_left_needs_a_choice_and_another_runs_anew(project, place):
    def search(trials):
        limited = {"objective": {"metric": "loss", "goal": "minimize"}, "limit": {"trials": trials}}
        return limited | {"parameters": {"x": {"min": 0.0, "max": 1.0}}}

    files = {"fit.py": "import net\nprint('loss', net.W)", "net.py": "W = 1"}
    command = "python3 -B fit.py {x}" + " {trial}" * bool(place)
    more = {"metrics": {"loss": r"loss (\S+)"}, **place}
    project.write(files, command, search=search(2), **more)
    first = project.sweep()
    project.write({"net.py": "W = 22"}, command, search=search(3), **more)
    said = project.run("--resume", code=2)
    assert "net.py has changed" in said and "--keep fit" in said and "--rerun fit" in said
    assert project.plan()["action"] == "refuses"
    assert project.sweep("--keep", "fit") == first

    assert project.plan()["action"] == "runs"
    fresh = json.loads(project.run("--resume", "-o", "json"))
    assert [trial["value"] for trial in fresh["trials"]] == [22, 22, 22]
    assert project.plan()["action"] == "stays"


def test_in_place_a_module_above_and_a_variable_of_the_shell_are_not_overlooked(project):
    script = "import os, sys\nsys.path.append('..')\nimport common\nopen('w', 'w').write(common.W + os.environ['RATE'])"
    project.write(
        {"fit.py": script, "../common.py": "from deeper import W", "../deeper.py": "W = 'a'"}, keep=["w"], **HERE
    )
    project.shell = {"RATE": "1", "UNREAD": "1"}
    first = project.sweep()
    project.shell = {"RATE": "1"}
    assert project.sweep("--resume") == first
    project.shell = {"RATE": "2"}
    assert "the variable RATE differs" in project.run("--resume", code=2)

    project.run("--rerun", "fit")
    (project.top / "deeper.py").write_text("W = 'b'")
    assert "deeper.py was touched since" in project.run("--resume", code=2) and project.read("w") == "a2"


def test_in_a_copy_data_that_only_the_script_names_runs_it_again(project):
    rows = project.top / "rows.csv"
    rows.write_text("1")
    project.write({"fit.py": f"print(open('{rows}').read())"})
    first = project.sweep()
    assert project.sweep("--resume") == first
    rows.write_text("2")
    assert project.sweep("--resume") != first


@pytest.mark.parametrize(("content", "action"), [("", "continues"), ("rate: 2", "refuses")])
def test_an_unfinished_sweep_continues_after_a_signal_but_not_after_new_settings(project, content, action):
    signal = project.top / "go"
    project.write({"fit.sh": f"echo 1 > last; sleep 1; test -e {signal}"}, "sh fit.sh", checkpoint={"files": "last"})
    project.run(code=1)
    signal.write_text(content)
    assert project.plan()["action"] == action


CHANGES = {
    "delete": "rm data/b.csv",
    "swap": "mv data old; mv other data",
    "link": "rm -r data; ln -s other data",
}


@pytest.mark.parametrize("change", CHANGES)
@pytest.mark.parametrize("command", ["python3 -B fit.py data", "python3 -B fit.py"])
def test_in_place_data_that_is_deleted_or_swapped_is_seen(project, command, change):
    subprocess.run("mkdir data other; touch data/a.csv data/b.csv other/a.csv", shell=True, cwd=project.folder)
    folder = "sys.argv[1]" if command.endswith("data") else "'data'"
    project.write({"fit.py": f"import os, sys\nprint(os.listdir({folder}))"}, command, **HERE)
    project.run()
    assert project.plan()["action"] == "stays"
    subprocess.run(CHANGES[change], shell=True, cwd=project.folder, check=True)
    assert project.plan()["action"] in ("runs", "refuses")


@pytest.mark.parametrize("place", [{}, HERE])
@pytest.mark.parametrize("name", ["prompt.md", "new.csv"])
def test_notes_and_new_files_count_if_the_script_reads_them(project, place, name):
    script = "import glob\nprint(open('prompt.md').read(), glob.glob('*.csv'))"
    project.write({"fit.py": script, "prompt.md": "1", "README.md": "1"}, **place)
    project.run()
    for unread in ["README.md", "export.json"]:
        (project.folder / unread).write_text("2")
    assert project.plan()["action"] == "stays"
    (project.folder / name).write_text("2")
    assert project.plan()["action"] in ("runs", "refuses")


def test_a_failed_task_and_a_deleted_output_of_a_bare_command_are_made_again(project):
    project.write({}, "test -e ../ready; echo 1 > model.bin", retry={"attempts": 1}, **HERE)
    project.run(code=1)
    (project.top / "ready").touch()
    project.run("--keep", "fit")
    (project.folder / "model.bin").unlink()
    project.run("--resume")
    assert project.read("model.bin") == "1\n"
