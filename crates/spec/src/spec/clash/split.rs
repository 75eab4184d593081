//! Checks combinations of shares, folds and columns in a split.

use super::Clash;
use crate::spec::{DataSpec, SplitBy, Task};

pub(super) fn find(data: &DataSpec, task: Task, found: &mut Vec<Clash>) {
    const COLUMN: &str = "data.split.column";
    const BY: &str = "data.split.by";
    let mut push = |paths: &[&'static str], message: String| found.push(Clash::new(paths, message));
    let split = &data.split;
    if split.test > 0.0 && data.test.is_some() {
        let message =
            "cannot be combined with data.test, which has the test rows; remove one of the two";
        push(&["data.split.test", "data.test"], message.into());
    }
    if split.by == SplitBy::None {
        if task == Task::LanguageModel {
            let message = "none is not supported for language models; remove it";
            push(&[BY, "task"], message.into());
        }
        return;
    }

    let train = split.train;
    let valid = split.valid;
    let test = split.test;
    let shares = ["data.split.train", "data.split.valid", "data.split.test"];
    if train + valid + test > 1.0 + 1e-9 {
        let (others, paths) = if test > 0.0 {
            (
                format!(", valid {valid} and test {test}"),
                shares.as_slice(),
            )
        } else {
            (format!(" and valid {valid}"), &shares[..2])
        };
        push(paths, format!("{train}{others} add up to more than 1"));
    } else if train <= 0.0 {
        let message = format!("{test} and valid {valid} leave no rows to train on");
        push(&["data.split.test", "data.split.valid"], message);
    } else if valid <= 0.0 && data.valid.is_none() {
        let message = format!("{test} and train {train} leave no rows to validate on");
        push(&["data.split.test", "data.split.train"], message);
    }

    if split.folds > 0 {
        const FOLDS: &str = "data.split.folds";
        if data.valid.is_some() {
            let message = "cannot be combined with data.valid, because each fold has its own validation rows; remove one of the two";
            push(&[FOLDS, "data.valid"], message.into());
        }
        if split.by == SplitBy::Time {
            let message = "cannot be combined with data.split.by: time, because models would learn from newer rows than they are validated on; remove it";
            push(&[FOLDS, BY], message.into());
        }
        if task == Task::LanguageModel {
            push(
                &[FOLDS, "task"],
                "is not supported for language models; remove it".into(),
            );
        }
    }

    if split.is_stratified()
        && (split.folds == 0 || split.by != SplitBy::Group || task != Task::Classification)
    {
        let message = "only has an effect on a classification with data.split.folds and data.split.by: group; remove it";
        push(&["data.split.stratify", BY], message.into());
    }

    match (split.by, &split.column) {
        (SplitBy::Row, Some(_)) => {
            let message = "needs data.split.by: group or time";
            push(&[COLUMN, BY], message.into());
        }
        (SplitBy::Row, None) => {}
        (by, _) if task == Task::LanguageModel => {
            let message = format!(
                "{} is not supported for language models; remove it",
                by.name()
            );
            push(&[BY, "task"], message);
        }
        (by, None) => {
            let message = format!(
                "is required with data.split.by: {0}: the column with the {0} of each row",
                by.name()
            );
            push(&[COLUMN, BY], message);
        }
        (_, Some(column)) if data.label.as_ref() == Some(column) => {
            push(&[COLUMN, "data.label"], format!("{column:?} is the label"));
        }
        _ => {}
    }
}
