"""Datasets, their versions and feature views are deleted if nothing uses them."""

import json

import pytest

from deletions import call, files_of, refused, wait_for_blobs
from support.fleet import fleet

VIEW = "kind: feature_view\nname: activity\nentity: customer\ntime: at\nsql: select customer, at, amount from orders\n"
SWEEP = """kind: sweep
version: 1
name: churn
data: { dataset: ./churn.csv, label: churned, entity: customer, time: at, join: [activity] }
task: classification
model: { kind: linear }
train: { epochs: 1 }
"""


@pytest.fixture
def server(tmp_path):
    with fleet(tmp_path / "data", "--workers", "1") as running:
        yield running


def add_orders(server, amount):
    file = server.data.parent / "orders.csv"
    file.write_text("customer,at,amount\n" + "".join(f"{c},1704067200,{c * amount}\n" for c in range(40)))
    return json.loads(server.run("dataset", "add", str(file), "-o", "json"))["version"]


def test_a_version_is_deleted_with_its_files(server):
    old, new = add_orders(server, 1), add_orders(server, 2)
    kept = files_of(server, "orders")
    for wrong in ["ord", "last", "orders@", "orders@xyz"]:
        refused(server, 3, "dataset", "delete", wrong)
    deleted = json.loads(server.run("dataset", "delete", f"orders@{old[:8]}", "-o", "json"))
    assert deleted == {"name": "orders", "versions": [old], "deleted": True}
    wait_for_blobs(server, kept)
    assert call(server, "GET", "/v1/datasets/orders")[1]["versions"] == [new]
    assert call(server, "DELETE", "/v1/datasets/orders")[0] == 200
    assert call(server, "DELETE", "/v1/datasets/orders")[0] == 404
    wait_for_blobs(server, set())
    assert call(server, "GET", "/v1/datasets")[1] == []
    assert add_orders(server, 1) == old
    server.run("dataset", "verify", "orders")


def test_refusals_name_the_users_until_they_are_deleted(server):
    folder = server.data.parent
    add_orders(server, 1)
    labels = "".join(f"{c},1704153600,{'yes' if c % 2 else 'no'}\n" for c in range(40))
    (folder / "churn.csv").write_text("customer,at,churned\n" + labels)
    (folder / "view.yaml").write_text(VIEW)
    (folder / "churn.yaml").write_text(SWEEP)
    server.run("apply", str(folder / "view.yaml"))
    sweep = json.loads(server.run("run", str(folder / "churn.yaml"), "-o", "json"))["sweep"]
    server.run("model", "register", sweep, "risk")

    assert "used by the feature view activity" in refused(server, 1, "dataset", "delete", "orders")
    assert f"used by the sweep {sweep}" in refused(server, 1, "dataset", "delete", "churn.joined")
    refused(server, 3, "feature", "delete", "orders")
    status, refusal = call(server, "DELETE", "/v1/features/activity")
    assert status == 409
    assert refusal["used_by"] == [{"kind": "sweep", "name": sweep}, {"kind": "model", "name": "risk@1"}]
    server.run("sweep", "delete", sweep)
    assert "the registered model risk@1" in refused(server, 1, "feature", "delete", "activity")
    server.run("model", "delete", "risk")

    server.run("feature", "delete", "activity")
    assert call(server, "GET", "/v1/features")[1] == {}
    found = call(server, "POST", "/v1/features", {"views": ["activity"], "entities": [1]})[1]
    assert not found["rows"][0]["activity"]
    for name in ["orders", "churn", "churn.joined"]:
        server.run("dataset", "delete", name)
    assert call(server, "GET", "/v1/datasets")[1] == []
    wait_for_blobs(server, set())  # also the prepared rows
