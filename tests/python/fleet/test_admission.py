"""The coordinator admits sweeps: submissions with curl and tar, edits over HTTP, and refusals that change nothing."""

import json
import os
import subprocess
import tarfile
from contextlib import closing

import pytest

from support.fleet import Fleet, fleet
from support.paths import BONFIRE
from support.stores import StoreFleet, moto

# The example of the manual.
PROGRAM = """\
kind: sweep
version: 1
name: parabola
command: [python3, train.py, "{x}"]
metrics: { loss: 'loss=(\\S+)' }
search:
  objective: { metric: loss, goal: minimize }
  parameters: { x: { values: [1, 2, 3] } }
  sampler: { kind: grid }
"""
SCRIPT = 'import sys\nprint(f"loss={(int(sys.argv[1]) - 2) ** 2}")\n'
CURL = 'curl -sS -H "Authorization: Bearer $TOKEN"'
WITH_FILES = f'tar cz sweep.yaml train.py | {CURL} --data-binary @- "$FLEET/v1/sweeps?spec=sweep.yaml"'
WITHOUT_FILES = f'{CURL} --data-binary @sweep.yaml "$FLEET/v1/sweeps"'

MODEL = """\
kind: sweep
version: 1
name: churn
task: classification
data: { dataset: customers, label: left }
model: { kind: mlp, hidden: [8, 8] }
train: { epochs: 1 }
"""


@pytest.fixture(scope="module")
def running(tmp_path_factory):
    folder = tmp_path_factory.mktemp("admission")
    rows = [f"c{i},{i % 17},{'yes' if i % 4 == 0 else 'no'}" for i in range(200)]
    (folder / "customers.csv").write_text("\n".join(["id,logins,left", *rows]))
    with fleet(folder / "fleet", "--workers", "1", "--slots", "2") as running:
        running.run("dataset", "add", str(folder / "customers.csv"))
        yield running


