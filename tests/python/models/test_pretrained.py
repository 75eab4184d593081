"""Photographs and texts with tiny random networks. tests/soak/pretrained has the real ones, and their libraries."""

import base64
import csv
import hashlib
import json
import re

import numpy as np
import pyarrow
import pyarrow.parquet
import pytest
import tritonclient.grpc
import tritonclient.http

from model_folder import COMMIT, FEATURES, HEAD, Folder, post
from support import tiny_networks
from support.fleet import fleet
from support.network import web_server
from support.tiny_networks import (
    CLASSES,
    OF_IMAGES,
    OF_TEXTS,
    OF_TIMM,
    picture,
    published_weights,
    read_weights,
    write_bert,
    write_task,
)
from support.variants import in_soak


@pytest.fixture
def here(tmp_path):
    return Folder(tmp_path)


@pytest.mark.slow
@pytest.mark.parametrize("family", OF_TEXTS + OF_IMAGES)
def test_a_head_reads_the_features_of_the_libraries(here, family):
    here.run("run", here.spec(family), *HEAD)
    # Of a random network, one token or the maximum says less about a text than the mean.
    assert here.json("trial", "show", "last")["value"] > (0.7 if family in ["xlm-roberta", "prompted"] else 0.9)
    weights, new = here.weights(), here.write_new(family)
    head = "fc" if family in OF_TIMM else "head"
    (shape, matrix), (_, bias) = weights.pop(f"{head}.weight"), weights.pop(f"{head}.bias")
    assert weights == published_weights(here.path / family)
    logits = np.array(FEATURES[family]) @ np.reshape(matrix, shape).T + bias
    expected = logits - np.log(np.exp(logits).sum(axis=1, keepdims=True))
    assert np.log(here.probabilities("model.safetensors", new)) == pytest.approx(expected, abs=1e-4)


@pytest.mark.parametrize("family", ["resnet", "bert"])
def test_the_body_learns_at_its_own_rate(here, family):
    here.spec(family)
    published = read_weights(here.path / family / "model.safetensors")

    def changes(*settings):
        sgd = ["--set=optimizer.kind=sgd", "--set=optimizer.lr=0.001", "--set=optimizer.weight_decay=0"]
        here.run("run", "spec.yaml", *sgd, *settings)
        found = here.weights()
        assert all(found[name][0] == shape for name, (shape, _) in published.items())
        return {name: np.abs(np.subtract(found[name][1], values)).max() for name, (_, values) in published.items()}

    default, faster = changes(), changes("--set=optimizer.body_lr=0.001")
    assert max(faster.values()) / max(default.values()) == pytest.approx(10, rel=0.1)
    unchanged = {name for name, change in faster.items() if change == 0 and "key.bias" not in name}
    assert unchanged == {name for name in published if ".running_" in name}


@pytest.mark.slow
@pytest.mark.parametrize("family", in_soak(["resnet", "bert", "dinov2"], similar=["dinov2"]))
def test_a_kill_and_a_second_worker_change_no_bit(here, family):
    augment = {} if family == "bert" else {"augment": {"flip": True, "crop": 0.6}}
    run = ["run", here.spec(family, **augment), "--set=train.epochs=3", "--set=train.virtual_shards=2"]
    run += ["--set=checkpoint.every=5 steps", "--set=model.dropout=0.1"]
    # In the second epoch, two steps after a checkpoint.
    here.kill_at(17, run, lambda: "@" in here.attempt("checkpoint", "list", "last").stdout)
    here.run(*run, "--resume")
    trial = here.json("trial", "show", "last")
    assert trial["exact"] and trial["attempt_history"][-1]["from_step"] > 0
    resumed = here.weights()
    (here.path / "bonfire-data").rename(here.path / "first")
    with fleet(here.path / "bonfire-data", "--workers", "2"):
        here.run(*run, "--set=resources.workers=2")
        assert "2 workers train it" in here.run("trial", "logs", "last")
        assert here.weights() == resumed
        if augment:
            here.run(*run, "--set=data.augment.flip=false")
            assert here.weights() != resumed


def test_size_and_augmentation_can_be_searched(here):
    parameters = {"data.image.size": {"values": [16, 24]}, "data.augment.crop": {"values": [0.5, 1.0]}}
    spec = write_task(here.path, "resnet") | {"search": {"sampler": {"kind": "grid"}, "parameters": parameters}}
    (here.path / "spec.yaml").write_text(json.dumps(spec))
    here.run("run", "spec.yaml")
    new = here.write_new("resnet")
    assert len({here.probabilities(f"last/{number}", new).tobytes() for number in range(4)}) == 4


