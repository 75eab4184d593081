"""MLflow's own client logs to a coordinator and finds everything again."""

import json
import math
import os
from pathlib import Path

import pytest

os.environ["MLFLOW_DISABLE_TELEMETRY"] = "true"
os.environ["MLFLOW_HTTP_REQUEST_MAX_RETRIES"] = "1"

import mlflow
from mlflow import MlflowClient
from mlflow.entities import Dataset, DatasetInput, InputTag, LoggedModelInput, Metric
from mlflow.exceptions import MlflowException

from support.fleet import fleet

# What MLflow's server 3.18 answered for the runs below: filter, order, and names or the code of an error.
SEARCHES = json.loads(Path(__file__).with_name("mlflow_searches.json").read_text())
RUNS = [
    ("alpha", {"lr": "0.1", "net": "cnn", "a b": "x"}, {"loss": 0.3, "acc": 0.9, "val/loss": 0.4}, {"team": "red"}),
    ("beta", {"lr": "0.2", "net": "mlp"}, {"loss": 0.2, "acc": 0.8}, {"team": "red", "note": "it's"}),
    ("gamma", {"lr": "0.2", "net": "CNN"}, {"loss": 0.1}, {"team": "blue"}),
    ("delta", {"net": "c_n"}, {"loss": math.nan, "acc": 0.0}, {}),
    ("Epsilon", {"lr": "1e-3", "net": "50%"}, {"loss": math.inf}, {"team": "RED"}),
    ("zeta", {}, {"loss": -1.5, "val loss": 2}, {"team": ""}),
    ("eta", {"lr": ""}, {}, {"team.lead": "ann"}),
]


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with fleet(tmp_path_factory.mktemp("mlflow") / "data", "--workers", "1") as running:
        os.environ["MLFLOW_TRACKING_TOKEN"] = running.token
        mlflow.set_tracking_uri(running.url)
        yield running


@pytest.fixture(scope="module")
def experiment(server):
    client = MlflowClient()
    experiment = client.create_experiment("searches")
    for number, (name, params, metrics, tags) in enumerate(RUNS):
        run = client.create_run(experiment, start_time=1000 + number, run_name=name, tags=tags).info.run_id
        for key, value in params.items():
            client.log_param(run, key, value)
        client.log_batch(run, [Metric(key, value, 5000, 1) for key, value in metrics.items()])
        client.set_terminated(run, "FAILED" if name == "delta" else "FINISHED", end_time=2000 + number)
    return experiment


def test_searches_find_what_mlflows_server_finds(experiment):
    client = MlflowClient()
    for text, order, expected in SEARCHES:
        try:
            found = [run.info.run_name for run in client.search_runs([experiment], text, order_by=order)]
        except MlflowException as error:
            found = error.error_code
        assert found == expected, (text, order)


def test_a_script_logs_and_reads(server, tmp_path):
    mlflow.set_experiment("script")
    (tmp_path / "plot.txt").write_text("a plot")
    with mlflow.start_run(run_name="first") as run:
        mlflow.log_params({"lr": 0.1})
        for step, loss in enumerate([0.9, 0.5]):
            mlflow.log_metric("loss", loss, step=step)
        mlflow.log_artifact(str(tmp_path / "plot.txt"), "plots")
        MlflowClient().log_inputs(run.info.run_id, models=[LoggedModelInput("m-1")])
    found = mlflow.get_run(run.info.run_id)
    assert (found.info.status, found.data.params, found.data.metrics) == ("FINISHED", {"lr": "0.1"}, {"loss": 0.5})
    assert [model.model_id for model in found.inputs.model_inputs] == ["m-1"]
    assert mlflow.artifacts.load_text(f"{run.info.artifact_uri}/plots/plot.txt") == "a plot"


def test_models_are_registered(server):
    client = MlflowClient()
    client.create_registered_model("digits")
    client.create_model_version("digits", "mlflow-artifacts:/1/a", None)
    client.set_registered_model_alias("digits", "production", "1")
    assert client.get_model_version_by_alias("digits", "production").version == "1"
    assert [model.name for model in client.search_registered_models("name LIKE 'dig%'")] == ["digits"]


