"""The families of pretrained networks: transformers judges them after fine-tuning, and their own files are obeyed."""

import io
import json

import numpy as np
import pytest
from PIL import Image

from judges.outside import PyTorch
from model_folder import COMMIT, FEATURES, HEAD, Folder
from support import needs, tiny_networks
from support.network import web_server
from support.tiny_networks import (
    COLOURS,
    CROPPED,
    OF_IMAGES,
    OF_TEXTS,
    OF_TIMM,
    TEXTS,
    picture,
    published_weights,
    write_json,
)


@pytest.fixture
def here(tmp_path):
    return Folder(tmp_path)


@pytest.fixture(scope="module")
def pytorch():
    started = PyTorch(needs.torch_python())
    yield started
    started.close()


def pixels(family):
    """The new pictures as the network reads them. They are not resized."""
    images = np.array([Image.open(io.BytesIO(picture(number))) for number in range(3)])
    if family == "vit":
        return ((images * 0.01 - 0.5) / 0.5).transpose(0, 3, 1, 2)
    images = images[:, 1 : 1 + CROPPED, 1 : 1 + CROPPED] / 255
    return ((images - COLOURS["image_mean"]) / COLOURS["image_std"]).transpose(0, 3, 1, 2)


@pytest.mark.parametrize("family", [family for family in OF_TEXTS + OF_IMAGES if family not in OF_TIMM])
def test_a_tuned_network_loads_in_transformers_and_agrees_with_it(here, pytorch, family):
    rates = ["--set=optimizer.lr=0.05", "--set=optimizer.body_lr=0.003", "--set=optimizer.weight_decay=0"]
    here.run("run", here.spec(family), *rates)
    tuned, published = here.weights(), published_weights(here.path / family)
    # The bias of the keys has no effect on attention.
    unchanged = {name for name in published if tuned[name] == published[name]}
    assert all(".running_" in name or name.endswith(("key.bias", "k_lin.bias")) for name in unchanged), unchanged
    logits = pytorch.outputs(here.path / "model.safetensors", np.array(TEXTS) if family in OF_TEXTS else pixels(family))
    expected = logits - np.log(np.exp(logits).sum(axis=1, keepdims=True))
    assert np.ptp(expected, axis=0).max() > 0.01
    assert np.log(here.probabilities("last", here.write_new(family))) == pytest.approx(expected, abs=1e-4)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("family", "file", "change"),
    [
        ("prompted", "1_Pooling/config.json", {"pooling_mode": "mean"}),
        ("prompted", "config_sentence_transformers.json", {"default_prompt_name": "query"}),
        ("vit", "preprocessor_config.json", {"resample": 3}),
    ],
)
def test_other_preprocessing_has_other_features_and_leaves_stored_models_alone(here, family, file, change):
    run, new = ["run", here.spec(family), *HEAD, "--set=train.epochs=2"], here.write_new(family)
    here.run(*run)
    here.run("model", "register", "last", "first")
    weights, predicted = here.weights(), here.probabilities("first", new)
    write_json(here.path / family, {file: json.loads((here.path / family / file).read_text()) | change})
    here.run(*run)
    assert here.weights()["head.weight"] != weights["head.weight"]
    assert (here.probabilities("first", new) == predicted).all()


@pytest.mark.slow
@pytest.mark.parametrize("family", ["distilbert", "resnet", "vit"])
def test_features_in_bf16_are_stored_apart_and_give_a_similar_model(here, family):
    run, new = ["run", here.spec(family), *HEAD, "--set=train.epochs=2"], here.write_new(family)
    predicted, stored = [], []
    for precision in ["f32", "bf16", "f32"]:
        here.run(*run, f"--set=train.precision={precision}")
        predicted.append(here.probabilities("last", new))
        # A row has its features and a target.
        size = 120 * (len(FEATURES[family][0]) + 1) * 4
        stored.append({file.name for file in here.path.glob("bonfire-data/blobs/*") if file.stat().st_size == size})
    assert stored[0] and len(stored[1]) == 2 * len(stored[0]) and stored[2] == stored[1]
    assert 0 < np.abs(predicted[1] - predicted[0]).max() < 0.02
    assert (predicted[2] == predicted[0]).all()


