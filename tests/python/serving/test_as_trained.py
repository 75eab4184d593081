"""A registered version is served with the parameters, secrets, image and feature views of its training."""

import json
import os
import re
import subprocess
import urllib.error
import urllib.request
from contextlib import contextmanager

import pytest

from support import needs
from support.fleet import fleet
from support.images import image, save
from support.paths import BONFIRE
from support.waiting import wait_until

TRAIN = """
import bonfire
open("weights", "w").close()
bonfire.log(epoch=1, loss=abs(bonfire.params["scale"] - 10))
bonfire.save("weights", epoch=1)
"""
SERVE = """
import os, bonfire
def predict(row):
    if row["x"] < 0:
        raise ValueError(f"{os.environ.get('MODEL_KEY')} {os.environ.get('OTHER_KEY')} {os.environ.get('UNNAMED')}")
    return eval(row.get("show", "row['x'] * bonfire.params.get('scale', 1)"))
bonfire.serve(lambda rows: [predict(row) for row in rows], columns={"x": "number"})
"""
SECRETS = {"MODEL_KEY": "first-secret", "OTHER_KEY": "second-secret", "UNNAMED": "third-secret"}


@pytest.fixture(scope="module")
def up(tmp_path_factory):
    folder = tmp_path_factory.mktemp("as-trained")
    temporary = tmp_path_factory.mktemp("tmp")
    with pytest.MonkeyPatch.context() as patch:
        for name, value in {**SECRETS, "TMPDIR": str(temporary)}.items():
            patch.setenv(name, value)
        with fleet(folder / "data", "--workers", "1", "--slots", "4") as running:
            patch.undo()
            yield running
    assert not list(temporary.glob("*/params.json")) + list(temporary.glob("*/image"))


def command(up, *arguments, token=None):
    address = up.url.removeprefix("http://")
    return [BONFIRE, *map(str, arguments), "--coordinator", address, "--token", token or up.token]


def attempt(up, *arguments, **variables):
    environment = {**os.environ, **variables}
    return subprocess.run(command(up, *arguments), capture_output=True, text=True, env=environment, timeout=120)


def refusal(up, *arguments, **variables):
    done = attempt(up, *arguments, **variables)
    assert done.returncode != 0, done.stdout
    return done.stderr


def write(path, **keys):
    path.write_text(json.dumps(keys))
    return str(path)


def deploy(up, folder, model, **keys):
    """Apply the deployment with the name of the model, and return the notes."""
    done = attempt(
        up, "apply", write(folder / "d.yaml", kind="deployment", name=model.split("@")[0], model=model, **keys)
    )
    assert done.returncode == 0, done.stderr
    return done.stderr


def ask(up, url, *rows):
    request = urllib.request.Request(f"{url}/v1/predict", json.dumps({"rows": rows}).encode())
    request.add_header("Authorization", f"Bearer {up.token}")
    try:
        with urllib.request.urlopen(request) as response:
            return json.load(response)
    except urllib.error.HTTPError as error:
        return json.load(error)


def value(up, url, **row):
    answer = ask(up, url, {"x": 1, **row})
    return answer.get("error") or answer["predictions"][0]["value"]


@contextmanager
def serving(up, folder, model, token=None):
    """The address of a server, whose output is in server.log."""
    log = folder / "server.log"
    with log.open("w") as file:
        arguments = command(up, "serve", model, "--listen", "127.0.0.1:0", token=token)
        process = subprocess.Popen(arguments, stdout=file, stderr=file)
    try:
        wait_until(lambda: "served at" in log.read_text() or process.poll() is not None, 60)
        assert process.poll() is None, log.read_text()
        yield re.search(r"served at (\S+)", log.read_text())[1]
    finally:
        process.send_signal(2)
        process.wait(60)


def train(up, folder, scales=(5, 10), variables=(), **keys):
    """Run the program, and return the name of its sweep."""
    project = folder / "project"
    project.mkdir(exist_ok=True)
    (project / "train.py").write_text(TRAIN)
    (project / "serve.py").write_text(SERVE)
    search = {
        "objective": {"metric": "loss", "goal": "minimize"},
        "sampler": {"kind": "grid"},
        "parameters": {"scale": {"values": scales}},
    }
    keys = {"command": ["python3", "train.py"], "serve": {"command": ["python3", "serve.py"]}, **keys}
    spec = write(project / "s.yaml", kind="sweep", version=1, name="own", search=search, **keys)
    done = attempt(up, "run", spec, **dict(variables))
    assert done.returncode == 0, done.stderr
    return json.loads(up.run("sweep", "list", "-o", "json"))[-1]["sweep"]


