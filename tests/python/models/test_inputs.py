"""No file or column is left out, or taken for something else, in silence."""

import bz2
import gzip
import io
import json
import lzma
import re
import shutil
import zipfile

import numpy as np
import pandas as pd
import pytest

from model_folder import HEAD, Folder, note
from support.imported import imported
from support.tiny_networks import picture, write_task


@pytest.fixture
def here(tmp_path):
    return Folder(tmp_path)


def write(folder, files):
    for name, content in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(content if isinstance(content, bytes) else content.encode())


def spec(here, data, model="{ kind: linear }"):
    text = f"kind: sweep\nversion: 1\nname: s\ntask: classification\nmodel: {model}\ntrain: {{ epochs: 1 }}\n"
    write(here.path, {"s.yaml": f"{text}data: {{ label: label, {data} }}\n"})
    return "s.yaml"


def table(seed=0, rows=60):
    rng = np.random.default_rng(seed)
    return pd.DataFrame({"x": rng.random(rows), "y": rng.random(rows), "label": rng.choice(["a", "b"], rows)})


def sentences(seed, words, rows=60):
    rng = np.random.default_rng(seed)
    return [" ".join(rng.choice(["invoice", "refund", "screen", "battery", "cable"], words)) for _ in range(rows)]


def photos(*folders):
    names = [f"{folder}/{number}.png" for folder in folders for number in range(4)]
    return {name: picture(number) for number, name in enumerate(names)}


def written(method, **options):
    file = io.BytesIO()
    method(file, **options)
    return file.getvalue()


def zipped(file):
    with zipfile.ZipFile(file, "w") as archive:
        archive.writestr("rows.csv", "a,b\n1,2\n")


ROWS = pd.DataFrame({"count": [3, 1, 4, 1], "size": [0.5, 1.5, 2.5, 4.0], "city": ["Ulm", "Rom", "Ulm", "Graz"]})
CSV = ROWS.to_csv(index=False).encode()
READABLE = {
    "csv": CSV,
    "gzip": gzip.compress(CSV),
    "parquet": written(ROWS.to_parquet),
    "xlsx": written(ROWS.to_excel, index=False),
    "lines": ROWS.to_json(orient="records", lines=True),
    "array": ROWS.to_json(orient="records"),
    "columns": ROWS.to_json() + "\n\n",
    "indented": ROWS.to_json(orient="split", indent=2),
    "objects": "\n".join(json.dumps(row, indent=2) for row in ROWS.to_dict("records")),
}
REFUSED = {
    "ZIP archive": written(zipped),
    "bzip2": bz2.compress(CSV),
    "xz": lzma.compress(CSV),
    "gzip file with a Parquet file": gzip.compress(READABLE["parquet"]),
    "Feather": written(ROWS.to_feather),
    "pickle": written(ROWS.to_pickle),
    "Stata": written(ROWS.to_stata, version=117),
    "HTML": ROWS.to_html(),
    "XML": '<?xml version="1.0"?>\n<rows><row a="1"/></rows>',
    "PDF": b"%PDF-1.7\n",
    "PNG": picture(0),
}
EXTENSIONS = ["csv", "json", "jsonl", "parquet", "xls", "txt"]


@pytest.mark.slow
@pytest.mark.parametrize("kind", READABLE)
def test_a_table_is_read_whatever_its_extension(tmp_path, kind):
    for extension in EXTENSIONS:
        write(tmp_path, {f"rows.{extension}": READABLE[kind]})
        found, _, _ = imported(tmp_path / f"rows.{extension}", tmp_path / extension)
        assert found.to_dict("list") == ROWS.to_dict("list"), extension


@pytest.mark.parametrize("kind", REFUSED)
def test_the_error_names_the_true_format(here, kind):
    for extension in EXTENSIONS[:-1]:
        write(here.path, {f"rows.{extension}": REFUSED[kind]})
        assert kind in here.refusal("dataset", "add", f"rows.{extension}"), extension


