"""The emulator gives numpy's results."""

import math

import numpy as np
import pytest
from emulated_gpu import CUDA_TYPES
from ml_dtypes import bfloat16
from numpy import float16, float32, float64, int32, int64, uint32, uint64
from numpy.testing import assert_allclose, assert_array_equal

pytestmark = pytest.mark.filterwarnings("ignore::RuntimeWarning")
COUNT = 4096
WORD = 0xFFFFFFFF


@pytest.fixture
def random():
    return np.random.default_rng(1)


def any_bits(random, dtype, count=COUNT):
    return np.frombuffer(random.bytes(count * np.dtype(dtype).itemsize), dtype).copy()


def compute(gpu, expressions, dtype, *inputs):
    """The values of each expression, in which the inputs are a, b and c."""
    kind = CUDA_TYPES[inputs[0].dtype.type]
    loads = "".join(f"{kind} {name} = in[{i} * count + I];" for i, name in enumerate("abc"[: len(inputs)]))
    stores = "".join(f"out[{i} * count + I] = {text};" for i, text in enumerate(expressions))
    source = f"""
    #include <cuda_fp16.h>
    #include <cuda_bf16.h>
    KERNEL({CUDA_TYPES[dtype]} *out, const {kind} *in, int count) {{ {loads} {stores} }}"""
    count = len(inputs[0])
    results = gpu.run(source, count // 128, 128, (len(expressions), count), dtype, np.stack(inputs), count)
    return dict(zip(expressions, results, strict=True))


def comparable_bits(values):
    """Zeros of different signs differ, but all NaNs are equal."""
    bits = values.view(f"u{values.itemsize}").copy()
    bits[np.isnan(values)] = np.iinfo(bits.dtype).max
    return bits


def assert_exact(gpu, cases, dtype, *inputs):
    for text, found in compute(gpu, cases, dtype, *inputs).items():
        assert_array_equal(comparable_bits(found), comparable_bits(np.asarray(cases[text]).astype(dtype)), text)


def quotient(a, b):
    """Rounds towards zero, as C does."""
    return abs(a) // abs(b) * np.where((a < 0) == (b < 0), 1, -1)


def integer_cases(a, b, bits, is_signed):
    """The inputs and results are Python's integers, which do not overflow."""
    shift = b % bits
    unsigned = a % 2**bits
    joined = (b & WORD) << 32 | (a & WORD)
    sign = "" if is_signed else "u"
    upper_product = "mul64hi" if bits == 64 else "mulhi"
    suffix = "ll" if bits == 64 else ""
    return {
        "a + b": a + b,
        "a - b": a - b,
        "a * b + 3": a * b + 3,
        "a / b": quotient(a, b),
        "a % b": a - b * quotient(a, b),
        "a / 7": quotient(a, 7),
        "min(a, b)": np.minimum(a, b),
        "max(a, b)": np.maximum(a, b),
        "~a ^ b": ~a ^ b,
        f"a << (b & {bits - 1})": a << shift,
        f"a >> (b & {bits - 1})": a >> shift,
        "a >> 5 & 1023": a >> 5 & 1023,
        "a < b ? 3 : a >= 9": np.where(a < b, 3, a >= 9),
        "(signed char)a": (a + 128) % 256 - 128,
        f"__{sign}{upper_product}(a, b)": a * b >> bits,
        f"__popc{suffix}(a)": [value.bit_count() for value in unsigned],
        f"__clz{suffix}(a)": [bits - value.bit_length() for value in unsigned],
        f"__brev{suffix}(a)": [int(f"{value:0{bits}b}"[::-1], 2) for value in unsigned],
        "__funnelshift_l(a, b, b)": joined << (b % 32) >> 32 & WORD,
        "__byte_perm(a, b, 0x5432)": joined >> 16 & WORD,
    }


@pytest.mark.parametrize("dtype", [int32, uint32, int64, uint64])
def test_integers(gpu, random, dtype):
    bits = np.iinfo(dtype).bits
    a = any_bits(random, dtype)
    # Divisors of all sizes, and none is zero.
    b = any_bits(random, dtype) >> random.integers(0, bits, COUNT).astype(dtype) | dtype(1)
    cases = integer_cases(a.astype(object), b.astype(object), bits, is_signed=dtype in (int32, int64))
    wrapped = {text: uint64([int(value) % 2**bits for value in values]) for text, values in cases.items()}
    assert_exact(gpu, wrapped, dtype, a, b)


def test_instructions_that_the_compiler_seldom_chooses(gpu, random):
    a = any_bits(random, int32)
    b = any_bits(random, int32)
    cases = {
        "bfe.s32 %0, %1, 4, 8": a << 20 >> 24,
        "bfe.s32 %0, %1, 28, 8": a >> 28,
        "bfi.b32 %0, %1, %2, 4, 8": b & ~0xFF0 | a << 4 & 0xFF0,
        "bfind.u32 %0, %1": [int(value).bit_length() - 1 for value in a.view(uint32)],
        "lop3.b32 %0, %1, %2, 255, 0xCA": a & b | ~a & 255,
        "prmt.b32 %0, %1, %2, 0x8880": a.astype(np.int8),
        "cvt.sat.u32.s32 %0, %1": a.clip(0),
        "abs.s32 %0, %1": abs(a),
        "add.cc.u32 %0, %1, %2; addc.u32 %0, 0, 0": (a + b).view(uint32) < a.view(uint32),
    }
    template = '[=] { int result; asm("CODE;" : "=r"(result) : "r"(a), "r"(b)); return result; }()'
    assert_exact(gpu, {template.replace("CODE", code): values for code, values in cases.items()}, int32, a, b)


@pytest.mark.parametrize(
    ("dtype", "capability"),
    [(float32, 80), (float64, 80), (float16, 75), (float16, 80), (bfloat16, 80), (bfloat16, 90)],
)
def test_arithmetic_of_any_bits(new_gpu, random, dtype, capability):
    a = any_bits(random, dtype)
    b = any_bits(random, dtype)
    # Half of the pairs have similar sizes.
    b[::2] = (a[::2].astype(float64) * random.normal(size=COUNT // 2)).astype(dtype)
    kind = CUDA_TYPES[dtype]
    cases = {
        "a + b": a + b,
        "a - b": a - b,
        "a * b": a * b,
        "-a": -a,
        "a != b ? a : b": np.where(a != b, a, b),
        f"a < b ? {kind}(1) : {kind}(2)": np.where(a < b, 1, 2),
        f"!(a <= b) ? {kind}(1) : {kind}(2)": np.where(a <= b, 2, 1),
    }
    if a.itemsize > 2:
        cases |= {
            "a / b": a / b,
            "sqrt(a)": np.sqrt(a),
            "floor(a)": np.floor(a),
            "rint(a)": np.rint(a),
            "copysign(a, b)": np.copysign(a, b),
            "fmin(a, b)": np.where((b < a) | np.isnan(a), b, a),
        }
    else:
        left = f"{kind}2(a, b)"
        right = f"{kind}2(b, b)"
        cases |= {
            f"({left} * {right}).x": a * b,
            f"({left} + {right}).y": b + b,
            f"__hlt2({left}, {right}).x": a < b,
            "__hmax_nan(a, b)": np.maximum(a, b),
        }
    assert_exact(new_gpu(capability), cases, dtype, a, b)


def test_rounding_modes_and_saturation(gpu, random):
    a, b, c = random.normal(size=(3, COUNT)).astype(float32)
    exact = a.astype(np.longdouble) * b + c
    near = exact.astype(float32)
    down = np.where(near > exact, np.nextafter(near, float32("-inf")), near)
    up = np.where(near < exact, np.nextafter(near, float32("inf")), near)
    cases = {
        "fmaf(a, b, c)": near,
        "__fmaf_rd(a, b, c)": down,
        "__fmaf_ru(a, b, c)": up,
        "__fmaf_rz(a, b, c)": np.where(exact > 0, down, up),
        "__saturatef(a)": a.clip(0, 1),
    }
    assert_exact(gpu, cases, float32, a, b, c)


@pytest.mark.parametrize(("dtype", "name"), [(float16, "half"), (bfloat16, "bfloat16")])
def test_conversions_of_16_bits(gpu, random, dtype, name):
    every = np.arange(1 << 16, dtype=np.uint16).view(dtype)
    assert_exact(gpu, {"float(a)": every}, float32, every)
    wide = every.astype(float32)
    ties = wide / 2 + np.roll(wide, 1) / 2
    a = np.concatenate([wide, ties, any_bits(random, float32, 1 << 16)])
    near = a.astype(dtype)
    smaller = (near.view(np.uint16) - 1).view(dtype)
    truncated = np.where(abs(near.astype(float32)) > abs(a), smaller, near)
    cases = {f"__float2{name}(a)": near, f"__floats2{name}2_rn(0, a).y": near, f"__float2{name}_rz(a)": truncated}
    assert_exact(gpu, cases, dtype, a)


def test_conversions_to_integers(gpu, random):
    ties = random.integers(-999, 999, COUNT).astype(float32) / 2
    a = np.concatenate([any_bits(random, float32), ties])
    wide = np.nan_to_num(a.astype(float64))
    signed = wide.clip(-(2**31), 2**31 - 1)
    assert_exact(gpu, {"int(a)": signed, "u32(a)": wide.clip(0, WORD), "__float2int_rn(a)": np.rint(signed)}, int64, a)


def test_conversions_from_integers(gpu, random):
    a = any_bits(random, int64)
    assert_exact(gpu, {"a": a, "u64(a)": a.view(uint64), "int(a)": a.astype(int32)}, float32, a)


@pytest.mark.parametrize(("dtype", "tolerance"), [(float32, 5e-7), (float64, 1e-15)])
def test_nvidias_library_of_functions(gpu, random, dtype, tolerance):
    """The library uses nearly all kinds of arithmetic, tables, local memory and calls."""
    inputs = (3 * random.normal(size=(2, COUNT))).astype(dtype)
    a, b = inputs.astype(float64)
    cases = {
        "exp(a)": np.exp(a),
        "log(abs(a))": np.log(abs(a)),
        "tanh(a)": np.tanh(a),
        "cos(a)": np.cos(a),
        "sin(a * 0x1p40f)": np.sin(a * 2**40),
        "pow(abs(a), b)": abs(a) ** b,
        "erf(a)": np.vectorize(math.erf)(a),
        "log1p(abs(a))": np.log1p(abs(a)),
        "rsqrt(abs(a))": abs(a) ** -0.5,
        "atan2(a, b)": np.arctan2(a, b),
    }
    for text, found in compute(gpu, cases, dtype, *inputs).items():
        assert_allclose(found, cases[text], rtol=tolerance, err_msg=text)


def collatz_steps(number):
    if number == 1:
        return 0
    return 1 + collatz_steps(3 * number + 1 if number % 2 else number // 2)


def test_divergence_calls_and_address_spaces(gpu, random):
    source = """
    __constant__ int table[4] = {5, -6, 7, 8};
    __device__ __noinline__ int collatz_steps(u32 number, const int *extra) {
      for (int count = 0;; count++) {
        if (number == 1) return count + *extra;
        number = number % 2 ? 3 * number + 1 : number / 2;
      }
    }
    KERNEL(int *out, const int *in) {
      extern __shared__ int shared[];
      int i = (blockIdx.y * 3 + threadIdx.z) * 35 + threadIdx.y * 7 + threadIdx.x;
      int local[9];
      for (int k = 0; k < 9; k++) local[(k + i) % 9] = k;
      shared[i % 105] = 2 * i;
      __syncthreads();
      const int *extras[] = {in + i, shared + 104 - i % 105, local + i % 4, table + i % 4};
      out[i] = collatz_steps(i + 1, extras[in[i] % 4]);
    }"""
    given = random.integers(0, 99, 210, int32)
    i = np.arange(210)
    shared = 2 * (i // 105 * 105 + 104 - i % 105)
    local = (i % 4 - i) % 9
    table = np.resize([5, -6, 7, 8], 210)
    expected = np.vectorize(collatz_steps)(i + 1) + np.choose(given % 4, [given, shared, local, table])
    assert_array_equal(gpu.run(source, (1, 2), (7, 5, 3), 210, int32, given, shared=420), expected)


def test_lanes_exchange_values(gpu, random):
    a = random.integers(-99, 99, (COUNT // 32, 32), int32)
    lane = np.arange(32)
    positive_lanes = ((a > 0) << lane).sum(1, keepdims=True)
    cases = {
        "__shfl_sync(~0, a, 5, 16)": a[:, lane // 16 * 16 + 5],
        "__shfl_xor_sync(~0, a, 9)": a[:, lane ^ 9],
        "__shfl_up_sync(~0, a, 3, 8)": a[:, np.where(lane % 8 < 3, lane, lane - 3)],
        "__shfl_down_sync(~0, a, 3)": a[:, np.where(lane > 28, lane, lane + 3)],
        "__ballot_sync(~0, a > 0)": positive_lanes.repeat(32),
        "a > 0 ? __activemask() : 0": (a > 0) * positive_lanes,
        "__any_sync(~0, a > 95)": (a > 95).any(1).repeat(32),
        "__all_sync(~0, a < 90)": (a < 90).all(1).repeat(32),
        "__reduce_add_sync(~0, a)": a.sum(1).repeat(32),
        "__reduce_min_sync(~0, a)": a.min(1).repeat(32),
    }
    assert_exact(gpu, {text: values.ravel() for text, values in cases.items()}, int32, a.ravel())


def test_atomics(gpu, random):
    source = """KERNEL(int *out, const int *in) {
      atomicAdd(out + in[I] % 4, 1);
      atomicMin(out + 4, -in[I]);
      atomicAdd((float *)out + 5, 0.5f);
      atomicCAS(out + 6, 0, 9);
    }"""
    given = random.integers(0, 999, 640, int32)
    result = gpu.upload(np.zeros(7, int32))
    gpu.launch(source, 5, 128, result, gpu.upload(given))
    assert list(gpu.download(result, 7, int32)) == [*np.bincount(given % 4), -given.max(), float32(320).view(int32), 9]


@pytest.mark.parametrize("capability", [80, 90])
def test_barrier_objects(new_gpu, random, capability):
    source = """#include <cuda/barrier>
    KERNEL(float *out, const float *in) {
      __shared__ float shared[96];
      __shared__ cuda::barrier<cuda::thread_scope_block> barrier;
      if (I == 0) init(&barrier, 96);
      __syncthreads();
      cuda::memcpy_async(shared + I, in + I, 4, barrier);
      barrier.arrive_and_wait();
      out[I] = shared[95 - I];
    }"""
    given = random.normal(size=96).astype(float32)
    assert_array_equal(new_gpu(capability).run(source, 1, 96, 96, float32, given), given[::-1])
