"""`validate` and `schema` for all four kinds of file."""

import json
import re
import subprocess
from functools import cache

import pytest
import yaml
from jsonschema import Draft202012Validator

from support.paths import BONFIRE, ROOT

KINDS = ["dataset", "feature_view", "sweep", "deployment"]
KIND = re.compile(rf"^kind: ({'|'.join(KINDS)})$", re.M)


class Loader(yaml.SafeLoader):
    """Reads `1e-4` as a number and the key `on` as a text, as YAML 1.2 does."""


Loader.add_implicit_resolver("tag:yaml.org,2002:float", re.compile(r"^[0-9.]+e-?[0-9]+$"), list("0123456789."))
Loader.add_constructor(
    "tag:yaml.org,2002:bool", lambda _, node: {"true": True, "false": False}.get(node.value, node.value)
)


def run(folder, *arguments):
    return subprocess.run([BONFIRE, *arguments, "--data", "fleet"], cwd=folder, capture_output=True, text=True)


@cache
def schema(kind):
    found = json.loads(subprocess.check_output([BONFIRE, "schema", kind]))
    Draft202012Validator.check_schema(found)
    return Draft202012Validator(found)


def examples():
    """The name, kind and text of each whole spec in the examples and the manual."""
    texts = [(path, path.read_text()) for name in ["configs", "examples"] for path in (ROOT / name).glob("**/*.yaml")]
    for path in [ROOT / "README.md", *(ROOT / "docs").rglob("*.md")]:
        texts += [(path, block) for block in re.findall(r"```yaml\n(.*?)```", path.read_text(), re.S)]
    texts = [(path, step) for path, text in texts for step in text.split("\n---\n")]
    return [(path.name, kind[1], text) for path, text in texts if (kind := KIND.search(text))]


def test_the_examples_follow_their_schemas():
    assert {kind for _, kind, _ in examples()} == set(KINDS)
    for name, kind, text in examples():
        assert [error.message for error in schema(kind).iter_errors(yaml.load(text, Loader))] == [], name


def test_the_examples_are_valid_without_a_fleet_and_so_are_their_resolved_forms(tmp_path):
    # Sweeps also need their data; tests/fast/configs.rs checks them without it.
    for name, kind, text in [example for example in examples() if example[1] != "sweep"]:
        (tmp_path / "a.yaml").write_text(text)
        done = run(tmp_path, "validate", "a.yaml")
        assert (done.returncode, done.stdout, done.stderr) == (0, "a.yaml is valid\n", ""), name
        resolved = json.loads(run(tmp_path, "validate", "a.yaml", "-o", "json").stdout)
        schema(kind).validate(resolved)
        (tmp_path / "b.yaml").write_text(run(tmp_path, "validate", "a.yaml", "--resolved").stdout)
        assert json.loads(run(tmp_path, "validate", "b.yaml", "-o", "json").stdout) == resolved
    assert not (tmp_path / "fleet").exists()


@pytest.mark.parametrize(
    ("kind", "rest"),
    [
        ("dataset", "source: { url: 'http://a', pages: { cursor: { from: a } } }\nevolve: maybe"),
        ("feature_view", "entity: [id]\ntime: at\ntll: 1d\nsql: select 1"),
        ("sweep", "model: { kind: noop, slep: 1s }\nretry: 1"),
        ("deployment", "model: m\nreplicas: -1\nresources: { slot: 1 }"),
    ],
)
def test_apply_validate_and_the_schema_find_the_same_two_problems(tmp_path, kind, rest):
    text = f"kind: {kind}\nversion: 1\nname: a\n{rest}\n"
    (tmp_path / "a.yaml").write_text(text)
    validated, applied = (run(tmp_path, command, "a.yaml") for command in ["validate", "apply"])
    assert (validated.returncode, applied.returncode, validated.stdout) == (2, 2, "")
    assert validated.stderr == applied.stderr
    assert len(re.findall(r"^a.yaml:\d+:\d+: ", validated.stderr, re.M)) == 2
    assert validated.stderr.endswith("error: 2 problems in a.yaml\n")
    assert len(list(schema(kind).iter_errors(yaml.load(text, Loader)))) == 2
    assert not (tmp_path / "fleet").exists()


