//! The space that a sweep takes, in words.

use bonfire_domain::view::SweepDocument;

use crate::text;

/// For example `1.2 GiB, with the checkpoints of 3 trials`. `None` if the sweep has stored nothing,
/// or the coordinator does not say.
pub fn describe(document: &SweepDocument) -> Option<String> {
    let space = document.space.as_ref().filter(|space| space.bytes > 0)?;
    let mut out = text::bytes(space.bytes);
    if space.trials > 0 {
        let trials = text::count(space.trials.into(), "trial");
        out.push_str(&format!(", with the checkpoints of {trials}"));
    }
    let dropped = document.trials.iter().filter(|t| t.checkpoints_dropped);
    if let count @ 1.. = dropped.count() {
        out.push_str(&format!(
            "; checkpoint.keep.trials deleted those of {count} more, which cannot continue"
        ));
    }
    Some(out)
}
