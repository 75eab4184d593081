"""An input has all that its predecessor has left, or its step waits or is warned."""

import json
import shutil
import subprocess

import pytest

from support.team import team
from support.waiting import wait_until


@pytest.fixture(scope="module")
def fleet():
    with team() as fleet:
        for name in ["ann", "bob"]:
            fleet.add(name, "submitter")
        fleet.start_worker("first")
        yield fleet


@pytest.fixture
def folder(fleet):
    """A project on the disk that the worker shares."""
    path = fleet.home("ann") / f"project-{len(list(fleet.home('ann').iterdir()))}"
    path.mkdir()
    return path


def step(name, script, **more):
    files = {} if more.get("workdir") == "here" else {"files": []}
    return {"kind": "sweep", "version": 1, "name": name, "command": ["sh", "-ec", script], **files, **more}


def write(folder, *steps):
    (folder / "steps.yaml").write_text("\n---\n".join(map(json.dumps, steps)))
    return folder / "steps.yaml"


def submit(fleet, folder, *steps):
    output, _ = fleet.start("ann", "sweep", "submit", write(folder, *steps)).communicate()
    return output.decode().split()


def show(fleet, sweep):
    return fleet.json("sweep", "show", sweep)


def completed(fleet, sweep):
    wait_until(lambda: show(fleet, sweep)["state"] == "completed", 60, details=lambda: str(show(fleet, sweep)))
    return " ".join(warning["text"] for warning in show(fleet, sweep).get("warnings", []))


def blocked(fleet, sweep):
    wait_until(lambda: show(fleet, sweep)["step"]["blocked"], 60, details=lambda: str(show(fleet, sweep)))
    assert show(fleet, sweep)["trials"] == []
    return show(fleet, sweep)["step"]["blocked"]


def tree(folder):
    """The names, executable bits and bytes below a folder."""
    return {
        str(path.relative_to(folder)): path.is_file() and (bool(path.stat().st_mode & 0o100), path.read_bytes())
        for path in folder.rglob("*")
    }


def in_two_halves(folder, first, second, **more):
    """A step that saves a checkpoint after `first`, and runs `second` when it has been restarted."""
    save = """python3 -c 'import bonfire; bonfire.save("progress")'"""
    wait = f"touch {folder}/saved; sleep 600"
    script = (
        f'mkdir -p out; if [ -z "$BONFIRE_RESUME" ]; then {first}; echo 1 > progress; {save}; {wait}; else {second}; fi'
    )
    return step("halves", script, **more)


def interrupt(fleet, folder, sweep, kill):
    wait_until(lambda: (folder / "saved").exists() and fleet.json("checkpoint", "list", sweep), 60, details=fleet.logs)
    fleet.end("first", kill=kill)


def test_a_step_waits_for_the_files_of_a_crashed_attempt_and_then_gets_those_of_all_attempts(fleet, folder):
    # Above 100 files, the outputs are packed. The checkpoint has the step 0, like a fresh start.
    first = "for i in $(seq 120); do echo $i > out/$i; done; echo half > out/121; chmod +x out/7; mkdir out/none"
    second = "for i in 121 122; do echo $i > out/$i; done"
    halves, every, weights = submit(
        fleet,
        folder,
        in_two_halves(folder, first, second),
        step("every", f"cp -r {{inputs.a}} {folder}/got", inputs={"a": "halves"}),
        step("weights", "test -e {inputs.a}/checkpoint/progress", inputs={"a": "halves"}),
    )
    interrupt(fleet, folder, halves, kill=True)
    fleet.start_worker("second")
    why = blocked(fleet, every)
    assert f"attempt 1 of {halves}/0" in why and "start that worker" in why and "--rerun halves" in why
    assert "lost worker first" in completed(fleet, weights)

    fleet.start_worker("first")
    fleet.end("second")
    completed(fleet, every)
    subprocess.run(["sh", "-ec", f"mkdir out; {first}; {second}"], cwd=folder, check=True)
    assert tree(folder / "got/out") == tree(folder / "out")
    assert sorted(path.name for path in (folder / "got").iterdir()) == ["checkpoint", "out"]


def test_a_follower_does_not_start_on_a_file_that_a_restart_has_begun_anew(fleet, folder):
    halves = in_two_halves(folder, "echo 1 >> out/lines; echo a > out/same", "echo 2 >> out/lines; echo a > out/same")
    file = write(folder, halves, step("read", "cat {inputs.a}/lines", inputs={"a": "halves/out"}))
    run = fleet.start("ann", "run", file)
    wait_until((folder / "saved").exists, 60, details=fleet.logs)
    *_, halves, read = [row["sweep"] for row in fleet.json("sweep", "list")]
    wait_until(lambda: fleet.json("checkpoint", "list", halves), 60)
    fleet.by("ann", "sweep", "pause", halves)
    wait_until(lambda: show(fleet, halves)["trials"][0]["state"] != "running", 60)
    run.communicate(timeout=60)
    assert "may lack their first part: out/lines;" in " ".join(fleet.by("ann", "run", file, "--resume", code=1).split())
    assert "1" not in fleet.run("trial", "logs", f"{read}/0").split()