def test_features_are_computed_only_once(here):
    here.run("run", here.spec("resnet"), *HEAD)
    weights = (here.path / "resnet/model.safetensors").read_bytes()
    files = (here.path / "bonfire-data").rglob("*")
    copies = [file for file in files if file.is_file() and file.read_bytes() == weights]
    assert copies
    for file in copies:
        file.unlink()
    # A new sweep with other training rows.
    here.run("trial", "refit", "last")
    assert [sweep["state"] for sweep in here.json("sweep", "list")] == ["completed"] * 2


@pytest.mark.slow
def test_a_kill_loses_only_one_piece_of_the_features(here):
    piece, run = 4096, ["run", here.spec("bert", batch=512), *HEAD, "--set=train.epochs=1"]
    tiny_networks.write_texts(here.path / "texts.csv", 6 * piece)
    data = here.path / "bonfire-data"
    # The second piece is uploaded after the first one was reported. A row has 12 features and a target.
    here.kill_at(
        2,
        run,
        lambda: sum(file.stat().st_size == piece * 13 * 4 for file in data.glob("blobs/" + "[0-9a-f]" * 64)) >= 2,
    )
    with fleet(data):
        here.run(*run, "--resume")
        resumed = here.weights()
    stored = re.search(r"; (\d+) of \d+ rows are stored already", (here.path / "bonfire-data.log").read_text())
    assert piece <= int(stored[1]) < 6 * piece
    data.rename(here.path / "first")
    here.run(*run)
    assert here.weights() == resumed


def test_a_folder_is_initialised_served_and_evaluated(here):
    here.spec("resnet")
    (here.path / "pictures/red/cut.png").write_bytes(picture(2)[:200])
    (here.path / "pictures/red/<b>.jpg").write_text("no image")
    here.run("init", "pictures/")
    said = here.run("run", "pictures.yaml", "--set=model.name=resnet", "--set=search.limit.trials=2")
    assert "red/cut.png" in said and "red/<b>.jpg: not a JPEG, PNG or WebP image" in said
    assert here.json("dataset", "show", "pictures")["rows"] == 120

    new = here.write_new("resnet")
    expected = here.probabilities("best", new)
    assert expected.argmax(axis=1).tolist() == [0, 1, 2]
    assert "green" in here.run("predict", "best", "new/1.png")
    here.run("predict", "best", "new/", "out.csv")
    with (here.path / "out.csv").open() as file:
        rows = [(row["file"], row["prediction"]) for row in csv.DictReader(file)]
    assert rows == [(f"{number}.png", name) for number, name in enumerate(CLASSES)]

    with here.served("best") as address:
        as_body = post(address, picture(1))
        assert as_body["predictions"][0]["class"] == "green"
        as_text = post(address, {"rows": [{"image": base64.b64encode(picture(1)).decode()}]})
        assert as_text["predictions"] == as_body["predictions"]
        for library in [tritonclient.http, tritonclient.grpc]:
            images = library.InferInput("image", [3], "BYTES")
            images.set_data_from_numpy(np.array([picture(number) for number in range(3)], dtype=object))
            found = library.InferenceServerClient(address).infer("m", [images])
            assert found.as_numpy("probabilities") == pytest.approx(expected, abs=1e-5)
        for body in [picture(1)[:200], b"GIF89a", {"rows": [{"image": "new/1.png"}]}]:
            status, text = post(address, body)
            assert status == 400 and "image" in text

    (here.path / "pictures/blue/<i>wrong.png").write_bytes(picture(1))
    here.run("evaluate", "best", "pictures", "--html", "report.html")
    page = (here.path / "report.html").read_text()
    assert 'src="data:image/' in page and "&lt;i&gt;wrong.png" in page and "<i>wrong" not in page


@pytest.mark.slow
def test_file_names_and_parquet_give_the_model_of_the_folder(here):
    here.run("run", here.spec("resnet"), *HEAD)
    expected = here.weights()
    files = sorted((here.path / "pictures").glob("*/*.png"), key=str)
    (here.path / "tables").mkdir()
    lines = [f"../{file.relative_to(here.path)},{file.parent.name}\n" for file in files]
    (here.path / "tables/names.csv").write_text("".join(["image,label\n", *lines, "gone.png,red\n"]))
    columns = {"image": [{"bytes": file.read_bytes(), "path": file.name} for file in files]}
    columns["label"] = [CLASSES.index(file.parent.name) for file in files]
    features = {"image": {"_type": "Image"}, "label": {"names": CLASSES, "_type": "ClassLabel"}}
    table = pyarrow.table(columns, metadata={"huggingface": json.dumps({"info": {"features": features}})})
    pyarrow.parquet.write_table(table, here.path / "tables/hub.parquet")
    for name in ["names.csv", "hub.parquet"]:
        said = here.run("run", here.spec("resnet", dataset=f"./tables/{name}"), *HEAD)
        assert ("gone.png" in said) == (name == "names.csv")
        assert here.weights() == expected
        here.run("init", f"tables/{name}")
        assert "kind: pretrained" in (here.path / name).with_suffix(".yaml").read_text()


