//! Warns if a split leaves out a class. With folds by group, a fold may have no validation rows of
//! the class. With a split by time, the class may have no training rows.

use bonfire_domain::dataset::{OutputShape, PreparedManifest};
use bonfire_domain::spec::{Split, SplitBy};

/// Returns the warning, if any. It names the class that is missing from the most folds.
///
/// - `manifests`: one for each fold.
pub(super) fn lacking_class(split: &Split, manifests: &[PreparedManifest]) -> Option<String> {
    if let (SplitBy::Time, [only]) = (split.by, manifests)
        && let OutputShape::Classes { names, counts } = &only.output
    {
        let (name, _) = names.iter().zip(counts).find(|(_, rows)| **rows == 0)?;
        return Some(format!(
            "the class {name:?} occurs only after the training rows of the split by time, so no trial learns it: raise data.split.train, or use bonfire trial refit best"
        ));
    }

    if split.by != SplitBy::Group || manifests.len() < 2 {
        return None;
    }

    let mut classes = &[][..];
    let mut training = Vec::new();
    for manifest in manifests {
        let OutputShape::Classes { names, counts } = &manifest.output else {
            return None;
        };
        classes = names.as_slice();
        training.push(counts.as_slice());
    }

    let lacking = classes
        .iter()
        .enumerate()
        .map(|(class, name)| (folds_without_class(&training, class), name));
    let (lacking_folds, name) = lacking.max_by_key(|(lacking_folds, _)| lacking_folds.len())?;

    let folds = manifests.len();
    let which = match lacking_folds.as_slice() {
        [] => return None,
        [only] => format!("fold {only} of {folds} has"),
        [others @ .., last] => format!("folds {} and {last} of {folds} have", others.join(", ")),
    };
    let advice = match folds - lacking_folds.len() {
        _ if !split.is_stratified() => "set data.split.stratify: true".to_owned(),
        0 | 1 => "add other groups with that class".to_owned(),
        enough => format!("too few groups have it; set data.split.folds: {enough}"),
    };
    Some(format!(
        "{which} no validation rows of the class {name:?}, so the means over the folds are misleading, such as that of F1: {advice}"
    ))
}

/// The numbers, from 1, of the folds that have no validation rows of a class, because they train on
/// all its rows.
///
/// - `training`: for each fold, the training rows of each class.
fn folds_without_class(training: &[&[u64]], class: usize) -> Vec<String> {
    let rows = training.iter().filter_map(|counts| counts.get(class));
    // Each row is a training row in all folds but one. A class without training rows occurs only
    // among the test rows.
    let total = rows.clone().sum::<u64>() / (training.len() as u64 - 1);
    (1_u32..)
        .zip(rows)
        .filter(|(_, rows)| total > 0 && **rows == total)
        .map(|(fold, _)| fold.to_string())
        .collect()
}
