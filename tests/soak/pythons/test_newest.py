"""`tune` in scripts that need Python 3.15: each trial must give what a direct call gives."""

from pathlib import Path

import pytest

from support import python_module
from support.python_module import GRID, script

bonfire = python_module.bonfire

SCRIPTS = {
    "lazy import of an own module": "lazy import own\ndef f(x): return own.g(x)",
    "lazy import of a name": "lazy from own import g\ndef f(x): return g(x)",
    "lazy import in an own module": "import own\ndef f(x): return own.third()",
    "lazy imports of submodules": "lazy import xml.dom\nlazy import xml.sax.saxutils\n"
    "def f(x): return xml.dom.Node.TEXT_NODE + len(xml.sax.saxutils.escape('<'))",
    "undefined annotation of a function": "def g(x: Tensor): return x + 1\ndef f(x: Tensor): return g(x)",
    "undefined annotation of a field": "import dataclasses, threading\nlock = threading.Lock()\n"
    "@dataclasses.dataclass\nclass Batch:\n size: int\n rows: list[Tensor] | None = None\n"
    "def f(x): return Batch(x).size",
    "optional field": "import dataclasses\n@dataclasses.dataclass\nclass Batch:\n size: int | None = None\n"
    "def f(x): return Batch(x).size",
    "annotations of a class": "import typing\nclass Settings:\n rate: float\n"
    "def f(x): return len(typing.get_type_hints(Settings))",
    "type alias": "type Rows[T] = list[T]\ndef g[T](rows: Rows[T]): return len(rows)\ndef f(x): return g([x])",
    "pool with the default start method": "import multiprocessing\ndef double(x): return 2 * x\n"
    "def f(x):\n with multiprocessing.Pool(1) as pool: return sum(pool.map(double, [x, 1]))",
}
JUDGE = f"""
if __name__ == "__main__":
    import bonfire
    print(bonfire.tune(f, dict(x=[2]), quiet=True, **{GRID}).best["value"], float(f(2)))
"""


@pytest.mark.parametrize("name", SCRIPTS)
def test_a_trial_equals_a_direct_call(bonfire, name):
    Path("own.py").write_text("lazy import colorsys\ndef g(x): return x + 5\ndef third(): return colorsys.ONE_THIRD")
    of_trial, of_call = script(SCRIPTS[name] + JUDGE).split()
    assert of_trial == of_call
