"""The emulator finds planted faults."""

import ctypes
from enum import Enum, auto

import numpy as np
import pytest
from emulated_gpu import COPY, Fault, compile_to_ptx
from numpy import float32
from numpy.testing import assert_array_equal

GIVEN = np.arange(128, dtype=float32)
REVERSE = """KERNEL(float *out, const float *in) {
  __shared__ float shared[128];
  shared[I] = in[I];
  __syncthreads();
  out[I] = shared[127 - I];
}"""
RACE_OF_BLOCKS = "KERNEL(float *out) { *out = blockIdx.x + 1; }"


@pytest.mark.parametrize("blocks", ["all", "ends"])
@pytest.mark.parametrize(
    ("right", "wrong", "expected"),
    [
        ("in[I]", "in[I + 1]", r"reads 4 bytes at offset 512 of an allocation, which has 512.*warp 3.*ld.global"),
        ("in[I]", "in[int(I) - 1]", "reads 4 bytes at offset 1099511627772"),
        ("out[I]", "out[2 * I]", "writes 4 bytes at offset .* of an allocation"),
        ("127 - I", "128 - I", "reads 4 bytes at offset 512 of shared memory"),
        ("in[I]", "*(float *)((char *)in + I)", "is no multiple of 4"),
        ("__syncthreads()", "__syncwarp()", "a race"),
        ("out[I]", "out[I % 64]", "a race: a warp writes"),
        ("__syncthreads()", "if (I % 2) __syncthreads(); else __syncwarp()", "lanes wait for each other"),
        ("in[I]", "__dp4a(int(in[I]), 1, 1)", "does not know this instruction.*dp4a"),
    ],
)
def test_a_fault_is_named(new_gpu, blocks, right, wrong, expected):
    gpu = new_gpu(blocks=blocks)
    assert_array_equal(gpu.run(REVERSE, 1, 128, 128, float32, GIVEN), GIVEN[::-1])
    with pytest.raises(Fault, match=expected):
        gpu.run(REVERSE.replace(right, wrong), 1, 128, 128, float32, GIVEN)


def test_a_wrong_index_gives_other_numbers(gpu):
    assert (gpu.run(REVERSE.replace("127 - I", "126 ^ I"), 1, 128, 128, float32, GIVEN) != GIVEN[::-1]).all()


def test_memory_that_nothing_has_written_is_nan(gpu):
    assert np.isnan(gpu.run(COPY, 1, 64, 128, float32, GIVEN)[64:]).all()
    assert np.isnan(gpu.run(REVERSE, 1, 64, 64, float32, GIVEN)).all()


def test_a_read_of_freed_memory_fails_all_later_calls(gpu):
    address = gpu.upload(GIVEN)
    gpu.call("cuMemFree_v2", address)
    with pytest.raises(Fault, match="a freed allocation"):
        gpu.run(COPY, 1, 128, 128, float32, address)
    with pytest.raises(Fault):
        gpu.allocate(4)


def test_a_read_beyond_a_tensor_in_a_larger_allocation(gpu):
    """The kernel is declared as cubecl declares kernels."""
    source = """template <class T, size_t N> struct array { T data[N]; };
    struct info_st { float scalars[2]; u32 static_meta[2]; };
    extern "C" __global__ void __launch_bounds__(128) kernel(float *out, const float2 *in, info_st info) {
      out[I] = in[I].y;
    }"""
    info = (ctypes.c_uint32 * 4)(0, 0, 128, 32)
    assert_array_equal(gpu.run(source, 1, 32, 128, float32, GIVEN, info)[:32], GIVEN[1:64:2])
    with pytest.raises(Fault, match="reads 4 bytes at offset 260 of the tensor in parameter 1, which has 256"):
        gpu.run(source, 1, 33, 128, float32, GIVEN, info)


def test_an_unknown_option(gpu):
    with pytest.raises(Fault, match=r"does not know the option \.mmio"):
        gpu.load(compile_to_ptx(COPY, 80).replace(b"ld.global", b"ld.mmio.global"))


