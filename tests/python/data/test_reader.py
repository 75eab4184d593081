"""The reader for PyTorch: its order and its rows. tests/soak/sharding has trials that are killed."""

import hashlib
import json
import os
import pickle
import random
import subprocess
import sys
import tarfile
import tracemalloc
from array import array
from bisect import bisect_right
from itertools import accumulate
from pathlib import Path

import pyarrow.parquet
import pytest

from support import needs, reader_data
from support.own_checkpoints import commands_in, write_spec
from support.paths import MODULE, ROOT
from support.reader_data import PATTERNS, write, write_tar

HERE = Path(__file__).parent
sys.path.insert(0, str(MODULE))
import bonfire  # noqa: E402
from bonfire._reader import _files, _rows  # noqa: E402
from bonfire._reader._order import Layout, Plan  # noqa: E402

BY_HAND = {**os.environ, "PYTHONPATH": f"{MODULE}:{ROOT}/tests/support"}


def layout_of(sizes, window_rows):
    return Layout([0, *accumulate(sizes)], sum(sizes) << 20, window_rows << 20)


def steps_of(plan, key="17 0", done=0):
    """For each step, the batch of each process."""
    return list(zip(*(plan.batches(rank, key, done) for rank in range(plan.processes)), strict=True))


def joined(steps):
    return [[row for batch in step for row in batch] for step in steps]


