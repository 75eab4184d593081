"""Tables with texts, images, numbers and categories, and tiny random networks."""

import base64
import json
import shutil

import numpy as np
import pandas as pd
import pytest
import tritonclient.http
from sklearn.linear_model import LinearRegression
from sklearn.metrics import root_mean_squared_error

from model_folder import FEATURES, Folder, post
from support.deployed import Served
from support.fleet import fleet
from support.tiny_networks import CLASSES, TEXTS, picture, write_bert, write_resnet
from support.variants import in_soak
from support.waiting import wait_until

EMBED = {"title": {"name": "bert", "context": 24}, "body": {"name": "bert", "context": 24}, "photo": {"name": "resnet"}}
MODELS = {"linear": {}, "mlp": {"hidden": [16]}, "trees": {"depth": 2, "learning_rate": 0.3}}


def table(count, seed):
    """The price is a sum over all columns but `noise`. Each text and image is one of FEATURES, or missing."""
    rng = np.random.default_rng(seed)
    title, body, photo = rng.integers(4, size=(3, count))
    size, shop = rng.normal(size=count).round(3), rng.integers(2, size=count)
    texts, files = np.array([*TEXTS, ""]), np.array(["0.png", "1.png", "2.png", ""])
    columns = {"title": texts[title], "size": size, "photo": files[photo], "shop": np.array(["a", "b"])[shop]}
    price = 2 * title - 3 * body + 4 * photo + size + shop + rng.normal(size=count) / 10
    return pd.DataFrame(columns | {"body": texts[body], "noise": rng.normal(size=count).round(3), "price": price})


def inputs(rows):
    """With the features that transformers and timm compute."""
    texts = dict(zip(TEXTS, FEATURES["bert"], strict=True))
    images = {f"{number}.png": features for number, features in enumerate(FEATURES["resnet"])}
    parts = [rows[["size", "noise"]], rows[["shop"]] == "a"]
    for column, known in [("title", texts), ("body", texts), ("photo", images)]:
        parts.append([[*known[cell], 0] if cell else [0] * 12 + [1] for cell in rows[column]])
    return np.hstack(parts).astype(float)


class Shop(Folder):
    def __init__(self, path):
        super().__init__(path)
        write_bert(path / "bert")
        write_resnet(path / "resnet")
        for number in range(3):
            (path / f"{number}.png").write_bytes(picture(number))
        self.rows, self.new = table(300, 0), table(40, 1)
        self.rows.to_csv(path / "rows.csv", index=False)
        self.new.to_csv(path / "new.csv", index=False)

    def write(self, kind="linear", **data):
        spec = {"kind": "sweep", "version": 1, "name": "shop", "task": "regression", "train": {"epochs": 60}}
        spec["data"] = {"dataset": "./rows.csv", "label": "price", "embed": EMBED, **data}
        spec["model"] = {"kind": kind, **MODELS.get(kind, {})}
        if kind != "trees":
            spec |= {"optimizer": {"lr": 0.05, "weight_decay": 0}, "schedule": {"kind": "cosine"}}
        (self.path / "spec.yaml").write_text(json.dumps(spec))
        return "spec.yaml"

    def predict(self, model, file="new.csv"):
        return np.array([row["prediction"] for row in self.json("predict", model, file)["predictions"]])

    def requested(self):
        image = lambda name: base64.b64encode((self.path / name).read_bytes()).decode() if name else None  # noqa: E731
        return [row | {"photo": image(row["photo"])} for row in self.new.to_dict("records")]

    def copies(self, network):
        weights = (self.path / network / "model.safetensors").read_bytes()
        files = [file for file in (self.path / "bonfire-data").rglob("*") if len(file.name) == 64]
        return [file for file in files if file.is_file() and file.read_bytes() == weights]


@pytest.fixture
def here(tmp_path):
    return Shop(tmp_path)


@pytest.mark.slow
def test_a_linear_model_is_that_of_scikit_learn(here):
    here.run(
        "run", here.write(split={"by": "none"}, batch=300), "--set=train.epochs=600", "--set=checkpoint.every=never"
    )
    expected = LinearRegression().fit(inputs(here.rows), here.rows["price"]).predict(inputs(here.new))
    assert here.predict("last") == pytest.approx(expected, abs=0.02)
    here.run("checkpoint", "export", "last", "model.safetensors")
    title = json.loads((here.path / "model.json").read_text())["preprocessing"][0]
    features = inputs(here.rows[here.rows["title"] != ""])[:, 3:15]
    assert title["centre"] == pytest.approx(features.mean(axis=0), abs=1e-4)
    assert title["scale"] == pytest.approx(features.var(axis=0).sum() ** -0.5, rel=1e-3)


