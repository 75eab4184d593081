//! The error of a `run --resume` that finds no sweep. It names what differs from the nearest sweep.

use bonfire_client::sweep::spec_file::SpecFile;
use bonfire_client::{Error, text};
use bonfire_domain::spec::{Difference, Spec};
use bonfire_domain::view::SweepRow;

use crate::connect::Link;

/// Maximum number of differences that the error names.
const NAMED_MAX: usize = 3;

/// Why a sweep does not continue with a spec.
pub(super) struct Mismatch {
    sweep: String,
    allows_warm_start: bool,
    /// The key of the data that has other rows or files now.
    pub rows: Option<&'static str>,
    pub settings: Vec<Difference>,
}

impl Mismatch {
    pub fn of(row: &SweepRow, spec: &Spec) -> Mismatch {
        Mismatch {
            sweep: row.sweep.clone(),
            allows_warm_start: spec.trains_network()
                && !spec.tunes_language_model()
                && spec.model.tokenizer_name().is_none(),
            rows: None,
            settings: Vec::new(),
        }
    }

    pub fn differences(&self) -> Vec<String> {
        let rows = self
            .rows
            .map(|key| format!("{key} has other data than at the start of that sweep"));
        let settings = self.settings.iter().map(ToString::to_string);
        rows.into_iter().chain(settings).collect()
    }
}

/// - `mismatches`: of two that are equally near, the first is named.
pub(super) fn error(link: &Link, file: &SpecFile, mismatches: &[Mismatch]) -> Error {
    let path = file.path.display();
    let nearest = mismatches
        .iter()
        .filter(|mismatch| !mismatch.differences().is_empty())
        .min_by_key(|mismatch| mismatch.differences().len());
    let Some(nearest) = nearest else {
        let text = format!(
            "no sweep in {} was started with the current content of {path}",
            link.place()
        );
        let hint = "run it without --resume, or see bonfire sweep list; a sweep that was edited, that began with an imported checkpoint, or that another token has submitted, continues with bonfire sweep resume";
        return Error::not_found(text).hint_command(hint);
    };

    let mut differences = nearest.differences();
    if differences.len() > NAMED_MAX {
        let more = differences.drain(NAMED_MAX..).count();
        differences.push(format!("and {more} more"));
    }
    let sweep = &nearest.sweep;
    let text = format!(
        "no sweep in {} matches {path}. The nearest is {sweep}, but {}",
        link.place(),
        text::visible(&differences.join("; "))
    );

    let flags = link.flags();
    let mut hint = format!(
        "to continue that sweep as it was: bonfire sweep resume {sweep}{flags}; for a new sweep, run it without --resume"
    );
    if nearest.allows_warm_start {
        hint += &format!(", and with --set model.from={sweep} to start from the best weights");
    }
    Error::not_found(text).hint(hint)
}
