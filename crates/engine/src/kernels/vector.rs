//! Loops that the compiler turns into vector instructions, and their division among threads.
//!
//! The instruction set is chosen at run time, so it only applies to code that is inlined into
//! [`vectorized`]. That is why closures and small functions in this folder have
//! `#[inline(always)]`.

use std::mem::MaybeUninit;
use std::ops::Range;

use bytemuck::Pod;
use pulp::Arch;

use crate::numbers::threads;

/// Number of values that loops process together: one vector of AVX-512, or two of AVX2.
pub(super) const LANES: usize = 16;

/// Approximate number of values that a thread processes at a time.
pub(super) const CHUNK: usize = 1 << 14;

/// Whether the processor has vectors with fused multiply-add. Without it, `mul_add` is a slow
/// function call.
pub(crate) fn has_vectors() -> bool {
    !matches!(Arch::new(), Arch::Scalar)
}

/// Runs `work` with the widest vectors of this processor.
#[inline(always)]
pub(crate) fn vectorized<T>(work: impl FnOnce() -> T) -> T {
    Arch::new().dispatch(work)
}

/// Calls `work` with each index below `N`, without a loop. An array that is only indexed like this
/// can stay in registers, also at levels of optimisation that unroll few loops.
#[inline(always)]
pub(super) fn unrolled<const N: usize>(mut work: impl FnMut(usize)) {
    macro_rules! each {
        ($($index:literal)*) => { $(if const { $index < N } { work($index) })* };
    }
    const { assert!(N <= 12) };
    each!(0 1 2 3 4 5 6 7 8 9 10 11);
}

/// The length of a chunk of whole rows.
pub(super) fn chunk_of_rows(width: usize) -> usize {
    CHUNK.div_ceil(width) * width
}

/// Calls `work` with each task and its index, on all threads. Returns the results in order.
#[inline(always)]
pub(super) fn map_tasks<I: Send, T: Send>(
    tasks: impl ExactSizeIterator<Item = I>,
    work: impl Fn(usize, I) -> T + Sync,
) -> Vec<T> {
    let run = |(index, task)| {
        vectorized(
            #[inline(always)]
            || work(index, task),
        )
    };
    // One call site, so that `work` is compiled once for each instruction set.
    threads::map(tasks.enumerate(), &run)
}

/// Makes `length` values in chunks of `chunk`, on all threads. `fill` gets the position of a chunk,
/// and the chunk, which is zero.
#[inline(always)]
pub(super) fn generate<V: Pod + Send>(
    length: usize,
    chunk: usize,
    fill: impl Fn(usize, &mut [V]) + Sync,
) -> Vec<V> {
    generate_with(length, chunk, fill).0
}

/// Like [`generate`], and also returns what `fill` has returned for each chunk.
///
/// Each chunk is cleared just before it is filled. Clearing all values first would be another pass
/// over memory, on one thread.
#[inline(always)]
#[allow(unsafe_code)]
pub(super) fn generate_with<V: Pod + Send, T: Send>(
    length: usize,
    chunk: usize,
    fill: impl Fn(usize, &mut [V]) -> T + Sync,
) -> (Vec<V>, Vec<T>) {
    let mut values = Vec::with_capacity(length);
    let results = map_tasks(
        values.spare_capacity_mut()[..length].chunks_mut(chunk),
        #[inline(always)]
        |index, values| {
            values.fill(MaybeUninit::new(V::zeroed()));
            // SAFETY: the line above has initialised the chunk.
            fill(index * chunk, unsafe { values.assume_init_mut() })
        },
    );
    // SAFETY: the chunks cover `length` values, and `map_tasks` has returned, so each was
    // initialised.
    unsafe { values.set_len(length) };
    (values, results)
}

/// What fills a rectangle: it gets the rectangle's rows and columns, and its part of each of these
/// rows.
type FillRectangle<'a, V> = dyn Fn(Range<usize>, Range<usize>, &mut [&mut [V]]) + Sync + 'a;

/// Makes a row-major matrix with `rows` rows, in rectangles with at most `sides` rows and columns,
/// on all threads. Each row begins as a copy of `first`.
#[allow(unsafe_code)]
pub(super) fn generate_rectangles<V: Pod + Send + Sync>(
    rows: usize,
    first: &[V],
    sides: [usize; 2],
    fill: &FillRectangle<'_, V>,
) -> Vec<V> {
    let width = first.len();
    let length = rows * first.len();
    let across = width.div_ceil(sides[1]);
    let mut values = Vec::with_capacity(length);

    // The memory of each rectangle: in one part if it has whole rows, otherwise in one part for
    // each row.
    let mut rectangles = Vec::new();
    for band in values.spare_capacity_mut()[..length].chunks_mut(sides[0] * width) {
        if across == 1 {
            rectangles.push(vec![band]);
            continue;
        }
        let start = rectangles.len();
        rectangles.resize_with(start + across, || Vec::with_capacity(sides[0]));
        for row in band.chunks_mut(width) {
            for (index, part) in row.chunks_mut(sides[1]).enumerate() {
                rectangles[start + index].push(part);
            }
        }
    }

    map_tasks(rectangles.into_iter(), |index, parts| {
        let top = index / across * sides[0];
        let left = index % across * sides[1];
        let columns = left..width.min(left + sides[1]);
        let first = &first[columns.clone()];
        let mut output = Vec::with_capacity(sides[0]);
        for row in parts
            .into_iter()
            .flat_map(|part| part.chunks_mut(first.len()))
        {
            output.push(row.write_copy_of_slice(first));
        }
        fill(top..top + output.len(), columns, &mut output);
    });

    // SAFETY: the rectangles cover `length` values, and `map_tasks` has returned, so each was
    // initialised.
    unsafe { values.set_len(length) };
    values
}

