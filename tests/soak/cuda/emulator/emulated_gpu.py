"""Compiles CUDA C++ with NVRTC, and runs the kernels through the emulator's libcuda.so."""

import ctypes
import os
import shutil
from ctypes import byref, c_char_p, c_int, c_size_t, c_uint64, c_void_p
from functools import cache
from pathlib import Path

import numpy as np
from ml_dtypes import bfloat16

from support.emulator import build_stand_ins

PRELUDE = """
#define KERNEL(...) extern "C" __global__ void kernel(__VA_ARGS__)
#define I (blockIdx.x * blockDim.x + threadIdx.x)
typedef unsigned u32;
typedef unsigned long long u64;
typedef long long s64;
"""
COPY = "KERNEL(float *out, const float *in) { out[I] = in[I]; }"
CUDA_TYPES = {
    np.int32: "int",
    np.uint32: "u32",
    np.int64: "s64",
    np.uint64: "u64",
    np.float16: "half",
    bfloat16: "nv_bfloat16",
    np.float32: "float",
    np.float64: "double",
}
# Values of CUdevice_attribute.
CAPABILITY_MAJOR = 75
CAPABILITY_MINOR = 76

Sides = int | tuple[int, ...]


class Fault(Exception):
    """Has the code of a failed call, and the text of the recorded faults."""


def read_output(nvrtc: ctypes.CDLL, program: c_void_p, name: str) -> bytes:
    size = c_size_t()
    nvrtc[f"nvrtcGet{name}Size"](program, byref(size))
    text = ctypes.create_string_buffer(size.value)
    nvrtc[f"nvrtcGet{name}"](program, text)
    return text.value


@cache
def compile_to_ptx(source: str, capability: int) -> bytes:
    toolkit = build_stand_ins() / "toolkit"
    ctypes.CDLL(str(next(toolkit.glob("lib/libnvrtc-builtins.so*"))))
    nvrtc = ctypes.CDLL(str(toolkit / "lib/libnvrtc.so.12"))
    program = c_void_p()
    nvrtc.nvrtcCreateProgram(byref(program), (PRELUDE + source).encode(), None, 0, None, None)
    options = [f"-arch=sm_{capability}", "-lineinfo", f"-I{toolkit}/include"]
    pointers = (c_char_p * len(options))(*map(str.encode, options))
    status = nvrtc.nvrtcCompileProgram(program, len(options), pointers)
    assert status == 0, read_output(nvrtc, program, "ProgramLog").decode()
    return read_output(nvrtc, program, "PTX")


def three_sides(sides: Sides) -> tuple[int, ...]:
    if isinstance(sides, int):
        return (sides, 1, 1)
    return (*sides, 1, 1)[:3]


class Gpu:
    """Has its own copy of the library, because all calls fail after a fault. `folder` is STAND_IN_FOLDER."""

    def __init__(self, folder: Path, device: int) -> None:
        self.folder = folder
        self.device = device
        self.library = ctypes.CDLL(shutil.copy(build_stand_ins() / "libcuda.so", folder))
        self.call("cuInit", 0)
        self.create("cuDevicePrimaryCtxRetain", device)
        self.capability = 10 * self.attribute(CAPABILITY_MAJOR) + self.attribute(CAPABILITY_MINOR)

    def call(self, name: str, *arguments) -> None:
        code = self.library[name](*arguments)
        if code != 0:
            raise Fault(f"{code}: {self.faults()}")

    def create(self, name: str, *arguments) -> c_void_p:
        """Makes a call that returns a handle in its first parameter."""
        handle = c_void_p()
        self.call(name, byref(handle), *arguments)
        return handle

    def attribute(self, number: int) -> int:
        value = c_int()
        self.call("cuDeviceGetAttribute", byref(value), number, self.device)
        return value.value

    def faults(self) -> str:
        return "".join(path.read_text() for path in self.folder.glob("*.faults"))

    def calls(self) -> list[str]:
        return (self.folder / f"{os.getpid()}.calls").read_text().splitlines()

    def record_event(self, stream=None) -> c_void_p:
        event = self.create("cuEventCreate", 0)
        self.call("cuEventRecord", event, stream)
        return event

    def allocate(self, size: int) -> c_void_p:
        return self.create("cuMemAlloc_v2", c_size_t(size))

    def upload(self, array: np.ndarray, to: c_void_p | None = None, stream=None) -> c_void_p:
        array = np.ascontiguousarray(array)
        to = to or self.allocate(array.nbytes)
        self.call("cuMemcpyHtoDAsync_v2", to, c_void_p(array.ctypes.data), c_size_t(array.nbytes), stream)
        return to

    def download(self, address: c_void_p, shape, dtype, stream=None) -> np.ndarray:
        array = np.ones(shape, dtype)
        self.call("cuMemcpyDtoHAsync_v2", c_void_p(array.ctypes.data), address, c_size_t(array.nbytes), stream)
        return array

    def load(self, source: str | bytes) -> c_void_p:
        """`source` is C++, or PTX as bytes."""
        ptx = source if isinstance(source, bytes) else compile_to_ptx(source, self.capability)
        return self.create("cuModuleGetFunction", self.create("cuModuleLoadData", ptx), b"kernel")

    def launch(self, source: str | bytes, grid: Sides, block: Sides, *arguments, shared=0, stream=None) -> None:
        values = [c_uint64(value) if isinstance(value, int) else value for value in arguments]
        pointers = (c_void_p * len(values))(*map(ctypes.addressof, values))
        sides = [*three_sides(grid), *three_sides(block)]
        self.call("cuLaunchKernel", self.load(source), *sides, shared, stream, pointers, None)

    def run(self, source: str | bytes, grid: Sides, block: Sides, shape, dtype, *inputs, shared=0) -> np.ndarray:
        """The kernel's first parameter is the result, with this shape and type. Arrays are uploaded."""
        result = self.allocate(int(np.prod(shape)) * np.dtype(dtype).itemsize)
        arguments = [self.upload(value) if isinstance(value, np.ndarray) else value for value in inputs]
        self.launch(source, grid, block, result, *arguments, shared=shared)
        return self.download(result, shape, dtype)
