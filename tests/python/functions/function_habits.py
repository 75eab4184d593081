"""What scripts do. Each habit works in a script, a notebook or a module, and gives one term of the function's value."""

from dataclasses import dataclass


@dataclass
class Habit:
    """In `change` and `use`, `$name` is a name that `define` has. `use` sets `term`, and may read `x`."""

    define: str
    change: str
    use: str


HABITS = {
    "constant": Habit("ROUNDS = 1\ndef rounds(): return ROUNDS", "$ROUNDS = 50", "term = $ROUNDS + 2 * $rounds()"),
    "class of settings": Habit(
        "class CFG:\n    size = 1\n    old = 2\n    class Inner:\n        rate = 0.5",
        "$CFG.size = 7; $CFG.Inner.rate = 0.25; $CFG.new = 3; del $CFG.old",
        "term = $CFG.size * $CFG.Inner.rate + $CFG.new + hasattr($CFG, 'old')",
    ),
    "dictionary that the function changes": Habit(
        "CONFIG = {'lr': 0, 'inner': {'a': 1}, 'gone': 1}\n"
        "def scaled(config=CONFIG): return config['lr'] * CONFIG['inner']['a'] + len(CONFIG)",
        "$CONFIG['inner']['a'] = 3; $CONFIG.pop('gone')",
        "$CONFIG['lr'] = x\nterm = $scaled()",
    ),
    "setter": Habit(
        "_level = None\ndef set_level(n):\n    global _level\n    _level = n\ndef level(): return _level",
        "$set_level(4)",
        "term = $level()",
    ),
    "closure": Habit(
        "def _counter():\n    n = 0\n    def count():\n        nonlocal n\n        n += 1\n        return n\n"
        "    return count\ncount = _counter()",
        "$count(); $count()",
        "term = $count()",
    ),
    "dataclass": Habit(
        "import dataclasses, enum\nclass Mode(enum.Enum):\n    A = 1\n    B = 2\n@dataclasses.dataclass\n"
        "class Settings:\n    mode: Mode = Mode.A\n    layers: list = dataclasses.field(default_factory=list)\n"
        "settings = Settings()",
        "$settings.mode = $Mode.B; $settings.layers.append(8)",
        "term = sum(dataclasses.replace($settings).layers) + ($settings.mode is $Mode.B)",
    ),
    "pydantic": Habit(
        "import pydantic\nclass Limits(pydantic.BaseModel):\n    top: int = 1\nlimits = Limits()",
        "$limits.top = 6",
        "term = $limits.top + $Limits(top='2').top",
    ),
    "registry": Habit(
        "LOSSES = {}\ndef register(f):\n    LOSSES[f.__name__] = f\n    return f\n"
        "@register\ndef square(v): return v * v",
        "@$register\ndef cube(v): return v ** 3",
        "term = sum(f(x) for f in $LOSSES.values())",
    ),
    "patched function": Habit(
        "def activation(v): return v\ndef forward(v): return activation(v)",
        "$activation = lambda v: -3 * v",
        "term = $forward(x)",
    ),
    "cache": Habit(
        "import functools\nFACTOR = [2]\n@functools.lru_cache\ndef costly(v): return v * FACTOR[0]",
        "$FACTOR[0] = 5",
        "term = $costly(x)",
    ),
    "family of classes": Habit(
        "import abc, collections, typing\nPoint = collections.namedtuple('Point', 'a b')\n"
        "class Base(abc.ABC):\n    made = 0\n    @classmethod\n    def make(cls):\n        Base.made += 1\n"
        "        return cls()\n    @property\n    def size(self): return Base.made\n"
        "class Wide(Base):\n    __slots__ = ()\n    @property\n    def size(self): return 2 * super().size",
        "$Wide.make()",
        "term = pickle.loads(pickle.dumps($Point($Wide.make(), 1))).a.size",
    ),
    "logging": Habit(
        "import logging, sys\nhandler = logging.StreamHandler(sys.stderr)\nlogger = logging.getLogger('training')\n"
        "logger.addHandler(handler)",
        "",
        "$logger.info('begun')\nterm = 0",
    ),
    "fitted estimator": Habit(
        "from sklearn.feature_extraction.text import TfidfVectorizer\nwords = TfidfVectorizer(stop_words='english')",
        "$words.fit(['the parcel came late', 'a quick answer'])",
        "term = $words.transform(['late parcel']).sum()",
    ),
    "object with a lock": Habit(
        "import threading\nclass Client:\n    def __init__(self): self.lock, self.retries = threading.Lock(), 1\n"
        "client = Client()",
        "$client.retries = 9",
        "with $client.lock: term = $client.retries",
    ),
    "options": Habit(
        "import argparse\nparser = argparse.ArgumentParser()\nparser.add_argument('--width', type=int, default=1)\n"
        "args, _ = parser.parse_known_args()",
        "$args.depth = 2",
        "term = $args.width * $args.depth + $parser.parse_known_args()[0].width",
    ),
    "unseeded data": Habit("import numpy\nNOISE = numpy.random.default_rng().random(5)", "", "term = $NOISE.sum()"),
    "large array that the function changes": Habit(
        "import numpy\nTABLE = numpy.arange(600_000.0).reshape(-1, 4)\nPART = TABLE[:, 1:3]",
        "$TABLE[0] = 7",
        "$TABLE[1, 0] += x\nterm = $TABLE[:2].sum() + $PART[-1].sum()",
    ),
    "frame": Habit(
        "import pandas\nFRAME = pandas.DataFrame({'a': range(200_000), 'b': 'text'})",
        "$FRAME['c'] = $FRAME.a * 2",
        "$FRAME.loc[0, 'c'] += x\nterm = $FRAME.query('a < 3').c.sum() + len($FRAME.b[5])",
    ),
    "seeding function": Habit(
        "import numpy, random\ndef seed_all(n):\n    random.seed(n)\n    numpy.random.seed(n)",
        "",
        "$seed_all(x)\nterm = random.random() + numpy.random.rand()",
    ),
    "imported random functions": Habit(
        "from random import shuffle\nfrom numpy.random import rand",
        "",
        "order = list(range(9)); $shuffle(order)\nterm = order[0] + $rand()",
    ),
    "generator of random numbers": Habit(
        "import numpy\nrng = numpy.random.default_rng(1)", "$rng.random(3)", "term = $rng.random()"
    ),
    "setting of a library": Habit(
        "import numpy\ndef ratio():\n    try: return min(numpy.float64(1) / 0, 5)\n"
        "    except FloatingPointError: return 2",
        "numpy.seterr(divide='raise')",
        "term = $ratio()",
    ),
    "saved model": Habit(
        "class Model:\n    class Head: pass\n    def __init__(self, n): self.n, self.head = n, Model.Head()",
        "",
        "Path('model.pkl').write_bytes(pickle.dumps($Model(x)))\nterm = pickle.loads(Path('model.pkl').read_bytes()).n",
    ),
    "model saved by joblib": Habit(
        "import joblib\nclass Forest:\n    def __init__(self, n): self.n = n",
        "",
        "$joblib.dump($Forest(x), 'forest.pkl')\nterm = 0",
    ),
    "loaded model": Habit(
        "class Scaler:\n    def apply(self, v): return v * self.by",
        "_s = $Scaler(); _s.by = 3; Path('scaler.bin').write_bytes(pickle.dumps(_s)); FILES.append('scaler.bin')",
        "term = pickle.loads(Path('scaler.bin').read_bytes()).apply(x)",
    ),
    "pool of processes": Habit(
        "import multiprocessing\ndef double(v): return 2 * v",
        "",
        "with $multiprocessing.get_context('fork').Pool(1) as pool: term = sum(pool.map($double, [x, 1]))",
    ),
    "file": Habit("", "FILES.append('table.csv')", "term = len(Path('table.csv').read_text())"),
    "file that the function changes": Habit(
        "",
        "FILES.append(Path('notes'))",
        "with open('notes/seen.txt', 'a') as file: file.write('x')\nterm = len(Path('notes/seen.txt').read_text())",
    ),
    "folder that git ignores": Habit("", "FILES.append('raw')", "term = len(list(Path('raw').rglob('*')))"),
    "folder above": Habit("", "FILES.append('../data')", "term = len(Path('../data/train.csv').read_text())"),
    "absolute path": Habit(
        "from pathlib import Path\nLABELS = Path('../labels.txt').resolve()",
        "FILES.append($LABELS)",
        "term = len($LABELS.read_text())",
    ),
    "output folder": Habit(
        "import os\nos.makedirs('runs', exist_ok=True)\nRUNS = 'runs'",
        "",
        "os.makedirs($RUNS, exist_ok=True); Path($RUNS, f'{x}.out').write_text(str(x))\nterm = 0",
    ),
    "output above": Habit("", "", "Path(f'../{x}.out').write_text(str(x))\nterm = 0"),
    "file that stays open": Habit(
        "import gzip\nOPEN = {}",
        "",
        "$OPEN[x] = $gzip.open('history.gz', 'wt'); $OPEN[x].write(str(x))\nterm = 0",
    ),
}