def test_other_models_read_image_files_too(here):
    spec = write_task(here.path, "resnet") | {"model": {"kind": "cnn"}, "train": {"epochs": 3}}
    spec["data"]["image"]["size"] = 12
    (here.path / "spec.yaml").write_text(json.dumps(spec))
    here.run("run", "spec.yaml")
    assert here.probabilities("last", here.write_new("resnet")).argmax(axis=1).tolist() == [0, 1, 2]


@pytest.mark.slow
def test_the_hub_is_asked_once_and_only_by_the_command(here):
    here.spec("bert")
    files = {file.name: file.read_bytes() for file in (here.path / "bert").iterdir()}
    files["README.md"] = b"---\nlicense: cc0-1.0\n---\n"
    weights = {"sent": files["model.safetensors"][:-1] + b"?"}

    def hub(request):
        *_, revision, name = request.path.split("/")
        if request.headers["Authorization"] != "Bearer secret" or not request.path.startswith("/ann/tiny/resolve/"):
            return 401, {}, b""
        assert revision == COMMIT or name == "config.json"
        if name not in files:
            return 404, {"X-Error-Code": "EntryNotFound"}, b""
        if name != "model.safetensors":
            return 200, {"X-Repo-Commit": COMMIT} if request.command == "HEAD" else {}, files[name]
        return 302, {"Location": f"{store.url}/a", "X-Linked-ETag": hashlib.sha256(files[name]).hexdigest()}, b""

    run = ["run", "spec.yaml", "--set=model.name=ann/tiny", *HEAD]
    with web_server(lambda _: weights["sent"]) as store, web_server(hub) as server:
        here.variables |= {"HF_ENDPOINT": server.url, "HF_HOME": str(here.path / "home")}
        assert "set HF_TOKEN" in here.refusal(*run)
        here.variables["HF_TOKEN"] = "secret"
        assert "does not have the digest that the hub states" in here.attempt(*run).stderr
        weights["sent"] = files["model.safetensors"]
        here.run(*run)
        here.run(*run)
        assert [request.headers["Authorization"] for request in store.requests] == [None, None]
    assert (here.path / f"home/hub/models--ann--tiny/snapshots/{COMMIT}/model.safetensors").is_file()
    here.variables["HF_HUB_OFFLINE"] = "1"
    here.run(*run)
    assert here.json("trial", "show", "last")["spec"]["model"]["name"] == f"ann/tiny@{COMMIT}"

    # The fleet has all that a model needs, also after its sweep is gone.
    (here.path / "home").rename(here.path / "away")
    here.run("model", "register", "last", "tiny")
    for sweep in here.json("sweep", "list"):
        here.run("sweep", "delete", sweep["sweep"])
    with here.served("tiny") as address:
        assert post(address, {"rows": [{"text": "rose red the red is red"}]})["predictions"][0]["class"] == "red"
    here.run("model", "card", "tiny", "card.md")
    card = (here.path / "card.md").read_text()
    assert "cc0-1.0" in card and f"{server.url}/ann/tiny/tree/{COMMIT}" in card


def test_validate_estimates_the_memory_on_a_gpu_and_refuses_nothing(here):
    spec = here.spec("bert", text={"column": "text", "context": 512})
    large = write_bert(here.path / "large", full_size=True)
    validate = ["validate", spec, f"--set=model.name={large}", "--set=data.batch=64"]
    assert "of memory" not in here.run(*validate)
    validate += ["--set=resources.gpu=1", "--set=resources.gpu_memory=40GiB"]
    printed = here.run(*validate)
    assert "GiB of memory on each GPU if a text fills data.text.context" in printed
    assert "but resources.gpu_memory is 40.0 GiB; raise train.virtual_shards" in printed
    assert "warning" not in here.run(*validate, "--set=train.virtual_shards=4")


def test_what_cannot_work_is_refused_before_it_starts(here):
    run = ["run", here.spec("resnet")]
    tiny_networks.write_bert(here.path / "bert")
    assert "data.text" in here.refusal(*run, "--set=model.name=bert")
    assert "model.train: all" in here.refusal(*run, *HEAD, "--set=data.augment.flip=true")
    config, weights = here.path / "resnet/config.json", here.path / "resnet/model.safetensors"
    config.write_text(config.read_text().replace("[2, 1, 1, 1]", "[2, 2, 1, 1]"))
    assert "layer2.1.conv1.weight" in here.refusal(*run)
    weights.write_bytes(weights.read_bytes()[:-4])
    assert "model.safetensors" in here.refusal(*run)
    weights.rename(weights.with_name("pytorch_model.bin"))
    assert "never reads pickles" in here.refusal(*run)
    config.write_text('{"model_type": "mpnet"}')
    assert "examples/transformers" in here.refusal(*run)
    assert here.json("sweep", "list") == []
