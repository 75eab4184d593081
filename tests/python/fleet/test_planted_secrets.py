"""Secrets in a project, its data and its shell reach no reader, other account, repository or tracker."""

import json
import os
import sys
import urllib.error
import urllib.request

import pytest

from support.fleet import Fleet
from support.mlflow_servers import gateway, mlflow_server
from support.python_module import VARIABLES
from support.waiting import wait_until

MARK = "MARKED"
SHELL = {"HF_TOKEN": f"hf_{MARK}1", "DATABASE_URL": f"postgres://ann:{MARK}-2@db/shop"}
PRIVATE_KEY = f"-----BEGIN PRIVATE KEY-----\n{MARK}abcd\n-----END PRIVATE KEY-----\n"
CREDENTIALS = {
    ".env": f"DB_PASSWORD={MARK}-4",
    **dict.fromkeys([".env.local", "prod.env", ".envrc", ".streamlit/secrets.toml", ".aws/config"], MARK),
    "cluster.pem": PRIVATE_KEY,
    "shop-4711.json": json.dumps({"private_key": PRIVATE_KEY}),
}
HARMLESS = dict.fromkeys(["secrets.py", "account.csv", "key/a.txt", "tokenizer.json", ".env.example"], "a = 1")
# By the repository's .gitignore, its info/exclude, and the user's own rules.
IGNORED = dict.fromkeys(["a.notes", "b.notes", "c.notes", "d [1].notes"], MARK)

# Shows its secrets wherever a program can.
TRAIN = """
import json, os, urllib.request
secrets = " ".join(os.environ.get(name, "none") for name in ["HF_TOKEN", "DATABASE_URL", "WANDB_API_KEY"])
if os.path.exists(".env"):
    secrets += " " + open(".env").read().split("=")[1]
print("settings:", secrets, "of length", len(os.environ.get("HF_TOKEN", "")))
os.makedirs("out", exist_ok=True)
open("out/settings.txt", "w").write(secrets)
open("out/weights.pt", "w").write("weights")
call = {"run_id": os.environ["MLFLOW_RUN_ID"], "params": [{"key": "login", "value": secrets}]}
url = os.environ["MLFLOW_TRACKING_URI"] + "/api/2.0/mlflow/runs/log-batch"
urllib.request.urlopen(urllib.request.Request(url, json.dumps(call).encode(), {"content-type": "application/json"}))
api = os.environ["MLFLOW_TRACKING_URI"] + "/api/2.0/mlflow"
run = json.load(urllib.request.urlopen(f"{api}/runs/get?run_id={call['run_id']}"))["run"]
folder = run["info"]["artifact_uri"].removeprefix("mlflow-artifacts:").lstrip("/")
large = bytes(33 << 20) if "DATABASE_URL" in os.environ else b"\\0"
for name, content in [("clean", large), ("small", b"\\0" + secrets.encode()), ("large", large + secrets.encode())]:
    try:
        url = f"{api}-artifacts/artifacts/{folder}/{name}.pkl"
        urllib.request.urlopen(urllib.request.Request(url, content, method="PUT"))
    except OSError:
        print("refused", name)
"""
TUNE = """
import os, bonfire
HEADERS = {"authorization": "key " + os.environ["HF_TOKEN"]}
def loss(x):
    print(HEADERS)
    return len(HEADERS["authorization"])
print(bonfire.tune(loss, {"x": [1]}, trials=1, goal="minimize", files=["."], name="tuned").best["value"])
"""


def write(folder, files):
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)


def spec(name, **keys):
    return json.dumps({"kind": "sweep", "version": 1, "name": name, "command": [sys.executable, "train.py"], **keys})


class Team(Fleet):
    """A fleet whose data directory is in Ann's repository, beside her project."""

    def __init__(self, folder):
        super().__init__(folder / "repository/fleet")
        self.folder, self.cwd = folder, folder / "repository/project"
        self.environment = VARIABLES | {"XDG_CONFIG_HOME": str(folder / "config"), "no_proxy": "*"}
        write(self.cwd, CREDENTIALS | HARMLESS | IGNORED | {"train.py": TRAIN})
        self.shell("git init -q ..")
        rules = {"repository/.gitignore": "a.notes", "repository/.git/info/exclude": "b.notes"}
        write(folder, rules | {"config/git/ignore": "c.notes\nd*.notes"})

    def shell(self, script, **variables):
        prefix = f'bonfire() {{ "{self.binary}" "$@"; }}; '
        return self.execute(["sh", "-ec", prefix + script], self.environment | variables)

    def as_ann(self, script):
        return self.shell(script, **SHELL, BONFIRE_COORDINATOR=self.address, BONFIRE_TOKEN_FILE="ann.token")

    def new_token(self, name, role):
        token = self.shell(f"bonfire token create {name} --role {role} --data {self.data}").stdout.split()[0]
        wait_until(lambda: self.get("/v1/sweeps", token)[0] == 200)
        return token

    def get(self, path, token):
        request = urllib.request.Request(self.url + path, headers={"authorization": f"Bearer {token}"})
        try:
            with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request) as response:
                return response.status, response.read()
        except urllib.error.HTTPError as error:
            return error.code, error.read()


