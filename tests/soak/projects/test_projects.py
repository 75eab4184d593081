"""The unchanged spec from `init` passes the rehearsal, and gives the weights of its best value."""

import json
import os
import random
import subprocess
from pathlib import Path

import pytest
from PIL import Image

from support.own_checkpoints import commands_in

OFFLINE = {
    "HF_HUB_OFFLINE": "1",
    "HF_HUB_DISABLE_TELEMETRY": "1",
    "DO_NOT_TRACK": "1",
    "YOLO_OFFLINE": "true",
    "YOLO_AUTOINSTALL": "false",
    "WANDB_ERROR_REPORTING": "false",
}


@pytest.fixture(autouse=True)
def offline(tmp_path, monkeypatch):
    packages, home = os.environ["BONFIRE_PROJECTS"], tmp_path / "home"
    (home / ".config/Ultralytics").mkdir(parents=True)
    (home / ".config/Ultralytics/Arial.ttf").touch()  # otherwise it is downloaded
    path = f"{packages}/bin:{os.environ['BONFIRE_TORCH']}/bin:{os.environ['PATH']}"
    own = {"BONFIRE_PASS_ENV": ",".join(OFFLINE), "PYTHONPATH": packages, "PATH": path, "HOME": str(home)}
    for name, value in (OFFLINE | own | {"XDG_CONFIG_HOME": f"{home}/.config", "OMP_NUM_THREADS": "1"}).items():
        monkeypatch.setenv(name, value)
    (tmp_path / "project").mkdir()
    monkeypatch.chdir(tmp_path / "project")


def python(code):
    return subprocess.check_output(["python", "-c", code], text=True)


def best_of(command, export):
    """The best value of the first trial."""
    bonfire = commands_in(".")
    os.environ.pop("PYTEST_CURRENT_TEST")  # with it, ultralytics saves into its own package
    print(bonfire("init", "--", *command.split()))
    checks = json.loads(bonfire("validate", "tune.yaml", "--rehearse", "-o", "json"))["checks"]
    print(checks)
    assert all(check["passed"] for check in checks)
    bonfire("run", "tune.yaml", "--set", "search.limit.trials=1")
    bonfire("checkpoint", "export", "best", export, "--best")
    return pytest.approx(json.loads(bonfire("trial", "show", "best", "-o", "json"))["value"], rel=5e-3)


def test_trl():
    python("""
import transformers as t
t.ByT5Tokenizer().save_pretrained("tiny")
shape = dict(vocab_size=384, n_positions=64, n_embd=16, n_layer=1, n_head=2, bos_token_id=1, eos_token_id=1)
t.GPT2LMHeadModel(t.GPT2Config(**shape)).save_pretrained("tiny")""")
    Path("texts").mkdir()
    Path(".gitignore").write_text("tiny\ntexts\n")
    for name, count in [("train", 96), ("validation", 8)]:
        Path(f"texts/{name}.json").write_text("".join(f'{{"text": "{n} and {n} is {2 * n}"}}\n' for n in range(count)))
    value = best_of(
        "trl sft --model_name_or_path=tiny --dataset_name=texts --dataset_test_split=validation --use_peft "
        "--num_train_epochs=4 --eval_strategy=steps --eval_steps=8 --save_steps=8 --output_dir=out --use_cpu "
        "--bf16=false --report_to=none --learning_rate=0.02",
        "best",
    )
    assert json.loads(Path("best/trainer_state.json").read_text())["log_history"][-1]["eval_loss"] == value


def test_ultralytics():
    draw = random.Random(0)
    for kind in ["images", "labels"]:
        Path("boxes", kind).mkdir(parents=True)
    for number in range(32):
        image, (x, y) = Image.new("RGB", (64, 64)), draw.choices(range(16), k=2)
        image.paste("red", (x, y, x + 48, y + 48))
        image.save(f"boxes/images/{number}.png")
        Path(f"boxes/labels/{number}.txt").write_text(f"0 {(x + 24) / 64} {(y + 24) / 64} 0.75 0.75")
    Path("boxes/data.yaml").write_text("{train: images, val: images, names: [box]}")
    value = best_of(
        "yolo train model=yolov8n.yaml data=boxes/data.yaml imgsz=64 batch=4 nbs=4 epochs=6 warmup_epochs=0 mosaic=0 "
        "workers=0 device=cpu amp=False plots=False pretrained=False optimizer=AdamW lr0=0.003 conf=0.00001",
        "best.pt",
    )
    load = "import torch; print(torch.load('best.pt', weights_only=False)['train_metrics']['metrics/mAP50(B)'])"
    assert float(python(load)) == value


KERAS = """
import sys, keras, numpy
keras.utils.set_random_seed(0)
x, valid = numpy.random.randn(2, 256, 1)
model = keras.Sequential([keras.Input([1]), keras.layers.Dense(16, "tanh"), keras.layers.Dense(1)])
"""


def test_keras(monkeypatch):
    monkeypatch.setenv("KERAS_BACKEND", "torch")
    Path("train.py").write_text(f"""{KERAS}
model.compile(keras.optimizers.Adam(float(sys.argv[1])), "mse")
saves = [keras.callbacks.ModelCheckpoint("best.keras", save_best_only=True), keras.callbacks.BackupAndRestore("backup")]
model.fit(x, numpy.sin(x), validation_data=(valid, numpy.sin(valid)), epochs=8, callbacks=saves)""")
    value = best_of("python train.py 0.003", "best")
    check = "model.load_weights('best/latest.weights.h5'); print(((model.predict(valid) - numpy.sin(valid))**2).mean())"
    assert float(python(KERAS + check).split()[-1]) == value


def test_wandb():
    Path("train.py").write_text("""
import json, os, wandb
wandb.init(config={"learning_rate": 5e-6})
first, weight = json.load(open("last.ckpt")) if os.path.exists("last.ckpt") else (0, 1)
for epoch in range(first, 8):
    weight *= 1 - 1e4 * wandb.config.learning_rate
    wandb.log({"epoch": epoch, "val": {"loss": weight}, "note": "text"})
    with open("last.ckpt", "w") as file: json.dump([epoch + 1, weight], file)
""")
    assert best_of("python train.py", "best") == json.loads(Path("best").read_text())[1]
    assert json.loads(commands_in(".")("trial", "show", "best", "-o", "json"))["epochs"] == 8
