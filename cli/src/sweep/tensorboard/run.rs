//! What TensorBoard shows for a sequence of events, and which further events make it show a trial.
//!
//! TensorBoard has two readers, which learn in different ways that steps were repeated. The reader
//! in Python drops the values of all tags at an [`Event::Start`]. The default reader, in Rust,
//! ignores that event, but drops the values of one tag when that tag goes back to an earlier step.

use std::collections::BTreeMap;

use super::events::{Event, Scalar};

#[derive(Debug, Default)]
pub(super) struct Run {
    /// The content of an [`Event::Hyperparameters`].
    pub hyperparameters: Option<Vec<u8>>,
    /// By tag, each in the order of its steps.
    curves: BTreeMap<String, Vec<Scalar>>,
    has_started: bool,
}

impl Run {
    pub(super) fn with_hyperparameters(content: Vec<u8>) -> Run {
        Run {
            hyperparameters: Some(content),
            ..Run::default()
        }
    }

    pub(super) fn add_scalar(&mut self, tag: String, scalar: Scalar) {
        self.curves.entry(tag).or_default().push(scalar);
    }

    /// Takes an event as TensorBoard's reader in Python does.
    pub(super) fn read(&mut self, event: Event<'_>) {
        match event {
            Event::Version => {}
            Event::Scalar(tag, scalar) => self.add_scalar(tag.to_owned(), scalar),
            // Only the first hyperparameters of a run count.
            Event::Hyperparameters(content) => {
                self.hyperparameters.get_or_insert_with(|| content.to_vec());
            }
            // The first start of a run is no restart.
            Event::Start(_) if !self.has_started => self.has_started = true,
            Event::Start(step) => {
                for curve in self.curves.values_mut() {
                    curve.retain(|scalar| scalar.step < step);
                }
            }
        }
    }

    /// The events after which this run has the curves of `wanted`. They also give hyperparameters
    /// to a run without any.
    pub(super) fn events_towards<'a>(&self, wanted: &'a Run) -> Vec<Event<'a>> {
        let restart = self.restart_step(wanted);
        let mut events = Vec::new();
        if let Some(step) = restart {
            if !self.has_started {
                events.push(Event::Start(step));
            }
            events.push(Event::Start(step));
        }
        // The event with the hyperparameters has the step 0, so a restart there drops it, too.
        if self.hyperparameters.is_none() || restart == Some(0) {
            events.extend(
                wanted
                    .hyperparameters
                    .as_deref()
                    .map(Event::Hyperparameters),
            );
        }

        for (tag, curve) in &wanted.curves {
            let written = self.curve(tag);
            let kept = written.partition_point(|old| restart.is_none_or(|step| old.step < step));
            events.extend(curve.iter().skip(kept).map(|new| Event::Scalar(tag, *new)));
        }
        events
    }

    /// The step from which all curves must be written again, if this run has values that `wanted`
    /// does not have. That happens when a trial goes back to a checkpoint.
    fn restart_step(&self, wanted: &Run) -> Option<u64> {
        let of_curve = |(tag, written): (&String, &Vec<Scalar>)| {
            let pairs = written.iter().zip(wanted.curve(tag));
            let common = pairs.take_while(|(old, new)| is_same(old, new)).count();
            // The last common value is written again. Otherwise the reader in Rust would keep the
            // outdated values of a curve that has no new value yet.
            let last_common = written[..common].last();
            (common < written.len()).then(|| last_common.map_or(0, |scalar| scalar.step))
        };
        self.curves.iter().filter_map(of_curve).min()
    }

    fn curve(&self, tag: &str) -> &[Scalar] {
        self.curves.get(tag).map_or(&[], Vec::as_slice)
    }
}

/// Compares bits, so that NaN equals NaN. A step that is repeated with the same value keeps its
/// first time.
fn is_same(old: &Scalar, new: &Scalar) -> bool {
    old.step == new.step && old.value.to_bits() == new.value.to_bits()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(a: &[(u64, f32)], b: &[(u64, f32)]) -> Run {
        let mut run = Run::with_hyperparameters(vec![1]);
        for (tag, points) in [("a", a), ("b", b)] {
            for &(step, value) in points {
                let seconds = 0.0;
                run.add_scalar(
                    tag.to_owned(),
                    Scalar {
                        step,
                        value,
                        seconds,
                    },
                );
            }
        }
        run
    }

    #[test]
    fn an_export_that_ends_after_any_event_is_completed_by_the_next_export() {
        let states = [
            run(&[], &[]),
            run(&[(1, 0.1), (2, 0.2)], &[(2, 0.5)]),
            run(
                &[(1, 0.1), (2, 0.2), (3, 0.3), (4, 0.4)],
                &[(2, 0.5), (4, 0.6)],
            ),
            run(&[(1, 0.1), (2, 0.2), (3, 0.9)], &[(2, 0.5)]),
            run(&[(0, 0.7), (2, 0.2)], &[(1, 0.5), (2, 0.5)]),
        ];
        for first in &states {
            for second in &states {
                for written_events in 0..12 {
                    let mut shown = Run::default();
                    let exports = [
                        (first, usize::MAX),
                        (second, written_events),
                        (second, usize::MAX),
                    ];
                    for (wanted, count) in exports {
                        for event in shown.events_towards(wanted).into_iter().take(count) {
                            shown.read(event);
                        }
                    }
                    for tag in ["a", "b"] {
                        assert_eq!(shown.curve(tag), second.curve(tag));
                    }
                    assert_eq!(shown.events_towards(second), []);
                }
            }
        }
    }

    #[test]
    fn only_new_values_are_added() {
        let written = run(&[(1, f32::NAN)], &[]);
        let wanted = run(&[(1, f32::NAN), (2, 0.2)], &[]);
        let expected = Event::Scalar("a", wanted.curve("a")[1]);
        assert_eq!(written.events_towards(&wanted), [expected]);
    }
}
