"""Pickles and the digests of paused sweeps name our classes and functions as version 0.3.0 has named them."""

from support import python_module
from support.python_module import script

bonfire = python_module.bonfire

RELEASED_NAMES = {
    "bonfire": ["_Params", "epochs", "log", "save", "serve", "should_stop"],
    "bonfire._charts": ["Chart"],
    "bonfire._connection": ["Connection"],
    "bonfire._dataset": ["Batch", "Dataset"],
    "bonfire._files": ["Folder", "Streamed"],
    "bonfire._loader": ["Batches", "DataLoader"],
    "bonfire._order": ["Layout", "Plan"],
    "bonfire._results": ["Result", "Sweep", "TrialError", "as_tuple", "load"],
    "bonfire._rows": ["FileRows", "ParquetRows", "TarRows"],
    "bonfire._space": ["Range"],
    "bonfire._sweep": ["run"],
    "bonfire._tune": ["tune"],
}


def test_each_name_is_read_and_written_as_before(bonfire):
    assert (
        script(f"""
import cloudpickle, pickle
for module, names in {RELEASED_NAMES}.items():
    for name in names:
        reference = f"c{{module}}\\n{{name}}\\n".encode()
        found = pickle.loads(reference + b".")
        assert cloudpickle.dumps(found, 0).startswith(reference), reference
import bonfire
print(pickle.loads(b"cbonfire._sweep\\nResult\\n.") is bonfire.Result)
""")
        == "True"
    )
