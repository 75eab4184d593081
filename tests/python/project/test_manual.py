"""The references of commands, of the Python module and of environment variables agree with the program."""

import ast
import os
import re
import subprocess
from fnmatch import fnmatchcase

from help_text import ENTRY, SECTION, commands_of
from support.paths import BONFIRE, ROOT

HEAD = """# Commands

This page is generated from the help of the commands; `bonfire COMMAND --help` also has examples. The options of
`bonfire` itself work with every command. Within a section, an argument such as `<SWEEP>` is explained again only if
its meaning changes. [interfaces.md](interfaces.md) has the exit codes and the JSON documents.
"""


def describe(path, explained):
    """The Markdown for a command and those below it. `explained` has the arguments that its section has so far."""
    # Without an environment, since the help shows the values of variables.
    libraries = {name: value for name, value in os.environ.items() if name == "LD_LIBRARY_PATH"}
    text = subprocess.check_output(["bonfire", *path, "-h"], executable=BONFIRE, env=libraries, text=True)
    sections = {title: ENTRY.findall(lines) for title, lines in SECTION.findall(text)}
    commands = commands_of(sections)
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


def check_generated(name, text):
    page = ROOT / "docs/reference" / name
    if "UPDATE_GOLDEN" in os.environ:
        page.write_text(text)
    assert page.read_text() == text, f"docs/reference/{name} is outdated: run this test with UPDATE_GOLDEN=1"


def test_the_reference_of_commands_is_their_help():
    text = HEAD + describe([], {})
    assert "**`bonfire trial artifact get " in text and "  - `--resume`: " in text
    check_generated("commands.md", text)


PYTHON_HEAD = """# The Python module

This page is generated from the signatures and docstrings of the module `bonfire`. [reporting.md](reporting.md) has the
rules for trials, and [python.md](python.md) those for `tune`.
"""


def definitions(body):
    """The public functions, classes and documented variables among these statements: their nodes and texts, by name."""
    found = {}
    for node, following in zip(body, [*body[1:], None], strict=True):
        if isinstance(node, ast.FunctionDef | ast.ClassDef):
            found[node.name] = node, ast.get_docstring(node)
        elif isinstance(node, ast.AnnAssign) and type(following) is ast.Expr and type(following.value) is ast.Constant:
            found[ast.unparse(node.target).removeprefix("self.")] = node, following.value.value
    return {name: entry for name, entry in found.items() if not name.startswith("_")}


def declaration(name, node):
    """A definition as in a stub file, with a line for each argument if they do not fit into one."""
    if isinstance(node, ast.AnnAssign):
        return f"{name}: {ast.unparse(node.annotation)}"
    if isinstance(node, ast.ClassDef):
        bases = ", ".join(map(ast.unparse, node.bases))
        return f"class {name}({bases})" if bases else f"class {name}"
    result = ast.unparse(node.returns)
    if "property" in map(ast.unparse, node.decorator_list):
        return f"{name}: {result}"
    arguments = ast.unparse(node.args).removeprefix("self").removeprefix(", ").replace("=", " = ")
    if len(name + arguments + result) > 100:
        arguments = "".join(f"\n    {argument}," for argument in re.split(r", (?=\*|\w+:)", arguments)) + "\n"
    return f"{name}({arguments}) -> {result}"


def arguments_of(node):
    """The names of what a function takes, or a class that users construct."""
    if isinstance(node, ast.FunctionDef):
        given = [*node.args.args, node.args.vararg, *node.args.kwonlyargs, node.args.kwarg]
        return [argument.arg for argument in given if argument and argument.arg != "self"]
    if not isinstance(node, ast.ClassDef) or node.name in ("Pipeline", "Sweep", "TrialError"):
        return []
    if node.decorator_list:
        return [field.target.id for field in node.body if isinstance(field, ast.AnnAssign)]
    return [
        name for method in node.body if getattr(method, "name", None) == "__init__" for name in arguments_of(method)
    ]


def split_docstring(name, node, text, indent=""):
    """Its text, and its section `Args` as a list in Markdown. That must have each argument, in order."""
    assert text, f"{name} has no docstring"
    text, _, section = text.partition("\n\nArgs:\n")
    entries = re.findall(r"^    (\w+): (.+(?:\n {8}.+)*)", section, re.M)
    assert [argument for argument, _ in entries] == arguments_of(node), f"{name} must document each argument"
    return text, "".join(f"{indent}- `{argument}`: {' '.join(meaning.split())}\n" for argument, meaning in entries)


