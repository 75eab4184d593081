//! A random split in which not all rows are drawn: a copy follows the first of its equal rows, and
//! the rows that the source of a warm start has seen are for training.

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use super::PrepareRequest;
use super::fingerprints::{hashed_columns, of_row};
use super::label::Label;
use super::rows::{read_source, select};
use super::selection::scan;
use super::split::{RowPart, Splitter};
use crate::error::DataError;
use crate::import::Progress;

/// How a usable row gets its part.
enum Origin {
    /// It is drawn among the rows of this class.
    Drawn(usize),
    /// It has the part of the usable row with this index.
    CopyOf(usize),
    Seen,
}

/// The splitter of a random split.
pub(super) fn splitter(
    job: &PrepareRequest<'_>,
    label: &Label,
    progress: &mut dyn FnMut(Progress) -> bool,
) -> Result<Splitter, DataError> {
    let split = &job.preparation.split;
    let of_counts =
        |counts: &[u64]| Splitter::of_rows(split, job.preparation.fold, counts, label.is_class());
    let seen = read_source(job)?.and_then(|source| source.seen);
    let seen = seen.filter(|seen| seen.version == job.dataset.version);
    if seen.is_none() && !split.copies_together {
        return Ok(of_counts(&label.rows()));
    }

    // Rows are compared by their own values, and not by what a network has computed from them.
    let job = &PrepareRequest {
        features: &[],
        first_image: None,
        ..*job
    };
    let (_, input, selection) = select(job)?;
    let hashed = hashed_columns(job, &selection, &input);
    let mut first_rows = HashMap::new();
    let mut origins = Vec::new();
    let mut counts = vec![0; label.rows().len()];
    scan(job, &selection, 0, progress, |first, values, rows| {
        for row in 0..rows {
            if !selection.is_used(job, values, first, row)? {
                continue;
            }
            if seen.iter().any(|seen| seen.contains(first + row as u64)) {
                origins.push(Origin::Seen);
                continue;
            }
            if split.copies_together {
                match first_rows.entry(of_row(hashed.iter().map(|at| &values[*at]), row)) {
                    Entry::Occupied(earlier) => {
                        origins.push(Origin::CopyOf(*earlier.get()));
                        continue;
                    }
                    Entry::Vacant(entry) => entry.insert(origins.len()),
                };
            }
            let class = label.class(&values[selection.label], row).unwrap_or(0);
            counts[class] += 1;
            origins.push(Origin::Drawn(class));
        }
        Ok(())
    })?;

    let mut drawn = of_counts(&counts);
    let mut parts = Vec::with_capacity(origins.len());
    for origin in origins {
        parts.push(match origin {
            Origin::Drawn(class) => drawn.next(class, None, 0),
            Origin::CopyOf(earlier) => parts[earlier],
            Origin::Seen => RowPart::Train,
        });
    }
    Ok(Splitter::Listed(parts.into(), 0))
}
