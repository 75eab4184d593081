"""The reader's rows of JSON Lines, arrays, tokens and chosen columns, its labels, and joined datasets."""

import gzip
import os
import pickle
import random
import struct
import sys
from collections import Counter

import numpy as np
import pyarrow.parquet
import pytest
import zstandard

from support.paths import MODULE
from support.reader_data import FORMATS, write, write_language, write_tar

sys.path.insert(0, str(MODULE))
import bonfire
from bonfire._reader import _files, _lines
from bonfire._reader._ahead import read_ahead
from bonfire._reader._order import Plan


@pytest.fixture(autouse=True)
def in_a_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(bonfire, "_warned", set())


@pytest.fixture
def pieces_read(monkeypatch):
    """The position and the size of each piece that a worker would download."""
    pieces, read = [], _files.Folder.read

    def note_and_read(files, ranges):
        pieces.extend(zip(ranges[2::4], ranges[3::4], strict=True))
        return read(files, ranges)

    monkeypatch.setattr(_files.Folder, "read", note_and_read)
    return pieces


@pytest.fixture(scope="module")
def language(tmp_path_factory):
    folder = tmp_path_factory.mktemp("language")
    return folder, *write_language(folder, 6000, parts=24)


def batches(data, epoch=0, rank=0, processes=1, done=0):
    return Plan(data._rows.layout, 64 // processes, processes, True, False).batches(rank, f"17 {epoch}", done)


@pytest.mark.parametrize("pattern", FORMATS)
def test_each_process_gets_the_written_rows_from_its_share_of_the_bytes(language, pattern, pieces_read, monkeypatch):
    monkeypatch.setattr(_lines, "_COMPRESSED_WINDOW_BYTES", 40_000)
    folder, texts, tokens = language
    data, seen = bonfire.Dataset(pattern, local=folder, **FORMATS[pattern]), []
    size = sum(data._rows._files.sizes)
    for rank in range(4):
        rows = pickle.loads(pickle.dumps(data))._rows
        pieces_read.clear()
        for batch in read_ahead(rows, batches(data, rank=rank, processes=4), 16):
            seen += batch
            if "jsonl" in pattern:
                assert rows.take(batch) == [texts[number] for number in batch]
            else:
                assert np.array_equal([one.ravel() for row in rows.take(batch) for one in row.values()], tokens[batch])
        assert sum(length for _, length in set(pieces_read)) < 0.33 * size
        # Three lanes begin in each compressed file, but no lane returns to the start of its file.
        assert "jsonl" not in pattern or sum(length for _, length in pieces_read) < 1.1 * size
    assert sorted(seen) == list(range(6000)) and not bonfire._warned


def test_only_chosen_columns_are_read(tmp_path, pieces_read):
    write(tmp_path, "parquet", 300, 9000)
    expected = pyarrow.parquet.read_table("parquet", columns=["list"]).to_pylist()
    assert list(bonfire.Dataset("*.parquet", columns=["list"])) == expected
    assert sum(size for _, size in pieces_read) < 300 * 9000 / 50


@pytest.mark.parametrize("seed", range(8))
def test_weights_are_shares_of_an_epoch_and_favour_no_row(seed):
    draw = random.Random(seed)
    counts, width = [draw.randint(1, 900) for _ in range(3)], draw.choice([2, 900])
    weights = [draw.choice([0, 0.3, 5]), draw.random(), 1]
    for source, count in enumerate(counts):
        np.save(f"{source}.npy", [[source, row] * width for row in range(count)])
    parts = ["0.npy", bonfire.Dataset("1.npy", rows="npy"), "2.npy"]
    data, seen = bonfire.Dataset(parts, lambda row: tuple(row["array"][:2]), rows="npy", weights=weights), Counter()
    for epoch in range(4):
        rows = [row for batch in batches(data, epoch) for row in data._read_own(batch)]
        seen.update(rows)
        for source, count in enumerate(counts):
            assert abs(sum(row[0] == source for row in rows) - sum(counts) * weights[source] / sum(weights)) <= 1
            assert np.ptp([seen[source, row] for row in range(count)]) <= 1
    halves = zip(*(batches(data, 3, rank, 2, done=128) for rank in range(2)), strict=True)
    assert [one + other for one, other in halves] == list(batches(data, 3))[2:]


def test_labels_of_subfolders_and_of_several_patterns(tmp_path):
    for path in ["t/cat/2024/1", "t/dog/2023/2", "t/dog/3", "u/ant/4"]:
        (tmp_path / path).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / path).touch()
    assert [row["label"] for row in bonfire.Dataset(["t/*", "u/*"], labels="top")] == [1, 2, 2, 0]
    assert "reader-labels" not in bonfire._warned
    assert bonfire.Dataset("t/*").classes == ["2023", "2024", "dog"] and "reader-labels" in bonfire._warned


def test_a_validation_set_that_lacks_a_class_is_refused(tmp_path):
    for folder, names in {"train": "ant bee cat", "valid": "ant cat", "other": "cat dog elk"}.items():
        for name in names.split():
            (tmp_path / folder / name).mkdir(parents=True)
            (tmp_path / folder / name / "1").touch()
    train = bonfire.Dataset("train/*")
    with pytest.raises(ValueError, match=r"cat has the label 2 in train/\*, but 1 in valid/\*"):
        bonfire.Dataset("valid/*")
    assert [row["label"] for row in bonfire.Dataset("valid/*", classes=train.classes)] == [0, 2]
    assert bonfire.Dataset("other/*").classes == ["cat", "dog", "elk"]


