"""Published networks and real image files, compared with timm, transformers, Pillow and scikit-learn."""

import json
import os
import re
import shlex
import signal
import subprocess
import time
from pathlib import Path

import numpy as np
import pytest
import skimage.data
import timm
import tiny_networks
import torch
from PIL import Image, ImageOps
from sklearn.linear_model import LogisticRegression
from transformers import AutoModel, AutoTokenizer

import samples
from peers import image_features, read_images, text_features

BONFIRE = Path(os.environ["BONFIRE_BIN"])
ROOT = Path(__file__).parents[2]
PAGE = (ROOT / "docs/pretrained.md").read_text()
RESNET, MINILM = "timm/resnet18.a1_in1k", "sentence-transformers/all-MiniLM-L6-v2"
# The shorter side to which timm resizes images for its ResNets. Images of this size are only cropped.
UNRESIZED = 235


@pytest.fixture(autouse=True)
def in_a_folder_without_gradients(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", f"{BONFIRE.parent}:{os.environ['PATH']}")
    with torch.no_grad():
        yield


def bonfire(*arguments):
    return subprocess.run([BONFIRE, *arguments], check=True, stdout=subprocess.PIPE, text=True).stdout


def run(spec, *settings):
    Path("spec.yaml").write_text(json.dumps(spec))
    bonfire("run", "spec.yaml", *(f"--set={setting}" for setting in settings))


def predict(model, rows):
    return json.loads(bonfire("predict", model, rows, "-o", "json"))["predictions"]


def log_probabilities(model, rows):
    found = predict(model, rows)
    return np.log([[value for name, value in row.items() if name.startswith("probability.")] for row in found])


def block(language, beginning):
    """A block of code in the documentation."""
    (found,) = [code for code in re.findall(f"```{language}\n(.*?)```", PAGE, re.DOTALL) if code.startswith(beginning)]
    return found


def test_the_features_that_ci_expects_are_those_of_the_libraries(tmp_path):
    files = [tmp_path / f"{number}.png" for number in range(3)]
    for number, file in enumerate(files):
        file.write_bytes(tiny_networks.picture(number))
    found = {}
    for family in ["resnet", "bottleneck"]:
        folder = tiny_networks.write_resnet(tmp_path / family, family == "bottleneck")
        found[family] = image_features(timm.create_model(f"local-dir:{folder}", pretrained=True).eval(), files)
    folder = tiny_networks.write_bert(tmp_path / "bert")
    model, tokenizer = AutoModel.from_pretrained(folder), AutoTokenizer.from_pretrained(folder)
    found["bert"] = text_features(model, tokenizer, tiny_networks.TEXTS, 24)
    golden = ROOT / "tests/python/tiny_features.json"
    if os.environ.get("UPDATE_GOLDEN"):
        golden.write_text(json.dumps({name: rows.double().round(decimals=6).tolist() for name, rows in found.items()}))
    for family, expected in json.loads(golden.read_text()).items():
        assert found[family].numpy() == pytest.approx(np.array(expected), abs=1e-5)


@pytest.mark.parametrize("name", [RESNET, "timm/resnet50.a1_in1k"])
def test_a_tuned_resnet_loads_in_timm_and_agrees_with_it(tmp_path, name):
    samples.write_crops(tmp_path / "photos", 30, seed=1)
    spec = {"kind": "sweep", "version": 1, "name": "photos", "task": "classification", "train": {"epochs": 1}}
    spec["data"] = {"dataset": "./photos", "label": "label", "image": {"column": "image"}, "batch": 8}
    run(spec | {"model": {"kind": "pretrained", "name": name, "train": "all"}})
    bonfire("checkpoint", "export", "last", "model.safetensors")
    exec(block("python", "import timm").replace(RESNET, name), names := {})
    model = names["model"]
    assert not torch.equal(model.conv1.weight, timm.create_model(f"hf-hub:{name}", pretrained=True).conv1.weight)

    photograph = Image.fromarray(skimage.data.astronaut())
    for folder, sizes, tolerance in [
        ("same", [(UNRESIZED, UNRESIZED), (400, UNRESIZED), (UNRESIZED, 301)], 1e-4),
        ("resized", [(100, 80), (512, 512), (1500, 2000)], 0.01),
    ]:
        Path(folder).mkdir()
        files = [Path(f"{folder}/{number}.png") for number in range(3)]
        for file, size in zip(files, sizes, strict=True):
            photograph.resize(size).save(file)
        expected = model(read_images(model, files)).log_softmax(1).numpy()
        difference = np.abs(log_probabilities("last", folder) - expected).max()
        print(f"{name}, {folder}: the outputs differ by {difference:.1e}, and span {np.ptp(expected):.2f}")
        assert difference < tolerance and np.ptp(expected) > 0.1


@pytest.mark.parametrize("name", [MINILM, "google-bert/bert-base-uncased"])
def test_a_tuned_bert_loads_in_transformers_and_agrees_with_it(name):
    samples.write_texts(Path("texts.csv"), samples.fortunes()[:60])
    spec = {"kind": "sweep", "version": 1, "name": "texts", "task": "classification", "train": {"epochs": 1}}
    spec["data"] = {"dataset": "./texts.csv", "label": "label", "text": {"column": "text", "context": 128}, "batch": 8}
    run(spec | {"model": {"kind": "pretrained", "name": name, "train": "all"}}, "optimizer.lr=0.003")
    bonfire("checkpoint", "export", "last", "model.safetensors")
    exec(block("python", "from safetensors").replace(MINILM, name), names := {})
    body, head = names["body"], names["head"]
    published = AutoModel.from_pretrained(name)
    assert not torch.equal(body.embeddings.LayerNorm.weight, published.embeddings.LayerNorm.weight)

    texts = ["Ça va? 東京 🙂 don't\tSHOUT [SEP] x", "word " * 300, *(text for text, _ in samples.fortunes()[60:70])]
    samples.write_texts(Path("new.csv"), [(text, "law") for text in texts])
    expected = head(text_features(body, AutoTokenizer.from_pretrained(name), texts)).log_softmax(1).numpy()
    difference = np.abs(log_probabilities("last", "new.csv") - expected).max()
    print(f"{name}: the outputs differ by {difference:.1e}, and span {np.ptp(expected):.2f}")
    assert difference < 1e-4 and np.ptp(expected) > 0.1


def test_each_kind_of_file_is_seen_as_pillow_shows_it(tmp_path):
    run(tiny_networks.write_task(tmp_path, "resnet"), "model.train=head", "optimizer.lr=0.01")
    photograph = Image.fromarray(skimage.data.astronaut()).resize((48, 32))
    grey, transparent = photograph.convert("L"), photograph.convert("RGBA")
    transparent.putalpha(grey.rotate(180))
    whole = {"subsampling": 0}  # decoders of JPEG differ most in how they fill in colours
    kinds = {f"{mode}.png": (photograph.convert(mode), {}) for mode in ["1", "L", "P", "RGB"]}
    kinds |= {f"{mode}.jpg": (photograph.convert(mode), whole) for mode in ["L", "RGB", "CMYK"]}
    kinds |= {"alpha.png": (transparent, {}), "alpha.webp": (transparent, {"lossless": True})}
    kinds |= {"lossy.webp": (photograph, {}), "progressive.jpg": (photograph, {"progressive": True})}
    kinds["16.png"] = (Image.fromarray(np.asarray(grey).astype(np.uint16) * 257), {})
    for orientation in range(2, 9):
        exif = Image.Exif()
        exif[0x0112] = orientation
        kinds |= {f"turned{orientation}.{end}": (photograph, {"exif": exif, **whole}) for end in ["jpg", "png", "webp"]}
    for folder in ["written", "shown"]:
        Path(folder).mkdir()
    for name, (image, options) in kinds.items():
        image.save(f"written/{name}", **options)
        shown = grey if name == "16.png" else ImageOps.exif_transpose(Image.open(f"written/{name}"))
        on_white = Image.alpha_composite(Image.new("RGBA", shown.size, "white"), shown.convert("RGBA"))
        on_white.convert("RGB").save(f"shown/{name}.png")
    found, expected = log_probabilities("last", "written"), log_probabilities("last", "shown")
    differences = dict(zip(sorted(kinds), np.abs(found - expected).max(axis=1), strict=True))
    assert all(found < (0.002 if name.endswith("jpg") else 1e-6) for name, found in differences.items()), differences
    turned = expected[[name.startswith("turned") and name.endswith("png") for name in sorted(kinds)]]
    assert np.abs(turned - expected[sorted(kinds).index("RGB.png")]).max(axis=1).min() > 0.004


def photographs():
    """Writes the training rows. Returns their features and labels, and those of new rows."""
    if pixels := os.environ.get("BONFIRE_FASHION_MNIST"):
        samples.write_pixels(Path("photos"), Path(pixels), range(300))
        samples.write_pixels(Path("new"), Path(pixels), range(300, 1_000))
    else:
        samples.write_crops(Path("photos"), 300, seed=1)
        samples.write_crops(Path("new"), 500, seed=2)
    Image.open(next(Path("new").glob("*/*"))).save("new.jpg")
    model = timm.create_model(f"hf-hub:{RESNET}", pretrained=True).eval()
    for files in (sorted(Path(folder).glob("*/*")) for folder in ["photos", "new"]):
        parts = [image_features(model, files[at : at + 16]) for at in range(0, len(files), 16)]
        yield torch.cat(parts), [file.parent.name for file in files]


def texts():
    model, tokenizer, rows = (
        AutoModel.from_pretrained(MINILM),
        AutoTokenizer.from_pretrained(MINILM),
        samples.fortunes(),
    )
    for name, part in [("texts.csv", rows[:2_000]), ("new.csv", rows[2_000:3_500])]:
        samples.write_texts(Path(name), part)
        texts, labels = zip(*sorted(part, key=lambda row: len(row[0])), strict=True)
        yield (
            torch.cat([text_features(model, tokenizer, texts[at : at + 32]) for at in range(0, len(part), 32)]),
            labels,
        )


@pytest.mark.parametrize(("data", "name", "new"), [(photographs, "photos/", "new"), (texts, "texts.csv", "new.csv")])
def test_three_commands_serve_a_model_as_good_as_logistic_regression(data, name, new):
    training, held_out = data()
    init, train, serve, request = block("sh", f"bonfire init {name}").splitlines()
    began = time.monotonic()
    subprocess.run(f"{init}\n{train}", shell=True, check=True)
    server = subprocess.Popen([*shlex.split(serve, comments=True), "--listen=127.0.0.1:0"], stdout=subprocess.PIPE)
    try:
        address = server.stdout.readline().decode().split("http://")[1].strip()
        answer = subprocess.check_output(request.replace("localhost:8000", address), shell=True)
    finally:
        server.send_signal(signal.SIGINT)
        server.wait(60)
    seconds = time.monotonic() - began
    assert json.loads(answer)["predictions"][0]["class"] in held_out[1]
    accuracy = json.loads(bonfire("evaluate", "best", new, "-o", "json"))["metrics"]["accuracy"]
    bonfire("trial", "refit", "best")
    refitted = json.loads(bonfire("evaluate", "best", new, "-o", "json"))["metrics"]["accuracy"]
    expected = LogisticRegression(max_iter=5_000).fit(*training).score(*held_out)
    print(f"{name}: {seconds:.0f} s; accuracy {accuracy:.3f}, refitted {refitted:.3f}, scikit-learn {expected:.3f}")
    # Both are linear models of the same features. Which one is ahead within a standard error is chance.
    assert min(accuracy, refitted) >= expected - (expected * (1 - expected) / len(held_out[1])) ** 0.5
