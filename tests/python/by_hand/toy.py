"""What generated scripts import in place of PyTorch: weights, their files, a process group and TensorBoard's writer.

It also writes all that a script does to a journal, and stops the script at the points at which events are planned. The
journal and the plan are in the folder `JOURNAL`. Scripts start often, so this imports little.
"""

import hashlib
import io
import json
import os
import signal
import struct
import sys
import time

FOLDER = os.environ["JOURNAL"]
RANK = int(os.environ.get("RANK", "0"))
PROCESSES = int(os.environ.get("WORLD_SIZE", "1"))
# Longer than all that bonfire waits for before it sends SIGTERM, if the script has saved before.
LINGER_SECONDS = 6


def _read(path: str) -> dict:
    with open(path) as file:
        return json.load(file)


PLAN = _read(f"{FOLDER}/plan.json")
ATTEMPT = _read(os.environ["BONFIRE_PARAMS"])["attempt"] if "BONFIRE_PARAMS" in os.environ else 0
_journal = os.open(f"{FOLDER}/journal", os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o666)
_peer = None


class PlannedError(Exception):
    pass


class PeerLost(Exception):
    pass


def note(what: str, **details: object) -> None:
    line = {"lr": sys.argv[1], "attempt": ATTEMPT, "rank": RANK, "what": what, "told": _is_told(), **details}
    os.write(_journal, f"{json.dumps(line)}\n".encode())


def _is_told() -> bool:
    return os.path.exists(os.environ.get("BONFIRE_STOP", ""))


def _note_error(kind: type, error: BaseException, traceback: object) -> None:
    if kind not in (PlannedError, PeerLost):
        note("crashed", error=repr(error))
    sys.__excepthook__(kind, error, traceback)


sys.excepthook = _note_error


def at(point: str, epoch: int) -> None:
    """Lets the event happen that is planned for this point. Each happens once, and none in a script that must end."""
    for number, event in enumerate(PLAN["events"]):
        if (event["point"], event["epoch"], event["rank"]) != (point, epoch, RANK) or _is_told():
            continue
        if os.path.exists(f"{FOLDER}/reached-{number}"):
            continue
        note("event", number=number)
        os.mkdir(f"{FOLDER}/reached-{number}")
        if event["kind"] == "error":
            raise PlannedError(f"at {point} of epoch {epoch}")
        if event["kind"] == "kill":
            os.kill(os.getpid(), signal.SIGKILL)
        while not _is_told() and not os.path.exists(f"{FOLDER}/frozen"):
            time.sleep(0.02)
        if event["lingers"]:
            time.sleep(LINGER_SECONDS)


def compute(seconds: float) -> None:
    """Many short sleeps: on a busy machine they take longer, as real work does. By hand, nobody needs the time."""
    for _ in range(round(seconds / 0.025) if ATTEMPT else 0):
        time.sleep(0.025)


def train(state: dict) -> dict:
    """The state after one more epoch. It depends on all that came before, and its loss fits into a 32-bit float."""
    at("training", state["epoch"] + 1)
    compute(0.8)
    weights = hashlib.sha256("".join(gather(state["weights"])).encode()).hexdigest()
    loss = (1000 + int(weights[:4], 16)) / 100_000
    return {"epoch": state["epoch"] + 1, "weights": weights, "loss": loss, "best": min(state["best"], loss)}


def gather(value: object) -> list:
    """The values of all processes, by rank."""
    global _peer
    if PROCESSES == 1:
        return [value]
    try:
        _peer = _peer or _connect()
        _peer.write(f"{json.dumps(value)}\n".encode())
        other = json.loads(_peer.readline())
    except (OSError, ValueError) as error:
        raise PeerLost from error
    return [other, value] if RANK else [value, other]


