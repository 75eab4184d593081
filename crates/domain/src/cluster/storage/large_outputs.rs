//! Tracks large files, and notes on files that were not kept. Large files are a program's outputs
//! beyond the usual limit of 100 MB. Only the best trial keeps them.
//!
//! Workers up to version 0.3.0 list their files in events. This module handles those events in old
//! logs. `outputs.rs` handles the files of later workers.

use std::collections::BTreeMap;

use bonfire_search::Goal;
use serde::{Deserialize, Serialize};

use crate::cluster::{Cluster, Sweep, Trial, TrialState};
use crate::dataset::BlobRef;
use crate::id::{AttemptId, Digest, SweepId, WallMs};
use crate::spec::TrialValue;
use crate::text::list_first;

/// Maximum number of notes of a trial.
pub const NOT_KEPT_NOTES_MAX: usize = 8;
/// Maximum number of files that a note names.
const NAMES_MAX: usize = 10;
/// Why a trial does not keep its large files.
pub const ONLY_FOR_THE_BEST: &str =
    "only the best trial keeps more than 100 MB; name it in the spec under keep";

/// The large files and the notes of a sweep's trials, keyed by trial number.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct LargeOutputs {
    /// The artifacts that are beyond the usual limit.
    large: BTreeMap<u32, BTreeMap<String, Digest>>,
    /// Notes on the files that the trial's latest attempt has not kept.
    pub(in crate::cluster) notes: BTreeMap<u32, Vec<String>>,
}

/// Builds a note which says that these files were not kept, and why.
pub fn not_kept_note(reason: &str, names: &[String]) -> String {
    format!("not kept ({reason}): {}", list_names(names))
}

/// Lists the first names, and says how many more names there are.
pub fn list_names(names: &[String]) -> String {
    list_first(names.iter().map(|name| name.escape_debug()), NAMES_MAX)
}

impl LargeOutputs {
    fn add_notes(&mut self, number: u32, notes: Vec<String>) {
        for note in notes {
            let stored = self.notes.entry(number).or_default();
            if stored.len() < NOT_KEPT_NOTES_MAX {
                stored.push(note);
            }
        }
    }
}

impl Sweep {
    /// See [`StartOrder::large_files_from`](crate::messages::order::StartOrder::large_files_from).
    pub(crate) fn large_files_from(&self, trial: &Trial) -> Option<f64> {
        if self.spec.program.is_none() || self.spec.is_server() {
            return None;
        }

        let goal = self.spec.objective.goal;
        let worst_value = match goal {
            Goal::Minimize => f64::INFINITY,
            Goal::Maximize => f64::NEG_INFINITY,
        };

        // A candidate of `search.confirm` may have lost its large files. Its first repeat (a rerun
        // with another seed) then keeps large files in its stead.
        if let Some(repeat) = self.repeat(trial.number) {
            let is_needed = !self.large_outputs.large.contains_key(&repeat.of);
            return (is_needed && repeat.seed == self.seed_of(0)).then_some(worst_value);
        }

        let best = self
            .ranked_trials_with_large_files()
            .first()
            .map(|(value, _)| *value);
        let beats_this_trial = |best: &f64| trial.value.is_none_or(|own| goal.better(*best, own));
        let has_large_files = self.large_outputs.large.contains_key(&trial.number);
        let value_to_beat =
            best.filter(|best| !best.is_nan() && !has_large_files && beats_this_trial(best));
        Some(value_to_beat.unwrap_or(worst_value))
    }

    /// The trials that have large files and whose values cannot get worse, best first. NaN stands
    /// for no value.
    fn ranked_trials_with_large_files(&self) -> Vec<(f64, u32)> {
        let uses_best_value = self.spec.objective.trial_value() == TrialValue::Best;
        let mut ranked: Vec<(f64, u32)> = self
            .large_outputs
            .large
            .keys()
            .filter(|number| self.repeat(**number).is_none())
            .filter_map(|number| self.trial(*number))
            .filter(|trial| {
                trial.state.is_terminal() || (uses_best_value && trial.state == TrialState::Paused)
            })
            .filter(|trial| self.has_lasting_value(trial))
            .map(|trial| {
                (
                    self.competing_value(&trial).unwrap_or(f64::NAN),
                    trial.number,
                )
            })
            .collect();
        ranked.sort_by(|(a, _), (b, _)| self.spec.objective.goal.order(*a, *b));
        ranked
    }
}

impl Cluster {
    /// Like [`Cluster::keep_files`]. `large` names the files beyond the usual limit.
    pub(in crate::cluster) fn keep_large_files(
        &mut self,
        id: AttemptId,
        files: Vec<(String, BlobRef)>,
        large: Vec<String>,
        notes: Vec<String>,
        at: WallMs,
    ) {
        let large: Vec<_> = files
            .iter()
            .filter(|(name, _)| large.contains(name))
            .map(|(name, blob)| (name.clone(), blob.digest))
            .collect();
        if !self.keep_files(id, files, at) {
            return;
        }

        let number = id.trial.number;
        if let Ok(sweep) = self.sweep_mut(id.trial.sweep) {
            if !large.is_empty() {
                sweep
                    .large_outputs
                    .large
                    .entry(number)
                    .or_default()
                    .extend(large);
            }
            sweep.large_outputs.add_notes(number, notes);
        }
        self.free_overtaken_outputs(id.trial.sweep);
    }

    /// Removes the large files of trials that a better trial has overtaken. The better trial must
    /// have large files itself: a trial that was stopped before it wrote its model must not
    /// displace the only model.
    pub(in crate::cluster) fn free_overtaken_outputs(&mut self, id: SweepId) {
        self.free_beaten_outputs(id);
        let Some(sweep) = self
            .sweep(id)
            .filter(|sweep| sweep.large_outputs.large.len() > 1)
        else {
            return;
        };

        let large = &sweep.large_outputs.large;
        let overtaken: Vec<u32> = match sweep.lasting_winner() {
            Some((_, best)) if large.contains_key(&best) => large
                .keys()
                .copied()
                .filter(|number| *number != best)
                .collect(),
            _ => sweep
                .ranked_trials_with_large_files()
                .iter()
                .skip(1)
                .map(|(_, number)| *number)
                .collect(),
        };

        for number in overtaken {
            self.free_large_files(id, number);
        }
    }

    fn free_large_files(&mut self, id: SweepId, number: u32) {
        let Some(sweep) = self.sweeps.get_mut(id) else {
            return;
        };
        let trial = sweep.id_of(number);
        let large = sweep
            .large_outputs
            .large
            .remove(&number)
            .unwrap_or_default();
        let mut names = Vec::new();
        for (name, digest) in large {
            if self.library.detach(trial, &name, digest) {
                names.push(name);
            }
        }
        if !names.is_empty() {
            let note = not_kept_note(ONLY_FOR_THE_BEST, &names);
            sweep.large_outputs.add_notes(number, vec![note]);
        }
    }
}