def shell(running, folder, command, token=None):
    """The status and the JSON that a command line with curl gets."""
    environment = os.environ | {"FLEET": running.url, "TOKEN": token or running.token, "no_proxy": "*"}
    command = f"{command} -w '\\n%{{http_code}}'"
    done = subprocess.run(command, shell=True, cwd=folder, env=environment, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    body, status = done.stdout.rsplit("\n", 1)
    return int(status), json.loads(body) if body.startswith(("{", "[")) else body


def get(running, path):
    return shell(running, ".", f'{CURL} "$FLEET/v1/{path}"')[1]


def attempt(running, *arguments):
    command = [BONFIRE, *arguments, "--coordinator", running.url.removeprefix("http://"), "--token", running.token]
    return subprocess.run(command, capture_output=True, text=True)


def finished(running, sweep):
    running.run("sweep", "watch", sweep)
    return get(running, f"sweeps/{sweep}")


def stored(running):
    """The names of all sweeps and blobs."""
    return [row["sweep"] for row in get(running, "sweeps")], sorted((running.data / "blobs").iterdir())


def write_project(folder, spec=PROGRAM):
    folder.mkdir(exist_ok=True)
    (folder / "sweep.yaml").write_text(spec)
    (folder / "train.py").write_text(SCRIPT)


def test_a_program_is_submitted_with_curl_and_tar(running, tmp_path):
    write_project(tmp_path)
    status, answer = shell(running, tmp_path, WITH_FILES)
    assert (status, answer["warnings"], answer["notes"]) == (201, [], []), answer
    sweep = finished(running, answer["sweep"])
    assert (sweep["state"], sweep["best"]["parameters"], sweep["best"]["value"]) == ("completed", {"x": 2}, 0)


def test_each_client_refuses_a_secret_in_env_with_the_same_words(running, tmp_path):
    write_project(tmp_path, PROGRAM + "env: { HF_TOKEN: hush, DATA_DIR: /data }\n")
    status, answer = shell(running, tmp_path, WITH_FILES)
    [problem] = answer["problems"]
    assert status == 400 and "secrets: [HF_TOKEN]" in problem["message"]
    submitted = attempt(running, "sweep", "submit", str(tmp_path / "sweep.yaml"))
    assert submitted.returncode == 2 and submitted.stderr.count(problem["message"]) == 1, submitted.stderr
    assert "hush" not in submitted.stderr + json.dumps(answer)


def test_the_files_of_a_program_go_to_the_store_of_a_fleet(tmp_path):
    write_project(tmp_path)
    with moto() as port, closing(StoreFleet(tmp_path, port)) as stores:
        stores.coordinator()
        running = Fleet(stores.data)
        status, answer = shell(running, tmp_path, WITH_FILES)
        assert status == 201, answer
        archive = get(running, f"sweeps/{answer['sweep']}/spec")["program"]["archive"]
        assert [size for name, size in stores.objects().items() if archive["digest"] in name] == [archive["bytes"]]


def test_an_archive_gives_the_files_that_the_command_would_upload(running, tmp_path):
    project = tmp_path / "project"
    write_project(project)
    private = {".env": "KEY=1", ".git/HEAD": "a", "venv/pyvenv.cfg": "", "venv/a.py": "a"}
    private |= {"results/format": "bonfire-data 1\n", "results/token": "a"}
    for name, text in (private | {"lib/" + "long" * 40 + ".py": "a = 1", "lib/format": "json"}).items():
        (project / name).parent.mkdir(exist_ok=True)
        (project / name).write_text(text)
    (project / "train.py").chmod(0o755)
    os.link(project / "train.py", project / "again.py")
    (project / "venv/python").symlink_to("/usr/bin/python3")
    (tmp_path / "beside.txt").write_text("not in the folder of the spec")
    archives = set()
    for tar in ["tar c .", "tar cz project", "tar c --format=pax project"]:
        command = f'{tar} | {CURL} -X POST -T - "$FLEET/v1/sweeps?spec=project/sweep.yaml"'
        status, answer = shell(running, tmp_path, command)
        unwanted, credentials = answer["notes"]
        assert (status, unwanted) == (201, "these files are not stored: .git, results, venv"), answer
        assert credentials.endswith("credentials in them: .env")
        archives.add(get(running, f"sweeps/{answer['sweep']}/spec")["program"]["archive"]["digest"])
    done = subprocess.run([BONFIRE, "sweep", "submit", "project/sweep.yaml", "--data", "alone"], cwd=tmp_path)
    assert done.returncode == 0
    assert archives == {blob.name for blob in (tmp_path / "alone/blobs").iterdir()}


def test_a_program_gets_its_listed_files_whole_and_a_warning_of_the_others(running, tmp_path):
    spec = "kind: sweep\nversion: 1\nname: size\n"
    spec += "command: [sh, -c, 'cksum < holes.bin > sum; cmp sum expected', unlisted.txt]\n"
    write_project(tmp_path, spec + "files: [holes.bin, expected, empty]\n")
    make = (
        "mkdir empty; touch unlisted.txt; truncate -s 1M holes.bin; echo x >> holes.bin; cksum < holes.bin > expected"
    )
    status, answer = shell(running, tmp_path, f"{make}; " + WITH_FILES.replace("cz sweep.yaml train.py", "czS ."))
    [warning] = answer["warnings"]
    assert status == 201 and "unlisted.txt is in the archive, but is not stored" in warning
    assert [trial["state"] for trial in finished(running, answer["sweep"])["trials"]] == ["completed"]


def test_a_built_in_model_gets_the_spec_that_the_command_submits(running, tmp_path):
    (tmp_path / "sweep.yaml").write_text(MODEL)
    status, answer = shell(running, tmp_path, WITHOUT_FILES)
    assert status == 201, answer
    assert answer["notes"] == ['column "id" is not used as a feature: it has a different value in every row']
    sweep = finished(running, answer["sweep"])
    other = json.loads(running.run("run", str(tmp_path / "sweep.yaml"), "-o", "json"))
    assert (sweep["state"], sweep["positive"]) == ("completed", "yes")
    assert (sweep["spec_digest"], sweep["best"]["value"]) == (other["spec_digest"], other["best"]["value"])


def test_a_repeated_request_returns_its_sweep_and_no_other(running, tmp_path):
    write_project(tmp_path)
    command = WITH_FILES.replace("?", "?request=build-17&")
    (created, first), (repeated, second) = (shell(running, tmp_path, command) for _ in range(2))
    assert (created, repeated, second["sweep"]) == (201, 200, first["sweep"])
    (tmp_path / "train.py").write_text(SCRIPT + "# changed\n")
    status, third = shell(running, tmp_path, command)
    assert status == 201 and third["sweep"] != first["sweep"]
    finished(running, third["sweep"])


def test_a_refused_spec_gets_all_problems_with_their_positions(running, tmp_path):
    before = stored(running)
    large = MODEL.replace("8, 8", "4000, 4000") + "resources: { memory: 128MiB }\n"
    for spec, command, expected in [
        (MODEL.replace("epochs: 1", "epochs: 0, sed: 1"), WITHOUT_FILES, [("train.epochs", 7), ("train.sed", 7)]),
        (large.replace("label: left", "label: lef"), WITHOUT_FILES, [("data.label", 5), ("model", 6)]),
        (
            MODEL.replace("customers", "a.csv, valid: customers@zz"),
            WITHOUT_FILES,
            [("data.dataset", 5), ("data.valid", 5)],
        ),
        (MODEL.replace("left", "left, join: [a], entity: id, time: t"), WITHOUT_FILES, [("data.join", 5)]),
        (PROGRAM, WITHOUT_FILES, [("files", None)]),
        (PROGRAM + "env: [HOME]\nfiles: [train.py, lib]\n", WITH_FILES, [("env", 10), ("files[1]", 11)]),
        (PROGRAM + "files: [sweep.yaml]\n", WITH_FILES, [("command", 4)]),
        (PROGRAM + "resources: { labels: { room: none } }\n", WITH_FILES, [("resources", 10)]),
    ]:
        write_project(tmp_path, spec)
        status, answer = shell(running, tmp_path, command)
        assert (status, [(one["path"], one["line"]) for one in answer["problems"]]) == (400, expected), answer
    assert stored(running) == before


def test_a_wrong_request_says_what_to_do(running, tmp_path):
    write_project(tmp_path)
    (tmp_path / "link.py").symlink_to("train.py")
    later = PROGRAM.replace("sampler: { kind: grid }", "limit: { trials: 1 }\n  sampler: { kind: tpe }\n  from: [nope]")
    (tmp_path / "later.yaml").write_text(later)
    (tmp_path / "long.yaml").write_text("#" * (2**20 + 1))
    for name, path, size in [("outside.tar", "../a.py", 0), ("huge.tar", "a.bin", 2**29 + 1)]:
        entry = tarfile.TarInfo(path)
        entry.size = size
        (tmp_path / name).write_bytes(entry.tobuf() + bytes(1024))
    before = stored(running)
    post = f'{CURL} --data-binary @- "$FLEET/v1/sweeps?spec=sweep.yaml"'
    for command, expected, part in [
        (WITH_FILES.replace("?spec=sweep.yaml", ""), 400, "?spec=sweep.yaml"),
        (WITH_FILES.replace("spec=sweep", "spec=other"), 400, 'no file "other.yaml"'),
        (WITH_FILES.replace("spec=", "spek="), 400, "unknown field `spek`"),
        (WITH_FILES.replace("train.py", "link.py"), 400, "tar -h"),
        (WITHOUT_FILES.replace("--data-binary", "-d"), 400, "--data-binary"),
        (WITHOUT_FILES.replace("sweep.yaml", "long.yaml"), 413, "at most 1048576 bytes"),
        (f"cat sweep.yaml | {post}", 400, "no tar archive"),
        (f"tar c sweep.yaml train.py | head -c 1024 | {post}", 400, "its end is missing"),
        (f"tar cz sweep.yaml train.py | head -c -4 | {post}", 400, "cannot read the archive"),
        (f"truncate -s 1M w.bin; echo >> w.bin; tar cS --format=pax sweep.yaml w.bin | {post}", 400, "sparse"),
        (WITH_FILES.replace("?", "?request=&"), 400, "request is empty"),
        (WITH_FILES.replace("sweep.yaml", "later.yaml"), 400, "nope"),
        (f"cat outside.tar | {post}", 400, "has .. in it"),
        (f"cat huge.tar | {post}", 413, "more than 512 MiB"),
    ]:
        status, answer = shell(running, tmp_path, command)
        assert (status, part in answer["message"]) == (expected, True), (command, answer)
    create = [BONFIRE, "token", "create", "reader", "--role", "read", "--data", running.data]
    reader = subprocess.run(create, capture_output=True, text=True, check=True).stdout.strip()
    assert shell(running, tmp_path, WITH_FILES, reader)[0] == 403
    assert stored(running) == before


def test_the_edit_that_the_command_refuses_is_refused_over_http(running, tmp_path):
    search = "search: { limit: { trials: 1 }, parameters: { 'model.hidden[0]': { values: [8] } } }\n"
    spec = MODEL.replace("8, 8", "8, 1024") + search + "resources: { memory: 128MiB }\n"
    (tmp_path / "sweep.yaml").write_text(spec)
    name = shell(running, tmp_path, WITHOUT_FILES)[1]["sweep"]
    before = finished(running, name)
    settings = {"search.parameters.model.hidden[0].values": [21200], "search.limit.trials": 2}
    status, answer = shell(
        running, tmp_path, f"{CURL} -d '{json.dumps({'set': settings})}' $FLEET/v1/sweeps/{name}/edit"
    )
    assert (status, [one["path"] for one in answer["problems"]]) == (400, ["model"]), answer
    assert "need 331.9 MiB on each worker, but resources.memory is 128.0 MiB" in answer["message"]
    done = attempt(running, "sweep", "edit", name, *(f"--set={path}={value}" for path, value in settings.items()))
    assert (done.returncode, answer["message"] in done.stderr) == (2, True), done.stderr

    # More epochs would be possible, but not with the edit that comes with them.
    (tmp_path / "sweep.yaml").write_text(spec.replace("[8]", "[21200]").replace("epochs: 1", "epochs: 2"))
    done = attempt(running, "run", str(tmp_path / "sweep.yaml"), "--resume")
    assert (done.returncode, answer["message"] in done.stderr) == (2, True), done.stderr
    assert get(running, f"sweeps/{name}") == before


def test_a_refused_fork_leaves_its_sweep_as_it_was(running, tmp_path):
    spec = MODEL.replace("epochs: 1", "epochs: 2") + "checkpoint: { keep: { last: 2 } }\n"
    (tmp_path / "sweep.yaml").write_text(spec)
    name = shell(running, tmp_path, WITHOUT_FILES)[1]["sweep"]
    before = finished(running, name)
    early = get(running, f"trials/{name}/0")["checkpoints"][0]["checkpoint"]
    for arguments, code, part in [
        ([f"{name}/0"], 2, "nothing left to train"),
        ([early, "--set=data.batch=5"], 2, "data.batch cannot change"),
        ([early, "--set=optimizer.lr=-1"], 2, "optimizer.lr"),
        ([f"{name}/0@999"], 3, "999"),
    ]:
        done = attempt(running, "trial", "fork", *arguments, "--set=train.device=cpu")
        assert (done.returncode, part in done.stderr) == (code, True), done.stderr
        assert get(running, f"sweeps/{name}") == before
    done = attempt(running, "trial", "fork", early, "--set=train.device=cpu")
    assert (done.returncode, "changed train.device from auto to cpu" in done.stderr) == (0, True), done.stderr
    assert [trial["state"] for trial in finished(running, name)["trials"]] == ["completed", "completed"]