VIEW = "entity: id\ntime: at\n"


@pytest.mark.parametrize(
    ("kind", "rest", "is_valid"),
    [
        ("dataset", "name: a\nsource: {}", False),
        ("dataset", "name: a\nversion: 7\nsource: { url: a.csv }", True),
        ("feature_view", VIEW + "name: a\nsql: select 1\ndataset: b", False),
        ("feature_view", VIEW + "name: a\nsql: select 1\ndataset:\nttl:", True),
        ("feature_view", VIEW + "name: a\ndataset: b\nttl: soon", False),
        ("feature_view", VIEW + "name: a\ndataset: b\nincremental: true", False),
        ("deployment", "name: a\nmodel: m\nmonitor: {}", False),
        ("deployment", "name: a\nmodel: m\nmonitor:\nresources:", True),
        ("deployment", f"name: {'a' * 40}\nmodel: m", True),
        ("deployment", f"name: {'a' * 41}\nmodel: m", False),
    ],
)
def test_validate_and_the_schema_agree(tmp_path, kind, rest, is_valid):
    text = f"kind: {kind}\n{rest}\n"
    (tmp_path / "a.yaml").write_text(text)
    assert run(tmp_path, "validate", "a.yaml").returncode == (0 if is_valid else 2)
    assert schema(kind).is_valid(yaml.load(text, Loader)) == is_valid


@pytest.mark.parametrize(
    "text",
    [
        f"kind: feature_view\n{VIEW}sql: delete from orders",
        "kind: dataset\nsource: { url: a.csv }\nchecks: [{ sql: count(*) > 0, otherwise: quarantine }]",
        "kind: dataset\nsource: { url: 'http://127.0.0.1:1', headers: { A: $FOO } }",
    ],
)
def test_mistakes_in_sql_and_headers_need_no_fleet(tmp_path, text):
    (tmp_path / "a.yaml").write_text(f"name: a\n{text}\n")
    for command in ["validate", "apply"]:
        done = run(tmp_path, command, "a.yaml")
        assert done.returncode == 2 and re.match(r"a.yaml:\d+:\d+: ", done.stderr)
    assert not (tmp_path / "fleet").exists()


def test_a_source_is_neither_run_nor_read(tmp_path):
    for source in ["command: [touch, ran]", "url: 'sqlite:new.db', table: t"]:
        (tmp_path / "a.yaml").write_text(f"kind: dataset\nname: a\nsource: {{ {source} }}\n")
        assert run(tmp_path, "validate", "a.yaml").returncode == 0
    assert [path.name for path in tmp_path.iterdir()] == ["a.yaml"]
    done = run(tmp_path, "validate", "a.yaml", "--set", "name=b")
    assert done.returncode == 2 and "--set is only for sweeps" in done.stderr


def test_the_sweep_of_a_deployment_is_checked_against_its_data(tmp_path):
    monitor = "monitor: { drift: 0.2, on_drift: { run: s.yaml } }"
    (tmp_path / "a.yaml").write_text(f"kind: deployment\nname: a\nmodel: m\n{monitor}\n")
    (tmp_path / "rows.csv").write_text("x,y\n" + "".join(f"{row % 7},{row % 2}\n" for row in range(40)))
    sweep = "kind: sweep\nversion: 1\nname: s\ntask: classification\nmodel: { kind: linear }\n"
    (tmp_path / "s.yaml").write_text(sweep + "data: { dataset: rows.csv, label: y }\n")
    assert run(tmp_path, "validate", "a.yaml").stdout == "a.yaml is valid\n"
    (tmp_path / "s.yaml").write_text(sweep + "data: { dataset: rows.csv, label: z }\n")
    done = run(tmp_path, "validate", "a.yaml")
    assert done.returncode == 2 and "s.yaml:6:35: data.label" in done.stderr
