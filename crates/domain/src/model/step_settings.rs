//! The settings of a step that may change after its submission, through `sweep edit` or `--resume`.
//!
//! A step records which values its file had for these settings. So `--resume` can tell an edit of
//! the file from an edit of the sweep, which must neither be undone nor make the step run again.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::id::Digest;
use crate::spec::Spec;

/// Short digests of the values in the step's file, by key.
pub type Submitted = BTreeMap<String, String>;

pub const MEMORY: &str = "resources.memory";

struct Setting {
    /// The key is stored, so it never changes.
    key: &'static str,
    digest: fn(&Spec) -> String,
    /// Gives the first spec the value of the second.
    copy: fn(&mut Spec, &Spec),
}

/// A setting that consists of these fields of the spec, or of its search.
macro_rules! setting {
    ($key:expr, search: $($($field:ident).+),+) => {
        Setting {
            key: $key,
            digest: |spec| digest(&spec.search.as_ref().map(|search| ($(&search.$($field).+,)+))),
            copy: |to, from| {
                if let (Some(to), Some(from)) = (&mut to.search, &from.search) {
                    $(to.$($field).+.clone_from(&from.$($field).+);)+
                }
            },
        }
    };
    ($key:expr, $($($field:ident).+),+) => {
        Setting {
            key: $key,
            digest: |spec| digest(&($(&spec.$($field).+,)+)),
            copy: |to, from| {
                $(to.$($field).+.clone_from(&from.$($field).+);)+
            },
        }
    };
}

/// These settings decide when and for how long trials run, but not what the trials compute.
#[rustfmt::skip]
const STEERING: &[Setting] = &[
    setting!("limits.time", limits.time, limits.is_from_fleet),
    setting!("limits.no_progress", limits.no_progress),
    setting!(MEMORY, resources.memory),
    setting!("resources.gpu_memory", resources.gpu_memory),
    setting!("resources.priority", resources.priority),
    setting!("resources.preempt", resources.preempt),
    setting!("resources.preemptible", resources.preemptible),
    setting!("retry.attempts", retry.attempts),
    setting!("retry.lost", retry.lost),
    Setting {
        copy: |to, from| {
            to.checkpoint.keep_last = from.checkpoint.keep_last;
            to.checkpoint.sets_default_keep = from.checkpoint.sets_default_keep;
        },
        ..setting!("checkpoint.keep.last", checkpoint.keep_last)
    },
    setting!("checkpoint.keep.best", checkpoint.keep_best),
    setting!("checkpoint.keep.every", checkpoint.keep_every),
    setting!("checkpoint.keep.trials", checkpoint.keep_trials),
    setting!("search.limit.time", search: limit.time),
    setting!("search.limit.parallel", search: limit.parallel),
    setting!("search.limit.failed_trials", search: limit.failed_trials, limit.majority),
];

/// These settings are part of the fingerprint, with the values that were submitted.
#[rustfmt::skip]
const DECIDING: &[Setting] = &[
    setting!("resources.workers", resources.workers, resources.workers_min),
    setting!("resources.gpu", resources.gpu, resources.gpu_in_percent),
    setting!("train.device", train.device),
    setting!("train.virtual_shards", train.virtual_shards),
    setting!("search.limit.trials", search: limit.trials),
    setting!("search.parameters", search: space),
    setting!("search.start", search: start),
    setting!("search.confirm", search: confirm),
    setting!("train.seeds", train.seeds),
];

fn digest(value: &impl Serialize) -> String {
    Digest::of(&serde_json::to_vec(value).unwrap_or_default()).short()
}

/// - `file`: the spec as it is written, before anything has completed it.
pub fn submitted(file: &Spec) -> Submitted {
    let settings = STEERING.iter().chain(DECIDING);
    settings
        .map(|setting| (setting.key.to_owned(), (setting.digest)(file)))
        .collect()
}

/// Gives the spec of a file those values of a `stored` spec that are no reason to run again: all
/// steering settings, and the other settings unless the file has changed them.
pub fn excuse_edits(file: &mut Spec, stored: &Spec, submitted: &Submitted) {
    for setting in DECIDING {
        if submitted.get(setting.key) == Some(&(setting.digest)(file)) {
            (setting.copy)(file, stored);
        }
    }
    for setting in STEERING {
        (setting.copy)(file, stored);
    }
}

/// The keys of the steering settings that a file has changed. If `before` is empty, these are all.
pub fn changed_steering(before: &Submitted, now: &Submitted) -> Vec<String> {
    let keys = STEERING.iter().map(|setting| setting.key);
    keys.filter(|key| before.get(*key) != now.get(*key))
        .map(str::to_owned)
        .collect()
}

/// A stored spec with the values that `file` has for the steering settings among `keys`.
pub fn steered(stored: &Spec, file: &Spec, keys: &[String]) -> Spec {
    let mut spec = stored.clone();
    for setting in STEERING {
        if keys.iter().any(|key| key == setting.key) {
            (setting.copy)(&mut spec, file);
        }
    }
    spec
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::check;

    fn spec(time: &str, trials: u32) -> Spec {
        let text = format!(
            "{{ kind: sweep, version: 1, name: a, model: {{ kind: noop }}, limits: {{ time: {time} }}, \
             search: {{ limit: {{ trials: {trials} }}, parameters: {{ model.x: {{ min: 0.0, max: 1.0 }} }} }} }}"
        );
        check(text.as_bytes(), &[]).unwrap()
    }

    #[test]
    fn an_edit_of_the_sweep_is_no_change_and_is_not_undone() {
        let before = submitted(&spec("1h", 5));
        let edited = spec("3d", 9);
        let excused = |mut file: Spec| {
            excuse_edits(&mut file, &edited, &before);
            file
        };
        assert_eq!(excused(spec("1h", 5)), edited);
        assert_eq!(excused(spec("2h", 7)), spec("3d", 7));

        let continued = |file: Spec| {
            let keys = changed_steering(&before, &submitted(&file));
            steered(&edited, &file, &keys)
        };
        assert_eq!(continued(spec("1h", 5)), edited);
        assert_eq!(continued(spec("2h", 7)), spec("2h", 9));
    }
}
