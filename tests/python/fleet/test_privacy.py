"""Neither other accounts nor git get the secrets of data directories, backups and files of tokens."""

import os
import shutil
import subprocess

import pytest

from support.fleet import Fleet
from support.waiting import wait_until

# Is in the files and in the log of each job.
MARK = "mark-5f1c0e9a"


@pytest.fixture
def fleet(tmp_path):
    """A project in a git repository, with the usual umask."""
    fleet = Fleet(tmp_path / "data")
    fleet.cwd = tmp_path / "project"
    fleet.environment = {**os.environ, "GIT_CONFIG_GLOBAL": os.devnull}
    umask = os.umask(0o022)
    subprocess.run(["git", "init", "-q", fleet.cwd], check=True)
    (fleet.cwd / "train.sh").write_text(f"echo {MARK}\n")
    yield fleet
    os.umask(umask)
    for name in list(fleet.processes):
        fleet.end(name, kill=True)


def shell(fleet, script):
    done = fleet.execute(["sh", "-ec", f'bonfire() {{ "$0" "$@"; }}; {script}', fleet.binary])
    assert done.returncode == 0 and "cannot keep" not in done.stderr, done.stderr
    return done.stdout


def seen_by_git(fleet):
    files = shell(fleet, "git ls-files --others --exclude-standard").splitlines()
    return [name for name in files if not name.endswith(".gitignore")]


def open_files(folder):
    """The files that another account can read, if it gets as far as `folder`."""
    if folder.stat().st_mode & 0o011:
        for path in folder.iterdir():
            if path.is_dir():
                yield from open_files(path)
            elif path.stat().st_mode & 0o044:
                yield path


def check_secret(fleet, data):
    secrets = [MARK.encode(), (data / "token").read_bytes().strip()]
    leaks = [path.name for path in open_files(fleet.cwd) if any(secret in path.read_bytes() for secret in secrets)]
    assert leaks == seen_by_git(fleet) == ["train.sh"]


@pytest.mark.parametrize(
    "name, before",
    [("bonfire-data", ":"), ("made", "mkdir made"), ("passable", "mkdir -m 711 passable"), (".", ":")],
)
def test_a_data_directory_is_closed_and_ignored_and_an_open_one_is_mended(fleet, name, before):
    data = fleet.cwd / name
    shell(fleet, f"{before}; bonfire run --data {name} --here -- sh train.sh")
    check_secret(fleet, data)
    assert data.stat().st_mode & 0o777 == {".": 0o755, "passable": 0o711}.get(name, 0o700)

    shell(fleet, f"cd {name}; rm .gitignore; chmod go+rX . token; chmod -R go+rX log blobs tracker runs")
    shell(fleet, f"bonfire sweep list --data {name}")
    check_secret(fleet, data)


def test_the_other_files_of_a_folder_stay_as_they_are(fleet):
    fleet.data = fleet.cwd
    rules = fleet.cwd / ".gitignore"
    rules.write_text("*.pyc")
    worker = fleet.cwd / "notes"
    worker.mkdir()
    (worker / "a.txt").touch()
    fleet.start_coordinator()
    fleet.spawn("worker", *fleet.worker_words(fleet.folder / "worker", fleet.address, data_dir=worker))
    (fleet.folder / "job").mkdir()
    shell(fleet, f"cd ../job; bonfire run --data {fleet.data} -- sh -c 'echo {MARK} | tee output'")
    wait_until(lambda: fleet.json("trial", "show", "last/0")["artifacts"])

    assert seen_by_git(fleet) == ["notes/a.txt", "train.sh"]
    assert {fleet.cwd / "train.sh", worker / "a.txt"} <= set(open_files(fleet.cwd))
    (worker / "a.txt").unlink()
    check_secret(fleet, fleet.data)

    written = rules.read_text()
    fleet.end("coordinator")
    fleet.start_coordinator()
    assert rules.read_text() == written and written.startswith("*.pyc\n")


def test_a_worker_has_git_ignore_its_folder(fleet):
    fleet.start_coordinator()
    fleet.spawn("worker", *fleet.command("worker", "--gpus=none", "--slots=1")[1:])
    shell(fleet, f"bonfire run --data {fleet.data} -- sh train.sh")
    assert (fleet.cwd / "bonfire-data/workers").exists()
    check_secret(fleet, fleet.data)


def test_backups_restored_directories_and_files_of_tokens_are_closed_and_ignored(fleet):
    shell(fleet, "bonfire run --here -- sh train.sh; bonfire token create ci --role user > ci.token")
    shell(fleet, "bonfire coordinator backup 'fleet [1].backup'")
    shell(fleet, "mkdir restored; bonfire coordinator restore 'fleet [1].backup' --data restored")
    check_secret(fleet, fleet.cwd / "restored")
    assert {path.name for path in open_files(fleet.cwd) if ".git" not in path.parts} == {".gitignore", "train.sh"}


def test_an_incomplete_backup_does_not_replace_a_whole_one(fleet):
    shell(fleet, "bonfire run -- sh train.sh; bonfire coordinator backup fleet.backup")
    whole = (fleet.cwd / "fleet.backup").read_bytes()
    shutil.rmtree(fleet.cwd / "bonfire-data/blobs")
    done = fleet.execute([fleet.binary, "coordinator", "backup", "fleet.backup"])
    assert done.returncode == 1 and "fleet.backup.incomplete is written" in done.stdout, done.stderr
    assert (fleet.cwd / "fleet.backup").read_bytes() == whole
    assert seen_by_git(fleet) == ["train.sh"]


def test_accounts_can_still_pass_through_a_coordinators_directory_to_their_worker(fleet):
    shell(fleet, "mkdir -p made/workers/0/accounts; chmod -R 711 made/workers; bonfire run --data made -- true")
    assert (fleet.cwd / "made").stat().st_mode & 0o777 == 0o711
    assert (fleet.cwd / "made/workers/0").stat().st_mode & 0o777 == 0o711
    check_secret(fleet, fleet.cwd / "made")
