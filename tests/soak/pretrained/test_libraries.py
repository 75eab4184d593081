"""Published networks and real image files, compared with timm, transformers, Pillow and scikit-learn."""

import copy
import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import time
from pathlib import Path

import numpy as np
import pytest
import skimage.data
import timm
import torch
from PIL import Image, ImageOps
from sentence_transformers import SentenceTransformer
from sklearn.linear_model import LogisticRegression
from transformers import AutoImageProcessor, AutoModel, AutoTokenizer

import samples
from peers import image_features, read_images, text_features, transformers_features
from support import tiny_networks
from support.paths import ROOT

BONFIRE = Path(os.environ["BONFIRE_BIN"])
PAGE = (ROOT / "docs/reference/pretrained.md").read_text()
RESNET, MINILM = "timm/resnet18.a1_in1k", "sentence-transformers/all-MiniLM-L6-v2"
# The shorter side to which timm resizes images for its ResNets. Images of this size are only cropped.
UNRESIZED = 235


@pytest.fixture(autouse=True)
def in_a_folder_without_gradients(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", f"{BONFIRE.parent}:{os.environ['PATH']}")
    with torch.no_grad():
        yield
    # Checkpoints of the larger networks take gigabytes.
    shutil.rmtree(tmp_path)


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
    for family in tiny_networks.OF_IMAGES + tiny_networks.OF_TEXTS:
        folder = tiny_networks.write_network(tmp_path / family, family)
        if family in tiny_networks.OF_TIMM:
            found[family] = image_features(timm.create_model(f"local-dir:{folder}", pretrained=True).eval(), files)
        elif family in tiny_networks.OF_IMAGES:
            model, processor = AutoModel.from_pretrained(folder), AutoImageProcessor.from_pretrained(folder)
            found[family] = transformers_features(model, processor, files)
        else:
            model = SentenceTransformer(str(folder), device="cpu")
            model.max_seq_length = 24
            found[family] = model.encode(tiny_networks.TEXTS, convert_to_tensor=True)
    golden = ROOT / "tests/python/models/tiny_features.json"
    if os.environ.get("UPDATE_GOLDEN"):
        golden.write_text(json.dumps({name: rows.double().round(decimals=6).tolist() for name, rows in found.items()}))
    for family, expected in json.loads(golden.read_text()).items():
        assert found[family].numpy() == pytest.approx(np.array(expected), abs=1e-5)


@pytest.mark.parametrize("family", ["vit", "dinov2", "distilbert", "xlm-roberta", "prompted"])
def test_steps_change_the_weights_as_in_pytorch(tmp_path, family):
    spec, folder = tiny_networks.write_task(tmp_path, family), tmp_path / family
    config = json.loads((folder / "config.json").read_text())
    dropouts = ["dropout", "attention_dropout", "hidden_dropout_prob", "attention_probs_dropout_prob"]
    (folder / "config.json").write_text(json.dumps(config | dict.fromkeys(dropouts, 0.0)))
    if family in tiny_networks.OF_TEXTS:
        texts = ["The leaf is", "sky", "blue is red " * 9]
        rows = samples.write_texts(tmp_path / "few.csv", list(zip(texts, tiny_networks.CLASSES, strict=True)))
        model = SentenceTransformer(str(folder), device="cpu")
        model.max_seq_length = 24
        body, tokens = model[0].auto_model, model.preprocess(texts, prompt=model.prompts.get(model.default_prompt_name))
    else:
        rows = tmp_path / "few"
        files = [rows / name / "1.png" for name in tiny_networks.CLASSES]
        for number, file in enumerate(files):
            file.parent.mkdir(parents=True)
            file.write_bytes(tiny_networks.picture(number))
        body, processor = AutoModel.from_pretrained(folder), AutoImageProcessor.from_pretrained(folder)
    spec["data"] |= {"dataset": str(rows), "valid": str(rows), "batch": 3}
    spec["optimizer"] = {
        "kind": "sgd",
        "lr": 0.1,
        "body_lr": 0.1,
        "momentum": 0,
        "weight_decay": 0,
        "clip_norm": "none",
    }
    run(spec, "train.epochs=10", "schedule.kind=constant", "schedule.warmup=0")
    bonfire("checkpoint", "export", "last", "model.safetensors")

    head = torch.zeros(12, 3, requires_grad=True), torch.zeros(3, requires_grad=True)
    optimizer, before = torch.optim.SGD([*body.parameters(), *head], lr=0.1), copy.deepcopy(body.state_dict())
    with torch.enable_grad():
        for _ in range(10):
            optimizer.zero_grad()
            has_texts = family in tiny_networks.OF_TEXTS
            x = (
                model(dict(tokens))["sentence_embedding"]
                if has_texts
                else transformers_features(body, processor, files)
            )
            torch.nn.functional.cross_entropy(x @ head[0] + head[1], torch.arange(3)).backward()
            optimizer.step()
    tuned = AutoModel.from_pretrained(".", config=body.config).state_dict()
    expected = {name: tensor for name, tensor in body.state_dict().items() if not name.startswith("pooler.")}
    assert max((tensor - before[name]).abs().max() for name, tensor in expected.items()) > 0.01
    torch.testing.assert_close({name: tuned[name] for name in expected}, expected, atol=1e-5, rtol=0)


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


def exported(name, part, weight):
    """The body and the head of the last trial, loaded as the documentation shows. Only `all` changes this weight."""
    bonfire("checkpoint", "export", "last", "model.safetensors")
    exec(block("python", "from safetensors").replace(MINILM, name), names := {})
    body, published = names["body"], AutoModel.from_pretrained(name)
    assert torch.equal(body.get_parameter(weight), published.get_parameter(weight)) == (part == "head")
    return body, names["head"]


@pytest.mark.parametrize("part", ["head", "all"])
@pytest.mark.parametrize(
    "name",
    [
        MINILM,
        "google-bert/bert-base-uncased",
        "distilbert/distilbert-base-uncased",
        "FacebookAI/roberta-base",
        "FacebookAI/xlm-roberta-base",
    ],
)
def test_a_network_for_texts_loads_in_transformers_and_agrees_with_it(name, part):
    samples.write_texts(Path("texts.csv"), samples.fortunes()[:60])
    spec = {"kind": "sweep", "version": 1, "name": "texts", "task": "classification", "train": {"epochs": 1}}
    spec["data"] = {"dataset": "./texts.csv", "label": "label", "text": {"column": "text", "context": 128}, "batch": 8}
    run(spec | {"model": {"kind": "pretrained", "name": name, "train": part}}, "optimizer.lr=0.003")
    body, head = exported(name, part, "embeddings.LayerNorm.weight")

    texts = ["Ça va? 東京 🙂 don't\tSHOUT [SEP] x", "a <pad> b", "word " * 300]
    texts += [text for text, _ in samples.fortunes()[60:70]]
    samples.write_texts(Path("new.csv"), [(text, "law") for text in texts])
    expected = head(text_features(body, AutoTokenizer.from_pretrained(name), texts)).log_softmax(1).numpy()
    difference = np.abs(log_probabilities("last", "new.csv") - expected).max()
    print(f"{name}, {part}: the outputs differ by {difference:.1e}, and span {np.ptp(expected):.2f}")
    assert difference < 1e-4 and np.ptp(expected) > 0.1


@pytest.mark.parametrize("part", ["head", "all"])
@pytest.mark.parametrize(
    ("name", "unresized", "weight"),
    [
        ("microsoft/resnet-50", [(256, 256), (400, 256), (256, 303)], "embedder.embedder.convolution.weight"),
        ("google/vit-base-patch16-224", [(224, 224)], "embeddings.position_embeddings"),
        ("facebook/dinov2-small", [(256, 256), (400, 256), (256, 303)], "embeddings.position_embeddings"),
    ],
)
def test_a_network_for_images_loads_in_transformers_and_agrees_with_it(tmp_path, name, unresized, weight, part):
    samples.write_crops(tmp_path / "photos", 30, seed=1)
    spec = {"kind": "sweep", "version": 1, "name": "photos", "task": "classification", "train": {"epochs": 1}}
    spec["data"] = {"dataset": "./photos", "label": "label", "image": {"column": "image"}, "batch": 8}
    run(spec | {"model": {"kind": "pretrained", "name": name, "train": part}})
    body, head = exported(name, part, weight)

    photograph, processor = Image.fromarray(skimage.data.astronaut()), AutoImageProcessor.from_pretrained(name)
    for folder, sizes, tolerance in [
        ("same", unresized, 1e-4),
        ("resized", [(100, 80), (512, 512), (1500, 2000)], 0.01),
    ]:
        Path(folder).mkdir()
        files = [Path(f"{folder}/{number}.png") for number in range(len(sizes))]
        for file, size in zip(files, sizes, strict=True):
            photograph.resize(size).save(file)
        expected = head(transformers_features(body, processor, files)).log_softmax(1).numpy()
        difference = np.abs(log_probabilities("last", folder) - expected).max()
        print(f"{name}, {part}, {folder}: the outputs differ by {difference:.1e}, and span {np.ptp(expected):.2f}")
        assert difference < tolerance and np.ptp(expected) > 0.1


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
