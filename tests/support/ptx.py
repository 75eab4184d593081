"""Follows the first thread of a launch through its kernel's PTX, to count its arithmetic.

Only integers are computed, because they decide the loops. Tensors hold zeros, so all indices name the same row.
"""

import math
import operator
import re
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass
from functools import cache
from pathlib import Path

INSTRUCTIONS_MAX = 200_000_000
WARP = 32
INTEGER: dict[str, Callable[..., int]] = {
    **{name: getattr(operator, name) for name in ["add", "sub", "mul", "neg", "abs", "xor"]},
    **{name: getattr(operator, name) for name in ["eq", "ne", "lt", "le", "gt", "ge"]},
    "and": operator.and_,
    "or": operator.or_,
    "not": operator.invert,
    "min": min,
    "max": max,
    "mad": lambda a, b, c: a * b + c,
    "div": lambda a, b: b and abs(a) // abs(b) * (1 if (a < 0) == (b < 0) else -1),
    "rem": lambda a, b: b and abs(a) % abs(b) * (1 if a >= 0 else -1),
    "shl": lambda a, b: a << min(b, 64),
    "shr": operator.rshift,
    "selp": lambda a, b, is_first: a if is_first else b,
    "cvt": lambda a: a,
    "cvta": lambda a: a,
    "bfe": lambda a, start, length: a >> start & (1 << length) - 1,
    "bfi": lambda a, b, start, length: b ^ (b ^ a << start) & (1 << length) - 1 << start,
    # Kernels use these only for random numbers, and for the bits of floats.
    "shf": lambda *_: 0,
    "prmt": lambda *_: 0,
}


@dataclass(frozen=True)
class Launch:
    ptx: Path
    grid: tuple[int, ...]
    threads: int
    # The bytes of each parameter; `None` for a pointer.
    parameters: tuple[bytes | None, ...]
    # What the last pointer points to: the shapes and strides.
    metadata: bytes


@dataclass
class Work:
    """Multiply-adds are those of the whole launch, if all threads do as much as the first."""

    is_product: bool
    on_tensor_cores: int = 0
    elsewhere: int = 0
    # The most additions in which each needs the result of the one before.
    chain: int = 0


class Instruction:
    def __init__(self, text: str) -> None:
        found = re.fullmatch(r"(?:@(!?)(\S+)\s+)?(\S+)\s*(.*)", text, re.DOTALL)
        assert found, text
        self.text = text
        self.runs_if, self.guard = not found[1], found[2]
        self.name: str = found[3].split(".")[0]
        self.options: list[str] = found[3].split(".")[1:]
        operands = [re.findall(r"[^\s{},]+", one) for one in re.findall(r"\{.*?\}|[^\s,]+", found[4])]
        if self.name == "st":
            operands.reverse()
        self.first = operands[0] if operands else []
        self.others = [name for operand in operands[1:] for name in operand]
        if self.name in ("ld", "st"):
            base, _, offset = self.others.pop().strip("[]").partition("+")
            self.others, self.offset = [base], int(offset or 0)
        types = [option for option in self.options if re.fullmatch(r"[usb]\d+|[bt]?f\d+(x2)?|pred", option)]
        self.is_float = any("f" in name for name in types)
        self.is_half = any("f16" in name for name in types)
        self.is_addition = self.is_float and self.name in ("add", "sub", "fma")
        sizes = [1 if name == "pred" else int(re.findall(r"\d+", name)[0]) for name in types] or [0]
        self.bits, self.result_bits = sizes[-1], sizes[0] * (2 if "wide" in self.options else 1)
        self.is_signed = bool(types) and types[-1][0] == "s"
        tile = re.search(r"\bmma\..*m(\d+)n(\d+)k(\d+)", found[3])
        self.tile = math.prod(map(int, tile.groups())) if tile else 0

    def compute(self, values: list[int]) -> int:
        name = self.options[0] if self.name == "setp" else self.name
        if name not in INTEGER:
            raise NotImplementedError(self.text)
        mask, sign = (1 << self.bits) - 1, self.is_signed << self.bits - 1
        inputs = [((value & mask) ^ sign) - sign for value in values]
        if self.name == "mad" and "wide" in self.options:
            inputs[2] = values[2]
        result = INTEGER[name](*inputs)
        return (result >> self.bits if "hi" in self.options else result) & (1 << self.result_bits) - 1