@pytest.fixture(scope="module")
def team(tmp_path_factory):
    team = Team(tmp_path_factory.mktemp("team"))
    with mlflow_server(tmp_path_factory.mktemp("mlflow")) as server, gateway(server) as team.tracker:
        try:
            team.start_coordinator("--mlflow", team.tracker.url)
            worker = team.worker_words(team.folder / "worker", team.address, slots=2, shared=[team.folder])
            team.spawn("worker", *worker, environment=team.environment | {"WANDB_API_KEY": f"{MARK}-3"})
            wait_until(lambda: team.json("fleet", "list"), details=team.logs)
            team.ann, team.reader = team.new_token("ann", "user"), team.new_token("guest", "read")
            write(team.cwd, {"ann.token": team.ann, "README.md": f"log in with {team.new_token('bob', 'user')}"})
            assert team.shell(f"bonfire coordinator backup ../monday --data {team.data}").returncode == 0
            os.link(team.cwd / "../monday", team.cwd / "copy-of-monday")
            yield team
        finally:
            for name in list(team.processes):
                team.end(name, kill=True)


def download_all(team, folder):
    """Writes all that the reader's token gets into a folder. Returns the names of the sweeps."""
    sweeps = [row["sweep"] for row in json.loads(team.get("/v1/sweeps", team.reader)[1])]
    script = "bonfire dataset export photos photos; bonfire top -o json > top.json"
    for sweep in sweeps:
        (folder / sweep).mkdir(parents=True)
        paths = [f"/v1/sweeps/{sweep}", f"/v1/sweeps/{sweep}/spec", f"/api/2.0/mlflow/runs/get?run_id={sweep}-0"]
        for number, path in enumerate(paths):
            status, body = team.get(path, team.reader)
            assert status == 200, (path, body)
            (folder / sweep / f"{number}.json").write_bytes(body)
        script += f"""; cd {sweep}
            bonfire trial show {sweep}/0 -o json > trial.json
            bonfire trial logs {sweep}/0 > log
            bonfire sweep export {sweep} trials.csv
            bonfire trial files {sweep}/0 files || true
            bonfire trial artifact get {sweep}/0 . artifacts || true
            cd .."""
    done = team.shell(f"cd {folder}; {script}", BONFIRE_COORDINATOR=team.address, BONFIRE_TOKEN=team.reader)
    assert done.returncode == 0, done.stderr
    return sweeps


def open_files(folder):
    """The files that another account can read."""
    if folder.stat().st_mode & 0o011:
        for path in folder.iterdir():
            if path.is_dir():
                yield from open_files(path)
            elif path.is_file() and path.stat().st_mode & 0o044:
                yield path


