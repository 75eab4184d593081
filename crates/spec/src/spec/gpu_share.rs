//! The part of a GPU that a process is given, and how `resources.gpu` is rounded for that.

use super::{Problem, Resources, Spec};

/// The smallest part of a GPU, in percent. Earlier releases rounded all fractions up to a multiple
/// of it.
const QUARTER: u32 = 25;

impl Resources {
    /// The GPUs of one process in hundredths, after rounding.
    pub fn gpu_percent(&self) -> u32 {
        if self.gpu_in_percent {
            self.nearest_percent()
        } else {
            self.next_quarter()
        }
    }

    /// Rounds to hundredths if that makes a difference. Other specs stay as earlier coordinators
    /// know them.
    pub(super) fn choose_gpu_rounding(&mut self) {
        self.gpu_in_percent = self.gpu > 0.0 && self.nearest_percent() != self.next_quarter();
    }

    fn nearest_percent(&self) -> u32 {
        ((self.gpu * 100.0).round() as u32).max(QUARTER)
    }

    fn next_quarter(&self) -> u32 {
        (self.gpu * 4.0).ceil() as u32 * QUARTER
    }
}

/// Warns if fewer trials share a GPU than the spec suggests, or if it asks for the memory of a GPU
/// that it does not get.
pub(super) fn warning(spec: &Spec) -> Option<Problem> {
    let resources = &spec.resources;
    let gpu = resources.gpu;
    let percent = resources.gpu_percent();
    if gpu == 0.0 {
        let message = "has no effect without a GPU: set resources.gpu";
        let problem = Problem::at_path("resources.gpu_memory", message);
        return resources.gpu_memory.map(|_| problem);
    }
    let rounded = f64::from(percent) / 100.0;
    (rounded - gpu > 0.005 + f64::EPSILON).then(|| {
        let trials = 100 / percent;
        let message =
            format!("{gpu} is rounded up to {rounded}: a GPU runs at most {trials} such trials");
        Problem::at_path("resources.gpu", message)
    })
}

/// Warns if the processes of one trial may get the same GPU. That only works for programs that are
/// written for it.
pub(super) fn group_warning(spec: &Spec) -> Option<Problem> {
    let resources = &spec.resources;
    let gpu = resources.gpu;
    let workers = resources.workers;
    let fit_together = gpu > 0.0 && resources.gpu_percent() <= 50;
    (workers > 1 && fit_together).then(|| {
        let message = format!(
            "with {gpu}, several of the {workers} processes may get the same GPU. NCCL refuses that, and LOCAL_RANK then selects no GPU of \
             their own: set it to 1, unless the program needs neither"
        );
        Problem::at_path("resources.gpu", message)
    })
}

pub(super) fn numbers_warning(spec: &Spec) -> Option<Problem> {
    let has_effect = spec.program.is_some() && spec.resources.gpu > 0.0;
    let message = "only has an effect on your own programs with resources.gpu";
    (spec.resources.gpu_numbers && !has_effect)
        .then(|| Problem::at_path("resources.gpu_numbers", message))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::spec::{SpecText, check};

    fn text(gpu: f64) -> String {
        format!("kind: sweep\nversion: 1\nname: a\ncommand: [a]\nresources: {{ gpu: {gpu} }}")
    }

    #[test]
    fn fractions_count_in_hundredths_from_a_quarter() {
        for (gpu, percent, is_newer, warns) in [
            (0.0, 0, false, false),
            (0.1, 25, false, true),
            (0.25, 25, false, false),
            (0.33, 33, true, false),
            (0.3334, 33, true, false),
            (0.5, 50, false, false),
            (0.667, 67, true, false),
            (8.0, 800, false, false),
        ] {
            let spec = check(text(gpu).as_bytes(), &[]).unwrap();
            assert_eq!(spec.resources.gpu_percent(), percent, "{gpu}");
            assert_eq!(spec.canonical().contains("gpu_in_percent"), is_newer);
            assert_eq!(warning(&spec).is_some(), warns, "{gpu}");
        }
    }

    #[test]
    fn processes_that_may_share_a_gpu_and_numbers_without_one_get_a_warning() {
        for (resources, expected) in [
            ("gpu: 0.5, workers: 2", (true, false)),
            ("gpu: 0.25, workers: { min: 1, max: 4 }", (true, false)),
            ("gpu: 0.75, workers: 2", (false, false)),
            ("gpu: 1, workers: 2, gpu_numbers: true", (false, false)),
            ("gpu: 0.5", (false, false)),
            ("workers: 2, gpu_numbers: true", (false, true)),
        ] {
            let text = text(0.0).replace("gpu: 0", resources);
            let spec = check(text.as_bytes(), &[]).unwrap();
            let group = group_warning(&spec);
            let numbers = numbers_warning(&spec);
            assert_eq!((group.is_some(), numbers.is_some()), expected, "{text}");
            let is_stored = spec.canonical().contains("gpu_numbers");
            assert_eq!(is_stored, resources.contains("gpu_numbers"));
        }
    }

    #[test]
    fn a_stored_sweep_keeps_its_quarters_until_its_gpu_is_edited() {
        let new = check(text(0.33).as_bytes(), &[]).unwrap();
        let mut stored = new.clone();
        stored.resources.gpu_in_percent = false;
        let written = SpecText::of(text(0.33).as_bytes(), &[]).unwrap();
        assert!(written.continues(&stored.canonical(), &new).is_some());
        for (path, value, percent) in [
            ("resources.priority", "1", 50),
            ("resources.workers", "2", 50),
            ("resources.gpu", "0.3", 30),
        ] {
            let edit = stored.edit(&[(path.to_owned(), value.to_owned())]).unwrap();
            assert_eq!(edit.spec.resources.gpu_percent(), percent, "{path}");
        }
    }
}
