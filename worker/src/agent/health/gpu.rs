//! Decides from the driver's answer whether a GPU can take trials.

use std::time::{Duration, Instant};

use bonfire_domain::messages::order::HealthConditionKind;

use crate::gpus::DriverAnswer;

/// The percentage of a GPU's memory that other processes may use.
const USED_PERCENT_MAX: u64 = 25;
/// The environment variable that overrides [`USED_PERCENT_MAX`].
const USED_VARIABLE: &str = "BONFIRE_GPU_USED_PERCENT";
/// Time for the driver, or the daemon of a container, to release the memory of a trial that has
/// ended.
const RELEASE_MAX: Duration = Duration::from_secs(10);

/// Whether trials of this worker run on a GPU.
#[derive(Clone, Copy, Debug)]
pub(super) enum GpuOccupancy {
    Unused,
    Running,
    /// Holds the time at which the last trial on the GPU ended.
    Freed(Instant),
}

/// Reads the limit from the environment. An invalid value is logged and ignored. If the worker
/// refused to start instead, `bonfire run` would keep waiting for it.
pub(super) fn used_percent_max() -> u64 {
    let Ok(text) = std::env::var(USED_VARIABLE) else {
        return USED_PERCENT_MAX;
    };
    let percent = text.parse::<u64>().ok().filter(|percent| *percent <= 100);
    percent.unwrap_or_else(|| {
        tracing::error!("{USED_VARIABLE}={text:?} is ignored: write a number from 0 to 100");
        USED_PERCENT_MAX
    })
}

/// The health condition of a GPU, if it has one. `answer` is the driver's latest answer; `None`
/// before the first.
pub(super) fn decide_health_condition(
    answer: Option<&DriverAnswer>,
    occupancy: GpuOccupancy,
    used_percent_max: u64,
) -> Option<(HealthConditionKind, String)> {
    let checking = |text: &str| Some((HealthConditionKind::Checking, text.to_owned()));
    let Some(DriverAnswer { asked, reading }) = answer else {
        return checking("the driver is being asked");
    };

    let reading = match reading {
        Ok(reading) => reading,
        Err(problem) => return Some((HealthConditionKind::Broken, problem.clone())),
    };

    // Do not count the worker's own processes, such as a process that an executor keeps for its
    // next trial.
    let used = reading
        .memory_used_bytes?
        .saturating_sub(reading.memory_own_bytes) as f64;
    let total = reading.memory_bytes.filter(|total| *total > 0)? as f64;
    if used.min(total) * 100.0 <= total * used_percent_max as f64 {
        return None;
    }

    match occupancy {
        GpuOccupancy::Running => None,
        // This reading was requested while the trial was still running. A new reading is on its
        // way, and no trial starts before it arrives.
        GpuOccupancy::Freed(freed_at) if *asked < freed_at => None,
        GpuOccupancy::Freed(freed_at) if *asked < freed_at + RELEASE_MAX => {
            checking("the memory of its last trial is being released")
        }
        GpuOccupancy::Freed(_) | GpuOccupancy::Unused => {
            let [used, total] = [used, total].map(|bytes| bytes / f64::from(1 << 30));
            let text = format!(
                "other processes use {used:.1} of its {total:.1} GiB, more than {used_percent_max} % ({USED_VARIABLE})"
            );
            Some((HealthConditionKind::Occupied, text))
        }
    }
}

#[cfg(test)]
mod tests {
    use HealthConditionKind::{Broken, Checking, Occupied};

    use super::*;
    use crate::gpus::Reading;

    #[test]
    fn only_memory_that_no_trial_explains_sets_a_gpu_aside() {
        let start = Instant::now();
        let freed_at = |seconds| start + Duration::from_secs(seconds);
        let kind = |reading, occupancy, percent| {
            let asked = freed_at(20);
            decide_health_condition(Some(&DriverAnswer { asked, reading }), occupancy, percent)
                .map(|(kind, _)| kind)
        };

        // Of 100 bytes: used, and used by processes of the worker.
        for (used, own, occupancy, percent, expected) in [
            (25, 0, GpuOccupancy::Unused, 25, None),
            (26, 0, GpuOccupancy::Unused, 25, Some(Occupied)),
            (100, 0, GpuOccupancy::Unused, 100, None),
            (90, 70, GpuOccupancy::Unused, 25, None),
            (90, 0, GpuOccupancy::Running, 25, None),
            (90, 0, GpuOccupancy::Freed(freed_at(21)), 25, None),
            (90, 0, GpuOccupancy::Freed(freed_at(11)), 25, Some(Checking)),
            (90, 0, GpuOccupancy::Freed(freed_at(10)), 25, Some(Occupied)),
            (1, 0, GpuOccupancy::Freed(freed_at(19)), 25, None),
        ] {
            let reading = Reading {
                memory_used_bytes: Some(used),
                memory_own_bytes: own,
                memory_bytes: Some(100),
                ..Reading::default()
            };
            let found = kind(Ok(reading), occupancy, percent);
            assert_eq!(found, expected, "{used} {own} {occupancy:?}");
        }

        assert_eq!(kind(Ok(Reading::default()), GpuOccupancy::Unused, 25), None);
        assert_eq!(
            kind(Err("lost".into()), GpuOccupancy::Running, 25),
            Some(Broken)
        );
    }
}
