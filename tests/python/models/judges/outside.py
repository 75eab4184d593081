"""The answers of other programs, and of bonfire's server, each as a table like the one that `predict` writes."""

import json
import signal
import subprocess
import urllib.request
from contextlib import contextmanager
from pathlib import Path

import numpy as np
import onnxruntime
import pandas as pd
import tritonclient.grpc
from sklearn import metrics

PAD = 256


def read_predictions(file):
    frame = pd.read_csv(file, dtype={"prediction": str}, keep_default_na=False)
    return frame if len(frame.columns) > 1 else frame.map(float)


def as_table(description, outputs):
    """`outputs` has `value`, or `class` and `probabilities`."""
    if "value" in outputs:
        return pd.DataFrame({"prediction": np.asarray(outputs["value"], dtype=float)})
    columns = [f"probability.{name}" for name in description["output"]["classes"]["names"]]
    frame = pd.DataFrame(np.asarray(outputs["probabilities"], dtype=float), columns=columns)
    frame.insert(0, "prediction", [name.decode() if isinstance(name, bytes) else name for name in outputs["class"]])
    return frame


def classification_figures(labels, predicted, positive, weights=None):
    """scikit-learn's metrics, its figures of each class, and its confusion matrix."""
    names = [column.removeprefix("probability.") for column in predicted.columns[1:]]
    scores, chosen, labels = predicted.iloc[:, 1:].to_numpy(), predicted["prediction"].to_numpy(), labels.to_numpy()
    numbers = [names.index(label) for label in labels]
    # The probabilities have 32 bits, so their sum is not exactly 1. The loss only reads that of the label.
    of_label = scores[np.arange(len(labels)), numbers]
    weighted = {"sample_weight": weights}
    found = {
        "loss": metrics.log_loss(np.ones(len(labels)), of_label, labels=[0, 1], **weighted),
        "accuracy": metrics.accuracy_score(labels, chosen, **weighted),
        "macro_f1": metrics.f1_score(labels, chosen, average="macro", zero_division=0, **weighted),
    }
    ranked = [name for name in ([positive] if positive else names) if 0 < (labels == name).sum() < len(labels)]
    for name, score in [("roc_auc", metrics.roc_auc_score), ("average_precision", metrics.average_precision_score)]:
        if ranked:
            found[name] = np.mean([score(labels == one, scores[:, names.index(one)], **weighted) for one in ranked])
    of_classes = metrics.precision_recall_fscore_support(labels, chosen, labels=names, zero_division=0, **weighted)
    by_class = pd.DataFrame(dict(zip(["precision", "recall", "f1", "rows"], of_classes, strict=True)), index=names)
    if positive:
        found |= by_class.loc[positive, ["precision", "recall", "f1"]].to_dict()
    return found, by_class, metrics.confusion_matrix(labels, chosen, labels=names).tolist()


def regression_figures(labels, predicted, std, weights=None):
    values = predicted["prediction"]
    return {
        "loss": metrics.mean_squared_error(labels / std, values / std, sample_weight=weights),
        "rmse": metrics.root_mean_squared_error(labels, values, sample_weight=weights),
        "mae": metrics.mean_absolute_error(labels, values, sample_weight=weights),
        "r2": metrics.r2_score(labels, values, sample_weight=weights),
    }


def padded(texts, context):
    """The bytes that a transformer reads."""
    return np.array([[*text[:context], *[PAD] * (context - len(text))] for text in texts], dtype=np.int64)


def raw_columns(description, rows):
    """The columns that a model reads, as arrays."""
    arrays = {}
    for encoding in description["preprocessing"]:
        column = rows[encoding["column"]]
        match encoding["kind"]:
            case "standardise" | "number" | "date":
                arrays[column.name] = column.to_numpy(dtype=float)
            case "image":
                arrays[column.name] = np.array(column.tolist(), dtype=np.float32)
            case _:
                arrays[column.name] = column.fillna("").to_numpy(dtype=object)
    return arrays


def in_onnx_runtime(file, description, rows):
    session, inputs = onnxruntime.InferenceSession(file), raw_columns(description, rows)
    if "bytes" in description["input"]:
        inputs["text"] = padded([text.encode() for text in inputs["text"]], description["input"]["bytes"]["context"])
    names = [output.name for output in session.get_outputs()]
    return as_table(description, dict(zip(names, session.run(None, inputs), strict=True)))