def test_no_way_of_submitting_lets_a_secret_out(team):
    write(team.folder / "photos", CREDENTIALS | HARMLESS | {"fleet.token": team.token})
    hook = {"url": f"{team.tracker.url}/hook/{MARK}", "on": ["failed"]}
    variables = {"env": list(SHELL), "secrets": ["WANDB_API_KEY"]}
    first = spec("first", **variables)
    write(
        team.cwd,
        {
            "spec.yaml": spec("spec", **variables, notify=hook, data={"files": str(team.folder / "photos")}),
            "steps.yaml": f"{first}\n---\n{spec('second', **variables, after=['first'])}",
            "http.yaml": spec("http", secrets=["WANDB_API_KEY"]),
            "search.py": TUNE,
        },
    )
    named = team.as_ann("bonfire run spec.yaml")
    assert named.returncode == 0, named.stderr
    for name in [".env.local", "cluster.pem", "ann.token", "README.md", "fleet.token"]:
        assert name in named.stderr
    tar = "tar c --exclude '*.notes' --exclude spec.yaml ."
    curl = f'curl -sSf -H "authorization: Bearer {team.ann}" --data-binary @- "{team.url}/v1/sweeps?spec=http.yaml"'
    (team.cwd / "spec.yaml").unlink()
    for script in ["bonfire run steps.yaml", "bonfire run --name job -- python train.py", f"{tar} | {curl}"]:
        done = team.as_ann(script)
        assert done.returncode == 0, done.stderr
    tuned = team.as_ann("python search.py")
    assert tuned.stdout == f"{len(SHELL['HF_TOKEN']) + 4.0}\n", tuned.stderr
    assert team.as_ann("bonfire run --name here --here --set 'keep=[out/*]' -- python train.py").returncode == 0
    (team.cwd / "out/settings.txt").unlink()

    def is_sent():
        shown = [team.json("sweep", "show", row["sweep"]) for row in team.json("sweep", "list")]
        return all(one["state"] == "completed" and one["mlflow"]["complete"] for one in shown)

    wait_until(is_sent, 120, details=team.logs)
    got = team.folder / "got"
    sweeps = {name.split("-")[0]: got / name for name in download_all(team, got)}

    # The programs have had their secrets and their files, and the search below has had something to search.
    assert sweeps.keys() == {"spec", "first", "second", "job", "http", "tuned", "here"}
    for name in ["spec", "second", "here"]:
        assert f"of length {len(SHELL['HF_TOKEN'])}" in (sweeps[name] / "log").read_text()
        assert (sweeps[name] / "artifacts/out/weights.pt").exists()
        assert "login" in (sweeps[name] / "2.json").read_text()
        assert [path.name for path in (sweeps[name] / "artifacts").glob("*.pkl")] == ["clean.pkl"]
    for folder in [got / "photos", *(sweeps[name] / "files" for name in sweeps if name != "here")]:
        assert all((folder / name).exists() for name in HARMLESS), folder
        assert not (folder / "copy-of-monday").exists()
    assert "login" in json.dumps(team.tracker.requests)

    marks = [text.encode() for text in [MARK, team.token, team.ann, (team.cwd / "README.md").read_text()[-64:]]]
    added = team.shell("cd ..; git ls-files -z --others --exclude-standard").stdout.split("\0")[:-1]
    files = [
        *(path for path in got.rglob("*") if path.is_file()),
        *open_files(team.data),
        *open_files(team.folder / "worker"),
        *(team.cwd.parent / name for name in added if not name.startswith("project/")),
        *team.folder.glob("*.log"),
    ]
    assert [path for path in files if any(mark in path.read_bytes() for mark in marks)] == []
    assert not any(mark in json.dumps(team.tracker.requests).encode() for mark in marks)
    assert "monday" not in added


@pytest.mark.parametrize(
    "script, cause",
    [
        ('bonfire run -- python train.py --token="$HF_TOKEN"', "secrets: [HF_TOKEN]"),
        ('bonfire run -- python train.py "$DATABASE_URL"', "secrets: [DATABASE_URL]"),
        ("bonfire run --set env.API_KEY=MARKED -- true", "secrets: [API_KEY]"),
        ("bonfire run -- env WANDB_API_KEY=MARKED456 true", "has a password or a token"),
        ("bonfire run -- true --password MARKED456", "has a password or a token"),
        ("echo postgres://bob:MARKED456@db/a > key.py; bonfire run -- true", "key.py has a password in an address"),
        ('echo "$HF_TOKEN" > key.py; bonfire run -- true', "key.py has the value of HF_TOKEN"),
        ("bonfire run --set 'files=[., ann.token]' -- true", "ann.token holds a token"),
        ("bonfire run --set 'files=[copy-of-monday]' -- true", "copy-of-monday holds a token"),
        ("bonfire dataset add --as-files ann.token", "holds a token"),
        ("bonfire trial artifact add last/0 ann.token", "ann.token holds a token"),
    ],
)
def test_a_secret_that_cannot_be_kept_back_is_refused(team, script, cause):
    before = team.json("sweep", "list")
    done = team.as_ann(script)
    (team.cwd / "key.py").unlink(missing_ok=True)
    assert done.returncode == 2 and cause in done.stderr and MARK not in done.stderr, done.stderr
    assert len(team.json("sweep", "list")) == len(before)


