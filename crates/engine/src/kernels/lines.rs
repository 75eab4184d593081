//! Cache lines of values, and the two things that the compiler does not do by itself: prefetching
//! and transposing.

use std::array::from_fn;
use std::slice;

use pulp::Simd;
#[cfg(target_arch = "x86_64")]
use {pulp::core_arch::x86::Sse, std::arch::x86_64 as x86};

use super::vector::LANES;

/// Values that fill a cache line.
#[derive(Clone, Copy, Default, bytemuck::Pod, bytemuck::Zeroable)]
#[repr(C, align(64))]
pub(super) struct Line(pub [f32; LANES]);

impl Line {
    /// The line as `V` vectors of an instruction set.
    #[inline(always)]
    pub fn vectors<S: Simd, const V: usize>(&self) -> [S::f32s; V] {
        let vectors: &[S::f32s] = bytemuck::cast_slice(slice::from_ref(self));
        *vectors.first_chunk().expect("a line has V vectors")
    }

    /// Copies up to [`LANES`] values. If there are fewer, zeros follow.
    #[inline(always)]
    pub fn read_from(&mut self, values: &[f32]) {
        if let Some(values) = values.first_chunk() {
            self.0 = *values;
        } else {
            *self = Line::default();
            self.0[..values.len()].copy_from_slice(values);
        }
    }

    /// The inverse of [`Line::read_from`].
    #[inline(always)]
    pub fn write_to(&self, values: &mut [f32]) {
        match values.first_chunk_mut() {
            Some(values) => *values = self.0,
            None => values.copy_from_slice(&self.0[..values.len()]),
        }
    }
}

/// A level of the processor's caches.
#[derive(Clone, Copy)]
pub(super) enum Cache {
    First,
    Second,
}

/// Asks the processor to load the cache line of `values[index]`. The index may be out of bounds.
/// Stable Rust can only ask on x86.
#[inline(always)]
pub(super) fn prefetch<T>(values: &[T], index: usize, cache: Cache) {
    let address = values.as_ptr().wrapping_add(index).cast::<i8>();
    #[cfg(target_arch = "x86_64")]
    match (Sse::try_new(), cache) {
        (Some(sse), Cache::First) => sse._mm_prefetch::<{ x86::_MM_HINT_T0 }>(address),
        (Some(sse), Cache::Second) => sse._mm_prefetch::<{ x86::_MM_HINT_T1 }>(address),
        (None, _) => {}
    }
    #[cfg(not(target_arch = "x86_64"))]
    let _ = (address, cache);
}

/// Writes column `i` of the square to `lines[i]`.
#[inline(always)]
pub(super) fn transpose(square: [&[f32; LANES]; LANES], lines: &mut [Line; LANES]) {
    for (top, rows) in (0..).step_by(4).zip(square.as_chunks::<4>().0) {
        for (quarter, lines) in lines.as_chunks_mut::<4>().0.iter_mut().enumerate() {
            let part = from_fn(|row| rows[row].as_chunks::<4>().0[quarter]);
            for (line, column) in lines.iter_mut().zip(transpose_four(part)) {
                line.0[top..top + 4].copy_from_slice(&column);
            }
        }
    }
}

#[inline(always)]
fn transpose_four(rows: [[f32; 4]; 4]) -> [[f32; 4]; 4] {
    #[cfg(target_arch = "x86_64")]
    if let Some(sse) = Sse::try_new() {
        let [mut a, mut b, mut c, mut d]: [x86::__m128; 4] = bytemuck::cast(rows);
        sse._MM_TRANSPOSE4_PS(&mut a, &mut b, &mut c, &mut d);
        return bytemuck::cast([a, b, c, d]);
    }
    from_fn(|column| from_fn(|row| rows[row][column]))
}
