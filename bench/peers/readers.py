"""Rows per processor second, and their mixing, of bonfire's reader, MosaicML's streaming, litdata and WebDataset.

The rows are sorted by class. Four machines read one shuffled epoch over HTTP, one after the other, each in one process
and with an empty cache. bonfire's time includes that of its worker. Not included are imports, and the server of the
files: the coordinator, or one in this process. Prints one JSON object for each reader and size of rows.
"""

import argparse
import gc
import io
import json
import multiprocessing
import os
import random
import statistics
import subprocess
import tarfile
import tempfile
import threading
import time
import urllib.request
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack, contextmanager, redirect_stdout
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any, NamedTuple

# No library may contact anything but this script.
os.environ.update(AWS_EC2_METADATA_DISABLED="true", HF_HUB_OFFLINE="1", LITDATA_DISABLE_VERSION_CHECK="1")
os.environ.update(GLOO_SOCKET_IFNAME="lo", no_proxy="127.0.0.1")

import bonfire
import bonfire._reader._loader
import litdata
import numpy
import pyarrow.parquet
import streaming
import torch
import webdataset

CLASSES, SHARDS, MACHINES, BATCH, WINDOW = 1000, 32, 4, 64, 2048
Batches = Iterable[list[bytes]]


class Rows(NamedTuple):
    length: int
    size: int

    def shards(self) -> Iterator[list[bytes]]:
        """Each row begins with its number."""
        draw, each = random.Random(0), self.length // SHARDS
        for first in range(0, self.length, each):
            yield [n.to_bytes(4, "little") + draw.randbytes(self.size - 4) for n in range(first, first + each)]


def write_tar(rows: Rows, folder: Path) -> None:
    for number, shard in enumerate(rows.shards()):
        with tarfile.open(folder / f"{number:02}.tar", "w", format=tarfile.USTAR_FORMAT) as archive:
            for row in shard:
                member = tarfile.TarInfo(f"{row[:4].hex()}.bytes")
                member.size = len(row)
                archive.addfile(member, io.BytesIO(row))


def write_parquet(rows: Rows, folder: Path) -> None:
    for number, shard in enumerate(rows.shards()):
        path, group = folder / f"{number:02}.parquet", (256 << 10) // rows.size
        pyarrow.parquet.write_table(pyarrow.table({"bytes": shard}), path, row_group_size=group)


def write_files(rows: Rows, folder: Path) -> None:
    for number, shard in enumerate(rows.shards()):
        (folder / f"{number:02}").mkdir()
        for at, row in enumerate(shard):
            (folder / f"{number:02}/{at:06}").write_bytes(row)


def write_streaming(rows: Rows, folder: Path) -> None:
    limit = rows.length // SHARDS * (rows.size + 8) + 1000
    with streaming.MDSWriter(out=str(folder), columns={"bytes": "bytes"}, size_limit=limit) as writer:
        for shard in rows.shards():
            for row in shard:
                writer.write({"bytes": row})