def test_a_program_has_its_parameters_variables_and_secrets(up, tmp_path):
    first = train(up, tmp_path, env=["A=2", "B"], variables={"B": "3"}, train={"seed": 5, "epochs": 7})
    up.run("model", "register", first, "own", "--alias", "production")
    up.run("sweep", "delete", first)
    deploy(up, tmp_path, "own@production", secrets=["OTHER_KEY"])
    url = f"{up.url}/serve/own"
    shown = ["bonfire.params['scale']", "bonfire.seed", "bonfire.epochs()", "int(os.environ['A'] + os.environ['B'])"]
    assert [value(up, url, show=show) for show in shown] == [10, 5, 7, 23]
    assert value(up, url, x=-1) == "ValueError: None *** None"

    up.run("model", "register", train(up, tmp_path, [9], secrets=["MODEL_KEY"]), "own")
    assert "not set in the environment of this server: MODEL_KEY" in refusal(up, "serve", "own@2")
    up.run("deploy", "own@2")
    up.run("rollout", "promote", "own")
    wait_until(lambda: value(up, url) == 9, 60)
    assert value(up, url, show="len(os.environ['MODEL_KEY'])") == len("first-secret")
    assert value(up, url, x=-1) == "ValueError: *** *** None"
    wait_until(
        lambda: json.loads(up.run("deployment", "show", "own", "-o", "json"))["replicas"][0]["version"] == "2", 60
    )
    before = json.loads(up.run("deployment", "show", "own", "-o", "json"))
    assert "MODEL_KEY" in deploy(up, tmp_path, "own@production", secrets=["OTHER_KEY"])
    assert json.loads(up.run("deployment", "show", "own", "-o", "json"))["replicas"] == before["replicas"]
    assert "-secret" not in up.run("trial", "logs", before["replicas"][0]["trial"])
    up.run("deployment", "delete", "own")


def test_a_program_is_served_in_its_image(up, tmp_path):
    needs.apptainer()
    (tmp_path / "project").mkdir()
    save(tmp_path / "project" / "train.tar", *image("41"))
    saves = """: > w; echo '{"epoch": 1, "loss": 1, "checkpoint": "w"}' >> $BONFIRE_METRICS"""
    (tmp_path / "project" / "train.sh").write_text(saves)
    (tmp_path / "project" / "serve.sh").write_text("""
        case "$(cat $BONFIRE_PARAMS) $MODEL_KEY" in *'"scale":9'*first-secret) ;; *) exit 1;; esac
        echo '{"columns": {"x": "number"}}'
        while read -r line; do echo '{"answers": ['$(cat /version)']}'; done
    """)
    keys = {"command": ["sh", "train.sh"], "serve": {"command": ["sh", "serve.sh"]}, "secrets": ["MODEL_KEY"]}
    sweep = train(up, tmp_path, [9], image="train.tar", **keys)
    up.run("model", "register", sweep, "boxed")
    up.run("sweep", "delete", sweep)
    deploy(up, tmp_path, "boxed")
    assert value(up, f"{up.url}/serve/boxed") == 41
    up.run("deployment", "delete", "boxed")
    assert "needs apptainer, podman or docker" in refusal(up, "serve", "boxed", PATH=str(tmp_path), MODEL_KEY="")


def test_a_server_that_may_only_read_follows_versions_not_numbers(up, tmp_path):
    first, second = train(up, tmp_path, [2]), train(up, tmp_path, [3], data={"dataset": rows(tmp_path)})
    up.run("model", "register", second, "read", "--alias", "production")
    created = subprocess.check_output(
        [BONFIRE, "token", "create", "reader", "--role", "read", "--data", up.data], text=True
    )
    with serving(up, tmp_path, "read@production", re.search(r"[0-9a-f]{32,}[.0-9a-f]*", created)[0]) as url:
        assert value(up, url) == 3
        wait_until(lambda: "sends no statistics" in (tmp_path / "server.log").read_text(), 60)
        up.run("model", "delete", "read")
        up.run("model", "register", first, "read", "--alias", "production")
        wait_until(lambda: value(up, url) == 2, 60)
        assert ask(up, url, {"x": 1})["version"] == "1"


