"""A job with `--here` runs the files that its user sees, with the limits and the terminal of the user's shell."""

import json
import resource
import subprocess

import pytest

from support import needs
from support.team import team
from support.tmux import terminal


@pytest.fixture(scope="module")
def fleet():
    with team() as fleet:
        fleet.add("ann", "submitter")
        fleet.start_worker("first", launcher=["sh", "-c", 'ulimit -Sn 500; exec "$@"', "sh"])
        yield fleet


def test_another_folder_with_the_same_path_is_refused(fleet, tmp_path):
    needs.mounts()
    home = fleet.home("ann")
    (home / "old.sh").write_text("touch ran")
    (tmp_path / "old.sh").write_text("echo edited")
    laptop = ["unshare", "-rm", "sh", "-c", f'mount --bind {tmp_path} {home} && cd {home} && exec "$@"', "sh"]
    done = fleet.execute([*laptop, *fleet.command("run", "--here"), "--", "sh", "old.sh"])
    assert done.returncode == 1 and "files differ: old.sh" in " ".join((done.stdout + done.stderr).split())
    assert not (home / "ran").exists()


def test_a_later_edit_runs_and_the_record_has_what_the_worker_saw(fleet):
    home = fleet.home("ann")

    def commit(text):
        # The file keeps an old time of modification, as after `cp -p`.
        script = f"git init -q; echo 'echo {text}' > job.sh; touch -t 200101010000 job.sh; git add job.sh"
        script += "; git -c user.name=a -c user.email=a@example.com commit -qm x; git rev-parse HEAD"
        return subprocess.check_output(["sh", "-c", script], cwd=home, text=True).strip()

    commit("first")
    fleet.run("fleet", "close", "first")
    sweep = fleet.by("ann", "sweep", "submit", "--here", "--", "sh", "job.sh").split()[0]
    second = commit("second")
    fleet.run("fleet", "resume", "first")
    assert fleet.json("sweep", "watch", sweep)["origin"]["git"]["commit"] == second
    fleet.by("ann", "run", "--here", "--", "sh", "job.sh")
    waited, direct = (
        fleet.json("trial", "show", f"{name}/0")["provenance"]["source"]
        for name in [sweep, fleet.json("sweep", "list")[-1]["sweep"]]
    )
    assert (waited["commit"], waited["folder"], waited["named files"]) == (second, str(home), direct["named files"])


def test_the_limit_of_open_files_and_only_a_usable_tmpdir_arrive(fleet, tmp_path):
    def limit():
        resource.setrlimit(resource.RLIMIT_NOFILE, (900, 900))

    for folder, expected in [(tmp_path, tmp_path), (tmp_path / "missing", "none")]:
        words = ["run", "--here", "--", "sh", "-c", "echo $(ulimit -n) ${TMPDIR:-none}"]
        assert f"900 {expected}\n" in fleet.by("ann", *words, env={"TMPDIR": str(folder)}, preexec_fn=limit)


def test_a_terminal_has_the_modes_of_its_user(fleet):
    command = [*fleet.command("run", "-it", "--quiet"), "--", "stty", "-g"]
    with terminal(command, 200, before="stty iutf8 -ixon erase ^H; stty -g") as shown:
        own, job = (line for line in shown.wait_for("exit code 0").splitlines() if line.count(":") > 20)
    assert own == job


def test_tasks_name_their_folders_by_parameters_and_are_fetched_together(fleet):
    home = fleet.home("ann")
    spec = {"kind": "sweep", "version": 1, "name": "rates", "workdir": "here", "keep": ["runs/lr{lr}/*"]}
    spec["command"] = ["sh", "-c", "mkdir -p runs/lr{lr}; echo {lr} > runs/lr{lr}/result"]
    spec["search"] = {"sampler": {"kind": "grid"}, "parameters": {"lr": {"values": [0.1, 5e-6]}}}
    (home / "rates.json").write_text(json.dumps(spec))
    [advised] = [line for line in fleet.by("ann", "run", "rates.json").splitlines() if "get the outputs" in line]
    fleet.by("ann", *advised.split("bonfire ")[1].split())
    found = {int(path.parts[-4]): float(path.read_text()) for path in home.glob("rates-*/*/runs/*/result")}
    assert found == {one["number"]: one["parameters"]["lr"] for one in fleet.json("trial", "list", "rates")}
    edit = ["sweep", "edit", "rates", "--set", "search.parameters.lr.values=[1, 2]"]
    assert "folders of earlier tasks" in fleet.by("ann", *edit, code=2)


def test_the_options_for_sbatch_lines_work_as_printed(fleet):
    (fleet.home("ann") / "slurm.sh").write_text("#SBATCH -J 2024 --time=1-00:00:00\n#SBATCH --mem=1G -c 2\n")
    said = fleet.by("ann", "run", "--here", "--", "sh", "slurm.sh")
    options = said.split("options for them are ")[1].splitlines()[0].split()
    fleet.by("ann", "run", "--here", *options, "--", "sh", "slurm.sh")
    spec = fleet.json("trial", "show", "2024/0")["spec"]
    assert (spec["limits"]["time"], spec["resources"]["memory"], spec["resources"]["slots"]) == ("1d", "1GiB", 2)
