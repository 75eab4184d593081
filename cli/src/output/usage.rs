//! What trials have used of processors, memory and GPUs, as text.

use std::collections::BTreeMap;

use bonfire_client::text;
use bonfire_domain::model::metric::Usage;

use super::table::{self, Left, Right};

/// GPUs with a lower mean load count as mostly idle.
const IDLE_PERCENT_MAX: f64 = 30.0;
/// Fewer samples of a GPU show little more than the start of a trial.
const SAMPLES_MIN: u64 = 4;

/// Mean and peak of each `system.` metric.
pub type SystemUsage = BTreeMap<String, Usage>;

/// A table with a row for each metric.
pub fn rows(usage: &SystemUsage) -> String {
    let show = |key: &str, value: f64| {
        if key.ends_with("_bytes") {
            text::bytes(value as u64)
        } else {
            text::number(value)
        }
    };
    let rows: Vec<(&String, &Usage)> = usage.iter().collect();
    table::of(
        &rows,
        &[
            ("used", Left, &|(key, _)| (*key).clone()),
            ("mean", Right, &|(key, usage)| show(key, usage.mean)),
            ("peak", Right, &|(key, usage)| show(key, usage.peak)),
        ],
    )
}

/// Says that the GPUs were mostly idle, if they were.
pub fn idle_gpus(usage: &SystemUsage) -> Option<String> {
    let loads = || {
        usage
            .iter()
            .filter(|(key, _)| key.ends_with(".load_percent"))
    };
    let mut all = Usage::default();
    loads().for_each(|(_, load)| all.add(*load));
    let is_measured = loads().any(|(_, load)| load.samples >= SAMPLES_MIN);
    (is_measured && all.mean < IDLE_PERCENT_MAX).then(|| {
        format!(
            "The GPUs were mostly idle (mean load {:.0} %). Load the data faster, use larger batches, or let trials share a GPU (resources.gpu: 0.25).",
            all.mean
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `loads`: the mean and the number of samples of each GPU.
    #[track_caller]
    fn check(loads: &[(f64, u64)], expected: Option<&str>) {
        let mut usage = SystemUsage::from([("system.cpu_percent".to_owned(), Usage::of(1.0))]);
        for (gpu, (mean, samples)) in loads.iter().copied().enumerate() {
            let load = Usage {
                mean,
                peak: 100.0,
                samples,
            };
            usage.insert(format!("system.gpu.{gpu}.load_percent"), load);
        }
        let found = idle_gpus(&usage);
        let mean = found
            .as_deref()
            .and_then(|text| text.split(['(', ')']).nth(1));
        assert_eq!(mean, expected, "{loads:?}");
    }

    #[test]
    fn gpus_are_idle_if_enough_samples_have_a_low_mean() {
        check(&[], None);
        check(&[(0.0, 3), (0.0, 3)], None);
        check(&[(90.0, 10), (5.0, 10)], None);
        check(&[(100.0, 10), (0.0, 90)], Some("mean load 10 %"));
    }

    #[test]
    fn memory_has_a_unit() {
        let usage = SystemUsage::from([("system.memory_bytes".to_owned(), Usage::of(3e9))]);
        let found = rows(&usage);
        assert_eq!(
            found.matches(&text::bytes(3_000_000_000)).count(),
            2,
            "{found}"
        );
    }
}