def rows(folder):
    (folder / "rows.csv").write_text("x\n" + "".join(f"{n % 50}\n" for n in range(500)))
    return str(folder / "rows.csv")


def test_apply_warns_of_limits_that_cannot_be_passed(up, tmp_path):
    monitor = {"drift": 0.2, "accuracy": 0.9, "notify": {"url": f"{up.url}/healthz"}}
    up.run("model", "register", train(up, tmp_path, [1]), "watched")
    notes = deploy(up, tmp_path, "watched@1", monitor=monitor)
    assert "monitor.drift can never raise an alert: watched@1 has no training data" in notes
    assert "monitor.accuracy can never raise an alert: watched@1 predicts numbers" in notes
    assert "data.dataset" in refusal(up, "model", "monitor", "watched")

    up.run("model", "register", train(up, tmp_path, [1], data={"dataset": rows(tmp_path)}), "watched")
    assert "monitor.drift" not in deploy(up, tmp_path, "watched@2", monitor=monitor)
    assert "error" not in ask(up, f"{up.url}/serve/watched", *[{"x": 900}] * 300)
    wait_until(lambda: "drift" in json.loads(up.run("deployment", "show", "watched", "-o", "json"))["alerts"], 60)
    up.run("deployment", "delete", "watched")


def test_a_feature_view_stays_as_a_version_needs_it(up, tmp_path):
    orders, churn, new = (tmp_path / name for name in ["orders.csv", "churn.csv", "new.csv"])
    orders.write_text("customer,at,amount\n" + "".join(f"{n},{1_700_000_000 + n},{n}\n" for n in range(200)))
    labels = (f"{n},1700009000,{'yes' if n >= 100 else 'no'}\n" for n in range(200))
    churn.write_text("customer,at,label\n" + "".join(labels))
    new.write_text("customer,at\n180,1700009000\n")

    def view(feature):
        sql = f"select customer, at, {feature} as spent from orders"
        return write(tmp_path / "v.yaml", kind="feature_view", name="activity", entity="customer", time="at", sql=sql)

    up.run("dataset", "add", str(orders))
    up.run("apply", view("amount"))
    data = {"dataset": str(churn), "label": "label", "entity": "customer", "time": "at", "join": ["activity"]}
    keys = {"name": "churn", "task": "classification", "model": {"kind": "trees"}, "data": data}
    up.run("run", write(tmp_path / "s.yaml", kind="sweep", version=1, **keys))
    sweep = json.loads(up.run("sweep", "list", "-o", "json"))[-1]["sweep"]
    up.run("model", "register", sweep, "churn")
    with serving(up, tmp_path, "churn@1") as url:
        assert ask(up, url, {"customer": 180})["predictions"][0]["class"] == "yes"
        up.run("apply", view("amount / 100"))
        wait_until(lambda: "activity has changed since churn@1" in ask(up, url, {"customer": 180}).get("error", ""), 60)
        for refused in [
            ("serve", "churn@1"),
            ("predict", "churn@1", new),
            ("predict", sweep, new),
            ("model", "register", sweep, "churn"),
            ("model", "alias", "churn@1", "production"),
            ("deploy", "churn@1"),
            ("apply", write(tmp_path / "d.yaml", kind="deployment", name="churn", model="churn")),
        ]:
            assert "the feature view activity has changed since" in refusal(up, *refused), refused
        up.run("apply", view("amount"))
        assert ask(up, url, {"customer": 180})["predictions"][0]["class"] == "yes"

    deploy(up, tmp_path, "churn", replicas=0)
    assert "churn@1 (deployment churn)" in refusal(up, "apply", view("amount / 100"))
    up.run("deployment", "delete", "churn")
    up.run("model", "alias", "churn@1", "production")
    assert "churn@1 (alias production)" in refusal(up, "apply", view("amount / 100"))
    assert "churn@1" in refusal(up, "feature", "delete", "activity")
    assert "the feature view activity" in refusal(up, "dataset", "delete", "orders")

    # New rows are no change of the view.
    orders.write_text(orders.read_text() + "180,1700001000,3\n")
    up.run("dataset", "add", str(orders))
    up.run("apply", view("amount"))
    assert re.search(r"\bno\b", up.run("predict", "churn@1", str(new)).splitlines()[1])
