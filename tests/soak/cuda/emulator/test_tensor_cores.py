"""The instructions of tensor cores give numpy's products."""

import numpy as np
import pytest
from emulated_gpu import CUDA_TYPES
from ml_dtypes import bfloat16
from numpy import float16, float32
from numpy.testing import assert_array_equal

SHAPES = [(16, 16, 16), (32, 8, 16), (8, 32, 16)]


def small_integers(*shapes):
    """Matrices whose products are exact in each format."""
    random = np.random.default_rng(1)
    return [random.integers(-7, 8, shape) for shape in shapes]


@pytest.mark.parametrize(
    ("capability", "dtype", "sums", "shape"),
    [
        *((75, float16, float32, shape) for shape in SHAPES),
        *((80, bfloat16, float32, shape) for shape in SHAPES),
        (80, float16, float16, (16, 16, 16)),
        (80, float32, float32, (16, 16, 8)),
    ],
)
def test_wmma(new_gpu, capability, dtype, sums, shape):
    m, n, k = shape
    element = "precision::tf32" if dtype == float32 else "Factor"
    source = f"""#include <mma.h>
    using namespace nvcuda::wmma;
    using Factor = {CUDA_TYPES[dtype]};
    using Sum = {CUDA_TYPES[sums]};
    KERNEL(Sum *out, const Factor *a, const Factor *b, const Sum *c) {{
      fragment<matrix_a, {m}, {n}, {k}, {element}, row_major> left;
      fragment<matrix_b, {m}, {n}, {k}, {element}, col_major> right;
      fragment<accumulator, {m}, {n}, {k}, Sum> sum;
      load_matrix_sync(sum, c, {n}, mem_row_major);
      for (int at = 0; at < 32; at += {k}) {{
        load_matrix_sync(left, a + at, 32);
        load_matrix_sync(right, b + at, 32);
        mma_sync(sum, left, right, sum);
      }}
      store_matrix_sync(out, sum, {m}, mem_col_major);
    }}"""
    a, b, c = small_integers((m, 32), (n, 32), (m, n))
    found = new_gpu(capability).run(source, 1, 32, (n, m), sums, a.astype(dtype), b.astype(dtype), c.astype(sums))
    assert_array_equal(found.T, a @ b.T + c)


def test_tf32_rounds_ties_away_from_zero(gpu):
    source = """#include <mma.h>
    KERNEL(float *out, const float *in) { out[I] = nvcuda::wmma::__float_to_tf32(in[I]); }"""
    given = float32([1 + 2**-11, -1 - 2**-11, 1 + 2**-12])
    assert list(gpu.run(source, 1, 3, 3, float32, given)) == [1 + 2**-10, -1 - 2**-10, 1]


@pytest.mark.parametrize(("dtype", "name"), [(float16, "f16"), (bfloat16, "bf16")])
def test_mma_with_ldmatrix_and_asynchronous_copies(gpu, dtype, name):
    source = """KERNEL(float2 *out, const uint4 *in) {
      __shared__ uint4 rows[48];
      u32 base = __cvta_generic_to_shared(rows);
      for (u32 i = I; i < 48; i += 32) {
        asm volatile("cp.async.cg.shared.global [%0], [%1], 16;" ::"r"(base + 16 * i), "l"(in + i));
      }
      asm volatile("cp.async.commit_group; cp.async.wait_group 0;" ::: "memory");
      __syncwarp();
      u32 a[4];
      asm volatile("ldmatrix.sync.aligned.m8n8.x4.shared.b16 {%0, %1, %2, %3}, [%4];"
          : "=r"(a[0]), "=r"(a[1]), "=r"(a[2]), "=r"(a[3]) : "r"(base + I % 16 * 32 + I / 16 * 16));
      u32 b[2];
      asm volatile("ldmatrix.sync.aligned.m8n8.x2.trans.shared.b16 {%0, %1}, [%2];"
          : "=r"(b[0]), "=r"(b[1]) : "r"(base + 512 + I % 16 * 16));
      float2 top = {};
      float2 bottom = {};
      asm("mma.sync.aligned.m16n8k16.row.col.f32.TYPE.TYPE.f32 "
          "{%0, %1, %2, %3}, {%4, %5, %6, %7}, {%8, %9}, {%0, %1, %2, %3};"
          : "+f"(top.x), "+f"(top.y), "+f"(bottom.x), "+f"(bottom.y)
          : "r"(a[0]), "r"(a[1]), "r"(a[2]), "r"(a[3]), "r"(b[0]), "r"(b[1]));
      out[I] = top;
      out[32 + I] = bottom;
    }""".replace("TYPE", name)
    a, b = small_integers((16, 16), (16, 8))
    given = np.concatenate([a.ravel(), b.ravel()]).astype(dtype)
    assert_array_equal(gpu.run(source, 1, 32, (16, 8), float32, given), a @ b)
    without_wait = source.replace("wait_group 0", "wait_group 1")
    assert np.isnan(gpu.run(without_wait, 1, 32, (16, 8), float32, given)).all()


def test_stmatrix_transposes(new_gpu):
    source = """KERNEL(u32 *out, const u32 *in) {
      __shared__ __align__(16) u32 pairs[32];
      u32 row = __cvta_generic_to_shared(pairs) + I % 8 * 16;
      asm volatile("stmatrix.sync.aligned.m8n8.x1.trans.shared.b16 [%0], {%1};" ::"r"(row), "r"(in[I]) : "memory");
      out[I] = pairs[I];
    }"""
    given = np.arange(64, dtype=float16).reshape(8, 8)
    assert_array_equal(new_gpu(90).run(source, 1, 32, (8, 8), float16, given), given.T)
