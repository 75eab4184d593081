"""A client that is generated from the .proto by gRPC's own tools, and knows nothing else of bonfire."""

import json
import os
import subprocess
import urllib.request

import pytest

from support import scalars
from support.fleet import fleet
from support.paths import ROOT

EXAMPLE = ROOT / "examples/grpc"
# A key without an effect gets a warning.
SPEC = "kind: sweep\nversion: 1\nname: a\nmodel: { kind: noop, x: 0.5 }\nnotify: { on: [ended] }\n"
MODEL = """kind: sweep
version: 1
name: digits
data: { dataset: digits, label: label }
task: classification
model: { kind: mlp, hidden: [4] }
train: { epochs: 1 }
search:
  objective: { metric: valid.loss }
  limit: { trials: 1 }
  parameters: { optimizer.lr: { values: [0.1, 0.2] } }
"""
EXTERNAL = """kind: sweep
version: 1
name: asked
trials: external
search:
  objective: { metric: loss, goal: minimize }
  limit: { trials: 20 }
  parameters: { x: { min: 0.0, max: 1.0 } }
"""
PRELUDE = """
import json, os, sys, grpc, bonfire_pb2 as pb, bonfire_pb2_grpc
class Token(grpc.UnaryUnaryClientInterceptor, grpc.UnaryStreamClientInterceptor, grpc.StreamStreamClientInterceptor):
    def intercept_unary_unary(self, call, details, request):
        token = open(os.environ["BONFIRE_TOKEN_FILE"]).read().strip()
        return call(details._replace(metadata=[("authorization", f"Bearer {token}")]), request)
    intercept_unary_stream = intercept_stream_stream = intercept_unary_unary
channel = grpc.intercept_channel(grpc.insecure_channel(os.environ["BONFIRE_COORDINATOR"]), Token())
control = bonfire_pb2_grpc.ControlStub(channel)
"""


class Client:
    def __init__(self, running):
        self.fleet = running
        self.python = scalars.python("tests/support/grpc_client")
        outputs = [f"--python_out={running.folder}", f"--grpc_python_out={running.folder}"]
        generate = ["-m", "grpc_tools.protoc", f"-I{ROOT}/proto/proto", *outputs, "bonfire.proto"]
        subprocess.run([self.python, *generate], check=True)

    def run(self, *words, token=None):
        variables = {
            "PYTHONPATH": str(self.fleet.folder),
            "BONFIRE_COORDINATOR": self.fleet.address,
            "BONFIRE_TOKEN_FILE": str(token or self.fleet.data / "token"),
        }
        return subprocess.run([self.python, *words], env=os.environ | variables, capture_output=True, text=True)

    def evaluate(self, code, *arguments, token=None):
        """Runs statements that set `result`."""
        done = self.run("-c", f"{PRELUDE}{code}\nprint(json.dumps(result))", *arguments, token=token)
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout)


@pytest.fixture(scope="module")
def client(tmp_path_factory):
    with fleet(tmp_path_factory.mktemp("grpc") / "data", "--workers", "1") as running:
        yield Client(running)


def test_the_example_finds_the_minimum_and_shows_the_line_of_a_mistake(client, tmp_path):
    done = client.run(EXAMPLE / "submit.py", EXAMPLE / "sweep.yaml")
    assert done.returncode == 0, done.stderr
    best = json.loads(done.stdout)
    assert (best["parameters"], best["value"]) == ({"x": 2}, 0)

    (tmp_path / "wrong.yaml").write_text(SPEC + "retyr: { attempts: 2 }\n")
    done = client.run(EXAMPLE / "submit.py", tmp_path / "wrong.yaml")
    assert done.returncode == 1 and done.stderr.startswith("INVALID_ARGUMENT: "), done.stderr
    assert "retyr" in done.stderr and "6:1" in done.stderr


def test_a_call_gets_the_warnings_of_http(client):
    headers = {"Authorization": f"Bearer {client.fleet.token}"}
    with urllib.request.urlopen(
        urllib.request.Request(f"{client.fleet.url}/v1/sweeps", SPEC.encode(), headers)
    ) as http:
        expected = json.load(http)
    code = """
reply = control.Submit(pb.SubmitRequest(spec_json=sys.argv[1], name="mine", fixed_name=True))
result = [reply.name, list(reply.warnings), list(reply.notes)]"""
    assert expected["warnings"]
    assert client.evaluate(code, SPEC) == ["mine", expected["warnings"], expected["notes"]]


