"""docs/reference/configuration.md has the keys that the coordinator and the worker accept, and their defaults."""

import re
import subprocess
import tomllib

import pytest

from support.paths import BONFIRE, ROOT

PAGE = (ROOT / "docs/reference/configuration.md").read_text()
TABLES = {"coordinator": ["limits", "queue"], "worker": ["executor"]}
each_command = pytest.mark.parametrize("command", TABLES)


def section(command):
    return PAGE.split(f"\n## {command}.toml\n")[1].split("\n## ")[0]


def documented(command):
    """The default of each key on the page, as TOML. It is empty if the key has none."""
    return dict(re.findall(r"(?m)^\| `([\w.]+)` \| (?:`(.+?)` )?\|", section(command)))


def accepted(command, prefix, folder):
    """The keys of a table, which the command lists when it refuses an unknown one."""
    (folder / "a.toml").write_text(f"{prefix}unknown = 1")
    arguments = [BONFIRE, command, "--config", "a.toml"]
    done = subprocess.run(arguments, cwd=folder, capture_output=True, text=True, timeout=60)
    assert done.returncode == 2, done.stderr
    expected = done.stderr.split("unknown field `unknown`, expected")[1]
    return {prefix + key for key in re.findall(r"`(\w+)`", expected)}


@each_command
def test_the_page_has_the_keys_that_the_command_accepts(command, tmp_path):
    keys = accepted(command, "", tmp_path) - set(TABLES[command])
    for table in TABLES[command]:
        keys |= accepted(command, f"{table}.", tmp_path)
    assert set(documented(command)) == keys


@each_command
def test_the_page_has_the_defaults_of_the_example_file(command):
    # Each config.rs has a test of its example file.
    example = tomllib.loads((ROOT / f"configs/{command}.toml").read_text())
    for required in ["coordinators", "token_file", "data_dir"]:
        example.pop(required, None)
    defaults = "\n".join(f"{key} = {value}" for key, value in documented(command).items() if value)
    assert tomllib.loads(defaults) == example


@each_command
def test_the_examples_use_keys_of_the_page(command):
    for block in re.findall(r"(?s)```toml\n(.*?)```", section(command)):
        for name, value in tomllib.loads(block).items():
            keys = {f"{name}.{key}" for key in value} if name in TABLES[command] else {name}
            assert keys <= set(documented(command))