def write_litdata(rows: Rows, folder: Path) -> None:
    cache = litdata.streaming.Cache(str(folder), chunk_size=rows.length // SHARDS)
    with redirect_stdout(io.StringIO()):
        for number, row in enumerate(row for shard in rows.shards() for row in shard):
            cache[number] = {"bytes": row}
        cache.done()
        cache.merge()


def write_tokens(rows: Rows, folder: Path) -> None:
    for number, shard in enumerate(rows.shards()):
        (folder / f"{number:02}.bin").write_bytes(b"".join(shard))


def write_litdata_tokens(rows: Rows, folder: Path) -> None:
    tokens = rows.length // SHARDS * WINDOW
    cache = litdata.streaming.Cache(str(folder), chunk_size=tokens, item_loader=litdata.TokensLoader())
    with redirect_stdout(io.StringIO()):
        for number, shard in enumerate(rows.shards()):
            cache[number] = numpy.frombuffer(b"".join(shard), "uint16")
        cache.done()
        cache.merge()


def token_bytes(rows: list[Any]) -> list[bytes]:
    """Both readers pay for a batch of int64, which a model needs."""
    batch = numpy.array([row["tokens"] if isinstance(row, dict) else row for row in rows], "int64")
    return [row.tobytes() for row in batch.astype("uint16")]


def contents(rows: list[dict[str, bytes]]) -> list[bytes]:
    return [row["bytes"] for row in rows]


def fetch(url: str, path: str, *_: object) -> None:
    """Neither streaming nor litdata reads http://."""
    if not os.path.exists(path):
        os.replace(urllib.request.urlretrieve(url, f"{path}.{threading.get_ident()}")[0], path)


def read_bonfire(url: str, _: str) -> Batches:
    os.environ["BONFIRE_FILES"] = url
    yield from bonfire.DataLoader(bonfire.Dataset("*"), BATCH, shuffle=True, collate_fn=contents)


def read_bonfire_tokens(url: str, _: str) -> Batches:
    os.environ["BONFIRE_FILES"] = url
    rows = bonfire.Dataset("*", window=WINDOW, dtype="uint16")
    yield from bonfire.DataLoader(rows, BATCH, shuffle=True, collate_fn=token_bytes)


def read_streaming(url: str, cache: str) -> Batches:
    download = streaming.base.storage.download
    methods = {"_client_identifier": staticmethod(lambda: "http"), "_download_file_impl": staticmethod(fetch)}
    download.DOWNLOADER_MAPPINGS["http"] = type("Http", (download.LocalDownloader,), methods)
    # In a group of its own, it does not wait for the other machines.
    torch.distributed.init_process_group("gloo", store=torch.distributed.HashStore(), rank=0, world_size=1)
    rows = streaming.StreamingDataset(remote=url, local=cache, shuffle=True, batch_size=BATCH)
    yield from torch.utils.data.DataLoader(rows, BATCH, collate_fn=contents)


def read_litdata(url: str, cache: str, has_tokens: bool = False) -> Batches:
    async def fetch_and_tell(downloader: Any, remote: str, local: str) -> None:
        fetch(remote, local)
        downloader._notify_published(local)

    download = litdata.streaming.downloader
    methods = {"download_file": staticmethod(fetch), "adownload_file": fetch_and_tell}
    download.register_downloader("http://", type("Http", (download.Downloader,), methods))
    items = litdata.TokensLoader(WINDOW) if has_tokens else None
    rows = litdata.StreamingDataset(
        litdata.streaming.resolver.Dir(path=cache, url=url), item_loader=items, shuffle=True
    )
    yield from litdata.StreamingDataLoader(rows, batch_size=BATCH, collate_fn=token_bytes if has_tokens else contents)


def read_webdataset(url: str, _: str) -> Batches:
    shards = [f"{url}/{number:02}.tar" for number in range(SHARDS)]
    rows = webdataset.WebDataset(shards, shardshuffle=SHARDS, nodesplitter=webdataset.split_by_node, seed=1)
    yield from torch.utils.data.DataLoader(rows.shuffle(1000, seed=1), BATCH, collate_fn=contents)


READERS: dict[str, tuple[Callable[[Rows, Path], None], Callable[[str, str], Batches]]] = {
    "bonfire-tar": (write_tar, read_bonfire),
    "bonfire-parquet": (write_parquet, read_bonfire),
    "bonfire-files": (write_files, read_bonfire),
    "streaming": (write_streaming, read_streaming),
    "litdata": (write_litdata, read_litdata),
    "webdataset": (write_tar, read_webdataset),
    "bonfire-tokens": (write_tokens, read_bonfire_tokens),
    "litdata-tokens": (write_litdata_tokens, partial(read_litdata, has_tokens=True)),
}


class Source(NamedTuple):
    """Where a machine gets the files, and the processor seconds of its worker so far."""

    url: str
    worker_seconds: Callable[[], float]


class Handler(SimpleHTTPRequestHandler):
    def log_message(self, *_: Any) -> None:
        pass


def web_server(folder: Path) -> Iterator[Source]:
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(Handler, directory=str(folder))) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield from [Source(f"http://127.0.0.1:{server.server_port}", lambda: 0.0)] * MACHINES
        server.shutdown()


@contextmanager
def running(*arguments: object) -> Iterator[int]:
    command = [os.environ["BONFIRE_BIN"], *map(str, arguments)]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
        try:
            yield process.pid
        finally:
            process.terminate()


def wait_for_text(path: Path) -> str:
    deadline = time.monotonic() + 300
    while not (path.exists() and path.read_text()):
        if time.monotonic() > deadline:
            raise TimeoutError(f"{path} was not written")
        time.sleep(0.05)
    return path.read_text().strip()


