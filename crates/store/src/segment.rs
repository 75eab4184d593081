//! The tracker's segment: an immutable blob with the reports of a complete journal, grouped by
//! trial, so that each trial can be read alone.
//!
//! Format (little-endian): `BFTS`; `u16` format number; `u16` reserved; a section for each trial,
//! its [`TrialReports`] in postcard; the index, a list of [`Entry`] in postcard. Then the footer:
//! `u64` offset of the index; `u32` CRC32C of the index; `BFTE`. The CRC32C of a section is in its
//! index entry.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bonfire_domain::model::metric::{LogLine, Point, ReportBatch};
use bonfire_domain::{Attempt, TrialId};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::StoreError;

const MAGIC: &[u8; 4] = b"BFTS";
const END_MAGIC: &[u8; 4] = b"BFTE";
const FORMAT: u16 = 1;
const HEADER_BYTES: u64 = 8;
const FOOTER_BYTES: u64 = 16;

/// The reports of an attempt.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct AttemptReports {
    /// The step at which the attempt started.
    pub from_step: u64,
    /// The highest sequence number of its batches.
    pub sequence: u64,
    pub points: Vec<Point>,
    pub logs: Vec<LogLine>,
}

/// The reports of a trial, by attempt.
pub type TrialReports = BTreeMap<Attempt, AttemptReports>;

/// Groups batches by trial and attempt. Repeated batches are ignored.
pub fn group_by_trial(
    batches: impl IntoIterator<Item = ReportBatch>,
) -> BTreeMap<TrialId, TrialReports> {
    let mut trials: BTreeMap<TrialId, TrialReports> = BTreeMap::new();
    for batch in batches {
        let reports = trials.entry(batch.trial).or_default();
        let stored = reports.get(&batch.attempt);
        if stored.is_none_or(|stored| stored.sequence < batch.sequence) {
            add(reports, batch);
        }
    }
    trials
}

/// Adds a batch to the reports of its trial.
///
/// If several workers run an attempt, points are stored for each member. Log lines of all members
/// are stored together under the attempt itself, in order of arrival.
pub fn add(reports: &mut TrialReports, batch: ReportBatch) {
    let member = reports.entry(batch.attempt).or_default();
    member.from_step = batch.from_step;
    member.sequence = member.sequence.max(batch.sequence);
    member.points.extend(batch.points);
    let attempt = reports.entry(batch.attempt.without_member()).or_default();
    attempt.from_step = batch.from_step;
    attempt.logs.extend(batch.logs);
}

/// How far the reports of an attempt go. It is part of the index, so that the coordinator need not
/// read the sections when it starts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Watermark {
    pub attempt: Attempt,
    pub from_step: u64,
    pub sequence: u64,
}

/// The watermarks of a trial.
pub fn watermarks(reports: &TrialReports) -> Vec<Watermark> {
    let watermark = |(attempt, r): (&Attempt, &AttemptReports)| Watermark {
        attempt: *attempt,
        from_step: r.from_step,
        sequence: r.sequence,
    };
    reports.iter().map(watermark).collect()
}

/// The index entry of a trial.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    pub trial: TrialId,
    offset: u64,
    /// The size of its section.
    pub bytes: u32,
    crc: u32,
    pub attempts: Vec<Watermark>,
}

/// The size of a trial's section.
pub fn encoded_bytes(reports: &TrialReports) -> u64 {
    postcard::serialized_size(reports).map_or(0, |bytes| bytes as u64)
}

