//! Measures the processor's peak speed.

use std::hint::black_box;
use std::time::Instant;

use pulp::{Arch, Simd, WithSimd};

/// Independent sums: enough to keep two units busy whose results take up to six cycles.
const SUMS: usize = 12;
const ROUNDS: usize = 10_000_000;

/// Floating-point operations per second of all threads, in f32. The fastest of ten runs counts.
pub fn operations_per_second() -> f64 {
    let run = |_| {
        let began = Instant::now();
        let operations = rayon::broadcast(|_| Arch::new().dispatch(MultiplyAdds));
        operations.iter().sum::<usize>() as f64 / began.elapsed().as_secs_f64()
    };
    (0..10).map(run).fold(0.0, f64::max)
}

struct MultiplyAdds;

impl WithSimd for MultiplyAdds {
    /// Number of operations.
    type Output = usize;

    #[inline(always)]
    fn with_simd<S: Simd>(self, simd: S) -> usize {
        let half = simd.splat_f32s(black_box(0.5));
        let mut sums = black_box([half; SUMS]);
        for _ in 0..ROUNDS {
            for sum in &mut sums {
                *sum = simd.mul_add_e_f32s(*sum, half, half);
            }
        }
        black_box(sums);
        2 * S::F32_LANES * SUMS * ROUNDS
    }
}
