//! Merges the reports of all coordinators when a coordinator becomes the leader.

use std::collections::{BTreeMap, HashMap};
use std::path::Path;

use bonfire_domain::cluster::Cluster;
use bonfire_domain::model::metric::ReportBatch;
use bonfire_domain::{Attempt, TrialId};
use bonfire_store::{Journal, LocalBlobs, SegmentReader, StoreError};

use super::index::{journals, remove_journal};
use super::journal_sizes;

/// The reports of all journals in a directory that have no segment yet.
///
/// # Errors
/// A journal is damaged.
pub(crate) fn unsealed(dir: &Path, cluster: &Cluster) -> Result<Vec<ReportBatch>, StoreError> {
    let sealed = cluster.library().segments();
    let mut batches = Vec::new();
    for number in journals(dir)? {
        if !sealed.contains_key(&number) {
            let (_, journal_batches) = Journal::open(dir, number)?;
            batches.extend(journal_batches);
        }
    }
    Ok(batches)
}

/// Replaces all local journals by a single journal, which has their reports and `other_reports`
/// from the other coordinators. Reports that are already in segments are left out. Returns the new
/// journal's number and content.
///
/// # Errors
/// Files are damaged or cannot be written. The old journals are then still there.
pub(crate) fn merge(
    dir: &Path,
    blobs: &LocalBlobs,
    cluster: &Cluster,
    other_reports: Vec<ReportBatch>,
) -> Result<(u64, Vec<ReportBatch>), StoreError> {
    let mut sealed: HashMap<(TrialId, Attempt), u64> = HashMap::new();
    for blob in cluster.library().segments().values() {
        for entry in SegmentReader::open(&blobs.path(blob.digest))?.entries() {
            for mark in &entry.attempts {
                let last_sequence = sealed.entry((entry.trial, mark.attempt)).or_default();
                *last_sequence = mark.sequence.max(*last_sequence);
            }
        }
    }

    let is_new = |batch: &ReportBatch| {
        let last_sequence = sealed.get(&(batch.trial, batch.attempt));
        last_sequence.is_none_or(|last_sequence| batch.sequence > *last_sequence)
    };
    let own_reports = unsealed(dir, cluster)?;
    // The batches are ordered by sequence number, because the tracker ignores a batch if it already
    // has a later batch.
    let by_sequence: BTreeMap<(TrialId, Attempt, u64), ReportBatch> = own_reports
        .into_iter()
        .chain(other_reports)
        .filter(is_new)
        .map(|batch| ((batch.trial, batch.attempt, batch.sequence), batch))
        .collect();
    let merged: Vec<ReportBatch> = by_sequence.into_values().collect();

    let old_journals = journals(dir)?;
    let number = old_journals
        .iter()
        .chain(cluster.library().segments().keys())
        .max()
        .map_or(1, |last| last + 1);
    let mut journal = Journal::create(dir, number)?;
    if !merged.is_empty() {
        journal.append(&merged)?;
    }

    // The file with the journal sizes describes the old journals.
    journal_sizes::remove(dir)?;
    for old in old_journals {
        remove_journal(dir, old)?;
    }

    Ok((number, merged))
}

#[cfg(test)]
mod tests {
    use bonfire_domain::SweepId;

    use super::*;

    fn batch(trial: u32, sequence: u64) -> ReportBatch {
        ReportBatch {
            trial: TrialId {
                sweep: SweepId(1),
                number: trial,
            },
            attempt: Attempt(1),
            sequence,
            from_step: 0,
            points: Vec::new(),
            logs: Vec::new(),
        }
    }

    #[test]
    fn reports_of_several_coordinators_are_merged_into_one_journal() {
        let dir = tempfile::tempdir().unwrap();
        let blobs = LocalBlobs::open(&dir.path().join("blobs")).unwrap();
        let tracker = dir.path().join("tracker");
        std::fs::create_dir(&tracker).unwrap();
        let mut journal = Journal::create(&tracker, 3).unwrap();
        journal.append(&[batch(1, 1), batch(1, 3)]).unwrap();
        let other_reports = vec![batch(1, 2), batch(1, 3), batch(2, 1)];
        let (number, merged) = merge(&tracker, &blobs, &Cluster::new(), other_reports).unwrap();
        let expected = [batch(1, 1), batch(1, 2), batch(1, 3), batch(2, 1)];
        assert_eq!((number, merged.as_slice()), (4, expected.as_slice()));
        assert_eq!(journals(&tracker).unwrap(), [4]);
        assert_eq!(unsealed(&tracker, &Cluster::new()).unwrap(), expected);
    }
}