@pytest.mark.parametrize(
    "value, cause",
    [
        ("open('.env').read().split('=')[1]", "has the value of OPENAI_API_KEY"),
        ("open('../project/ann.token').read()", "has a token of a fleet"),
    ],
)
def test_a_function_with_a_secret_from_a_file_is_refused(team, value, cause):
    script = f"import bonfire\nKEY = {value}\ndef loss(x): return len(KEY)\n"
    script += "bonfire.tune(loss, {'x': [1]}, trials=1, goal='minimize')"
    write(team.cwd / "../function", {".env": f"OPENAI_API_KEY=sk-{MARK}456", "search.py": script})
    before = team.json("sweep", "list")
    done = team.as_ann(f"cd ../function; BONFIRE_TOKEN_FILE=../project/ann.token {sys.executable} search.py")
    assert done.returncode != 0 and cause in done.stderr and MARK not in done.stderr, done.stderr
    assert len(team.json("sweep", "list")) == len(before)


SAVES_ITS_KEY = """
import os, pathlib, tempfile, bonfire
rank, key = os.environ.get("RANK", "0"), os.environ["HF_TOKEN"].encode()
pathlib.Path(f"large-{rank}.log").write_bytes(bytes(17 << 20) + key)
with tempfile.TemporaryDirectory() as folder:
    pathlib.Path(folder, f"weights-{rank}.pt").write_text("weights")
    pathlib.Path(folder, f"arguments-{rank}.bin").write_bytes(key)
    bonfire.save(folder, epoch=1, shard="RANK" in os.environ)
"""


@pytest.mark.parametrize("workers", [1, 2])
def test_a_checkpoint_with_a_secret_stays_on_the_worker_until_it_is_deleted_by_force(team, workers):
    name, got = f"saves-{workers}", team.folder / f"saved-{workers}"
    keys = {"env": ["HF_TOKEN"], "resources": {"workers": workers}}
    write(team.cwd / f"../{name}", {"train.py": SAVES_ITS_KEY, "job.json": spec(name, **keys)})
    done = team.as_ann(f"bonfire run ../{name}/job.json")
    assert done.returncode == 0, done.stderr
    sweep = team.json("sweep", "show", "last")["sweep"]
    assert team.json("checkpoint", "list", f"{sweep}/0") == []

    team.run("trial", "artifact", "get", f"{sweep}/0", ".", got)
    assert [path.read_text() for path in got.rglob("*.*")] == ["weights"] * workers
    kept = list((team.folder / "worker").rglob("arguments-*.bin"))
    assert {path.name for path in kept} == {f"arguments-{rank}.bin" for rank in range(workers)}

    refused = team.as_ann(f"bonfire sweep delete {sweep}")
    assert refused.returncode != 0 and "only a worker has" in refused.stderr, refused.stderr
    assert all(path.exists() for path in kept)
    assert team.as_ann(f"bonfire sweep delete {sweep} --force").returncode == 0
    wait_until(lambda: not any(path.exists() for path in kept))


def test_a_file_that_git_tracks_is_sent_whatever_its_patterns_say(team):
    project = team.folder / "tracked"
    tracked = ["config.json", "data/__init__.py", "data/large.py", ".env"]
    write(project, dict.fromkeys([*tracked, "other.json", "data/rows.csv"], "a"))
    write(project, {".gitignore": "*.json\ndata/\n.env", ".bonfireignore": "large.py"})
    token = team.cwd / "ann.token"
    script = f"cd {project}; git init -q; git add -f {' '.join(tracked)}; bonfire run --token-file {token} -- true"
    done = team.as_ann(script)
    assert done.returncode == 0, done.stderr
    team.run("trial", "files", "last/0", team.folder / "sent")
    sent = {str(path.relative_to(team.folder / "sent")) for path in (team.folder / "sent").rglob("*.*")}
    assert sent == {"config.json", "data/__init__.py", ".gitignore", ".bonfireignore"}


def test_a_named_file_is_sent_and_a_repository_may_name_its_own_rules(team):
    (team.folder / "config/git/ignore").unlink()
    write(team.folder, {"rules": "c.notes\nd*.notes"})
    rules = f"git config core.excludesFile {team.folder / 'rules'}"
    done = team.as_ann(f"{rules}; bonfire run --set 'files=[., .env, cluster.pem, .aws]' -- true")
    assert done.returncode == 0, done.stderr
    team.run("trial", "files", "last/0", team.folder / "named")
    sent = {str(path.relative_to(team.folder / "named")) for path in (team.folder / "named").rglob("*")}
    assert sent & {*CREDENTIALS, *IGNORED} == {".env", "cluster.pem", ".aws/config"}
