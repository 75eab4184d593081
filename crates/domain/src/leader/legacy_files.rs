//! Preserves the files of an earlier attempt when a later attempt writes files with the same names.
//! This is for workers up to version 0.3.0.
//!
//! The leader adds the earlier files to the event under new names. `Cluster` itself still replaces
//! a file that has the same name, so that old logs give the same state as before.

use crate::cluster::{ARTIFACTS_MAX, Cluster, check_artifact_name, not_kept_note};
use crate::messages::order::WorkerEvent;

/// Adds to the event each file that the event would replace, renamed to `attempt-N/NAME`. Also adds
/// a note about the files that exceed the limits.
pub(super) fn keep_earlier_files(cluster: &Cluster, event: &mut WorkerEvent) {
    // Files listed in `large` are only kept for the best trials. Without an objective, no trial is
    // better than another, so all trials keep their large files.
    if let WorkerEvent::KeptLarge { id, large, .. } = event
        && cluster
            .sweep(id.trial.sweep)
            .is_some_and(|sweep| !sweep.spec.has_objective())
    {
        large.clear();
    }

    let (id, mut files, mut large, mut notes) = match &*event {
        WorkerEvent::Kept { id, files } => (*id, files.clone(), Vec::new(), Vec::new()),
        WorkerEvent::KeptLarge {
            id,
            files,
            large,
            not_kept,
        } => (*id, files.clone(), large.clone(), not_kept.clone()),
        _ => return,
    };

    let (Some(sweep), Some(trial), Some(stored)) = (
        cluster.sweep(id.trial.sweep),
        cluster.trial(id.trial),
        cluster.library().artifacts(id.trial),
    ) else {
        return;
    };

    let mut free_entries = ARTIFACTS_MAX.saturating_sub(stored.len());
    let mut take_entry = || {
        free_entries
            .checked_sub(1)
            .map(|rest| free_entries = rest)
            .is_some()
    };

    // Files with new names get the free entries first, because the last attempt has written the
    // result.
    let too_many = files.extract_if(.., |(name, _)| !stored.contains_key(name) && !take_entry());
    let mut dropped_names: Vec<String> = too_many.map(|(name, _)| name).collect();
    let mut earlier = Vec::new();

    for (name, blob) in &files {
        let Some(old) = stored.get(name).filter(|old| old.blob != *blob) else {
            continue;
        };

        let writer = trial.history.iter().rfind(|record| {
            let attempt = record.attempt.without_member();
            record.started <= old.added && attempt != id.attempt.without_member()
        });
        let first_number = writer.map_or(1, |record| record.attempt.without_member().0);
        let mut names = (first_number..=u32::MAX).map(|number| format!("attempt-{number}/{name}"));
        let new_name = names
            .find(|name| !stored.contains_key(name))
            .unwrap_or_default();

        if check_artifact_name(&new_name).is_err() || !take_entry() {
            dropped_names.push(new_name);
            continue;
        }

        if sweep.is_large_file(trial.number, name, old.blob.digest) {
            large.push(new_name.clone());
        }
        earlier.push((new_name, old.blob));
    }

    if !dropped_names.is_empty() {
        let reason = "a trial has at most 1,000 files, with names of up to 256 bytes";
        notes.push(not_kept_note(reason, &dropped_names));
    }

    earlier.extend(files);
    *event = WorkerEvent::kept(id, earlier, large, notes);
}