def standardised(encoding, values):
    filled = np.where(np.isnan(values), encoding["fill"], values)
    return ((filled - encoding["mean"]) / encoding["std"])[:, None]


def network_input(description, rows):
    """The preprocessing that model.json describes."""
    parts = []
    for encoding, values in zip(description["preprocessing"], raw_columns(description, rows).values(), strict=True):
        match encoding["kind"]:
            case "standardise":
                parts.append(standardised(encoding, values))
            case "date":
                if encoding["per_day"] is None:
                    days = pd.to_datetime(pd.Series(values).astype(int).astype(str), format="%Y%m%d", errors="coerce")
                    values = (days - pd.Timestamp(0)).dt.days.to_numpy(dtype=float)
                parts += [standardised(encoding["number"], values)] if encoding["number"] else []
                dates = pd.to_datetime(values * (86_400 / (encoding["per_day"] or 1)), unit="s")
                parts += [
                    getattr(dates, one["part"].replace("weekday", "day_of_week")).to_numpy()[:, None] == one["values"]
                    for one in encoding["parts"]
                ]
            case "one_hot":
                parts.append(values[:, None] == np.array(encoding["values"], dtype=object))
            case "image":
                return (values * encoding["scale"]).reshape(-1, *description["input"]["image"])
            case "bytes":
                return padded([text.encode() for text in values], description["input"]["bytes"]["context"])
            case "tokens":
                return values
    return np.hstack(parts).astype(float)


class PyTorch:
    """PyTorch in another Python, which runs in_pytorch.py."""

    def __init__(self, python):
        command = [python, Path(__file__).with_name("in_pytorch.py")]
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def outputs(self, file, inputs):
        print(json.dumps({"file": str(file), "inputs": inputs.tolist()}), file=self.process.stdin, flush=True)
        answer = json.loads(self.process.stdout.readline())
        assert "outputs" in answer, answer["error"]
        return np.array(answer["outputs"])

    def predict(self, file, description, rows):
        outputs = self.outputs(file, network_input(description, rows))
        if value := description["output"].get("value"):
            return as_table(description, {"value": outputs[:, 0] * value["std"] + value["mean"]})
        odds = np.exp(outputs - outputs.max(1, keepdims=True))
        classes = np.array(description["output"]["classes"]["names"])[outputs.argmax(1)]
        return as_table(description, {"class": classes, "probabilities": odds / odds.sum(1, keepdims=True)})

    def close(self):
        self.process.communicate(timeout=60)


@contextmanager
def served(case, model):
    """The address at which a model answers, until the end of the block."""
    command = case.command("serve", model, "--listen", "127.0.0.1:0")
    with (case.folder / "serve.log").open("w") as log:
        process = subprocess.Popen(command, cwd=case.folder, stdout=subprocess.PIPE, stderr=log, text=True)
    try:
        line = process.stdout.readline()
        assert "http://" in line, (case.folder / "serve.log").read_text()
        yield line.split("http://")[1].strip()
    finally:
        process.send_signal(signal.SIGINT)
        process.communicate(timeout=60)


def post(address, path, body):
    with urllib.request.urlopen(f"http://{address}{path}", json.dumps(body).encode()) as answer:
        return json.load(answer)


def as_requested(rows):
    rows = rows.drop(columns="label").astype(object)
    return {"rows": rows.where(rows.notna(), None).to_dict("records")}


def over_json(address, description, rows):
    answers = post(address, "/v1/predict", as_requested(rows))["predictions"]
    if "value" in answers[0]:
        return as_table(description, {"value": [answer["value"] for answer in answers]})
    names = description["output"]["classes"]["names"]
    probabilities = [[answer["probabilities"][name] for name in names] for answer in answers]
    return as_table(description, {"class": [answer["class"] for answer in answers], "probabilities": probabilities})


def over_open_inference(address, name, description, rows):
    inputs = []
    for column, values in raw_columns(description, rows).items():
        kind = {"float64": "FP64", "float32": "FP32", "object": "BYTES"}[values.dtype.name]
        inputs.append(tritonclient.grpc.InferInput(column, list(values.shape), kind))
        inputs[-1].set_data_from_numpy(values)
    with tritonclient.grpc.InferenceServerClient(address) as client:
        answer = client.infer(name, inputs)
    return as_table(description, {one.name: answer.as_numpy(one.name) for one in answer.get_response().outputs})
