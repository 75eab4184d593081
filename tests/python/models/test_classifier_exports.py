"""Tuned encoders and ResNets as folders for transformers, which is the judge."""

import json
import os
import subprocess
from pathlib import Path

import pytest

from model_folder import Folder
from support.needs import torch_python
from support.tiny_networks import CLASSES, OF_IMAGES, OF_TEXTS, OF_TIMM, SIDE, picture

pytestmark = pytest.mark.slow

TUNED = ["--set=optimizer.lr=0.02", "--set=train.epochs=1"]


def exported(path, family, *settings):
    path.mkdir()
    here = Folder(path)
    spec = here.spec(family)
    if "--set=task=regression" in settings:
        (path / "texts.csv").write_text(
            "text,label\n" + "".join(f"{'sky ' * n}rose,{500 + 9 * n}\n" for n in range(30))
        )
    here.run("run", spec, *TUNED, *settings)
    here.run("checkpoint", "export", "last", "export", "--format", "transformers")
    return here


def test_transformers_predicts_the_same_with_the_head_and_the_classes(tmp_path):
    cases = {family: (family, []) for family in OF_TEXTS + OF_IMAGES if family not in OF_TIMM}
    cases["head"] = ("bert", ["--set=model.train=head"])
    cases["larger"] = ("vit", [f"--set=data.image.size={SIDE + 16}"])
    expected = {}
    for name, (family, settings) in cases.items():
        here = exported(tmp_path / name, family, *settings)
        rows = here.write_new(family)
        if name == "larger":
            # The libraries round differently when they resize.
            for number in range(3):
                (here.path / f"new/{number}.png").write_bytes(picture(number, SIDE + 16, SIDE + 16))
        probabilities = here.probabilities("last", rows)
        assert probabilities.std(0).max() > 1e-3, name
        expected[name] = [dict(zip(CLASSES, row, strict=True)) for row in probabilities]

    here = exported(tmp_path / "values", "bert", "--set=task=regression")
    values = here.json("predict", "last", here.write_new("bert"))["predictions"]
    expected["values"] = [{"label": row["prediction"]} for row in values]

    command = [torch_python(), "-P", Path(__file__).with_name("judges") / "classifiers.py"]
    variables = os.environ | {"HF_HOME": str(tmp_path / "cache"), "HF_HUB_OFFLINE": "1"}
    done = subprocess.run([*command, *expected], cwd=tmp_path, env=variables, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    for name, rows in json.loads(done.stdout).items():
        assert rows == [pytest.approx(row, rel=1e-4) for row in expected[name]], name


def test_other_models_are_refused_with_their_format(tmp_path):
    here = Folder(tmp_path)
    for family, library, hint in [("resnet", "transformers", "bonfire"), ("bert", "peft", "transformers")]:
        here.run("run", here.spec(family), "--set=train.epochs=1")
        assert f"use --format {hint}" in here.refusal("checkpoint", "export", "last", "export", "--format", library)
    assert not list(tmp_path.glob("*export*"))