@pytest.mark.parametrize("place", [{}, {"workdir": "here"}])
def test_a_named_folder_has_all_that_its_step_has_left_there(fleet, folder, place):
    (folder / "out").mkdir()
    for name in ["by-hand.npy", "removed.npy"]:
        (folder / "out" / name).write_text(name)
    (folder / "make.sh").write_text(
        "rm out/removed.npy; echo 1 > out/new.npy; echo 2 > out/index.json; echo 3 > out/last.pt\n"
        "mkdir -p out/valid/cat; echo 'echo works' > out/tool; chmod +x out/tool"
    )
    by_hand = folder.with_name(f"{folder.name}-by-hand")
    shutil.copytree(folder, by_hand)
    subprocess.run(["sh", "make.sh"], cwd=by_hand, check=True)

    make = step("make", "sh make.sh", keep=["out/*.npy"], checkpoint={"files": "out/last.pt"}, **place)
    make.pop("files", None)
    # The second reader gets the folder from the worker's cache.
    readers = [
        step(name, f"{{inputs.a}}/tool; cp -r {{inputs.a}} {by_hand}/{name}", inputs={"a": "make/out"}, after=after)
        for name, after in [("read", []), ("reread", ["read"])]
    ]
    *_, reread = submit(fleet, folder, make, *readers)
    assert completed(fleet, reread) == ""
    assert tree(by_hand / "read") == tree(by_hand / "reread") == tree(by_hand / "out")


def test_a_folder_can_be_named_in_a_task_or_after_a_placeholder(fleet, folder):
    for name in ["a", "b", "c"]:
        (folder / name).mkdir()
        (folder / name / "by-hand").touch()
    tasks = {"sampler": {"kind": "grid"}, "parameters": {"x": {"values": [1]}}}
    make = step("make", "touch a/{x} b/{x} c/{x}", files=["a", "b", "c"], search=tasks)
    script = f"ls {{inputs.a}} {{inputs.all}}/0/b > {folder}/got; test ! -e {{inputs.all}}/*/c/by-hand"
    _, read = submit(fleet, folder, make, step("read", script, inputs={"a": "make/0/a", "all": "make"}))
    completed(fleet, read)
    assert (folder / "got").read_text().count("1\nby-hand\n") == 2


def test_a_later_step_is_told_what_a_folder_lacks(fleet, folder):
    (folder / "shards").mkdir()
    (folder / "shards/1.npy").write_text("by hand")
    script = "echo 2 > shards/2.npy; mkdir logs; echo a > logs/a.npy; echo b > logs/b.txt"
    [job] = submit(fleet, folder, step("job", script, files=["shards"], keep=["*.npy"]))
    completed(fleet, job)

    def read(path, code):
        return " ".join(fleet.by("ann", "run", f"--set=inputs.a={job}{path}", "--", "true", code=code).split())

    assert "has not stored shards/1.npy" in read("/shards", code=1)
    assert "has not stored: logs/b.txt" in read("/logs", code=0)
    assert "warning" not in read("", code=0)


def test_a_step_of_another_user_gets_no_code(fleet, folder):
    (folder / "src").mkdir()
    (folder / "src/private.py").write_text("password")
    script = f"until [ -e {folder}/go ]; do sleep 0.1; done; echo 1 > result"
    [job] = submit(fleet, folder, step("job", script, files=["src"]))
    fleet.by("bob", "sweep", "submit", f"--set=inputs.a={job}/src", "--", "true")
    (folder / "go").touch()
    completed(fleet, job)
    assert [file["name"] for file in fleet.json("trial", "artifact", "list", f"{job}/0")] == ["result"]


def test_a_step_waits_if_outputs_in_place_could_not_be_copied(fleet, folder):
    # Even root cannot read these files, which stand for the files that do not fit on the disk.
    script = "mkdir out; echo 1 > out/fits; ln -s /proc/self/mem out/second; ln -s /proc/self/mem out/third"
    make = step("make", script, workdir="here", keep=["out/fits", "out/second", "out/third"])
    _, read = submit(fleet, folder, make, step("read", ":", inputs={"a": "make/out"}))
    why = blocked(fleet, read)
    shutil.rmtree(folder / "out")
    assert "still in your folder: out/second, out/third" in why and "--rerun make" in why


def test_a_step_waits_if_the_checkpoint_of_its_input_was_deleted(fleet, folder):
    train = step("train", "echo 1 > last.pt; echo 2 > config.json", checkpoint={"files": "last.pt"})
    train, other = submit(fleet, folder, train, step("other", ":", after="train"))
    completed(fleet, other)
    fleet.by("ann", "checkpoint", "delete", f"{train}/0@0")
    assert f"the checkpoint {train}/0@0 was deleted" in fleet.by(
        "ann", "run", f"--set=inputs.a={train}", "--", "true", code=1
    )
    fleet.by("ann", "run", f"--set=inputs.a={train}/config.json", "--", "true")


def test_equal_files_have_equal_content_however_they_were_written(fleet, folder):
    def files(numbers):
        return f"mkdir out; for i in $(seq {numbers}); do echo $i > out/$i; done"

    scripts = [files("150"), files("150 -1 1"), files("150") + "; chmod +x out/9", files("150") + "; mkdir out/none"]
    digests = []
    for sweep in submit(fleet, folder, *(step(f"s{number}", script) for number, script in enumerate(scripts))):
        completed(fleet, sweep)
        query = {"offered": {"sweep": sweep, "path": "out", "reads_no_outputs": False}}
        digests.append(str(json.loads(fleet.request("ann", "/v1/steps/content", query)[1])["digest"]))
    assert digests[0] == digests[1] and len(set(digests)) == 3