@pytest.mark.parametrize("seed", range(10))
def test_each_row_comes_once_and_a_resume_gives_the_same_batches(seed):
    draw = random.Random(seed)
    for _ in range(30):
        sizes = [draw.randint(1, draw.choice([1, 5, 90])) for _ in range(draw.randint(1, 30))]
        layout = layout_of(sizes, draw.choice([1, 2, 7, 100]))
        processes, size = draw.choice([1, 2, 3, 4, 6, 8, 70]), draw.choice([1, 2, 3, 12, 64])
        plan = Plan(layout, size, processes, shuffle=draw.random() < 0.7, drop_last=draw.random() < 0.3)
        steps = steps_of(plan)
        rows = [row for step in joined(steps) for row in step]
        assert len(steps) == plan.count_steps(), plan
        assert all(0 < len(batch) <= size for step in steps for batch in step), plan
        assert all(len(step) == plan.total for step in joined(steps)[:-2]), plan
        assert len(rows) - len(set(rows)) == plan.count_repeats(), plan
        assert plan.count_repeats() == 0 or size == 1 or layout.rows < processes, plan
        assert set(rows) <= set(range(layout.rows)), plan
        assert len(set(rows)) == layout.rows - (layout.rows % plan.total if plan.drop_last else 0), plan

        taken, done = draw.choice([draw.randint(0, len(steps)), max(len(steps) - 1, 0)]), 0
        for _ in range(taken):
            done = plan.end_of_step(done)
        assert steps_of(plan, done=done) == steps[taken:], plan
        if plan.shuffle and size > 1 and not plan.count_repeats():
            other = draw.choice([count for count in range(1, 9) if plan.total % count == 0 and plan.total > count])
            moved = plan._replace(processes=other, batch_size=plan.total // other)
            assert moved.count_repeats(done) or joined(steps_of(moved, done=done)) == joined(steps[taken:]), plan
        larger = plan._replace(batch_size=size + 1)
        if not plan.drop_last and not larger.count_repeats(done):
            rest = joined(steps_of(larger, done=done))
            earlier = {row for step in joined(steps[:taken]) for row in step}
            assert {row for step in rest for row in step} == set(range(layout.rows)) - earlier, plan


@pytest.mark.parametrize("rows", range(16, 24))
def test_batches_of_one_row_for_each_process_are_those_of_fewer_processes(rows):
    plan = Plan(layout_of([rows], 7), 1, 8, True, False)
    steps = joined(steps_of(plan))
    expected = joined(steps_of(plan._replace(batch_size=4, processes=2)))
    assert [list(dict.fromkeys(step)) for step in steps] == expected
    assert plan.count_repeats() == sum(map(len, steps)) - rows


@pytest.mark.parametrize(
    ("processes", "size", "share_max"), [(2, 2, 1.01), (4, 3, 1.01), (6, 32, 1.2), (64, 4, 1.04), (128, 4, 2.1)]
)
def test_a_process_touches_its_share_of_the_pieces(processes, size, share_max):
    layout = layout_of([8] * 3000, 128)
    for rank in [0, processes // 2]:
        batches = Plan(layout, size, processes, True, False).batches(rank, "17 0")
        pieces = {bisect_right(layout.firsts, row) for batch in batches for row in batch}
        assert len(pieces) <= share_max * 3000 / processes + 1


@pytest.mark.parametrize(("pieces", "rows", "row_bytes"), [(10_000, 3, 100_000), (1, 30_000, 10)])
def test_sorted_classes_are_mixed_nearly_as_by_a_full_shuffle(pieces, rows, row_bytes):
    layout = Layout(range(0, 30_001, rows), 30_000 * row_bytes, 16 << 20)
    plan = Plan(layout, 256, 4, True, True)
    ideal = len({row // 30 for row in random.Random(0).sample(range(30_000), 1024)})
    first, second = (joined(steps_of(plan, key)) for key in ["17 0", "17 1"])
    classes = [len({row // 30 for row in step}) for step in first]
    assert sum(classes) / len(classes) > 0.92 * ideal and min(classes) > 0.8 * ideal
    assert len(set(first[0]) & set(second[0])) < 100


def test_the_order_stays_that_of_saved_positions():
    steps = steps_of(Plan(layout_of([3, 50, 7] * 20, 9), 10, 2, True, False))
    assert hashlib.sha256(json.dumps(steps).encode()).hexdigest()[:8] == "366c6058", "raise VERSION in _order.py"


@pytest.mark.parametrize("form", [tarfile.USTAR_FORMAT, tarfile.GNU_FORMAT, tarfile.PAX_FORMAT])
def test_members_of_a_tar_file_with_one_name_are_a_row(tmp_path, form):
    long = "a.b/" + "ü" * 45 + "/" + "n" * 60
    members = [("a.b", None), (f"{long}.jpg", b"1" * 512), ("x", None), (f"{long}.seg.png", b""), ("plain", b"3")]
    write_tar(tmp_path / "0.tar", members, form)
    write_tar(tmp_path / "1.tar", [("plain.txt", b"4")], form)
    assert list(bonfire.Dataset("*.tar", local=tmp_path)) == [
        {"__key__": long, "jpg": b"1" * 512, "seg.png": b""},
        {"__key__": "plain", "": b"3"},
        {"__key__": "plain", "txt": b"4"},
    ]


def test_parquet_gives_the_rows_of_pyarrow_and_decodes_a_group_about_once(tmp_path, monkeypatch):
    write(tmp_path, "parquet", 12_000, 100)
    expected = pyarrow.parquet.read_table(tmp_path / "parquet").to_pylist()
    pyarrow.parquet.write_table(pyarrow.table({"bin": []}), tmp_path / "parquet/empty.parquet")
    monkeypatch.setattr(_rows, "_DECODED_BYTES_MIN", 0)
    monkeypatch.setattr(_rows, "DECODED_WINDOW_BYTES", 3000)
    data = bonfire.Dataset("**/*.parquet", local=tmp_path)
    assert data[-1] == expected[-1]
    rows = pickle.loads(pickle.dumps(data))._rows
    decoded, decode, most = [], rows._decode, 0
    rows._decode = lambda pieces: decoded.extend(pieces) or decode(pieces)
    for batch in Plan(rows.layout, 50, 1, True, False).batches(0, "17 0"):
        assert rows.take(batch) == [expected[number] for number in batch]
        most = max(most, len(rows._decoded))
    # There are 480 groups. One that lies in two windows may be decoded for each.
    assert 480 <= len(decoded) < 1.5 * 480 and most < 200


def test_files_are_sorted_by_path_and_labelled_by_folder(tmp_path, capsys):
    paths = ["t/a-b/1.jpg", "t/a/.2.jpg", "t/a/deep/c/3.jpg", "v/c/4.jpg"]
    for path in [*paths, "t/a/5.txt", "t/bonfire-data/6.jpg"]:
        (tmp_path / path).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / path).write_text(path * (path != paths[1]))
    train = bonfire.Dataset("t/*.jpg", local=tmp_path, labels="parent")
    assert train.classes == ["a", "a-b", "c"]
    expected = zip(paths[:3], [paths[0].encode(), b"", paths[2].encode()], [1, 0, 2], strict=True)
    assert [tuple(row.values()) for row in train] == list(expected)
    assert bonfire.Dataset("v/*", local=tmp_path, classes=train.classes)[0]["label"] == 2
    assert capsys.readouterr().err == ""
    with pytest.raises(ValueError, match="c has the label 2 in "):
        bonfire.Dataset("v/*", local=tmp_path)
    (tmp_path / paths[0]).write_text("shorter")
    with pytest.raises(OSError, match=r"1\.jpg has changed"):
        train[0]


@pytest.mark.parametrize(
    ("pattern", "error"),
    [
        ("*.png", "matches no file in"),
        ("*.tar.gz", "compressed"),
        ("a*", "and others, such as a.parquet"),
        ("a.tar", "a.tar is damaged or compressed"),
        ("cut.tar", "cut.tar is damaged or compressed"),
        ("zeros.tar", "zeros.tar is damaged"),
        ("hard.tar", "hard.tar .* has links"),
        ("soft.tar", "soft.tar .* has links"),
        ("twice.tar", "twice.tar: it has two members named 1.x"),
        ("a.parquet", "cannot read a.parquet"),
        ("link*", "No such file"),
    ],
)
def test_files_that_cannot_be_read_are_named(tmp_path, pattern, error):
    for name in ["a.tar", "a.parquet", "b.tar.gz"]:
        (tmp_path / name).write_bytes(b"junk" * 500)
    write_tar(tmp_path / "twice.tar", [("1.x", bytes(3000))] * 2)
    (tmp_path / "cut.tar").write_bytes((tmp_path / "twice.tar").read_bytes()[:7000])
    (tmp_path / "link").symlink_to("nothing")
    (tmp_path / "zeros.tar").write_bytes(bytes(50_000))
    (tmp_path / "same").hardlink_to(tmp_path / "a.tar")
    for name, second in [("hard.tar", "same"), ("soft.tar", "link")]:
        subprocess.run(["tar", "cf", name, "a.tar", second], cwd=tmp_path, check=True)
    with pytest.raises((OSError, ValueError), match=error):
        list(bonfire.Dataset(pattern, local=tmp_path))


def test_a_file_takes_its_path_and_50_bytes_of_memory():
    class Listed(_files.Streamed):
        def _get(self, _):
            return index

    count = 10_000
    paths = b"".join(b"train/%04d/%08d.jpg\0" % (number // 100, number) for number in range(count))
    index = array("Q", [count, *[100_000] * count]).tobytes() + paths
    tracemalloc.start()
    rows = _rows.FileRows(Listed("http://unused", "*.jpg"), None)
    used, _ = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert rows.layout.rows == count and used < len(paths) + 50 * count


def test_the_module_imports_no_library():
    code = "import sys, bonfire; bonfire.Dataset, bonfire.DataLoader; print(*sys.modules)"
    modules = subprocess.check_output([sys.executable, "-c", code], env=BY_HAND, text=True).split()
    assert "bonfire._reader._loader" in modules and not {"torch", "numpy", "pyarrow"} & set(modules)


def test_the_loader_with_pytorch(tmp_path):
    write(tmp_path, "tar", 203, 6000)
    write(tmp_path, "parquet", 203, 10)
    subprocess.run([needs.torch_python(), HERE / "reader_loops.py"], cwd=tmp_path, env=BY_HAND, check=True)


EPOCH = """
import hashlib, bonfire
from bonfire._reader._order import Plan
from reader_data import FORMATS, PATTERNS
for pattern in [*PATTERNS.values(), "files/*1.bin", "odd/*", *FORMATS]:
    data = bonfire.Dataset(pattern, local="data", **FORMATS.get(pattern, {}))
    rows = [data._rows.take(batch) for batch in Plan(data._rows.layout, 50, 1, True, False).batches(0, "17 0")]
    print("epoch", len(data), data.classes, data._fingerprint, hashlib.sha256(repr(rows).encode()).hexdigest())
"""


@pytest.mark.slow
def test_a_trial_gets_the_rows_of_a_run_by_hand_in_their_order(tmp_path):
    for kind in PATTERNS:
        write(tmp_path / "data", kind, 203, 6000)
    (tmp_path / "data/files/00/000003.empty").touch()
    (tmp_path / "data/odd").mkdir()
    reader_data.write_language(tmp_path / "data", 900)
    members = [("a", None), (f"a/{'n' * 120}.x", b"1"), ("b", None), (f"a/{'n' * 120}.y.z", b""), ("c", b"2")]
    for form in [tarfile.GNU_FORMAT, tarfile.PAX_FORMAT]:
        write_tar(tmp_path / f"data/odd/{form}.tar", members, form)
    write_tar(tmp_path / "data/odd/1a.tar", [])
    (tmp_path / "epoch.py").write_text(EPOCH + "bonfire._warn('reader-test', 'this reaches the sweep')")
    expected = subprocess.check_output([sys.executable, "epoch.py"], cwd=tmp_path, env=BY_HAND, text=True)
    assert [line.split()[1] for line in expected.splitlines()] == ["203", "203", "203", "21", "4", *["900"] * 4]
    run = commands_in(tmp_path)
    for stream, in_place in [(True, False), (False, False), (True, True), (False, True)]:
        files, data = ["epoch.py", reader_data.__file__], {"files": "data", "stream": stream, "in_place": in_place}
        write_spec(tmp_path, command=[sys.executable, "epoch.py"], files=files, data=data)
        run("run", "tune.yaml", "--quiet", "--workers=1", "--slots=1")
        log = run("trial", "logs", "last/0")
        assert all(line in log for line in expected.splitlines()) and "not counted" not in log, log
    assert "this reaches the sweep" in run("sweep", "show", "last", "-o", "json")