def _connect() -> io.RawIOBase:
    import socket

    # Not MASTER_PORT: with so many trials on one machine, another connection may take it first.
    address = "\0" + hashlib.sha256(f"{FOLDER} {sys.argv[1]} {ATTEMPT}".encode()).hexdigest()
    own = socket.socket(socket.AF_UNIX)
    if RANK == 0:
        own.bind(address)
        own.listen()
        own.settimeout(60)
        return own.accept()[0].makefile("rwb", 0)
    for _ in range(3000):
        if own.connect_ex(address) == 0:
            break
        time.sleep(0.02)
    return own.makefile("rwb", 0)


def _changes(path: str) -> None:
    note("changes", path=os.path.abspath(path))


def _wrote(path: str) -> None:
    with open(path, "rb") as file:
        content = file.read()
    note("wrote", path=os.path.abspath(path), bytes=len(content), digest=hashlib.sha256(content).hexdigest())


def dump(state: dict, path: str, part: str = "model", point: str = "") -> None:
    """Writes in place, like `torch.save`. `point` is in the middle of the file."""
    head = json.dumps({**state, "part": part}).encode() + b"\n"
    content = head + hashlib.shake_128(head).digest(PLAN["bytes"] if part != "optimizer" else 100)
    os.makedirs(os.path.dirname(path), exist_ok=True)
    _changes(path)
    with open(path, "wb", buffering=0) as file:
        file.write(content[: len(content) // 2])
        if point:
            _wrote(path)
            at(point, state["epoch"])
            _changes(path)
        file.write(content[len(content) // 2 :])
    _wrote(path)
    note("dumped", epoch=state["epoch"], part=part, digest=hashlib.sha256(content).hexdigest())


def load(*paths: str) -> dict:
    """The state in these files. Each must be whole, and all must be of one epoch."""
    states = []
    for path in paths:
        with open(path, "rb") as file:
            head, rest = file.readline(), file.read()
        state = json.loads(head)
        size = PLAN["bytes"] if state.pop("part") != "optimizer" else 100
        assert rest == hashlib.shake_128(head).digest(size), f"{path} is damaged"
        states.append(state)
    assert all(state == states[0] for state in states), f"the parts differ: {states}"
    return states[0]


def write(path: str, content: bytes, mode: str = "wb") -> None:
    os.makedirs(os.path.dirname(path), exist_ok=True)
    _changes(path)
    with open(path, mode) as file:
        file.write(content)
    _wrote(path)


def _files(path: str) -> list[str]:
    return [f"{path}/{name}" for name in os.listdir(path)] if os.path.isdir(path) else [path]


def remove(path: str) -> None:
    if os.path.exists(path):
        for file in _files(path):
            _changes(file)
            os.remove(file)
    if os.path.isdir(path):
        os.rmdir(path)


def rename(old: str, new: str) -> None:
    if os.path.isdir(old):
        remove(new)
    for file in [*_files(old), new]:
        _changes(file)
    os.replace(old, new)
    for file in _files(new):
        _wrote(file)


class SummaryWriter:
    """Writes scalars as PyTorch's class of this name does: `Event` messages in TFRecord frames."""

    def __init__(self, folder: str) -> None:
        self.path = f"{folder}/events.out.tfevents.{int(time.time())}.host.{os.getpid()}.0"
        self._add(_field(3, b"brain.Event:2"))

    def add_scalar(self, tag: str, value: float, step: int) -> None:
        scalar = _field(1, tag.encode()) + b"\x15" + struct.pack("<f", value)
        self._add((bytes([0x10, step]) if step else b"") + _field(5, _field(1, scalar)))

    def _add(self, fields: bytes) -> None:
        event = b"\x09" + struct.pack("<d", time.time()) + fields
        length = struct.pack("<Q", len(event))
        write(self.path, length + _masked_crc(length) + event + _masked_crc(event), "ab")


def _field(number: int, content: bytes) -> bytes:
    return bytes([number << 3 | 2, len(content)]) + content


def _masked_crc(content: bytes) -> bytes:
    crc = 0xFFFFFFFF
    for byte in content:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ (0x82F63B78 if crc & 1 else 0)
    crc ^= 0xFFFFFFFF
    return struct.pack("<I", ((crc >> 15 | crc << 17) + 0xA282EAD8) & 0xFFFFFFFF)