@cache
def parse(ptx: Path) -> tuple[str, list[Instruction], dict[str, int]]:
    """The kernel's name, its instructions, and the place of each label."""
    text = re.sub(r"//.*|^\s*\.loc\s.*", "", ptx.read_text(), flags=re.MULTILINE)
    name, body = text.split(".entry ")[1].split("(", 1)
    body = re.split(r"\.file|\.section", body.split("{", 1)[1])[0]
    instructions: list[Instruction] = []
    labels = {}
    for statement in body.split(";"):
        while label := re.match(r"([$\w]+):", statement := statement.lstrip("{} \t\n")):
            labels[label[1]] = len(instructions)
            statement = statement[label.end() :]
        if statement and not statement.startswith("."):
            instructions.append(Instruction(statement))
    return name, instructions, labels


class Registers(dict[str, int]):
    """Also has the value of each constant. All else starts as zero."""

    def __missing__(self, name: str) -> int:
        is_integer = re.fullmatch(r"-?(\d+|0x[\dA-Fa-f]+)U?", name)
        return self.setdefault(name, int(name.rstrip("U"), 0) if is_integer else 0)


def start(name: str, launch: Launch) -> tuple[Registers, dict[int, bytes]]:
    """The registers and the memory before the first instruction. The upper half of an address names a region."""
    registers = Registers({f"%nctaid.{axis}": size for axis, size in zip("xyz", launch.grid, strict=True)})
    regions = {}
    pointers = [number for number, value in enumerate(launch.parameters) if value is None]
    for number, value in enumerate(launch.parameters):
        own, target = 2 * number + 1, 2 * number + 2
        registers[f"{name}_param_{number}"] = own << 32
        regions[own] = (target << 32).to_bytes(8, "little") if value is None else value
        regions[target] = launch.metadata if number == pointers[-1] else b""
    registers["__local_depot0"] = 1 << 62
    return registers, regions


@cache
def follow(launch: Launch, only_half: bool = False) -> Work:
    """With `only_half`, chains count only the additions in 16 bits."""
    name, instructions, labels = parse(launch.ptx)
    registers, regions = start(name, launch)
    work, threads = Work("matmul" in name), math.prod(launch.grid) * launch.threads
    chains: dict[str, int] = defaultdict(int)
    stored: dict[int, tuple[int, int]] = {}
    place = 0
    for _ in range(INSTRUCTIONS_MAX):
        one = instructions[place]
        place += 1
        if one.guard and bool(registers[one.guard]) != one.runs_if:
            continue
        if one.name in ("ret", "exit"):
            return work
        if one.name == "bra":
            place = labels[one.first[0]]
        elif one.name in ("wmma", "mma", "bar"):
            work.on_tensor_cores += one.tile * threads // WARP
        elif one.name in ("ld", "st"):
            size = one.bits // 8
            for number, register in enumerate(one.first):
                address = registers[one.others[0]] + one.offset + number * size
                if one.name == "st":
                    stored[address] = registers[register], chains[register]
                else:
                    region, offset = divmod(address, 1 << 32)
                    value = int.from_bytes(regions.get(region, b"")[offset : offset + size], "little")
                    registers[register], chains[register] = stored.get(address, (value, 0))
        else:
            chain = max(chains[register] for register in one.others)
            chain += one.is_addition and (one.is_half or not only_half)
            work.chain = max(work.chain, chain)
            work.elsewhere += threads * (one.name == "fma")
            for register, value in zip(one.first, results(one, registers), strict=True):
                registers[register], chains[register] = value, chain
    raise RuntimeError(f"{launch.ptx} does not end")


def results(one: Instruction, registers: Registers) -> list[int]:
    if one.is_float:
        return [0] * len(one.first)
    values = [registers[register] for register in one.others]
    if one.name != "mov":
        return [one.compute(values)]
    # It may join several registers, or split one.
    bits = one.bits // len(values)
    whole = sum(value % (1 << bits) << bits * number for number, value in enumerate(values))
    bits = one.bits // len(one.first)
    return [(whole >> bits * number) % (1 << bits) for number in range(len(one.first))]