/// Folds pairs of values into one partial result per lane, and merges these.
#[inline(always)]
fn fold(
    [a, b]: [&[f32]; 2],
    start: f32,
    step: impl Fn(f32, f32, f32) -> f32,
    merge: impl Fn(f32, f32) -> f32,
) -> f32 {
    let (b, b_rest) = b[..a.len()].as_chunks::<LANES>();
    let (a, a_rest) = a.as_chunks::<LANES>();
    let mut lanes = [start; LANES];
    for (a, b) in a.iter().zip(b) {
        lanes = std::array::from_fn(|lane| step(lanes[lane], a[lane], b[lane]));
    }
    let half: [f32; 8] = std::array::from_fn(|lane| merge(lanes[lane], lanes[lane + 8]));
    let quarter: [f32; 4] = std::array::from_fn(|lane| merge(half[lane], half[lane + 4]));
    let mut result = merge(merge(quarter[0], quarter[2]), merge(quarter[1], quarter[3]));
    for (a, b) in a_rest.iter().zip(b_rest) {
        result = step(result, *a, *b);
    }
    result
}

#[inline(always)]
pub(super) fn sum(values: &[f32]) -> f32 {
    fold([values; 2], 0.0, |sum, a, _| sum + a, |a, b| a + b)
}

#[inline(always)]
pub(super) fn dot(a: &[f32], b: &[f32]) -> f32 {
    fold([a, b], 0.0, |sum, a, b| a.mul_add(b, sum), |a, b| a + b)
}

#[inline(always)]
pub(super) fn maximum(values: &[f32]) -> f32 {
    let step = |maximum, a, _| larger(maximum, a);
    fold([values; 2], f32::NEG_INFINITY, step, larger)
}

/// The index of the largest value, or of the first one if there is a tie.
#[inline(always)]
pub(crate) fn argmax(values: &[f32]) -> usize {
    if values.len() < 2 * LANES {
        return argmax_of_few(values);
    }
    vectorized(
        #[inline(always)]
        || {
            // The compiler turns a maximum or minimum into vector instructions only for integers.
            let mut largest = i32::MIN;
            for value in values {
                largest = largest.max(rank(*value));
            }
            let mut first = u32::MAX;
            for (index, value) in (0..values.len() as u32).zip(values) {
                let is_largest = rank(*value) == largest;
                first = first.min(if is_largest { index } else { u32::MAX });
            }
            first as usize
        },
    )
}

/// An integer that is ordered like the number. Both zeros have the same rank.
#[inline(always)]
fn rank(value: f32) -> i32 {
    let bits = value.to_bits().cast_signed();
    if bits < 0 {
        i32::MIN.wrapping_sub(bits)
    } else {
        bits
    }
}

/// Has no branch that depends on the values, since the processor could not predict it.
#[inline(always)]
fn argmax_of_few(values: &[f32]) -> usize {
    let mut best = 0;
    let mut largest = values.first().copied().unwrap_or_default();
    for (index, value) in (1..values.len()).zip(values.iter().skip(1)) {
        best = std::hint::select_unpredictable(*value > largest, index, best);
        largest = larger(largest, *value);
    }
    best
}

/// Like `f32::max`, in one instruction.
#[inline(always)]
fn larger(a: f32, b: f32) -> f32 {
    if b > a { b } else { a }
}

/// The sums of the columns of some matrices with `width` columns.
pub(super) fn column_sums<'a>(parts: impl Iterator<Item = &'a [f32]>, width: usize) -> Vec<f32> {
    let mut sums = vec![0.0; width];
    for row in parts.flat_map(|part| part.chunks(width)) {
        sums.iter_mut().zip(row).for_each(|(sum, x)| *sum += x);
    }
    sums
}

/// e to the power of `x`, for `x` up to 0, with a relative error below 3e-7. Below -64 it is 0,
/// because products of smaller results would be subnormal, and slow.
#[inline(always)]
pub(super) fn exp(x: f32) -> f32 {
    // Adding this rounds to an integer, which is then in the last bits.
    const ROUND: f32 = 12_582_912.0;
    const LN_2: [f32; 2] = [0.693_359_4, -2.121_944_4e-4];
    let shifted = x.mul_add(std::f32::consts::LOG2_E, ROUND);
    let power = shifted - ROUND;
    let rest = power.mul_add(-LN_2[1], power.mul_add(-LN_2[0], x));
    // Taylor's series, as the rest is at most ln(2) / 2.
    let mut series = 1.0_f32 / 720.0;
    for coefficient in [1.0 / 120.0, 1.0 / 24.0, 1.0 / 6.0, 0.5, 1.0, 1.0] {
        series = series.mul_add(rest, coefficient);
    }
    let scale = f32::from_bits(shifted.to_bits().wrapping_add(127) << 23);
    if x < -64.0 { 0.0 } else { series * scale }
}

#[test]
fn argmax_finds_the_first_of_the_largest_values() {
    for length in 1..70 {
        for first in 0..length {
            let mut values: Vec<f32> = (0..length).map(|i| (i as f32).sin() - 3.0).collect();
            values[first] = -1.0;
            values[(first + 17).min(length - 1)] = -1.0;
            assert_eq!(argmax(&values), first, "{length} values");
        }
    }
}

#[test]
fn exp_is_accurate() {
    for step in 0..64_000 {
        let x = step as f32 / -1_000.0;
        let error = f64::from(exp(x)) / f64::from(x).exp() - 1.0;
        assert!(error.abs() < 3e-7, "{x}: {error}");
    }
    assert_eq!([0.0, -65.0, f32::NEG_INFINITY].map(exp), [1.0, 0.0, 0.0]);
    assert!(exp(f32::NAN).is_nan());
}
