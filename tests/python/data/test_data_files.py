"""`data.files` and `data.stream`: what programs get, and what workers download for it."""

import json

import pytest

from support.streamed import MIB, machines, shares_of_an_epoch, write_files
from support.waiting import wait_until

TRAIN = {"cats/1.jpg": 2 * MIB, "cats/.hidden": 10, "dögs and more/empty": 0}
VALID = {"a.parquet": 1000}
# Each trial checks its files, and then spoils them. The first two run at the same time, and check again.
SPOILS = """
import os, pathlib, random, time, bonfire
def check():
    found = {str(p.relative_to(bonfire.data)): p.read_bytes() for p in bonfire.data.rglob("*") if p.is_file()}
    assert found == {f"{name}/{p}": random.Random(p).randbytes(n) for name in SIZES for p, n in SIZES[name].items()}
def wait_for(name):
    while not pathlib.Path(os.environ["OUT"], name).exists():
        time.sleep(0.02)
assert not os.path.exists("photos")
check()
number = bonfire.params["n"]
pathlib.Path(os.environ["OUT"], f"checked-{number}").touch()
wait_for("checked-0"), wait_for("checked-1")
if number == 1:
    wait_for("spoilt-0")
    check()
try:
    (bonfire.data / "train/cats/1.jpg").write_text("spoilt")
    (bonfire.data / "new").touch()
except PermissionError:
    assert os.getuid() != 0
pathlib.Path(os.environ["OUT"], f"spoilt-{number}").touch()
bonfire.log(loss=number)
"""
# It checks small ranges all over the files, and all bytes at once when the file `go` appears.
RANGES = """
import os, pathlib, random, time
from bonfire._reader._files import Streamed
files, out = Streamed(os.environ["BONFIRE_FILES"], "*"), pathlib.Path(os.environ["OUT"])
assert "BONFIRE_DATA" not in os.environ
content = b"".join(random.Random(files.path(n)).randbytes(files.sizes[n]) for n in range(len(files)))
starts = random.Random(1).sample(range(len(content) - 200_000), 40)
for _ in range(2):
    found = files.read([n for at in starts for n in (at + 5, 300, at, 200_000)])
    assert found == [content[at + 5 : at + 305] for at in starts]
(out / "started").touch()
while not (out / "go").exists():
    time.sleep(0.02)
(out / "reading").touch()
assert files.read([0, len(content)] * 2) == [content]
"""


@pytest.fixture
def fleet(tmp_path):
    with machines(tmp_path) as running:
        yield running


def test_each_trial_gets_the_exact_files_from_one_download(fleet):
    write_files(fleet.project / "photos", TRAIN)
    write_files(fleet.folder / "held-out", VALID)
    fleet.run("dataset", "add", "--as-files", "held-out")
    fleet.add_worker(slots=2)
    program = f"SIZES = {dict(train=TRAIN, valid=VALID)!r}\n{SPOILS}"
    search = {
        "objective": {"metric": "loss"},
        "sampler": {"kind": "grid"},
        "start": [{"n": 0}, {"n": 1}],
        "limit": {"trials": 3},
        "parameters": {"n": {"values": [0, 1, 2]}},
    }
    data = {"files": {"train": "./photos", "valid": "held-out"}}
    sweep = fleet.submit(program, data, search=search, env={"OUT": str(fleet.folder)})
    assert len(fleet.finish(sweep)["trials"]) == 3
    assert 2 * MIB < fleet.transferred()[0] < 3 * MIB

    spec = str(fleet.project / "spec.yaml")
    assert fleet.json("run", "--resume", spec)["sweep"] == sweep
    for name in ("photos", "held-out"):
        refused = fleet.attempt("dataset", "delete", name)
        assert refused.returncode != 0 and sweep in refused.stderr
    write_files(fleet.project / "photos", {"cats/2.jpg": 5})
    assert "no sweep" in fleet.attempt("run", "--resume", spec).stderr

    (fleet.folder / "table.csv").write_text("x,y\n1,2\n3,4\n")
    fleet.run("dataset", "add", "table.csv")
    for source, expected in [
        ("./gone", "there is no folder or file"),
        ("photos/*.jpg", "cannot be a pattern"),
        ("held-in", "no dataset"),
        ("table", "--as-files"),
    ]:
        refused = fleet.attempt("validate", fleet.write_spec("", {"files": {"valid": source}}))
        assert "data.files.valid: " in refused.stderr and expected in refused.stderr


def test_a_stream_stays_within_the_cache_and_waits_for_the_coordinator(fleet):
    write_files(fleet.project / "photos", {"large": 17 * MIB} | {f"small/{n}": n * 37 % 3000 for n in range(500)})
    worker = fleet.add_worker(cache=2 * MIB)
    sweep = fleet.submit(RANGES, {"files": "photos", "stream": True}, env={"OUT": str(fleet.folder)})
    wait_until((fleet.folder / "started").exists, details=lambda: fleet.run("trial", "logs", f"{sweep}/0"))
    assert MIB < sum(file.stat().st_size for file in (worker / "cache").iterdir()) <= 2 * MIB
    fleet.end("coordinator", kill=True)
    (fleet.folder / "go").touch()
    wait_until((fleet.folder / "reading").exists)
    fleet.coordinator()
    assert "downloads the same pieces again and again" in json.dumps(fleet.finish(sweep)["warnings"])


def test_each_of_four_workers_downloads_its_share(fleet):
    shares = shares_of_an_epoch(fleet, workers=4, files=1024, size=24_000)
    assert all(0.2 < share <= 0.3 for share in shares), shares
