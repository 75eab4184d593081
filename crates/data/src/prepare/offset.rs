//! Decides how the numbers of a column become f32 for trees, which need nothing but their order.

/// The sample has between half of this number of values and all of it.
const VALUES_MAX: usize = 2_048;

/// Values from all over a column, at equal distances.
#[derive(Default)]
pub(super) struct NumberSample {
    values: Vec<f64>,
    seen: u64,
    /// How often every second value was removed.
    halvings: u32,
}

impl NumberSample {
    pub fn add(&mut self, x: f64) {
        if self.seen.trailing_zeros() >= self.halvings {
            self.values.push(x);
        }
        self.seen += 1;
        if self.values.len() == VALUES_MAX {
            self.values = self.values.iter().copied().step_by(2).collect();
            self.halvings += 1;
        }
    }

    /// 0 and 1, unless `(x - offset) / scale` keeps more values apart. A placeholder counts once,
    /// however many rows have it.
    pub fn offset_and_scale(mut self) -> (f64, f64) {
        self.values.sort_by(f64::total_cmp);
        self.values.dedup();
        let values = &self.values;
        let quartile = |n: usize| values.get(n * values.len() / 4).copied().unwrap_or(0.0);
        let spread = Some(quartile(3) - quartile(1)).filter(|spread| spread.is_normal());
        let kept_apart = |(offset, scale): (f64, f64)| {
            let input = |x: f64| ((x - offset) / scale) as f32;
            let pairs = values.windows(2);
            pairs.filter(|pair| input(pair[0]) < input(pair[1])).count()
        };
        let plain = (0.0, 1.0);
        let centred = (quartile(2), spread.unwrap_or(1.0));
        if 100 * kept_apart(plain) >= 99 * kept_apart(centred) {
            plain
        } else {
            centred
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn different_values_stay_different() {
        for (first, step, is_plain) in [
            (0.0, 0.001, true),
            (4e12, 0.01, false),
            (0.0, 1e-60, false),
            (-3e45, 1e42, false),
        ] {
            let value = |i: u32| first + step * f64::from(i);
            let mut sample = NumberSample::default();
            for row in 0..9_000 {
                // Most rows have a placeholder.
                sample.add(if row % 3 == 0 {
                    value(row % 1_000)
                } else {
                    999_999_999.0
                });
            }
            let (offset, scale) = sample.offset_and_scale();
            assert_eq!((offset, scale) == (0.0, 1.0), is_plain, "{first}");
            let inputs = (0..1_000).map(|i| ((value(i) - offset) / scale) as f32);
            assert!(inputs.is_sorted_by(|a, b| a < b), "{first}");
        }
    }
}