def seconds_of(process: int) -> float:
    fields = Path(f"/proc/{process}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def bonfire_workers(folder: Path) -> Iterator[Source]:
    """Each worker runs a member of a trial, which tells the address of its files, and waits."""
    home = folder.parent
    script = f'echo "$BONFIRE_FILES $PWD" > "{home}/url-$RANK"; exec sleep 3600'
    spec = {"kind": "sweep", "version": 1, "name": "rows", "command": ["sh", "-c", script], "files": ["spec.yaml"]}
    spec |= {"data": {"files": folder.name, "stream": True}, "resources": {"workers": MACHINES}}
    (home / "spec.yaml").write_text(json.dumps(spec))
    with ExitStack() as stack:
        stack.enter_context(running("coordinator", "--port=0", "--data", home / "fleet"))
        address = wait_for_text(home / "fleet/address")
        access = ["--coordinator", address, "--token-file", str(home / "fleet/token")]
        workers = [
            stack.enter_context(running("worker", "--slots=1", f"--name=m{n}", "--data", home / f"m{n}", *access))
            for n in range(MACHINES)
        ]
        submit = [os.environ["BONFIRE_BIN"], "sweep", "submit", str(home / "spec.yaml"), "--quiet", *access]
        subprocess.run(submit, check=True, stdout=subprocess.DEVNULL)
        for text in [wait_for_text(home / f"url-{rank}") for rank in range(MACHINES)]:
            url, work = text.split(" ", 1)
            number = int(Path(work).relative_to(home.resolve()).parts[0].removeprefix("m"))
            yield Source(url, partial(seconds_of, workers[number]))


def read_epoch(name: str, url: str, rank: int, size: int) -> tuple[list[list[int]], float]:
    os.environ.update(RANK=str(rank), GLOBAL_RANK=str(rank), WORLD_SIZE=str(MACHINES), NNODES=str(MACHINES))
    os.environ.update(LOCAL_RANK="0", LOCAL_WORLD_SIZE="1")

    def seconds() -> float:
        return time.process_time() + sum(os.times()[2:4])

    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as cache:
        began, batches = seconds(), []
        for batch in READERS[name][1](url, cache):
            assert set(map(len, batch)) == {size}
            batches.append([int.from_bytes(row[:4], "little") for row in batch])
        return batches, seconds() - began


def measure(name: str, rows: Rows) -> dict[str, Any]:
    epochs, own, worker = [], 0.0, 0.0
    with tempfile.TemporaryDirectory() as home:
        folder = Path(home, "rows")
        folder.mkdir()
        READERS[name][0](rows, folder)
        for rank, source in enumerate((bonfire_workers if name.startswith("bonfire") else web_server)(folder)):
            gc.freeze()  # or the fork would pay for looking through all imported modules
            worker -= source.worker_seconds()
            with ProcessPoolExecutor(1, multiprocessing.get_context("fork")) as pool:
                batches, seconds = pool.submit(read_epoch, name, source.url, rank, rows.size).result()
            worker += source.worker_seconds()
            own += seconds
            epochs.append(batches)
    numbers = [number for batches in epochs for batch in batches for number in batch]
    steps = ([number for batch in step for number in batch] for step in zip(*epochs, strict=False))
    classes = [len({n * CLASSES // rows.length for n in step}) for step in steps if len(step) == MACHINES * BATCH]
    return {
        "reader": name,
        "row_bytes": rows.size,
        "rows_per_processor_second": round(len(numbers) / (own + worker)),
        "python_seconds": round(own, 2),
        "worker_seconds": round(worker, 2),
        "classes_in_a_step": round(statistics.mean(classes)),
        "classes_ideal": round(CLASSES * (1 - (1 - 1 / CLASSES) ** (MACHINES * BATCH))),
        "missing": rows.length - len(set(numbers)),
        "repeated": len(numbers) - len(set(numbers)),
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--readers", nargs="+", choices=READERS, default=list(READERS))
    parser.add_argument("--scale", type=float, default=1, help="multiplies the number of rows; 0.1 is a quick check")
    arguments = parser.parse_args()
    for in_shard, size in [(500, 10_000), (3_000, 200), (1_500, 2 * WINDOW)]:
        rows = Rows(SHARDS * round(in_shard * arguments.scale), size)
        for name in arguments.readers:
            if name.endswith("tokens") == (size == 2 * WINDOW):
                print(json.dumps(measure(name, rows)), flush=True)


if __name__ == "__main__":
    main()
