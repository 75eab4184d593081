//! Finds the reports of a trial in journals and segments. Also keeps each attempt's watermark (the
//! sequence number of its last stored batch), so that repeated batches are recognised.
//!
//! New reports go to the current journal. A *complete* journal takes no more reports. It is
//! *sealed* once its segment is in the Raft log.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::Path;
use std::sync::Arc;

use bonfire_domain::cluster::Cluster;
use bonfire_domain::dataset::BlobRef;
use bonfire_domain::model::metric::ReportBatch;
use bonfire_domain::{SweepId, TrialId};
use bonfire_store::segment::{Watermark, add, encoded_bytes, group_by_trial, watermarks};
use bonfire_store::{
    Journal, LocalBlobs, SegmentReader, StoreError, TrialReports, journal, remove,
};

use super::{Series, journal_sizes};

/// Reports of a journal, by trial.
pub(super) type Reports = BTreeMap<TrialId, TrialReports>;

/// What the tracker knows about its files. Reports that are not in a segment yet are kept in
/// memory.
#[derive(Debug, Default)]
pub(crate) struct Index {
    /// Reports without a segment, by number of the journal.
    unsealed: BTreeMap<u64, Arc<Reports>>,
    /// Segments, by number of the journal.
    sealed: BTreeMap<u64, SegmentReader>,
    /// The last batch of each attempt, in ascending order of attempts.
    watermarks: HashMap<TrialId, Vec<Watermark>>,
    /// Sizes of the complete journals that have no segment yet.
    complete_sizes: BTreeMap<u64, u64>,
    /// The bytes that deleted sweeps occupy in each journal that has no segment.
    deleted_bytes: BTreeMap<u64, u64>,
    /// The journal for new reports.
    current: Option<Journal>,
    /// The number of the next journal.
    next_number: u64,
}

impl Index {
    /// Reads the indexes of all segments, and the journals without a segment. Journals whose
    /// segment is in the log are deleted.
    ///
    /// # Errors
    /// [`StoreError`] with the file name if a segment is missing or a file is damaged.
    pub(crate) fn open(
        dir: &Path,
        blobs: &LocalBlobs,
        cluster: &Cluster,
    ) -> Result<Index, StoreError> {
        std::fs::create_dir_all(dir).map_err(|e| StoreError::io("create", dir, e))?;
        let mut index = Index {
            next_number: 1,
            ..Index::default()
        };
        journal_sizes::check(dir, |number| {
            cluster.library().segments().contains_key(&number)
        })?;

        for (number, blob) in cluster.library().segments() {
            index.add_segment(*number, blobs, *blob)?;
            index.next_number = index.next_number.max(number + 1);
        }

        for number in journals(dir)? {
            index.next_number = index.next_number.max(number + 1);
            if index.sealed.contains_key(&number) {
                remove_journal(dir, number)?;
                continue;
            }

            let (journal, batches) = Journal::open(dir, number)?;
            let reports = group_by_trial(batches);
            for (trial, reports) in &reports {
                index.update_watermarks(*trial, watermarks(reports));
            }
            index.unsealed.insert(number, Arc::new(reports));
            index.rotate();
            index.current = Some(journal);
        }

        index.remove_sweeps(|sweep| cluster.sweep(sweep).is_none());
        journal_sizes::remove(dir)?;
        Ok(index)
    }

    /// Stores the sizes of the journals, so that the next start notices if data is missing.
    pub(super) fn store_journal_sizes(&self, dir: &Path) {
        let mut journals = self.complete_sizes.clone();
        if let Some(journal) = &self.current {
            journals.insert(journal.number(), journal.bytes());
        }
        if let Err(error) = journal_sizes::write(dir, journals) {
            tracing::warn!(%error, "cannot store the sizes of the journals");
        }
    }

    pub(super) fn add_segment(
        &mut self,
        number: u64,
        blobs: &LocalBlobs,
        blob: BlobRef,
    ) -> Result<(), StoreError> {
        if blobs.size(blob.digest).is_none() {
            return Err(StoreError::Missing {
                digest: blob.digest,
            });
        }
        let reader = SegmentReader::open(&blobs.path(blob.digest))?;
        for entry in reader.entries() {
            self.update_watermarks(entry.trial, entry.attempts.clone());
        }
        self.sealed.insert(number, reader);
        Ok(())
    }

    /// Updates the last batches of a trial's attempts.
    fn update_watermarks(&mut self, trial: TrialId, marks: Vec<Watermark>) {
        let current = self.watermarks.entry(trial).or_default();
        for mark in marks {
            match current.iter_mut().find(|m| m.attempt == mark.attempt) {
                Some(newer) if newer.sequence >= mark.sequence => {}
                Some(older) => *older = mark,
                None => current.push(mark),
            }
        }
        current.sort_by_key(|mark| mark.attempt);
    }

    /// Whether a batch is already stored.
    pub(super) fn has_batch(&self, batch: &ReportBatch) -> bool {
        self.watermarks
            .get(&batch.trial)
            .into_iter()
            .flatten()
            .filter(|m| m.attempt == batch.attempt)
            .any(|m| m.sequence >= batch.sequence)
    }

    /// The journal for new reports. Created if necessary.
    pub(super) fn journal(&mut self, dir: &Path) -> Result<&mut Journal, StoreError> {
        let journal = match self.current.take() {
            Some(journal) => journal,
            None => {
                let journal = Journal::create(dir, self.next_number)?;
                self.unsealed.insert(self.next_number, Arc::default());
                self.next_number += 1;
                journal
            }
        };
        Ok(self.current.insert(journal))
    }

