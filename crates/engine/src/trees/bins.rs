//! Sorts the values of a feature into at most 256 bins, between which trees split.

/// Bins for values. Bin 0 comes in addition, and has the missing values or the other categories.
pub(super) const BINS_MAX: usize = 255;
/// If there are more values than bins, this many bins end at the widest gaps, such as that below a
/// placeholder, or those in a long tail.
const GAPS: usize = 15;
/// The other bins then have at least this many rows on average. Each bin costs time in each node.
const BIN_ROWS_MIN: usize = 8;
/// With few rows, there may still be this many bins.
const BINS_MIN: usize = 64;

/// What the bins of a feature stand for.
pub(super) enum Bins {
    Numbers {
        /// Bin b + 1 begins at threshold b. The first one is minus infinity.
        thresholds: Vec<f32>,
        median_bin: usize,
    },
    /// Bin b + 1 has category b of this list.
    Categories(Vec<u32>),
}

impl Bins {
    /// Including bin 0.
    pub fn count(&self) -> usize {
        1 + match self {
            Bins::Numbers { thresholds, .. } => thresholds.len(),
            Bins::Categories(categories) => categories.len(),
        }
    }
}

/// The bins of some numbers, and the bin of each. `None` if all are in the same bin. NaN is a
/// missing value.
pub(super) fn of_numbers(values: &[f32]) -> Option<(Bins, Vec<u8>)> {
    let present = values.iter().filter(|x| !x.is_nan());
    let mut sorted: Vec<i32> = present.map(|x| flip((x + 0.0).to_bits() as i32)).collect();
    sorted.sort_unstable();
    let number = |key: i32| f32::from_bits(flip(key) as u32);
    let runs = sorted.chunk_by(|a, b| a == b);
    let distinct: Vec<(f32, usize)> = runs.map(|run| (number(run[0]), run.len())).collect();
    if distinct.len() + usize::from(sorted.len() < values.len()) < 2 {
        return None;
    }
    let between = |start: usize| {
        let below = distinct[start - 1].0;
        let above = distinct[start].0;
        Some(below.midpoint(above))
            .filter(|middle| *middle > below)
            .unwrap_or(above)
    };
    let mut thresholds = vec![f32::NEG_INFINITY];
    thresholds.extend(starts(&distinct, sorted.len()).into_iter().map(between));
    let bin = |x: f32| thresholds.partition_point(|threshold| *threshold <= x);
    let of_rows = values.iter().map(|x| bin(*x) as u8).collect();
    let median_bin = bin(number(sorted[sorted.len() / 2]));
    Some((
        Bins::Numbers {
            thresholds,
            median_bin,
        },
        of_rows,
    ))
}

/// Turns the bits of an f32 into an integer with the same order, and back.
fn flip(bits: i32) -> i32 {
    bits ^ ((bits >> 31) & i32::MAX)
}

/// The indices of the values that begin a bin, except for the first one.
///
/// - `distinct`: values in ascending order, each with its number of rows.
fn starts(distinct: &[(f32, usize)], rows: usize) -> Vec<usize> {
    let bins = (rows / BIN_ROWS_MIN).clamp(BINS_MIN, BINS_MAX);
    let mut widest: Vec<usize> = (1..distinct.len()).collect();
    if distinct.len() <= BINS_MAX && (distinct.len() <= bins || 2 * distinct.len() <= rows) {
        return widest;
    }
    let gap = |start: &usize| f64::from(distinct[*start].0) - f64::from(distinct[start - 1].0);
    widest.select_nth_unstable_by(GAPS, |a, b| gap(b).total_cmp(&gap(a)).then(a.cmp(b)));
    let mut starts = widest[..GAPS].to_vec();

    // A frequent value, such as 0, gets a bin of its own. The other rows share the other bins
    // equally.
    let bins = bins - GAPS;
    let is_frequent = |count: usize| count * bins >= 2 * rows;
    let counts = || distinct.iter().map(|(_, count)| *count);
    let mut frequent = 0;
    for (index, _) in counts()
        .enumerate()
        .filter(|(_, count)| is_frequent(*count))
    {
        starts.extend([index, index + 1]);
        frequent += 1;
    }
    starts.retain(|start| (1..distinct.len()).contains(start));
    let other_rows: usize = counts().filter(|count| !is_frequent(*count)).sum();
    let other_bins = bins.saturating_sub(2 * frequent);
    let mut before = 0;
    let mut last_bin = 0;
    for (index, count) in counts()
        .enumerate()
        .filter(|(_, count)| !is_frequent(*count))
    {
        let bin = (before + count / 2) * other_bins / other_rows;
        if bin > last_bin && index > 0 {
            starts.push(index);
        }
        before += count;
        last_bin = bin;
    }
    starts.sort_unstable();
    starts.dedup();
    starts
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks that bins are in the order of the values, and returns the bin of each.
    #[track_caller]
    fn check(values: &[f32]) -> Vec<u8> {
        let Some((Bins::Numbers { thresholds, .. }, bins)) = of_numbers(values) else {
            panic!("no bins");
        };
        assert!(thresholds.len() <= BINS_MAX && thresholds.is_sorted_by(|a, b| a < b));
        for (x, bin) in values.iter().zip(&bins) {
            let below = thresholds.iter().filter(|threshold| *threshold <= x);
            assert_eq!(usize::from(*bin), below.count(), "{x}");
        }
        bins
    }

    #[test]
    fn few_values_each_have_a_bin() {
        let low = f32::NEG_INFINITY;
        let high = f32::INFINITY;
        let values = [f32::NAN, low, -1.0, -0.0, 0.0, 1.0, 1.0_f32.next_up(), high];
        assert_eq!(check(&values), [0, 1, 2, 3, 3, 4, 5, 6]);
        assert_eq!(check(&[f32::NAN, 7.0]), [0, 1]);
        assert!(of_numbers(&[7.0; 3]).is_none() && of_numbers(&[f32::NAN]).is_none());
    }

    #[test]
    fn placeholders_have_their_own_bin_and_leave_the_others_to_the_values() {
        for (placeholder, rows) in [(1e9, 1), (1e9, 100_000), (-1e9, 2), (2_500.5, 9_000)] {
            let mut values: Vec<_> = (0..5_000_u16).map(f32::from).collect();
            values.extend(vec![placeholder; rows]);
            let bins = check(&values);
            assert!(!bins[..5_000].contains(&bins[5_000]), "{placeholder}");
            let mut of_values = bins[..5_000].chunk_by(|a, b| a == b);
            assert!(of_values.all(|bin| bin.len() < 25), "{placeholder}");
        }
    }

    #[test]
    fn many_frequent_values_do_not_give_too_many_bins() {
        for frequent in [100, 119, 120, 121, 250] {
            let rows = |i: u16| {
                vec![
                    f32::from(i);
                    if i % 3 == 1 && i / 3 < frequent {
                        900
                    } else {
                        1
                    }
                ]
            };
            check(&(0..1_000).flat_map(rows).collect::<Vec<_>>());
        }
    }
}