def test_a_plain_bert_is_stored_as_earlier_versions_read_it(here):
    run = ["run", here.spec("bert"), *HEAD, "--set=train.epochs=1"]
    tiny_networks.write_modules(here.path / "bert", {"pooling_mode_mean_tokens": True})
    here.run(*run)
    assert set(here.json("trial", "show", "last")["spec"]["model"]["network"]) == {"weights", "tokenizer", "bert"}


@pytest.mark.slow
def test_a_note_counts_the_texts_that_are_cut(here):
    # With its prompt and marks, a text has 7, 9, ... or 19 tokens.
    lengths = [5 + 2 * (1 + number % 7) for number in range(120)]
    spec = here.spec("prompted", text={"column": "text", "context": 15})
    count = sum(length > 15 for length in lengths)
    note = f'{count} of 120 texts in "text" are cut after 15 tokens; data.text.context can be up to 40'
    assert note in here.run("validate", spec) and note in here.run("run", spec, *HEAD)
    assert f'{count} texts in "text" were cut after 15 tokens' in here.run("predict", "last", "texts.csv", "out.csv")
    assert " cut " not in here.run("validate", spec, "--set=data.text.context=19")


def test_shards_and_pooling_come_from_the_hub_and_then_from_its_cache(here):
    run, folder = ["run", here.spec("distilbert"), *HEAD, "--set=train.epochs=2"], here.path / "distilbert"
    tiny_networks.write_modules(folder, {"pooling_mode": "cls"})
    here.run(*run)
    expected = here.weights()

    def hub(request):
        file = folder / request.path.split("/", 5)[5]
        if not file.is_file():
            return 404, {"X-Error-Code": "EntryNotFound"}, b""
        return 200, {"X-Repo-Commit": COMMIT, "ETag": f"{abs(hash(file)):040x}"}, file.read_bytes()

    with web_server(hub) as server:
        here.variables["HF_ENDPOINT"] = server.url
        here.run(*run, "--set=model.name=ann/tiny")
    assert here.weights() == expected
    here.variables["HF_HUB_OFFLINE"] = "1"
    assert "does not say" not in here.run(*run, "--set=model.name=ann/tiny")
    assert here.weights() == expected
    next(here.path.glob(".cache/huggingface/hub/*/snapshots/*/modules.json")).unlink()
    assert "does not say whether ann/tiny has modules.json" in here.run(
        "validate", "spec.yaml", "--set=model.name=ann/tiny"
    )


def test_what_cannot_be_obeyed_is_refused_or_named(here):
    validate, folder = ["validate", here.spec("distilbert")], here.path / "distilbert"
    tiny_networks.write_modules(folder, {"pooling_mode_lasttoken": True})
    assert "1_Pooling/config.json sets pooling_mode_lasttoken" in here.refusal(*validate)
    tiny_networks.write_modules(folder, {})
    modules = json.loads((folder / "modules.json").read_text())
    write_json(folder, {"modules.json": [*modules, {"path": "2_Dense", "type": "sentence_transformers.models.Dense"}]})
    assert "are not used: Dense" in here.run(*validate)
    shard = folder / "model-00002-of-00002.safetensors"
    shard.write_bytes(shard.read_bytes()[:-4])
    assert shard.name in here.refusal(*validate)
    shard.unlink()
    assert f"{shard.name}, which is missing" in here.refusal(*validate)
    write_json(folder, {"model.safetensors.index.json": {"weight_map": {"a": "../texts.csv"}}})
    assert "not a file in its folder" in here.refusal(*validate)

    assert "from 3 to 38 tokens" in here.refusal("validate", here.spec("roberta"), "--set=data.text.context=39")
    write_json(here.path / "roberta", {"config.json": {"model_type": "vit"}})
    assert "no preprocessor_config.json" in here.refusal("validate", "spec.yaml")
    here.spec("vit")
    config = json.loads((here.path / "vit/config.json").read_text())
    write_json(here.path / "vit", {"config.json": config | {"hidden_act": "relu"}})
    assert "sets hidden_act" in here.refusal("validate", "spec.yaml")


@pytest.mark.parametrize("setting", [{"truncation_side": "left"}, {"do_lower_case": False}])
def test_a_setting_with_which_transformers_gets_other_tokens_is_refused(here, setting):
    spec = here.spec("bert")
    (here.path / "bert/tokenizer_config.json").write_text(json.dumps(setting))
    assert f"tokenizer_config.json sets {next(iter(setting))}" in here.refusal("validate", spec)