@pytest.mark.slow
@pytest.mark.parametrize("kind", in_soak(MODELS, similar=["linear"]))
def test_all_commands_take_the_original_columns(here, kind):
    said = here.run("run", here.write(kind, valid="./new.csv"))
    assert 'the image "photo" is empty' in said and "data.embed.body.context can be up to 40" in said
    assert "unknown to the model" not in said
    predicted = here.predict("best")
    error = root_mean_squared_error(here.new["price"], predicted)
    assert error < 1
    evaluated = here.json("evaluate", "best", "new.csv", "--html", "report.html")
    assert evaluated["metrics"]["rmse"] == pytest.approx(error, rel=1e-4)
    long = {column: (here.new[column] == max(TEXTS, key=len)).sum() for column in ["body", "title"]}
    assert evaluated["notes"] == [
        f'{count} texts in "{column}" were cut after 24 tokens, as in training' for column, count in long.items()
    ]

    # The first has the stored features of these rows, the second computes them.
    stored, computed = here.json("explain", "best"), here.json("explain", "best", "new.csv")
    for explained in [stored, computed]:
        assert explained["value"] == pytest.approx(error, rel=1e-3)
        assert [row["column"] for row in explained["columns"]] == ["photo", "body", "title", "size", "shop", "noise"]
    here.rows[:50].to_csv(here.path / "seen.csv", index=False)
    assert "was trained on 50 of these 50 rows" in here.run("evaluate", "best", "seen.csv")

    here.run("checkpoint", "export", "last", "model.safetensors", "--best")
    for form in ["onnx", "pytorch"]:
        assert "data.embed" in here.refusal("checkpoint", "export", "last", "other.bin", "--format", form)
    assert not list(here.path.glob("other*"))
    for folder in ["bonfire-data", "bert", "resnet"]:
        shutil.rmtree(here.path / folder)
    with here.served("model.safetensors") as address:
        rows = here.requested()
        assert [row["value"] for row in post(address, {"rows": rows})["predictions"]] == pytest.approx(
            predicted, abs=1e-3
        )
        assert post(address, {"rows": rows[:1]})["predictions"][0]["value"] == pytest.approx(predicted[0], abs=1e-3)
        for photo in ["0.png", base64.b64encode(b"no image").decode()]:
            status, text = post(address, {"rows": [rows[0], rows[0] | {"photo": photo}]})
            assert status == 400 and "row 2, column photo" in text
        tensors = []
        for name, values in pd.DataFrame(rows).drop(columns="price").fillna("").items():
            is_number = name in ["size", "noise"]
            tensors.append(tritonclient.http.InferInput(name, [len(rows)], "FP64" if is_number else "BYTES"))
            tensors[-1].set_data_from_numpy(values.to_numpy(float if is_number else object))
        answer = tritonclient.http.InferenceServerClient(address).infer("m", tensors)
        assert answer.as_numpy("value") == pytest.approx(predicted, abs=1e-3)


def test_features_are_computed_only_once(here):
    here.run("run", here.write(split={"folds": 3}), "--set=train.epochs=2")
    assert here.copies("bert")
    for file in here.copies("bert") + here.copies("resnet"):
        file.unlink()
    # Other training rows, which cannot get other features now.
    here.run("trial", "refit", "last")
    assert [sweep["state"] for sweep in here.json("sweep", "list")] == ["completed"] * 2


def test_a_sweep_and_a_registered_model_keep_their_networks(here):
    with fleet(here.path / "bonfire-data"):
        here.run("run", here.write(), "--set=train.epochs=2")
        for network in ["bert", "resnet"]:
            (here.path / network).rename(here.path / f"{network}.moved")
        here.run("run", "spec.yaml", "--set=train.epochs=4", "--resume")
        assert len(here.json("sweep", "list")) == 1
        expected = here.predict("best")
        here.run("model", "register", "best", "prices")
        here.run("sweep", "delete", "last")
        assert here.predict("prices") == pytest.approx(expected)
        here.run("model", "card", "prices", "card.md")
        card = (here.path / "card.md").read_text()
        assert "Network of photo" in card and "12 features of the first 24 tokens" in card