def describe_python(name, node, text, has_members=True):
    """The Markdown for a public name, and for the members of a class."""
    text, arguments = split_docstring(name, node, text)
    code, members = declaration(name, node), {}
    if isinstance(node, ast.ClassDef) and has_members:
        for method in node.body:
            if getattr(method, "name", None) == "__init__":
                members |= definitions(method.body)
        members |= definitions(node.body)
        fields = [field for field in node.body if isinstance(field, ast.AnnAssign) and field.target.id not in members]
        code += "".join(f"\n    {ast.unparse(field)}" for field in fields if not field.target.id.startswith("_"))
    page = f"\n### {name}\n\n```python\n{code}\n```\n\n{text}\n" + "\n" * bool(members or arguments) + arguments
    for member, (definition, docstring) in members.items():
        meaning, arguments = split_docstring(f"{name}.{member}", definition, docstring, "  ")
        signature = re.sub(
            r"\( |, (?=\))", lambda gap: gap[0].strip(", "), " ".join(declaration(member, definition).split())
        )
        page += f"- **`{signature}`**: {' '.join(meaning.split())}\n{arguments}"
    return page


def test_the_reference_of_the_python_module_is_its_docstrings():
    # The files are read and not imported, since the callbacks need Lightning and transformers.
    package = ROOT / "python/bonfire"
    paths = {".".join(path.relative_to(package).with_suffix("").parts): path for path in package.rglob("*.py")}
    modules = {name: ast.parse(path.read_text()).body for name, path in paths.items()}
    assigned = {ast.unparse(node.targets[0]): node.value for node in modules["__init__"] if type(node) is ast.Assign}
    public = ast.literal_eval(assigned["__all__"])
    in_trial = definitions(modules["__init__"])
    imports = [node for top in modules["__init__"] for node in ast.walk(top) if isinstance(node, ast.ImportFrom)]
    homes = {alias.name: node.module for node in imports for alias in node.names}
    for name in ["epochs", "log", "save", "should_stop", "serve"]:
        in_trial[name] = definitions(modules[homes[name]])[name]
    text = PYTHON_HEAD + "\n## In a trial\n"
    text += "".join(describe_python(f"bonfire.{name}", *entry) for name, entry in in_trial.items() if name in public)
    reader = ["Dataset", "DataLoader"]
    text += "\n## Reading data\n"
    for name in reader:
        node, meaning = definitions(modules[homes[name]])[name]
        [constructor] = [method for method in node.body if getattr(method, "name", None) == "__init__"]
        call = declaration(f"bonfire.{name}", constructor).removesuffix(" -> None")
        text += describe_python(f"bonfire.{name}", node, meaning).replace(f"class bonfire.{name}", call)
    text += "\n## Running sweeps\n"
    for name in sorted(set(public) - {*in_trial, *reader}, key=str.swapcase):
        text += describe_python(f"bonfire.{name}", *definitions(modules[homes[name]])[name])
    text += "\n## Callbacks\n"
    for module in ["lightning", "transformers"]:
        callback = definitions(modules[module])["Callback"]
        text += describe_python(f"bonfire.{module}.Callback", *callback, has_members=False)
    assert "\n    trials: int | None = None,\n" in text and "- **`best: " in text
    check_generated("python-api.md", text)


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
    patterns += [f"crates/{name}/src/**/*.rs" for name in ("web", "client", "sources", "serving")]
    patterns += ["crates/*/src/**/*.rs", "python/bonfire/**/*.py"]
    files = [file for pattern in patterns for file in ROOT.glob(pattern)]
    files = [file for file in files if not {"tests", "tests.rs"} & set(file.relative_to(ROOT).parts)]
    used = {name for file in files for name in VARIABLE.findall(file.read_text().split("\nmod tests {")[0])}
    assert {"BONFIRE_LOG", "NATS_CA", "PGPORT", "HF_HOME"} <= used
    missing = {name for name in used if not any(fnmatchcase(name, pattern) for pattern in listed)}
    missing.discard("BRANCH_EQ")  # a constant of ONNX, which only looks like a variable
    assert missing <= {"UPDATE_GOLDEN"}, "docs/reference/environment.md lacks these"