def test_each_file_of_a_folder_has_its_format_checked(here):
    write(here.path, {"d/a.csv": CSV, "d/b.csv": READABLE["lines"]})
    assert "b.csv: this is JSON, not CSV" in here.refusal("dataset", "add", "d")


def test_files_that_are_not_read_are_named(here):
    others = ["README.txt", "b.csv.bak", "c.dat", "_old.csv", ".cache/d.csv", "plot.png"]
    write(here.path, {"d/a.csv": table().to_csv(index=False)} | {f"d/{name}": "1" for name in others})
    commands = [["init", "d"], ["validate", spec(here, "dataset: ./d")], ["run", "s.yaml"], ["dataset", "add", "d"]]
    for command in [*commands, ["predict", "best", "d"], ["evaluate", "best", "d"]]:
        said = here.run(*command)
        for name in others:
            note(said, "not read", name.split("/")[0])
        assert "1 file and 1 folder are not read" in said


def test_images_that_no_row_names_are_counted(here):
    images = photos("d/a", "d/b")
    rows = "".join(f"{name[2:]},{name[2]}\n" for name in list(images)[1:])
    write(here.path, images | {"d/list.csv": f"image,label\n{rows}"})
    note(here.run("dataset", "add", "d", "--type", "image=image"), "1 file is not read", "a/0.png")
    note(here.run("dataset", "add", "d"), "8 files are not read", "images beside a table")


@pytest.mark.parametrize(
    ("training", "validation", "unlabelled"),
    [("train", None, "test"), ("seg_train/seg_train", "seg_test", "seg_pred"), ("pets/Training", "pets/val", None)],
)
def test_init_finds_the_classes_within_sets(here, training, validation, unlabelled):
    labelled = [f"d/{name}/{kind}" for name in [training, validation] if name for kind in ["cat", "dog"]]
    write(here.path, photos(*labelled, *([f"d/{unlabelled}"] if unlabelled else [])) | {"d/about.md": ""})
    said = here.run("init", "d")
    text = (here.path / "d.yaml").read_text()
    assert "one of these values: cat, dog\n" in text
    assert re.findall(r"\n  valid: d/(\S+)", text) == ([validation] if validation else [])
    note(said, "not read", "about.md")
    if unlabelled:
        note(said, "4 files are not read", f"{unlabelled}/0.png")
        note(here.run("dataset", "add", "d"), "no label for 4 images")


def test_columns_that_are_not_used_are_named(here):
    rows = table().assign(body=sentences(0, 12), id=[f"n{i}" for i in range(60)])
    rows.to_csv(here.path / "t.csv", index=False)
    said = here.run("init", "t.csv")
    assert "body: { name: " in (here.path / "t.yaml").read_text() and '"body"' not in said
    note(said, '"id" is not used', "every row")
    note(here.run("validate", spec(here, "dataset: t.csv")), '"body" is not used', "text", "data.embed")
    note(here.run("validate", spec(here, "dataset: t.csv, drop: [body, id]")), '("body", "id")', "data.drop")
    note(here.run("validate", spec(here, "dataset: t.csv, features: [x]")), '("y", "body", "id")', "data.features")
    both = spec(here, "dataset: t.csv, text: { column: body }, features: [body, x]", "{ kind: transformer, width: 16 }")
    for verb in ["validate", "run"]:
        said = here.run(verb, both)
        note(said, '"x" is not used', "data.features, which has no effect")
        note(said, '2 columns are not used as features ("y", "id")')
    note(here.run("predict", "best", "t.csv", "--keep", "id"), 'not inputs of the model: "label", "x", "y"')
    note(here.run("evaluate", "best", "t.csv"), 'not inputs of the model: "id", "x", "y"')