# A script cannot send these; a module can.
ONLY_IN_MODULES = {"object with a lock"}
FILES = {
    "work/table.csv": "a,b\n1,2\n",
    "work/notes/seen.txt": "",
    "work/raw/.gitignore": "*\n",
    "work/raw/a.bin": "1",
    "work/raw/empty/": "",
    "data/train.csv": "1\n2\n3\n",
    "labels.txt": "cat dog",
}

# How the function gives its value, which is `total`.
ENDINGS = {
    "returns": "return total",
    "returns a dictionary": "return {'value': total, 'other': 1}",
    "logs folds": "for fold in range(3): bonfire.log(step=fold, value=total + fold - 1)\nreturn total",
    "logs and returns the best": "for epoch, gain in enumerate([-2, 0, -1], 1):\n"
    "    bonfire.log(epoch=epoch, value=total + gain); save(total + gain, epoch=epoch)\nreturn total",
    "saves, logs and returns the best": "for epoch, gain in enumerate([-2, 0, -1], 1):\n"
    "    save(total + gain, epoch=epoch); bonfire.log(epoch=epoch, value=total + gain)\nreturn total",
    "logs and returns the last": "for epoch, gain in enumerate([-2, 1, 0], 1):\n"
    "    bonfire.log(epoch=epoch, value=total + gain); save(total + gain, epoch=epoch)\nreturn total",
    "yields": "for gain in [-2, 0, -1]:\n    bonfire.log(gain=gain); save(total + gain)\n    yield total + gain",
    "saves from 0 and yields": "for epoch, gain in enumerate([-2, 0, -1]):\n"
    "    save(total + gain, epoch=epoch)\n    yield total + gain",
    "yields and saves from 0": "for epoch, gain in enumerate([-2, 0, -1]):\n"
    "    yield total + gain\n    save(total + gain, epoch=epoch)",
    "yields and saves from 1": "for epoch, gain in enumerate([-2, 0, -1], 1):\n"
    "    yield total + gain\n    save(total + gain, epoch=epoch)",
}

# What `tune` gets, if `objective` is the function.
FORMS = {
    "function": "objective",
    "lambda": "lambda x: objective(x)",
    "partial": "functools.partial(objective)",
    "object": "type('Objective', (), {'__call__': lambda self, x: objective(x)})()",
}