@pytest.mark.parametrize("blocks", ["all", "none"])
@pytest.mark.parametrize(
    ("grid", "block", "shared"), [(0, 32, 0), ((1, 65536), 32, 0), (1, (64, 32), 0), (1, 32, 49153)]
)
def test_limits_of_a_launch(new_gpu, blocks, grid, block, shared):
    with pytest.raises(Fault, match="but must be from"):
        new_gpu(blocks=blocks).run(COPY, grid, block, 128, float32, GIVEN, shared=shared)


@pytest.mark.parametrize("blocks", ["all", "ends"])
def test_a_race_between_blocks_is_named(new_gpu, blocks):
    with pytest.raises(Fault, match="a race"):
        new_gpu(blocks=blocks).run(RACE_OF_BLOCKS, 9, 1, 1, float32)


def test_a_read_of_what_another_block_has_written_is_a_race(gpu):
    with pytest.raises(Fault, match="a race: a warp reads"):
        gpu.run("KERNEL(int *out) { *out += 1; }", 2, 1, 1, np.int32)


def test_an_unchecked_race_depends_on_the_seed(new_gpu):
    winners = {new_gpu(seed=seed, races=0).run(RACE_OF_BLOCKS, 9, 1, 1, float32).item() for seed in range(4)}
    assert len(winners) > 1


def test_a_warp_that_polls_does_not_race_with_itself(gpu):
    source = """KERNEL(volatile float *out) {
      out[I] = 1;
      __nanosleep(1);
      out[I] = out[I] + 1;
    }"""
    assert_array_equal(gpu.run(source, 1, 64, 64, float32), 2)


def test_the_stamps_start_again_between_launches(new_gpu):
    gpu = new_gpu(stamps=16)  # each launch takes eight
    values = gpu.upload(GIVEN)
    for _ in range(21):
        gpu.launch(REVERSE, 1, 128, values, values)
    assert_array_equal(gpu.download(values, 128, float32), GIVEN[::-1])
    with pytest.raises(Fault, match="a race"):
        gpu.run(RACE_OF_BLOCKS, 2, 1, 1, float32)


def test_a_launch_that_uses_up_the_stamps_fails(new_gpu):
    with pytest.raises(Fault, match="used up the stamps"):
        new_gpu(stamps=16).run(COPY, 128, 1, 128, float32, GIVEN)


class Wait(Enum):
    KERNEL_FOR_UPLOAD = auto()
    HOST_FOR_UPLOAD = auto()
    UPLOAD_FOR_KERNEL = auto()


def pinned_copy(gpu, values):
    address = gpu.create("cuMemAllocHost_v2", ctypes.c_size_t(values.nbytes))
    pinned = np.ctypeslib.as_array(ctypes.cast(address, ctypes.POINTER(ctypes.c_float)), values.shape)
    pinned[:] = values
    return pinned


def first_batch_arrives(gpu, missing):
    """One stream uploads two batches to the same memory, and another stream reads the first batch."""
    copies = gpu.create("cuStreamCreate", 0)
    kernels = gpu.create("cuStreamCreate", 0)
    host = pinned_copy(gpu, GIVEN)
    result = gpu.allocate(GIVEN.nbytes)
    batch = gpu.upload(host, stream=copies)
    uploaded = gpu.record_event(copies)
    if missing != Wait.KERNEL_FOR_UPLOAD:
        gpu.call("cuStreamWaitEvent", kernels, uploaded, 0)
    gpu.launch(COPY, 1, 128, result, batch, stream=kernels)
    # The host's wait would hide a missing wait of a stream, so in those cases the host leaves its memory alone.
    if missing is None:
        gpu.call("cuEventSynchronize", uploaded)
    if missing in (None, Wait.HOST_FOR_UPLOAD):
        host[:] = 0
    if missing != Wait.UPLOAD_FOR_KERNEL:
        gpu.call("cuStreamWaitEvent", copies, gpu.record_event(kernels), 0)
    gpu.upload(-GIVEN, batch, copies)
    return np.array_equal(gpu.download(result, 128, float32, kernels), GIVEN)


@pytest.mark.parametrize("missing", [None, *Wait])
def test_a_missing_wait_shows_with_some_seed(new_gpu, missing):
    is_always_right = all(first_batch_arrives(new_gpu(seed=seed), missing) for seed in range(8))
    assert is_always_right == (missing is None)