def test_init_reads_the_texts_or_says_why_not(here):
    rng = np.random.default_rng(0)
    tables = {
        "dated": ({"message": sentences(0, 9), "at": pd.date_range("2024-01-01", periods=60)}, "message", "at"),
        "chinese": ({"review": ["".join(rng.choice(list("天地人山水火"), 9)) for _ in range(60)]}, "review", None),
    }
    for name, (columns, text, unused) in tables.items():
        pd.DataFrame(columns).assign(label=table()["label"]).to_csv(here.path / f"{name}.csv", index=False)
        said = here.run("init", f"{name}.csv")
        assert f"text: {{ column: {text}," in (here.path / f"{name}.yaml").read_text()
        assert re.findall(r'column "(\w+)" is not used', said) == ([unused] if unused else [])
    table()[["label"]].assign(title=sentences(0, 9), body=sentences(1, 20)).to_csv(here.path / "news.csv", index=False)
    assert "is not used" not in here.run("init", "news.csv")
    assert re.findall(r"(\w+): { name: ", (here.path / "news.yaml").read_text()) == ["title", "body"]
    table()[["label"]].assign(photo=[f"{i}.jpg" for i in range(60)]).to_csv(here.path / "list.csv", index=False)
    said = here.refusal("init", "list.csv")
    assert "relative to the table" in note(said, '"photo"') and "--label" not in said


def test_several_labels_in_a_cell_get_a_note(here):
    table().assign(label=["a", "b", "a|b"] * 20).to_csv(here.path / "t.csv", index=False)
    for command in [["init", "t.csv"], ["validate", spec(here, "dataset: t.csv")], ["run", "s.yaml"]]:
        note(here.run(*command), '"a|b" look like several labels')


@pytest.mark.slow
@pytest.mark.parametrize("model", ["{ kind: trees }", "{ kind: linear }"])
def test_copies_of_rows_of_a_table_are_counted(here, model):
    tables = {"t": table(0, 300), "new": table(1), "twice": pd.concat([table(0, 300)] * 2)}
    for name, rows in (tables | {"mixed": pd.concat([table(1), tables["t"][:20]])}).items():
        rows.to_csv(here.path / f"{name}.csv", index=False)
    assert "copies" not in here.run("run", spec(here, "dataset: t.csv, valid: new.csv", model))
    note(here.run("run", spec(here, "dataset: twice.csv", model)), "of 120 validation rows would be copies")
    note(here.run("run", spec(here, "dataset: t.csv, valid: mixed.csv", model)), "20 of 80 validation rows are copies")
    note(here.run("evaluate", "best", "mixed.csv"), "trained on 20 of these 80 rows")
    assert "trained on" not in here.run("evaluate", "best", "new.csv")


@pytest.mark.slow
@pytest.mark.parametrize("family", ["resnet", "bert"])
@pytest.mark.parametrize("model", ["head", "all", "own"])
def test_copies_of_images_and_texts_are_counted(here, family, model):
    task = write_task(here.path, family)
    source = here.path / task["data"]["dataset"]
    if family == "resnet":
        valid = "./valid"
        write(here.path, {"valid/red/new.png": picture(999)})
        for file in sorted(source.glob("red/*"))[:2]:
            shutil.copy(file, here.path / "valid/red")
    else:
        valid = "valid.csv"
        rows = pd.read_csv(source) if source.suffix == ".csv" else pd.read_json(source, lines=True)
        pd.concat([rows[:2], rows[:1].assign(text="never seen before")]).to_csv(here.path / valid, index=False)
    task["data"]["valid"] = valid
    if model == "own":
        task["model"] = {"kind": "linear"} if family == "resnet" else {"kind": "transformer", "width": 16}
        task["data"].get("image", {})["size"] = 12
    write(here.path, {"s.yaml": json.dumps(task)})
    said = here.run("run", "s.yaml", *(HEAD if model == "head" else []), "--set=train.epochs=1")
    note(said, "2 of 3 validation rows are copies")
    note(here.run("evaluate", "best", valid), "trained on 2 of these 3 rows")
