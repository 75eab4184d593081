"""Built-in networks get the weights that the released version gives them, so that its checkpoints continue exactly."""

import json
import subprocess

import numpy as np
import pytest

from support.paths import BONFIRE, RELEASED, ROOT
from support.tiny_networks import read_weights

pytestmark = pytest.mark.released

# The sizes fill no tile of the products, and each network has sums of more than 256 terms.
IMAGES = {"dataset": "images.jsonl", "label": "label", "image": {"column": "image", "shape": [3, 13, 15]}, "batch": 27}
TEXT = {"dataset": "text.txt", "text": {"column": "text", "context": 275}, "batch": 3}
CASES = {
    "mlp": ("classification", IMAGES, {"hidden": [401, 50]}),
    "cnn": ("classification", IMAGES, {"channels": [27, 32, 45], "dropout": 0.1}),
    "transformer": ("language_model", TEXT, {"layers": 1, "heads": 2, "width": 42, "dropout": 0.1}),
}


@pytest.mark.parametrize("train", [{"precision": "f32"}, {"precision": "bf16"}, {"virtual_shards": 3}], ids=str)
@pytest.mark.parametrize("kind", CASES)
def test_a_network_gets_the_released_weights(tmp_path, kind, train):
    pixels = np.random.default_rng(0).random((100, 3 * 13 * 15)).round(2)
    rows = (json.dumps({"label": number % 3, "image": image.tolist()}) for number, image in enumerate(pixels))
    (tmp_path / "images.jsonl").write_text("\n".join(rows))
    (tmp_path / "text.txt").write_text((ROOT / "configs/data/moby_dick.txt").read_text()[:6000])
    task, data, model = CASES[kind]
    spec = {"kind": "sweep", "version": 1, "name": "a", "task": task, "data": data, "model": {"kind": kind, **model}}
    # In f32, the blocks of a cnn add their gradients in another order. Unlike Adam, SGD does not magnify that.
    has_same_bits = kind != "cnn" or train.get("precision") == "bf16"
    if not has_same_bits:
        spec["optimizer"] = {"kind": "sgd"}
    (tmp_path / "a.yaml").write_text(json.dumps({**spec, "train": {"epochs": 2, **train}}))

    def weights(binary, name):
        for words in ["run", "a.yaml", "--quiet"], ["checkpoint", "export", "last/0", f"{name}.safetensors"]:
            subprocess.run([binary, *words, "--data", name], cwd=tmp_path, check=True)
        return read_weights(tmp_path / f"{name}.safetensors")

    found, expected = weights(BONFIRE, "today"), weights(RELEASED, "released")
    if not has_same_bits:
        expected = {name: (shape, pytest.approx(values, abs=1e-5)) for name, (shape, values) in expected.items()}
    assert found == expected
