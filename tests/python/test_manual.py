"""The reference of commands and the table of environment variables agree with the program."""

import os
import re
import subprocess
from fnmatch import fnmatchcase
from pathlib import Path

from fleet import BONFIRE

ROOT = Path(__file__).parents[2]
HEAD = """# Commands

This page is generated from the help of the commands; `bonfire COMMAND --help` also has examples. The options of
`bonfire` itself work with every command. Within a section, an argument such as `<SWEEP>` is explained again only if
its meaning changes. [interfaces.md](interfaces.md) has the exit codes and the JSON documents.
"""
SECTION = re.compile(r"^([A-Z]\w+):\n((?:  .*\n)+)", re.M)
ENTRY = re.compile(r"^ {2,6}(\S.*?)(?:  +(.*))?$", re.M)


def describe(path, explained):
    """The Markdown for a command and those below it. `explained` has the arguments that its section has so far."""
    # Without an environment, since the help shows the values of variables.
    libraries = {name: value for name, value in os.environ.items() if name == "LD_LIBRARY_PATH"}
    text = subprocess.check_output(["bonfire", *path, "-h"], executable=BONFIRE, env=libraries, text=True)
    sections = {title: ENTRY.findall(lines) for title, lines in SECTION.findall(text)}
    commands = [name for name, _ in sections.pop("Commands", []) if name != "help"]
    page = ""
    if len(path) < 2:
        page, explained = f"\n## {path[0] if path else 'bonfire'}\n\n", {}
    arguments = [entry for entry in sections.pop("Arguments", []) if explained.get(entry[0]) != entry[1]]
    explained.update(arguments)
    options = [entry for entries in sections.values() for entry in entries if re.match(r"-(?![hV],)", entry[0])]
    if arguments or options or not commands:
        usage = re.search(r"^Usage: (.*)", text, re.M)[1].replace(" [OPTIONS]", "")
        page += f"- **`{usage}`**: {text.splitlines()[0]}\n"
        page += "".join(f"  - `{name}`: {meaning.replace('=]', ']')}\n" for name, meaning in arguments + options)
    return page + "".join(describe([*path, name], explained) for name in commands)


def test_the_reference_of_commands_is_their_help():
    page, text = ROOT / "docs/reference/commands.md", HEAD + describe([], {})
    assert "**`bonfire trial artifact get " in text and "  - `--resume`: " in text
    if "UPDATE_GOLDEN" in os.environ:
        page.write_text(text)
    assert page.read_text() == text, "docs/reference/commands.md is outdated: run this test with UPDATE_GOLDEN=1"


def test_the_version_has_the_commit_of_a_checkout():
    version = re.search(r'^version = "(.*)"', (ROOT / "Cargo.toml").read_text(), re.M)[1]
    commit = r" \([0-9a-f]{8,}\)" if (ROOT / ".git").exists() else ""
    printed = subprocess.check_output([BONFIRE, "--version"], text=True)
    assert re.fullmatch(rf"bonfire {re.escape(version)}{commit}\n", printed)


# A name that is read, that is a constant, or that has one of two prefixes.
VARIABLE = re.compile(
    r'(?:\b(?:var|var_os|variable|_?path|environ\.get)\(|env = |&str = |(?<!env!\()(?="(?:BONFIRE_|PG)))'
    r'"([A-Z][A-Z0-9_]*[A-Z])"'
)


def test_the_table_has_all_environment_variables():
    rows = (ROOT / "docs/reference/environment.md").read_text().splitlines()
    listed = [name for row in rows if row.startswith("| `") for name in re.findall(r"`(.+?)`", row.split("|")[1])]
    patterns = ["cli/src/**/*.rs", "coordinator/src/**/*.rs", "worker/src/**/*.rs", "proto/src/**/*.rs"]
    patterns += ["crates/*/src/**/*.rs", "python/bonfire/*.py"]
    files = [file for pattern in patterns for file in ROOT.glob(pattern)]
    files = [file for file in files if not {"tests", "tests.rs"} & set(file.relative_to(ROOT).parts)]
    used = {name for file in files for name in VARIABLE.findall(file.read_text().split("\nmod tests {")[0])}
    assert {"BONFIRE_LOG", "NATS_CA", "PGPORT", "HF_HOME"} <= used
    missing = {name for name in used if not any(fnmatchcase(name, pattern) for pattern in listed)}
    missing.discard("BRANCH_EQ")  # a constant of ONNX, which only looks like a variable
    assert missing <= {"UPDATE_GOLDEN"}, "docs/reference/environment.md lacks these"