def test_another_loader_may_read_weighted_rows_but_not_shuffle_them():
    np.save("0.npy", np.arange(300))
    data = bonfire.Dataset(["0.npy", "0.npy"], rows="npy", weights=[1, 9])
    numbers = list(range(len(data)))
    assert len([data.__getitems__([number]) for number in numbers]) == 600
    data = bonfire.Dataset(["0.npy", "0.npy"], rows="npy", weights=[1, 9])
    with pytest.raises(ValueError, match="ignores its weights"):
        [data.__getitems__([number]) for number in random.Random(1).sample(numbers, 600)]


def test_a_cut_tar_is_refused():
    write_tar("cut.tar", [(f"{number}.jpg", b"1") for number in range(6)])
    os.truncate("cut.tar", 5 * 2048)
    with pytest.raises(ValueError, match="lacks the end of a tar file"):
        bonfire.Dataset("cut.tar")


def test_halves_of_samples_and_whole_shards_get_warnings(tmp_path):
    write_tar("good.tar", [("1.jpg", b"1"), ("2.png", b"2")])
    assert len(list(bonfire.Dataset("good.tar"))) == 2 and not bonfire._warned
    write_tar("bad.tar", [(f"{n}.{ending}", b"1") for ending in ["jpg", "cls"] for n in range(3)])
    (tmp_path / "a.jsonl").write_text("1\n2")
    assert [len(list(bonfire.Dataset(name))) for name in ["bad.tar", "a.jsonl"]] == [6, 1]
    assert bonfire._warned == {"reader-unsorted-tar", "reader-whole-jsonl"}


@pytest.mark.parametrize(
    ("pattern", "arguments", "error"),
    [
        ("a.jsonl", {"rows": "jsonl"}, "row 3 of a.jsonl is not JSON"),
        ("a.jsonl.gz", {"rows": "jsonl"}, "a.jsonl.gz: it is cut off"),
        ("a.jsonl*", {"rows": "jsonl"}, "and others"),
        ("a.jsonl", {"columns": ["a"]}, "only for Parquet"),
        ("*.parquet", {"columns": ["text"]}, "has no column 'text'"),
        ("a.bin", {"window": 2}, "dtype="),
        ("a.bin", {"window": 2, "dtype": "uint32"}, "no whole number"),
        ("a.*", {"window": 2, "dtype": "uint16"}, "and others"),
        ("columns.npy", {"rows": "npy"}, "no plain rows"),
        ("cut.npy", {"rows": "npy"}, "announces"),
        (["a.bin", "a.bin"], {"weights": [1]}, "must be 2 numbers"),
    ],
)
def test_what_would_give_wrong_rows_is_refused(tmp_path, pattern, arguments, error):
    (tmp_path / "a.jsonl").write_text('{}\n{}\n{"cut')
    (tmp_path / "a.jsonl.gz").write_bytes(gzip.compress(b"{}\n" * 9)[:-5])
    (tmp_path / "a.bin").write_bytes(bytes(10))
    write(tmp_path, "parquet", 3, 1)
    np.save("columns.npy", np.ones((3, 4)).T)
    np.save("cut.npy", np.ones((3, 4)))
    os.truncate("cut.npy", 160)
    with pytest.raises(ValueError, match=error):
        list(bonfire.Dataset(pattern, **arguments))


def test_tokens_with_a_header_or_an_index_are_read_or_refused(tmp_path):
    tokens = np.random.default_rng(0).integers(0, 50_000, 3_000)
    for name, header, dtype in [("gpt", (20240520, 1), "<u2"), ("llama", (20240801, 7), "<u4")]:
        start = struct.pack("<3i", *header, len(tokens)).ljust(1024, b"\0")
        (tmp_path / f"{name}.bin").write_bytes(start + tokens.astype(dtype).tobytes())
    tokens.astype("<i4").tofile("web.bin")
    (tmp_path / "web.idx").write_bytes(b"MMIDIDX\0\0" + struct.pack("<QBQQiqqq", 1, 4, 1, 2, len(tokens), 0, 0, 1))
    for name in ["gpt.bin", "llama.bin", "web.bin"]:
        rows = bonfire.Dataset(name, window=100, local=".")
        assert np.concatenate([row["tokens"] for row in rows]).tolist() == tokens.tolist()
    os.truncate("gpt.bin", 5_000)
    for name, problem in [("gpt.bin", "announces"), ("web.bin", "says int32"), ("web.idx", "an index")]:
        with pytest.raises(ValueError, match=problem):
            bonfire.Dataset(name, window=10, dtype="uint16", local=".")


def test_zstd_with_a_long_window_is_read(tmp_path):
    settings = zstandard.ZstdCompressionParameters(window_log=31)
    packer = zstandard.ZstdCompressor(compression_params=settings).compressobj()
    packed = packer.compress(b'{"n": 1}\n' * 1_000) + packer.flush()
    assert zstandard.get_frame_parameters(packed).window_size == 1 << 31
    (tmp_path / "a.jsonl.zst").write_bytes(packed)
    assert len(bonfire.Dataset("*.zst", rows="jsonl", local=".")) == 1_000
