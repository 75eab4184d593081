"""The last cell of a generated project. It tunes `FUNCTION`, calls it directly, and writes both results to `REPORT`."""


def judge(function, files, options, report):
    import gc
    import gzip
    import inspect
    import json
    import os
    import pickle
    import random
    import traceback
    from pathlib import Path

    import bonfire
    import joblib
    import numpy

    def outputs(folder, above):
        """What the function has written. Models are loaded with the classes of this process."""
        read = {
            "terms.json": lambda path: json.loads(path.read_text()),
            "model.pkl": lambda path: [(m := pickle.loads(path.read_bytes())).n, type(m.head).__qualname__],
            "forest.pkl": lambda path: joblib.load(path).n,
            "history.gz": lambda path: gzip.decompress(path.read_bytes()).decode(),
        }
        found = {name: load(folder / name) for name, load in read.items() if (folder / name).exists()}
        texts = [*folder.glob("runs/*.out"), *above.glob("*.out")]
        return found | {f"out {number}": path.read_text() for number, path in enumerate(texts)}

    def call(x):
        """In a fork, so that each call begins with the state that `tune` has seen."""
        result = Path(report).with_suffix(".value")
        if (pid := os.fork()) == 0:
            try:
                random.seed(bonfire.seed)
                numpy.random.seed(bonfire.seed)
                value = function(x=x)
                value = max(value) if inspect.isgenerator(value) else value
                result.write_text(repr(float(value["value"] if isinstance(value, dict) else value)))
                for file in [one for one in gc.get_objects() if type(one).__name__ == "TextIOWrapper"]:
                    if not file.closed and isinstance(file.buffer, gzip.GzipFile):
                        file.close()
            except BaseException:
                result.write_text(traceback.format_exc())
            os._exit(0)
        os.waitpid(pid, 0)
        found = {"value": float(result.read_text()), **outputs(Path(), Path(".."))}
        for path in [*Path().glob("runs/*.out"), *Path("..").glob("*.out")]:
            path.unlink()
        Path("notes/seen.txt").write_text("")
        return found

    sweep = bonfire.tune(function, {"x": [1, 2, 3]}, goal="maximize", sampler="grid", files=files, **options)
    results = {"sweep": sweep.name, "trials": {}, "calls": {}, "best": sweep.best["value"]}
    for trial in sweep.trials:
        x, kept = trial["parameters"]["x"], sweep.files(trial["number"])
        results["trials"][x] = {"value": trial["value"], **outputs(kept, kept / "parent")}
        results["calls"][x] = call(x)
    try:
        results["checkpoint"] = float(sweep.checkpoint().read_text())
    except LookupError:
        results["checkpoint"] = None
    Path(report).write_text(json.dumps(results))
