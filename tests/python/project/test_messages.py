"""The flags and settings that the texts in the source name exist."""

import json
import re
import subprocess
from functools import cache

from help_text import ENTRY, SECTION, commands_of
from support.paths import BONFIRE, ROOT

# Comments and characters are matched only so that their quotes begin no text.
TOKEN = re.compile(r"""//[^\n]*|'(?:\\.|[^\\'])'|\br(#*)"(?P<raw>.*?)"\1|"(?P<text>(?:\\.|[^\\"])*)" """.strip(), re.S)
FLAG = re.compile(r"(?<![\w-])--[a-z][a-z0-9-]*[a-z0-9](?![\w{-])")

# For a folder or file, the commands that print its messages or that these advise. The longest path counts.
COMMANDS_OF = {
    "cli/src/apply.rs": ["validate"],
    "cli/src/args/sweep.rs": ["sweep submit"],
    "cli/src/connect": ["run", "up"],
    "cli/src/dataset": ["dataset add", "dataset diff"],
    "cli/src/fleet/hours.rs": ["queue"],
    "crates/data/src/source/text.rs": ["dataset add", "predict"],
    "crates/domain/src/view/steps.rs": ["run"],
    "crates/program/src/start/in_place.rs": ["run"],
    "cli/src/fleet/temporary.rs": ["worker"],
    "cli/src/fleet/token.rs": ["token create"],
    "cli/src/fleet/up.rs": ["coordinator", "worker"],
    "cli/src/mlflow/gc.rs": ["gc"],
    "cli/src/model/evaluate": ["evaluate"],
    "cli/src/model/export.rs": ["checkpoint export"],
    "cli/src/model/generate.rs": ["generate"],
    "cli/src/model/package.rs": ["package"],
    "cli/src/model/predict": ["predict"],
    "cli/src/model/serving_files.rs": ["model register"],
    "cli/src/output/formulas.rs": ["dataset export", "predict"],
    "cli/src/sweep/": ["run"],
    "cli/src/sweep/export.rs": ["sweep export"],
    "cli/src/sweep/init.rs": ["init"],
    "cli/src/sweep/rehearse/": ["validate"],
    "cli/src/trial/artifact.rs": ["trial artifact add"],
    "cli/src/trial/ask.rs": ["trial tell"],
    "coordinator/": ["coordinator", "coordinator restore"],
    "coordinator/src/api/deletion_guard.rs": ["sweep delete"],
    "coordinator/src/api/personal_sweeps.rs": ["run"],
    "crates/client/src/dataset/": ["dataset add"],
    "crates/client/src/documents.rs": ["dataset add"],
    "crates/client/src/repair.rs": ["fleet drain"],
    "crates/client/src/sweep/": ["run"],
    "crates/domain/src/cluster/pipeline/input_folder.rs": ["run"],
    "crates/draft/src/init/": ["init", "run"],
    "crates/draft/src/rehearsal/": ["validate"],
    "crates/consensus/": ["coordinator"],
    "crates/domain/src/messages/effect.rs": ["trial tell"],
    "crates/domain/src/model/unschedulable.rs": ["worker"],
    "crates/domain/src/placement/": ["worker"],
    "crates/domain/src/leader/retraining/": ["deploy"],
    "crates/engine/src/export/": ["checkpoint export"],
    "crates/launch/": ["worker"],
    "crates/program/": ["worker"],
    "crates/runtime/": ["worker"],
    "crates/runtime/src/machine/remedy.rs": ["worker", "coordinator"],
    "crates/serving/src/model/": ["checkpoint export"],
    "crates/serving/src/model/threshold.rs": ["predict"],
    "crates/sim/": ["sim"],
    "crates/sources/": ["dataset update"],
    "crates/spec/src/draft/": ["init"],
    "crates/spec/src/spec/": ["run", "trial tell"],
    "crates/spec/src/validate/": ["dataset add"],
    "proto/": ["coordinator"],
    "worker/": ["worker"],
    "worker/src/agent/supervisor/": ["sweep cancel"],
}
# What stands before a flag of another program, or is such a flag.
FOREIGN = re.compile(
    r"mlflow server| -- python|tensorboard --|tar c? ?--|curl |kubectl |aws s|torchrun's"
    r"|cargo build --|--features|--nodes|--gpus all|\[--|--lr=|--seed=|mount --|unshare --|conda run --"
)
# Many commands read files, but only these have flags for it.
READING = "(with init or dataset add: "
SETTING = re.compile(r"(?<![\w./{$-])[a-z_]+(?:\.[a-z][a-z_0-9]*)+(?![\w(/])")
# What only begins like a setting: files, a metric, a field of Kubernetes, a path in a user's JSON, and the names
# that other tools have for our settings.
NOT_SETTINGS = re.compile(
    r"\.(json|safetensors|onnx|parquet|csv|png|py|md)$|^(train\.loss|resources\.limits|data\.items)$"
    r"|^(resources\.num_workers|resources\.time|checkpoint\.frequency)$"
)


