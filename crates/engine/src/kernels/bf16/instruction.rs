//! Adds the products of pairs of bf16: with AVX-512's instruction if the processor has it,
//! otherwise in f32.

use super::halves;
use crate::kernels::lines::Line;
use crate::kernels::matmul::Matrix;
use crate::kernels::tiles::{self, Operands};
use crate::kernels::vector::vectorized;

pub(super) fn add_block(block: Operands<'_, '_>) {
    #[cfg(target_arch = "x86_64")]
    if let Some(instruction) = avx512::Instruction::detect() {
        return instruction.add_block(block);
    }
    in_f32(block);
}

/// Widens both sides first. In the innermost loop, that would need more registers than there are.
pub(super) fn in_f32(block: Operands<'_, '_>) {
    let Operands {
        left,
        right,
        output,
    } = block;
    let mut values = vec![[0.0; 2]; left.values.len()];
    let mut lines = vec![Line::default(); 2 * right.len()];
    vectorized(
        #[inline(always)]
        || {
            for (to, pair) in values.iter_mut().zip(left.values) {
                *to = halves(*pair);
            }
            for ([first, second], pairs) in lines.as_chunks_mut().0.iter_mut().zip(right) {
                for (lane, pair) in pairs.0.iter().enumerate() {
                    [first.0[lane], second.0[lane]] = halves(*pair);
                }
            }
        },
    );

    let rows: Vec<usize> = left.rows.iter().map(|row| 2 * row).collect();
    let columns = left.columns.iter().flat_map(|at| [2 * at, 2 * at + 1]);
    let left = Matrix {
        values: values.as_flattened(),
        rows: &rows,
        columns: &columns.collect::<Vec<_>>(),
    };
    tiles::add_block(Operands {
        left,
        right: &lines,
        output,
    });
}

#[cfg(target_arch = "x86_64")]
#[allow(unsafe_code)]
mod avx512 {
    use std::arch::x86_64::{__m512, __m512bh, _mm512_dpbf16_ps};
    use std::mem::transmute;

    use pulp::x86::V4;
    use pulp::{Simd, WithSimd};

    use super::Operands;
    use crate::device::numerics::cpu_has_bf16;
    use crate::kernels::tiles::{AddBlock, Step};
    use crate::kernels::vector::LANES;

    /// `vdpbf16ps`. A value of this type exists only if the processor has it.
    #[derive(Clone, Copy)]
    pub(super) struct Instruction(V4);

    impl Instruction {
        pub fn detect() -> Option<Instruction> {
            V4::try_new().filter(|_| cpu_has_bf16()).map(Instruction)
        }

        pub fn add_block(self, block: Operands<'_, '_>) {
            self.0.vectorize(
                #[inline(always)]
                || AddBlock(self, block).with_simd(self.0),
            );
        }
    }

    /// The features are those of [`V4`] and bf16, so that the instructions of both are inlined.
    #[target_feature(
        enable = "popcnt,bmi1,bmi2,lzcnt,avx512f,avx512bw,avx512cd,avx512dq,avx512vl,avx512bf16"
    )]
    fn with_instruction(work: impl FnOnce()) {
        work();
    }

    impl Step for Instruction {
        #[inline(always)]
        fn add<S: Simd>(self, _: S, left: S::f32s, right: S::f32s, sums: S::f32s) -> S::f32s {
            type Lanes = [f32; LANES];
            // SAFETY: the processor has the instruction. All these types have 64 bytes, of which
            // any are valid.
            let sums = unsafe {
                transmute::<__m512, Lanes>(_mm512_dpbf16_ps(
                    transmute::<Lanes, __m512>(bytemuck::cast(sums)),
                    transmute::<Lanes, __m512bh>(bytemuck::cast(left)),
                    transmute::<Lanes, __m512bh>(bytemuck::cast(right)),
                ))
            };
            bytemuck::cast(sums)
        }

        #[inline(always)]
        fn vectorize<S: Simd>(self, _: S, work: impl FnOnce()) {
            // SAFETY: `detect` has found these features.
            unsafe { with_instruction(work) }
        }
    }
}
