"""One model on two workers: its memory (G7), a slow member (G8) and slow networks (G9). Prints JSON lines."""

import argparse
import json
import os
import socket
import statistics
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, nullcontext
from datetime import datetime
from itertools import pairwise
from pathlib import Path
from typing import Any

from support.members import executors, memory_peaks, points, slowed, workers, write_spec
from support.paths import BONFIRE
from support.waiting import wait_until

PEERS = Path(__file__).parent / "peers"
DDP = "PyTorch DDP"
ROWS, BATCH, LAYERS = 12_800, 512, 3
STRATEGIES = {
    "sync": "sync",
    "local updates": "{kind: local_updates, inner_steps: 20}",
    "local updates with int8": "{kind: local_updates, inner_steps: 20, codec: int8}",
}


def report(name: str, unit: str, ours: list[float], peer: str | None = None, theirs: list[float] | None = None) -> None:
    """Less is better."""
    row: dict[str, object] = {"name": name, "value": statistics.median(ours), "unit": unit}
    row |= dict.fromkeys(["peer", "peer_value", "ratio", "ratio_low"])
    if theirs:
        ratios = [other / own for own, other in zip(ours, theirs, strict=True)]
        row |= {"peer": peer, "peer_value": statistics.median(theirs)}
        row |= {"ratio": statistics.median(ratios), "ratio_low": min(ratios)}
    print(json.dumps({**row, "runs": len(ours), "load": os.getloadavg()[0]}), flush=True)


def memory(folder: Path, args: argparse.Namespace) -> None:
    width, layers = 2 * args.width, 25
    parameters = 7 * width + (layers - 1) * width * (width + 1) + width + 1
    for name, peak in memory_peaks(folder, {"hidden": [width], "layers": layers}).items():
        report(f"G7 peak memory with {parameters} parameters, {name}", "bytes per parameter", [peak / parameters])


def timed_spec(folder: Path, args: argparse.Namespace) -> str:
    model = {"hidden": [args.width] * LAYERS, "dropout": 0}
    more = {"optimizer": {"lr": 3e-4}, "schedule": {"kind": "constant", "warmup": 0}, "resources": {"workers": 2}}
    train, checkpoint = {"epochs": args.epochs, "log_every": 1}, {"every": "never", "keep": {"best": 0}}
    return write_spec(folder, ROWS, BATCH, model, train=train, checkpoint=checkpoint, **more)


def seconds(point: dict[str, Any]) -> float:
    return datetime.fromisoformat(point["time"]).timestamp()


def step_ms(ends: list[float]) -> float:
    return 1e3 * statistics.median(after - before for before, after in pairwise(ends))


def ddp(
    folder: Path, args: argparse.Namespace, prefixes: list[list[str]], address: str, seed: int, share: float = 1
) -> Any:
    """What the first process prints. The second runs for this share of the time."""
    settings = [address, str(folder / "rows.csv"), *map(str, [args.width, LAYERS, BATCH, args.epochs, seed])]
    commands = [[*prefixes[rank], args.torch, str(PEERS / "ddp.py"), str(rank), *settings] for rank in [0, 1]]
    first, second = (subprocess.Popen(command, stdout=subprocess.PIPE) for command in commands)
    with slowed(second.pid, share) if share < 1 else nullcontext():
        printed = first.communicate()[0]
    second.communicate()
    assert first.returncode == second.returncode == 0
    return json.loads(printed)


