"""Writes a project from a seed: habits, and where each of them is defined."""

import random
import re
from dataclasses import dataclass
from pathlib import Path
from textwrap import indent

from function_habits import ENDINGS, FILES, FORMS, HABITS, ONLY_IN_MODULES

# The modules, and their files. The script and the notebook are in `work`.
MODULES = {"config": "work/config.py", "pkg.parts": "work/pkg/parts.py", "shared": "lib/shared.py"}
IMPORTS = (
    "import dataclasses, functools, json, os, pickle, random, sys\nfrom pathlib import Path\nimport bonfire, numpy\n"
)
SAVE = """def save(value, **position):
    Path('weights.txt').write_text(repr(float(value)))
    bonfire.save('weights.txt', **position)
"""


@dataclass
class Project:
    story: str
    """For the message of a failure."""
    cells: list[str]
    """They define `FUNCTION` and `FILES`."""
    has_checkpoint: bool


def write(folder: Path, seed: int) -> Project:
    chance = random.Random(seed)
    is_in_module = chance.random() < 0.3
    sources = dict.fromkeys(MODULES, "")
    imports, definitions, changes, body, story = [], [], [], ["terms = {}"], []
    for name in chance.sample(sorted(HABITS), chance.randint(4, 12)):
        habit = HABITS[name]
        needs_module = is_in_module or name in ONLY_IN_MODULES
        home = chance.choice([*MODULES, *([] if needs_module else [None] * 3)])
        prefix = f"{home}." if home and chance.random() < 0.5 else ""
        story.append(f"{name} ({'as ' + prefix if prefix else 'from ' + home if home else 'in the script'})")
        if home:
            sources[home] += f"{habit.define}\n"
            names = sorted(set(re.findall(r"\$(\w+)", habit.change + habit.use)))
            imports += [f"import {home}"] if prefix else [f"from {home} import {one}" for one in names]
        else:
            definitions.append(habit.define)
        changes.append(habit.change.replace("$", prefix))
        body += [habit.use.replace("$", prefix), f"terms[{name!r}] = float(term)"]
    ending, form = chance.choice(sorted(ENDINGS)), chance.choice(sorted(FORMS))
    body += ["Path('terms.json').write_text(json.dumps(terms))", "total = sum(terms.values()) + x", ENDINGS[ending]]
    function = f"{SAVE}def objective(x):\n" + indent("\n".join(body), "    ") + "\n"
    head = IMPORTS + "sys.path.append(os.path.abspath('../lib'))\n" + "".join(f"{line}\n" for line in imports)
    files = FILES | {MODULES[name]: text for name, text in sources.items()} | {"work/pkg/__init__.py": ""}
    if is_in_module:
        files["work/training.py"] = head + function
        function = "from training import objective"
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).mkdir() if name.endswith("/") else (folder / name).write_text(text)
    cells = [head + "FILES = []", *definitions, function, *changes, f"FUNCTION = {FORMS[form]}"]
    story.append(f"the function ({form}, {'in a module' if is_in_module else 'in the script'}) {ending}")
    return Project("; ".join(story), [cell for cell in cells if cell], "save(" in ENDINGS[ending])