/// Encodes a segment. Equal reports give equal bytes.
///
/// # Errors
/// [`StoreError::Encode`], which does not happen in practice.
pub fn encode(reports: &BTreeMap<TrialId, TrialReports>) -> Result<Vec<u8>, StoreError> {
    let fail = |e: postcard::SerializerError<_, _>| StoreError::Encode(e.to_string());
    let mut bytes = Vec::from(*MAGIC);
    bytes.extend_from_slice(&FORMAT.to_le_bytes());
    bytes.extend_from_slice(&[0; 2]);
    let mut index = Vec::with_capacity(reports.len());
    for (trial, attempts) in reports {
        let section = postcard::to_vec(attempts).map_err(fail)?;
        index.push(Entry {
            trial: *trial,
            offset: bytes.len() as u64,
            bytes: u32::try_from(section.len()).unwrap_or(u32::MAX),
            crc: crc32c::crc32c(&section),
            attempts: watermarks(attempts),
        });
        bytes.extend_from_slice(&section);
    }
    let index_offset = bytes.len() as u64;
    let index = postcard::to_vec(&index).map_err(fail)?;
    bytes.extend_from_slice(&index);
    bytes.extend_from_slice(&index_offset.to_le_bytes());
    bytes.extend_from_slice(&crc32c::crc32c(&index).to_le_bytes());
    bytes.extend_from_slice(END_MAGIC);
    Ok(bytes)
}

/// Reads a segment. Opening it reads only the index. The file is not kept open, because there may
/// be thousands of segments.
#[derive(Clone, Debug)]
pub struct SegmentReader {
    path: PathBuf,
    /// In ascending order of trials.
    index: Arc<[Entry]>,
    /// The results of [`SegmentReader::log_lines`].
    log_lines: Arc<Mutex<BTreeMap<TrialId, LineCounts>>>,
}

/// The number of log lines of each attempt.
pub type LineCounts = Vec<(Attempt, usize)>;

pub fn count_lines(reports: &TrialReports) -> LineCounts {
    reports
        .iter()
        .map(|(attempt, of)| (*attempt, of.logs.len()))
        .collect()
}

impl SegmentReader {
    /// Opens a segment and reads its index.
    ///
    /// # Errors
    /// [`StoreError::Damaged`] with the file name if header, footer or index are invalid.
    pub fn open(path: &Path) -> Result<SegmentReader, StoreError> {
        let io = |e| StoreError::io("read", path, e);
        let damaged = |what: &str| StoreError::damaged(path, what);
        let file = File::open(path).map_err(io)?;
        let length = file.metadata().map_err(io)?.len();
        if length < HEADER_BYTES + FOOTER_BYTES {
            return Err(damaged("it is shorter than an empty segment"));
        }

        let mut header = [0; HEADER_BYTES as usize];
        file.read_exact_at(&mut header, 0).map_err(io)?;
        StoreError::check_format(path, &header, MAGIC, FORMAT, "segment")?;
        let mut footer = [0; FOOTER_BYTES as usize];
        file.read_exact_at(&mut footer, length - FOOTER_BYTES)
            .map_err(io)?;
        let index_offset = footer
            .first_chunk::<8>()
            .map_or(0, |b| u64::from_le_bytes(*b));
        let crc = u32::from_le_bytes([footer[8], footer[9], footer[10], footer[11]]);
        let index_bytes = (length - FOOTER_BYTES)
            .checked_sub(index_offset)
            .filter(|_| index_offset >= HEADER_BYTES);
        let Some(index_bytes) = index_bytes.filter(|_| &footer[12..] == END_MAGIC) else {
            return Err(damaged("its footer is invalid"));
        };

        let mut index =
            vec![0; usize::try_from(index_bytes).map_err(|_| damaged("its index is too large"))?];
        file.read_exact_at(&mut index, index_offset).map_err(io)?;
        if crc32c::crc32c(&index) != crc {
            return Err(damaged("the checksum of its index is wrong"));
        }

        let index: Vec<Entry> =
            postcard::from_bytes(&index).map_err(|e| damaged(&e.to_string()))?;
        Ok(SegmentReader {
            path: path.to_path_buf(),
            index: index.into(),
            log_lines: Arc::default(),
        })
    }

    /// The trials in the segment, ascending.
    pub fn entries(&self) -> &[Entry] {
        &self.index
    }

    /// Reads the file only at the first call for a trial.
    ///
    /// # Errors
    /// Those of [`SegmentReader::trial`].
    pub fn log_lines(&self, trial: TrialId) -> Result<LineCounts, StoreError> {
        let mut known = self.log_lines.lock();
        if let Some(counts) = known.get(&trial) {
            return Ok(counts.clone());
        }
        let counts = count_lines(&self.trial(trial)?.unwrap_or_default());
        Ok(known.entry(trial).or_insert(counts).clone())
    }

