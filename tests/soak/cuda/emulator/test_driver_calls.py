"""The emulator's settings, records, devices and clock."""

import mmap
from ctypes import byref, c_float, c_size_t, c_uint32, c_uint64
from pathlib import Path

import numpy as np
import pytest
from emulated_gpu import COPY, Fault
from numpy import float32, int32
from numpy.testing import assert_array_equal

MODES = ["all", "ends", "none"]
ADD = """struct Term { int value; };
KERNEL(int *out, Term term) { out[I] += term.value; }"""
# From cuda.h.
MAX_DYNAMIC_SHARED_SIZE_BYTES = 8
MEMORY_OF_HOST = 1
MEMORY_OF_DEVICE = 2
OUT_OF_MEMORY = 2
NOT_READY = 600


@pytest.mark.parametrize("blocks", MODES)
def test_the_records(new_gpu, blocks):
    gpu = new_gpu(blocks=blocks)
    stream = gpu.create("cuStreamCreate", 0)
    values = gpu.upload(int32([1, 2]), stream=stream)
    uploaded = gpu.record_event(stream)
    gpu.launch(ADD, 1, 2, values, c_uint32(255), stream=stream)
    gpu.call("cuEventSynchronize", uploaded)
    gpu.call("cuStreamSynchronize", stream)
    assert list(gpu.download(values, 2, int32, stream)) == ([0, 0] if blocks == "none" else [256, 257])
    gpu.call("cuMemFree_v2", values)
    [module] = gpu.folder.glob("*.ptx")
    ran = [f"ran {module.stem}/1x1x1/2"] if blocks == "ends" else []
    assert gpu.calls() == [
        "open GPU-0a",
        "allocate 8",
        f"upload 8 1 {values.value:x} 0100000002000000",
        f"load {module.stem} cached",  # this process has loaded NVRTC by another name than cudarc does
        f"launch {module.stem}/1x1x1/2 1 *{values.value:x} ff000000",
        "wait 1",
        "wait 0",
        *ran,
        "download 8 1",
        "free 8",
    ]


def test_only_the_ends_of_a_grid_run(new_gpu):
    source = "KERNEL(int *out) { out[(blockIdx.z * 3 + blockIdx.y) * 4 + blockIdx.x] += 1; }"
    assert list(new_gpu(blocks="ends").run(source, (4, 3, 2), 1, 24, int32)) == [1, *[0] * 22, 1]


@pytest.mark.parametrize("source", [ADD, "KERNEL(int *out, u64 term) { out[I] += term; }"], ids=["struct", "number"])
def test_each_distinct_launch_runs_once(new_gpu, source):
    gpu = new_gpu(blocks="ends")

    def runs(grid=1, block=2, term=1):
        return gpu.run(source, grid, block, 4, int32, term).any()

    for change in [{}, {"grid": 2}, {"block": (1, 2)}, {"term": 2}]:
        assert runs(**change)
        assert not runs(**change)
    assert sum(line.startswith("ran ") for line in gpu.calls()) == 4


def test_counting_needs_no_known_instructions(new_gpu):
    source = "KERNEL(int *out) { *out = __dp4a(*out, 1, 1); }"
    assert new_gpu(blocks="none").run(source, 1, 1, 1, int32) == 0


def test_an_unknown_mode_is_named(new_gpu, capfd):
    with pytest.raises(Fault):
        new_gpu(blocks="some")
    assert "STAND_IN_BLOCKS is 'some'" in capfd.readouterr().err


def resident_bytes():
    _, pages, *_ = Path("/proc/self/statm").read_text().split()
    return int(pages) * mmap.PAGESIZE


@pytest.mark.parametrize("blocks", ["ends", "none"])
def test_untouched_memory_costs_nothing(new_gpu, blocks):
    gpu = new_gpu(blocks=blocks, mib=80 << 10)
    gpu.load(COPY)  # the compiler needs memory, too
    before = resident_bytes()
    source = gpu.allocate(30 << 30)
    target = gpu.allocate(30 << 30)
    gpu.launch(COPY, 1 << 22, 1024, target, source)
    gpu.call("cuMemcpyDtoDAsync_v2", target, source, c_size_t(64 << 20), None)
    gpu.call("cuCtxSynchronize")
    assert resident_bytes() - before < 16 << 20
    gpu.call("cuMemFree_v2", source)
    gpu.call("cuMemFree_v2", target)


@pytest.mark.parametrize("blocks", MODES)
def test_a_full_gpu_is_no_fault(new_gpu, blocks):
    gpu = new_gpu(blocks=blocks, mib=3, used_mib=1)
    rest = gpu.allocate(2 << 20)
    with pytest.raises(Fault, match=f"^{OUT_OF_MEMORY}: $"):
        gpu.allocate(1)
    gpu.call("cuMemFree_v2", rest)
    gpu.allocate(1)


def side_of_copy(pitch, host=0, device=0):
    """The seven fields of CUDA_MEMCPY2D for a source or a target."""
    return [0, 0, MEMORY_OF_HOST if host else MEMORY_OF_DEVICE, host, device, 0, pitch]


def test_copies_of_rows_and_within_the_gpu(gpu):
    def copy_three_pairs(source, target):
        gpu.call("cuMemcpy2DAsync_v2", (c_uint64 * 16)(*source, *target, 8, 3), None)

    given = np.arange(6, dtype=float32).reshape(3, 2)
    found = np.zeros_like(given)
    first = gpu.allocate(48)
    second = gpu.allocate(48)
    copy_three_pairs(side_of_copy(8, host=given.ctypes.data), side_of_copy(16, device=first.value))
    gpu.call("cuMemcpyDtoDAsync_v2", second, first, c_size_t(48), None)
    copy_three_pairs(side_of_copy(16, device=second.value), side_of_copy(8, host=found.ctypes.data))
    assert gpu.calls()[-2:] == ["upload 24 0 0 -", "download 24 0"]
    assert_array_equal(found, given)
    assert_array_equal(gpu.download(second, (3, 4), float32)[:, :2], given)


def test_the_limits_are_those_of_the_opened_device(new_gpu):
    fast = new_gpu("75,90", device=0)
    assert fast.calls() == ["open GPU-1a"]
    fast.call("cuFuncSetAttribute", fast.load(COPY), MAX_DYNAMIC_SHARED_SIZE_BYTES, 100_000)
    slow = new_gpu("75,90", device=1)
    with pytest.raises(Fault, match="does not have 100000 bytes of shared memory"):
        slow.call("cuFuncSetAttribute", slow.load(COPY), MAX_DYNAMIC_SHARED_SIZE_BYTES, 100_000)


@pytest.mark.parametrize("call", ["cuEventElapsedTime", "cuEventElapsedTime_v2"])
def test_more_work_takes_longer(gpu, call):
    def milliseconds(grid):
        elapsed = c_float()
        start = gpu.record_event()
        gpu.launch(ADD, grid, 1, gpu.allocate(4 * grid), 1)
        end = gpu.record_event()
        with pytest.raises(Fault, match=f"^{NOT_READY}: $"):
            gpu.call(call, byref(elapsed), start, end)
        gpu.call("cuEventSynchronize", end)
        gpu.call(call, byref(elapsed), start, end)
        return elapsed.value

    assert milliseconds(100) > milliseconds(1) > 0


def test_an_old_driver_lacks_the_new_call_for_times(new_gpu):
    gpu = new_gpu(driver=12040)
    event = gpu.record_event()
    with pytest.raises(Fault, match="lacks cuEventElapsedTime_v2"):
        gpu.call("cuEventElapsedTime_v2", byref(c_float()), event, event)