@pytest.mark.slow
def test_empty_cells_that_training_never_had_get_a_note(here):
    filled = here.rows[(here.rows["title"] != "") & (here.rows["photo"] != "")]
    filled.to_csv(here.path / "rows.csv", index=False)
    here.run("run", here.write(split={"by": "none"}), "--set=train.epochs=150", "--set=checkpoint.every=never")
    here.new.assign(title=" ", photo="").to_csv(here.path / "empty.csv", index=False)
    here.new.assign(title="None", photo="").to_json(here.path / "none.jsonl", orient="records", lines=True)
    assert (here.predict("best", "none.jsonl") == here.predict("best", "empty.csv")).all()
    found = here.json("predict", "best", "empty.csv")
    assert [note.split(":")[0] for note in found["notes"][:2]] == ['column "title"', 'column "photo"']
    assert "missing in 40 of 40 rows" in found["notes"][0]
    # They count as average ones.
    known, average = inputs(filled), inputs(here.new)
    for column in [slice(3, 16), slice(29, 42)]:
        average[:, column] = known[:, column].mean(axis=0)
    expected = LinearRegression().fit(known, filled["price"]).predict(average)
    assert here.predict("best", "empty.csv") == pytest.approx(expected, abs=0.1)
    here.new.assign(photo="gone.png").to_csv(here.path / "gone.csv", index=False)
    assert "gone.png" in here.refusal("predict", "best", "gone.csv")
    assert "other columns beside the images" in here.refusal("predict", "best", "0.png")


def test_data_missing_decides_about_rows_without_an_image(here):
    assert "data.missing" in here.refusal("validate", here.write(missing="error"))
    here.run("run", here.write(missing="drop", split={"by": "none"}), "--set=train.epochs=1")
    here.run("checkpoint", "export", "last", "model.safetensors")
    description = json.loads((here.path / "model.json").read_text())
    kept = here.rows[here.rows["photo"] != ""]
    assert description["output"]["value"]["mean"] == pytest.approx(kept["price"].mean())
    # New texts are no drift.
    assert [column["name"] for column in description["statistics"]] == ["size", "shop", "noise", "price"]


def test_settings_that_cannot_work_are_refused(here):
    for data, expected in [
        ({"embed": {"titel": {"name": "bert"}}}, 'did you mean "title"'),
        ({"embed": {"title": {"name": "resnet"}}}, "has texts, but resnet reads images"),
        ({"embed": {"photo": {"name": "bert"}}}, "has images, but bert reads texts"),
        ({"embed": {"size": {"name": "bert"}}}, "has numbers"),
        ({"embed": {"price": {"name": "bert"}}}, "is the label"),
        ({"embed": {"title": {"name": "./none"}}}, "data.embed.title.name"),
        ({"embed": {"title": {"name": "bert", "context": 41}}}, "data.embed.title.context"),
        ({"embed": {"title": {"name": "bert", "size": 32}}}, "size is for images"),
        ({"drop": ["title"]}, "also in data.drop"),
        ({"kind": "cnn"}, "linear, mlp and trees"),
    ]:
        assert expected in here.refusal("validate", here.write(**data)), data


@pytest.mark.slow
def test_init_proposes_networks_for_texts_and_images(here):
    rng = np.random.default_rng(0)
    sentence = lambda words: " ".join(rng.choice(["the", "sky", "leaf", "rose", "is"], words))  # noqa: E731
    rows = here.rows.drop(columns="price").assign(back=[f"{number % 3}.png" for number in range(300)])
    rows = rows.assign(title=[sentence(7) for _ in range(300)], body=[sentence(20) for _ in range(300)])
    rows.assign(label=CLASSES * 100).to_csv(here.path / "things.csv", index=False)
    assert "not used" not in here.run("init", "things.csv")
    text = (here.path / "things.yaml").read_text()
    text = text.replace("sentence-transformers/all-MiniLM-L6-v2", "bert").replace("timm/resnet18.a1_in1k", "resnet")
    (here.path / "things.yaml").write_text(text)
    here.run("run", "things.yaml", "--set=search.limit.trials=3", "--set=train.epochs=25")
    assert set(here.json("trial", "show", "last")["spec"]["data"]["embed"]) == {"title", "body", "photo", "back"}
    assert here.json("explain", "best")["columns"][0]["column"] == "back"
    assert here.json("evaluate", "best", "things.csv")["metrics"]["accuracy"] == 1


def test_a_retraining_keeps_the_networks(tmp_path):
    def rows(count, first, wanted):
        """The label says whether the text has the wanted colour."""
        texts = [(day, CLASSES[day % 3]) for day in range(first, first + count)]
        return [
            {"day": d, "x": d * 0.618 % 1, "text": f"the {c}", "label": "yes" if c == wanted else "no"}
            for d, c in texts
        ]

    folder = tmp_path / "test_colours"
    embed = {"text": {"name": str(write_bert(folder / "bert"))}}
    with fleet(tmp_path / "data", "--workers", "1") as server:
        old = rows(90, 0, "red")
        served = Served(server, folder, old, data={"embed": embed}, model={"kind": "mlp"})
        shutil.rmtree(folder / "bert")
        server.run("sweep", "delete", "last")
        served.add(rows(300, 90, "blue"))
        record = served.retrain()
        assert record["comparison"]["new"] == 1 and record["comparison"]["served"] < 0.5
        wait_until(lambda: served.columns(2) == ["x", "text"], 180)