    /// Size of the current journal. 0 if it has no reports yet.
    pub(super) fn current_bytes(&self) -> u64 {
        self.current
            .as_ref()
            .filter(|j| !j.is_empty())
            .map_or(0, Journal::bytes)
    }

    /// Completes the current journal. The next batch starts a new journal.
    pub(super) fn rotate(&mut self) {
        if let Some(journal) = self.current.take() {
            self.complete_sizes
                .insert(journal.number(), journal.bytes());
        }
    }

    /// Adds batches that are stored in the current journal.
    pub(super) fn add_batches(&mut self, batches: Vec<ReportBatch>) {
        let Some(number) = self.current.as_ref().map(Journal::number) else {
            return;
        };
        for batch in &batches {
            let mark = Watermark {
                attempt: batch.attempt,
                from_step: batch.from_step,
                sequence: batch.sequence,
            };
            self.update_watermarks(batch.trial, vec![mark]);
        }
        let reports = Arc::make_mut(self.unsealed.entry(number).or_default());
        for batch in batches {
            add(reports.entry(batch.trial).or_default(), batch);
        }
    }

    /// The oldest complete journal without a segment.
    pub(super) fn next_to_seal(&self) -> Option<(u64, Arc<Reports>)> {
        let current = self.current.as_ref().map(Journal::number);
        let (number, reports) = self
            .unsealed
            .iter()
            .find(|(number, _)| Some(**number) != current)?;
        Some((*number, reports.clone()))
    }

    /// Deletes a journal after its segment was added to the log. From now on, the journal's reports
    /// are read from the segment.
    pub(super) fn replace_by_segment(
        &mut self,
        dir: &Path,
        number: u64,
        blobs: &LocalBlobs,
        blob: BlobRef,
    ) -> Result<(), StoreError> {
        self.add_segment(number, blobs, blob)?;
        self.unsealed.remove(&number);
        self.complete_sizes.remove(&number);
        self.deleted_bytes.remove(&number);
        remove_journal(dir, number)
    }

    /// Forgets the reports of deleted sweeps. Segments that are created from now on leave out these
    /// reports.
    pub(super) fn remove_sweeps(&mut self, is_deleted: impl Fn(SweepId) -> bool) {
        self.watermarks.retain(|trial, _| !is_deleted(trial.sweep));
        for (number, reports) in &mut self.unsealed {
            let bytes: u64 = reports
                .iter()
                .filter(|(trial, _)| is_deleted(trial.sweep))
                .map(|(_, reports)| encoded_bytes(reports))
                .sum();
            if bytes > 0 {
                *self.deleted_bytes.entry(*number).or_default() += bytes;
                Arc::make_mut(reports).retain(|trial, _| !is_deleted(trial.sweep));
            }
        }
    }

    /// Roughly how many bytes deleted sweeps occupy in the journals.
    pub(super) fn deleted_bytes(&self) -> u64 {
        self.deleted_bytes.values().sum()
    }

    /// Completes the current journal if it has reports of deleted sweeps.
    pub(super) fn rotate_if_it_has_deleted_sweeps(&mut self) {
        let current = self.current.as_ref().map(Journal::number);
        if current.is_some_and(|number| self.deleted_bytes.contains_key(&number)) {
            self.rotate();
        }
    }

    /// How many batches each trial has reported: the trials of one sweep, or of all sweeps.
    pub(super) fn count_batches(&self, sweep: Option<SweepId>) -> Vec<(TrialId, u64)> {
        self.watermarks
            .iter()
            .filter(|(trial, _)| sweep.is_none_or(|sweep| trial.sweep == sweep))
            .map(|(trial, marks)| (*trial, marks.iter().map(|mark| mark.sequence).sum()))
            .collect()
    }

    /// The reports of a trial. Does not read segments.
    pub(super) fn find(&self, trial: TrialId) -> Series {
        let Some(starts) = self.watermarks.get(&trial) else {
            return Series::default();
        };

        let has_trial = |s: &&SegmentReader| {
            s.entries()
                .binary_search_by_key(&trial, |e| e.trial)
                .is_ok()
        };
        Series {
            trial: Some(trial),
            starts: starts.clone(),
            overruled: BTreeSet::new(),
            segments: self.sealed.values().filter(has_trial).cloned().collect(),
            unsealed: self
                .unsealed
                .values()
                .filter_map(|r| r.get(&trial))
                .map(|reports| Arc::new(reports.clone()))
                .collect(),
        }
    }
}

/// Numbers of the journals in a directory, in ascending order.
pub(crate) fn journals(dir: &Path) -> Result<Vec<u64>, StoreError> {
    let fail = |e| StoreError::io("list", dir, e);
    let mut numbers = Vec::new();
    for entry in std::fs::read_dir(dir).map_err(fail)? {
        let name = entry.map_err(fail)?.file_name();
        if let Some(number) = journal::parse_name(&name.to_string_lossy()) {
            numbers.push(number);
        }
    }
    numbers.sort_unstable();
    Ok(numbers)
}

pub(crate) fn remove_journal(dir: &Path, number: u64) -> Result<(), StoreError> {
    remove(&dir.join(journal::name(number)))
}