    /// The reports of a trial, if it is in this segment.
    ///
    /// # Errors
    /// [`StoreError::Damaged`] if its section is invalid.
    pub fn trial(&self, trial: TrialId) -> Result<Option<TrialReports>, StoreError> {
        let Ok(position) = self.index.binary_search_by_key(&trial, |e| e.trial) else {
            return Ok(None);
        };
        let entry = &self.index[position];
        let mut section = vec![0; entry.bytes as usize];
        let io = |e| StoreError::io("read", &self.path, e);
        let file = File::open(&self.path).map_err(io)?;
        file.read_exact_at(&mut section, entry.offset).map_err(io)?;
        let damaged = |what: String| {
            StoreError::damaged(
                &self.path,
                format!(
                    "section of trial {}/{}: {what}",
                    trial.sweep.0, trial.number
                ),
            )
        };
        if crc32c::crc32c(&section) != entry.crc {
            return Err(damaged("its checksum is wrong".to_owned()));
        }
        postcard::from_bytes(&section)
            .map(Some)
            .map_err(|e| damaged(e.to_string()))
    }
}

#[cfg(test)]
pub(crate) mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use bonfire_domain::{SweepId, WallMs};

    /// A batch with two points and a log line.
    pub(crate) fn batch(number: u32, attempt: u32, sequence: u64) -> ReportBatch {
        let point = |key: &str| Point {
            key: key.into(),
            step: sequence,
            epoch: 0.5,
            value: sequence as f64,
            time: WallMs(5),
        };
        ReportBatch {
            trial: TrialId {
                sweep: SweepId(1),
                number,
            },
            attempt: Attempt(attempt),
            from_step: 0,
            sequence,
            points: vec![point("train.loss"), point("valid.loss")],
            logs: vec![LogLine {
                time: WallMs(6),
                text: format!("line {sequence}"),
            }],
        }
    }

    fn write_segment() -> (tempfile::TempDir, PathBuf, BTreeMap<TrialId, TrialReports>) {
        let reports = group_by_trial([
            batch(2, 1, 1),
            batch(1, 1, 1),
            batch(2, 2, 1),
            batch(2, 1, 2),
        ]);
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("segment");
        std::fs::write(&path, encode(&reports).unwrap()).unwrap();
        (dir, path, reports)
    }

    #[test]
    fn each_trial_can_be_read_alone() {
        let (_dir, path, reports) = write_segment();
        let segment = SegmentReader::open(&path).unwrap();
        assert_eq!(segment.entries().len(), 2);
        for (trial, expected) in &reports {
            assert_eq!(segment.trial(*trial).unwrap().as_ref(), Some(expected));
        }
        assert_eq!(
            segment
                .trial(TrialId {
                    sweep: SweepId(1),
                    number: 9
                })
                .unwrap(),
            None
        );
        let second = &segment.entries()[1];
        assert_eq!(
            second
                .attempts
                .iter()
                .map(|w| (w.attempt.0, w.sequence))
                .collect::<Vec<_>>(),
            [(1, 2), (2, 1)]
        );
    }

    #[test]
    fn repeated_batches_are_ignored() {
        let once = group_by_trial([batch(1, 1, 1), batch(1, 1, 2)]);
        assert_eq!(
            group_by_trial([
                batch(1, 1, 1),
                batch(1, 1, 2),
                batch(1, 1, 2),
                batch(1, 1, 1)
            ]),
            once
        );
    }

    #[test]
    fn damage_is_detected_at_every_byte() {
        let (_dir, path, reports) = write_segment();
        let original = std::fs::read(&path).unwrap();
        for at in (0..original.len()).filter(|at| !(6..8).contains(at)) {
            let mut bytes = original.clone();
            bytes[at] ^= 0x10;
            std::fs::write(&path, &bytes).unwrap();
            let read = SegmentReader::open(&path).and_then(|s| {
                reports
                    .keys()
                    .try_for_each(|trial| s.trial(*trial).map(|_| ()))
            });
            let error = read.expect_err(&format!("byte {at} was not noticed"));
            assert!(error.to_string().contains("segment"), "{error}");
        }
    }
}