def slow_member(folder: Path, args: argparse.Namespace) -> None:
    spec = timed_spec(folder, args)
    even, divided, theirs = [], [], []
    for pair in range(args.pairs):
        with workers(folder / f"fleet-{pair}", 2) as running:
            wait_until(lambda: len(executors(running)) == 2, 600)
            with slowed(executors(running)[1], 1 / 3):
                running.run("run", spec)
            ends = [seconds(point) for point in points(running, "lr")]
        # The shards are divided evenly for at least six steps.
        even.append(step_ms(ends[:6]))
        divided.append(step_ms(ends[len(ends) // 2 :]))
        with socket.create_server(("127.0.0.1", 0)) as free:
            address = f"127.0.0.1:{free.getsockname()[1]}"
        theirs.append(step_ms(ddp(folder, args, [["env", "GLOO_SOCKET_IFNAME=lo"]] * 2, address, pair, 1 / 3)["steps"]))
    name = "G8 step of two members, one at a third of the speed"
    report(name, "ms", divided, "an even division", even)
    report(name, "ms", divided, DDP, theirs)


@contextmanager
def network(rate: str | None) -> Iterator[list[list[str]]]:
    """Two network namespaces, 10.78.0.1 and 10.78.0.2. Yields a command prefix for each, with its own core."""

    def run(command: str) -> None:
        subprocess.run(command.split(), check=True)

    names = [f"bonfire-bench-{os.getpid()}-{number}" for number in [1, 2]]
    with ExitStack() as stack:
        for name in names:
            run(f"ip netns add {name}")
            stack.callback(run, f"ip netns delete {name}")
        run(f"ip link add net0 netns {names[0]} type veth peer name net0 netns {names[1]}")
        for number, name in enumerate(names, 1):
            run(f"ip -n {name} address add 10.78.0.{number}/24 dev net0")
            run(f"ip -n {name} link set net0 up")
            run(f"ip -n {name} link set lo up")
            if rate:
                run(f"tc -n {name} qdisc add dev net0 root tbf rate {rate} burst 256kb latency 50ms")
        yield [
            ["ip", "netns", "exec", name, "taskset", "-c", str(core), "env", "GLOO_SOCKET_IFNAME=net0"]
            for name, core in zip(names, sorted(os.sched_getaffinity(0))[:2], strict=True)
        ]


@contextmanager
def fleet_in(prefixes: list[list[str]], data: Path) -> Iterator[Callable[..., str]]:
    """A worker in each namespace of `network`. Yields a function that runs a command on this fleet."""
    place = ["--coordinator", "10.78.0.1:7400", "--token-file", str(data / "token")]

    def run(*arguments: str) -> str:
        return subprocess.check_output([*prefixes[0], BONFIRE, *arguments, *place], text=True)

    with ExitStack() as stack:

        def start(prefix: list[str], *arguments: str) -> None:
            process = subprocess.Popen([*prefix, BONFIRE, *arguments], stdout=subprocess.DEVNULL)
            stack.callback(process.wait)
            stack.callback(process.terminate)

        start(prefixes[0], "coordinator", "--listen", "0.0.0.0", "--data", str(data))
        wait_until((data / "address").exists, 600)
        for number, prefix in enumerate(prefixes):
            start(prefix, "worker", "--slots", "1", "--data", f"{data}-{number}", *place)
        yield run


def in_fleet(data: Path, prefixes: list[list[str]], spec: str, strategy: str, seed: int) -> dict[str, Any]:
    """What `ddp.py` prints, for bonfire. Times are counted from when the workers were connected."""
    with fleet_in(prefixes, data) as run:
        run("run", spec, "--quiet", f"--set=train.strategy={strategy}", f"--set=train.seed={seed}")
        lines = json.loads(run("trial", "logs", "last/0", "-o", "json"))
        began = next(seconds(line) for line in lines if "2 workers train it" in line["text"])
        losses, steps = (
            json.loads(run("trial", "metrics", "last/0", "--key", key, "-o", "json")) for key in ["valid.loss", "lr"]
        )
    return {
        "steps": [seconds(point) - began for point in steps],
        "losses": [(seconds(point) - began, point["value"]) for point in losses],
    }


def slow_networks(folder: Path, args: argparse.Namespace) -> None:
    spec = timed_spec(folder, args)
    for rate in ["100mbit", "1gbit"]:
        runs: dict[str, list[dict[str, Any]]] = {name: [] for name in [*STRATEGIES, DDP]}
        with network(rate) as prefixes:
            for pair in range(args.pairs):
                for number, (name, strategy) in enumerate(STRATEGIES.items()):
                    runs[name].append(in_fleet(folder / f"{rate}-{pair}-{number}", prefixes, spec, strategy, pair))
                runs[DDP].append(ddp(folder, args, prefixes, f"10.78.0.1:{29_500 + pair}", pair))
        ours, theirs = ([step_ms(run["steps"]) for run in runs[name]] for name in ["sync", DDP])
        report(f"G9 step at {rate}, sync", "ms", ours, DDP, theirs)
        # The lowest loss that every run reaches.
        target = max(min(loss for _, loss in run["losses"]) for some in runs.values() for run in some)
        times = {
            name: [next(at for at, loss in run["losses"] if loss <= target) for run in some]
            for name, some in runs.items()
        }
        for name in STRATEGIES:
            report(f"G9 time to a loss of {target:.3g} at {rate}, {name}", "s", times[name], DDP, times[DDP])


def main() -> None:
    figures = {"G7": memory, "G8": slow_member, "G9": slow_networks}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("ids", nargs="+", choices=figures)
    parser.add_argument("--pairs", type=int, default=3)
    parser.add_argument("--width", type=int, default=512, help="of the layers; G7 doubles it")
    parser.add_argument("--epochs", type=int, default=20)
    parser.add_argument("--torch", help="a Python with PyTorch; by default, one is installed")
    args = parser.parse_args()
    if not args.torch and args.ids != ["G7"]:
        args.torch = subprocess.check_output([PEERS / "install.sh", "torch"], text=True).strip()
    for name in args.ids:
        with tempfile.TemporaryDirectory() as folder:
            figures[name](Path(folder), args)


if __name__ == "__main__":
    main()