def test_only_a_call_with_the_same_number_is_a_repeat(client):
    code = """
def submit(spec, number):
    return control.Submit(pb.SubmitRequest(spec_json=spec, request=number)).name
written = [submit(sys.argv[1], number) for number in [0, 0, 7, 7]]
stored = control.Get(pb.GetRequest(path=f"/v1/sweeps/{written[0]}/spec")).json.decode()
completed = [submit(stored, number) for number in [0, 0, 8, 8]]

parent = submit(sys.argv[2], 0)
for document in control.Watch(pb.GetRequest(path=f"/v1/sweeps/{parent}/summary")):
    if json.loads(document.json)["state"] != "running":
        break
forks = [control.Fork(pb.ForkRequest(trial=f"{parent}/0", request=number, epochs=2)).name for number in [0, 0, 9, 9]]
result = [written, completed, forks]"""
    client.fleet.run("dataset", "add", ROOT / "configs/data/digits.csv")
    for names in client.evaluate(code, SPEC, MODEL):
        assert len(set(names)) == 3 and names[2] == names[3], names


def test_a_number_repeats_only_the_same_request_of_the_same_user(client, tmp_path):
    created = [client.fleet.binary, "token", "create", "ann", "--role", "user", "--data", client.fleet.data]
    (tmp_path / "token").write_text(client.fleet.execute(created).stdout.split()[0])
    client.fleet.run("dataset", "add", ROOT / "configs/data/digits.csv")
    setup = """
result = [control.Submit(pb.SubmitRequest(spec_json=spec)).name for spec in sys.argv[1:]]
for document in control.Watch(pb.GetRequest(path=f"/v1/sweeps/{result[0]}/summary")):
    if json.loads(document.json)["state"] != "running":
        break"""
    sweeps = client.evaluate(setup, MODEL.replace("trials: 1", "trials: 2"), EXTERNAL)

    code = """
parent, external = sys.argv[1:]
stored = control.Get(pb.GetRequest(path=f"/v1/sweeps/{external}/spec")).json.decode()
result = [
    *(control.Submit(pb.SubmitRequest(spec_json=stored, name=name, request=5)).name for name in "ab"),
    *(control.Fork(pb.ForkRequest(trial=f"{parent}/{n}", epochs=2, request=5)).name for n in [0, 1]),
    *(json.loads(control.Ask(pb.AskRequest(sweep=external, request=n)).json)["trial"] for n in [5, 0, 0]),
]"""
    first, repeated = (client.evaluate(code, *sweeps) for _ in range(2))
    assert first[:5] == repeated[:5]
    others = client.evaluate(code, *sweeps, token=tmp_path / "token")
    new = first + repeated[5:] + others
    assert all(new) and len(set(new)) == len(new), new

    asks = [client.fleet.json("trial", "ask", sweeps[1], "--request", "0")["trial"] for _ in range(2)]
    assert asks[0] and asks[0] == asks[1]


def test_reflection_describes_the_calls_to_a_reader(client, tmp_path):
    created = [client.fleet.binary, "token", "create", "reader", "--role", "read", "--data", client.fleet.data]
    (tmp_path / "token").write_text(client.fleet.execute(created).stdout.split()[0])
    code = """
from google.protobuf.descriptor_pool import DescriptorPool
from grpc_reflection.v1alpha.proto_reflection_descriptor_database import ProtoReflectionDescriptorDatabase
database = ProtoReflectionDescriptorDatabase(channel)
pool = DescriptorPool(database)
result = {name: list(pool.FindServiceByName(name).methods_by_name) for name in database.get_services()}"""
    services = client.evaluate(code, token=tmp_path / "token")
    assert {"Submit", "Watch"} <= set(services["bonfire.v1.Control"])
    assert "Check" in services["grpc.health.v1.Health"]


def test_the_health_check_needs_no_token(client):
    code = """
plain = grpc.insecure_channel(os.environ["BONFIRE_COORDINATOR"])
result = list(plain.unary_unary("/grpc.health.v1.Health/Check")(b""))"""
    assert client.evaluate(code) == [8, 1]  # the first field is SERVING


def test_only_this_release_submits_and_only_the_previous_one_connects_too(client):
    code = """
major, minor, _ = control.Hello(pb.HelloRequest()).version.split(".")
name = control.Submit(pb.SubmitRequest(spec_json=sys.argv[1])).name
stored = control.Get(pb.GetRequest(path=f"/v1/sweeps/{name}/spec")).json.decode()

def submit(version):
    control.Submit(pb.SubmitRequest(spec_json=stored, origin=pb.Origin(version=version)))

def greet(version):
    hello = pb.Hello(info=pb.WorkerInfo(worker=1, name="w", version=version), status=pb.WorkerStatus(leaving=True))
    next(bonfire_pb2_grpc.WorkerStub(channel).Session(iter([pb.FromWorker(hello=hello)])))

def remedy(call, age):
    try:
        call(f"{major}.{int(minor) + age}.9")
    except grpc.RpcError as error:
        return " ".join(error.details().split(": ")[1].split()[:3])

result = [[remedy(call, age) for age in [-2, -1, 0, 1]] for call in [submit, greet]]"""
    assert client.evaluate(code, SPEC) == [
        ["upgrade the command", "upgrade the command", None, "upgrade the coordinators"],
        ["upgrade the worker", None, None, "upgrade the coordinators"],
    ]
