"""C2: a checkpoint to and from SeaweedFS, beside rclone with the same file. Prints one JSON object per line."""

import argparse
import filecmp
import json
import os
import statistics
import subprocess
import tempfile
import time
from pathlib import Path

from support.seaweed import BUCKET, KEY, SECRET, WITHOUT_CREDENTIALS, seaweed, with_credentials

BONFIRE = os.environ["BONFIRE_BIN"]
MIB = 1 << 20
# Notes the time, and reports a file that is already there as its checkpoint.
PROGRAM = """
ln "$FILE" state
date +%s.%N > "$FILE.began"
echo '{"epoch": 1, "checkpoint": "state"}' >> "$BONFIRE_METRICS"
"""


def timed(command: list[str], environment: dict[str, str]) -> float:
    began = time.monotonic()
    subprocess.run(command, env=environment, check=True, stdout=subprocess.DEVNULL)
    return time.monotonic() - began


def bonfire_seconds(file: Path, copy: Path, data: Path) -> tuple[float, float]:
    """From the program's report until its sweep has ended; and for `checkpoint export`."""
    spec = {"kind": "sweep", "version": 1, "name": "save", "command": ["sh", "-c", PROGRAM], "files": [], "keep": []}
    file.with_suffix(".yaml").write_text(json.dumps({**spec, "env": {"FILE": str(file)}}))
    place = ["--data", str(data), "--quiet"]
    timed([BONFIRE, "run", str(file.with_suffix(".yaml")), *place], WITHOUT_CREDENTIALS)
    save = time.time() - float(file.with_suffix(".began").read_text())
    return save, timed([BONFIRE, "checkpoint", "export", "last/0", str(copy), *place], WITHOUT_CREDENTIALS)


def rclone_seconds(file: Path, copy: Path, port: int, name: str) -> tuple[float, float]:
    settings = ["--config=", "--s3-provider=SeaweedFS", f"--s3-endpoint=http://127.0.0.1:{port}"]
    settings += [f"--s3-access-key-id={KEY}", f"--s3-secret-access-key={SECRET}", "--s3-no-check-bucket", "--quiet"]
    remote = f":s3:{BUCKET}/rclone/{name}"
    save = timed(["rclone", "copyto", str(file), remote, *settings], WITHOUT_CREDENTIALS)
    return save, timed(["rclone", "copyto", remote, str(copy), *settings], WITHOUT_CREDENTIALS)


def measure(folder: Path, port: int, pairs: int, mib: int) -> dict[str, list[tuple[float, float]]]:
    file, copy, data = folder / "state", folder / "copy", folder / "data"
    seconds: dict[str, list[tuple[float, float]]] = {"bonfire": [], "rclone": []}
    for pair in range(pairs):
        # New content, because bonfire does not upload what the store already has.
        file.unlink(missing_ok=True)
        with file.open("wb") as output:
            output.writelines(os.urandom(MIB) for _ in range(mib))
        for name in sorted(seconds, reverse=pair % 2 == 1):
            os.sync()
            ours = name == "bonfire"
            found = bonfire_seconds(file, copy, data) if ours else rclone_seconds(file, copy, port, str(pair))
            seconds[name].append(found)
            assert filecmp.cmp(file, copy, shallow=False)
            copy.unlink()
    return seconds


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--pairs", type=int, default=5)
    parser.add_argument("--mib", type=int, default=256, help="size of the checkpoint")
    arguments = parser.parse_args()
    load = os.getloadavg()[0]
    with tempfile.TemporaryDirectory() as name, seaweed(folder := Path(name)) as port:
        data, config = folder / "data", folder / "coordinator.toml"
        config.write_text(f'store = "s3://{BUCKET}/fleet"\ndata = "{data}"\nlisten = "127.0.0.1:0"\n')
        start = [BONFIRE, "coordinator", "--config", str(config)]
        processes = [subprocess.Popen(start, env=with_credentials(port), stdout=subprocess.DEVNULL)]
        try:
            while not (data / "address").exists():
                assert processes[0].poll() is None
                time.sleep(0.05)
            join = ["--coordinator", (data / "address").read_text().strip(), "--token-file", str(data / "token")]
            start = [BONFIRE, "worker", "--slots", "1", "--data", str(folder / "worker"), *join]
            processes.append(subprocess.Popen(start, env=WITHOUT_CREDENTIALS, stdout=subprocess.DEVNULL))
            seconds = measure(folder, port, arguments.pairs, arguments.mib)
        finally:
            for process in reversed(processes):
                process.terminate()
                process.wait()
    for index, what in enumerate(["saved to", "read from"]):
        ours, theirs = ([arguments.mib * MIB / 1e6 / run[index] for run in runs] for runs in seconds.values())
        ratios = [a / b for a, b in zip(ours, theirs, strict=True)]
        row = {
            "name": f"C2 a checkpoint of {arguments.mib} MiB {what} a store",
            "value": statistics.median(ours),
            "unit": "MB/s",
            "peer": "rclone",
            "peer_value": statistics.median(theirs),
            "ratio": statistics.median(ratios),
            "ratio_low": min(ratios),
            "runs": arguments.pairs,
            "load": max(load, os.getloadavg()[0]),
        }
        print(json.dumps(row))


if __name__ == "__main__":
    main()