@cache
def commands(path=""):
    """The flags of a command and of those below it, by their names, such as `dataset add`."""
    text = subprocess.check_output([BONFIRE, *path.split(), "-h"], text=True)
    sections = {title: ENTRY.findall(lines) for title, lines in SECTION.findall(text)}
    names = commands_of(sections)
    options = [name for entries in sections.values() for name, _ in entries if name.startswith("-")]
    found = {path: set(FLAG.findall(" ".join(options)))}
    for name in names:
        found |= commands(f"{path} {name}".strip())
    return found


@cache
def messages():
    """The texts of several words in the program's source, each with its file."""
    found = []
    for folder in ["cli", "coordinator", "worker", "proto", *ROOT.glob("crates/*")]:
        for file in sorted((ROOT / folder / "src").rglob("*.rs")):
            name = str(file.relative_to(ROOT))
            if re.search(r"\btests\b", name):
                continue
            for match in TOKEN.finditer(re.split(r"#\[cfg\(test\)\]\nmod \w+ \{", file.read_text())[0]):
                text = re.sub(r"\\\n\s*", "", match["text"] or match["raw"] or "").replace("\\n", "\n")
                if len(text.split()) > 2:
                    found.append((name, text))
    return found


def unknown_flags(file, text):
    flags = commands()
    for line in text.splitlines():
        for match in FLAG.finditer(line):
            flag, before = match[0], line[: match.start()]
            if flag in flags[""]:
                continue
            named = [(before.rfind(f"bonfire {name}"), name) for name in flags if name and f"bonfire {name}" in before]
            paths = [path for path in COMMANDS_OF if file.startswith(path)]
            meant = COMMANDS_OF[max(paths, key=len)] if paths else []
            if READING in before:
                is_known = flag in flags["init"] & flags["dataset add"]
            elif named and not re.search(r"[;,.:] ", before[max(named)[0] :]):
                is_known = flag in flags[max(named)[1]]
            else:
                is_known = any(flag in flags[name] for name in meant + [name for _, name in named])
            if not is_known and not FOREIGN.search(line):
                yield flag


@cache
def schemas():
    kinds = ["sweep", "dataset", "feature_view", "deployment"]
    return [json.loads(subprocess.check_output([BONFIRE, "schema", kind])) for kind in kinds]


@cache
def configuration():
    """The source of the coordinator's own settings, which have no schema."""
    return (ROOT / "coordinator/src/config.rs").read_text()


def has(schema, keys):
    """Whether a JSON schema describes a path."""
    if not keys or not isinstance(schema, dict):
        return not keys
    inner = schema.get("properties", {}).get(keys[0], schema.get("additionalProperties"))
    others = [*schema.get("anyOf", []), schema.get("items")]
    return (isinstance(inner, dict) and has(inner, keys[1:])) or any(has(other, keys) for other in others)


def unknown_settings(text):
    for path in SETTING.findall(text):
        # A searched parameter has the path of a setting, and then the keys of its range.
        keys = re.sub(r"^search\.parameters\.(.+?)(\.min|\.max|\.values)?$", r"\1", path).split(".")
        if keys[0] == "limits" and f"pub {keys[-1]}:" in configuration():
            continue
        is_setting = any(has(schema, keys[:1]) for schema in schemas()) and not NOT_SETTINGS.search(path)
        if is_setting and not any(has(schema, keys) for schema in schemas()):
            yield path


def test_each_flag_in_a_message_exists_for_its_command():
    assert {name for names in COMMANDS_OF.values() for name in names} <= commands().keys()
    assert list(unknown_flags("cli/src/sweep/init.rs", "use --label, or --resume")) == ["--resume"]
    assert list(unknown_flags("crates/data/src/a.rs", "set data.types (--type a=text)")) == ["--type"]
    assert list(unknown_flags("cli/src/sweep/run.rs", "run bonfire predict --resume")) == ["--resume"]
    assert len(messages()) > 1_000
    assert [(file, flag) for file, text in messages() for flag in unknown_flags(file, text)] == []


def test_each_setting_in_a_message_exists():
    assert list(unknown_settings("set data.split.folds or data.split.fold.")) == ["data.split.fold"]
    assert [(file, path) for file, text in messages() for path in unknown_settings(text)] == []
