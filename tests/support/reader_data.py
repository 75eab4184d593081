"""Writes numbered rows in the forms that the reader knows."""

import gzip
import io
import json
import random
import tarfile

PATTERNS = {"files": "files/*.bin", "tar": "tar/*.tar", "parquet": "parquet/*.parquet"}
# The patterns of `write_language`, with their arguments.
FORMATS = {
    "*.jsonl": {"rows": "jsonl"},
    "*.jsonl.*": {"rows": "jsonl"},
    "*.npy": {"rows": "npy"},
    "*.tokens": {"window": 700, "dtype": "uint16"},
}


def content(number, size):
    """It begins with the number, and cannot be compressed."""
    return number.to_bytes(4, "little") + random.Random(number).randbytes(size + number % 7)


def number_of(row):
    return int.from_bytes(row.get("bytes", row.get("bin"))[:4], "little")


def write(folder, kind, count, size, parts=3):
    """The rows are sorted, and in `parts` folders or files."""
    (folder / kind).mkdir(parents=True, exist_ok=True)
    for part in range(parts):
        numbers = range(count * part // parts, count * (part + 1) // parts)
        path = folder / kind / f"{part:02}"
        if kind == "files":
            path.mkdir()
            for number in numbers:
                (path / f"{number:06}.bin").write_bytes(content(number, size))
        elif kind == "tar":
            members = [(f"{n}.bin", content(n, size)) for n in numbers]
            write_tar(path.with_suffix(".tar"), members)
        else:
            import pyarrow.parquet

            columns = {"bin": [content(n, size) for n in numbers], "list": [[2**60 + n, None] for n in numbers]}
            pyarrow.parquet.write_table(pyarrow.table(columns), path.with_suffix(".parquet"), row_group_size=25)


def write_language(folder, count, parts=3):
    """Returns the texts and the tokens. Lines have all usual ends, and compressed files have two frames."""
    import numpy
    import zstandard

    draw = random.Random(count)
    texts = [{"n": n, "text": draw.randbytes(draw.randrange(2000)).hex() + "ü\u2028"} for n in range(count)]
    tokens = numpy.random.default_rng(0).integers(1 << 16, size=(count, 700), dtype="uint16")
    for part in range(parts):
        own = slice(count * part // parts, count * (part + 1) // parts)
        lines = [json.dumps(row, ensure_ascii=False) + draw.choice(["\n", "\r\n", "\n \n"]) for row in texts[own]]
        text = "".join(lines).encode() if part else "".join(lines).strip().encode("utf-8-sig")
        (folder / f"{part:02}.jsonl").write_bytes(text)
        ending, compress = [("gz", gzip.compress), ("zst", zstandard.compress)][part % 2]
        (folder / f"{part:02}.jsonl.{ending}").write_bytes(compress(text[:999], 1) + compress(text[999:], 1))
        numpy.save(folder / f"{part:02}.npy", tokens[own].astype(">u2").reshape(-1, 7, 100))
        (folder / f"{part:02}.tokens").write_bytes(tokens[own].tobytes() + b"rest")
    for ending in ["jsonl", "jsonl.gz", "tokens"]:
        (folder / f"00a.{ending}").touch()
    return texts, tokens


def write_tar(path, members, form=tarfile.PAX_FORMAT):
    """A member without bytes is a folder."""
    with tarfile.open(path, "w", format=form) as archive:
        for name, data in members:
            member = tarfile.TarInfo(name)
            member.type, member.size = (tarfile.DIRTYPE, 0) if data is None else (tarfile.REGTYPE, len(data))
            member.mtime = 1.5 if form == tarfile.PAX_FORMAT else 1  # a fraction needs a header of its own
            archive.addfile(member, io.BytesIO(data or b""))