def test_logged_models_have_metrics_and_are_found_by_them(server):
    experiment = mlflow.set_experiment("logged").experiment_id
    client, models = MlflowClient(), {}
    with mlflow.start_run() as run:
        for name, train, test in [("weak", 0.99, 0.6), ("strong", 0.95, 0.9)]:
            models[name] = client.create_logged_model(experiment, name, run.info.run_id, tags={"a/b c": "1"}).model_id
            for step, (dataset, value) in enumerate([("train", train), ("test", test)]):
                where = {"model_id": models[name], "dataset_name": dataset, "dataset_digest": "1"}
                client.log_batch(run.info.run_id, [Metric("top/acc", value, 1, step, **where)])
        mlflow.log_metric("size", 3, model_id=models["weak"])

    def names(**arguments):
        return [model.name for model in client.search_logged_models([experiment], **arguments)]

    metrics = client.get_logged_model(models["strong"]).metrics
    assert [(one.value, one.dataset_name, one.run_id) for one in metrics] == [
        (0.95, "train", run.info.run_id),
        (0.9, "test", run.info.run_id),
    ]
    assert names(filter_string="metrics.size = 3") == ["weak"]
    assert names(filter_string="metrics.`top/acc` > 0.7") == ["strong"]
    assert names(filter_string="metrics.`top/acc` > 0.97", datasets=[{"dataset_name": "train"}]) == ["weak"]
    order = {"field_name": "metrics.top/acc", "ascending": False}
    assert names(order_by=[order]) == ["strong", "weak"]
    assert names(order_by=[{**order, "dataset_name": "train"}]) == ["weak", "strong"]
    client.delete_logged_model_tag(models["weak"], "a/b c")
    assert "a/b c" not in client.get_logged_model(models["weak"]).tags
    client.delete_logged_model(models["weak"])
    assert names() == ["strong"]


def test_a_dataset_keeps_both_of_its_contexts(server):
    client = MlflowClient()
    experiment = client.create_experiment("contexts")
    run = client.create_run(experiment).info.run_id
    for context in ["training", "evaluation", "training"]:
        tags = [InputTag("mlflow.data.context", context)]
        client.log_inputs(run, [DatasetInput(Dataset("customers", "ab12", "local", "{}"), tags)])
    assert len(client.get_run(run).inputs.dataset_inputs) == 2
    for context, expected in [("training", 1), ("evaluation", 1), ("test", 0)]:
        assert len(client.search_runs([experiment], f"datasets.context = '{context}'")) == expected


def test_models_are_logged_as_in_mlflow_2(server):
    client = MlflowClient()
    run = client.create_run("0").info.run_id
    for path in ["first", "second"]:
        model = mlflow.models.Model(artifact_path=path, run_id=run, flavors={"sklearn": {"code": None, "config": {}}})
        client._record_logged_model(run, model)
    history = json.loads(client.get_run(run).data.tags["mlflow.log-model.history"])
    assert [one["artifact_path"] for one in history] == ["first", "second"]
    assert history[0]["flavors"] == {"sklearn": {"code": None}}


def test_a_long_filter_is_refused_at_once(server):
    with pytest.raises(MlflowException, match="1100 conditions; at most 500") as refused:
        MlflowClient().search_runs(["0"], " and ".join(["params.a = 'x'"] * 1100))
    assert refused.value.error_code == "INVALID_PARAMETER_VALUE"


def test_deleted_runs_can_be_restored_until_gc_removes_them(server):
    client = MlflowClient()
    run = client.create_run("0").info.run_id
    client.log_text(run, "12345", "note.txt")
    client.delete_run(run)
    assert "would remove 1 run" in server.run("gc", "--dry-run")
    assert json.loads(server.run("gc", "--older-than", "1h", "-o", "json"))["runs"] == []
    client.restore_run(run)
    assert [file.path for file in client.list_artifacts(run)] == ["note.txt"]
    client.delete_run(run)
    removed = json.loads(server.run("gc", "-o", "json"))
    assert (removed["runs"], removed["bytes"]) == ([run], 5)
    with pytest.raises(MlflowException, match="there is no run"):
        client.restore_run(run)
