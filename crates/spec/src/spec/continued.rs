//! Checks whether a sweep was created from a spec, by this release or an earlier one.

use serde_json::Value as Json;

use super::problem::Sink;
use super::resolved::parameter_json;
use super::tree::{self, Node};
use super::{Difference, Limits, Spec, field, hidden_address, overrides, parameter_names};

/// Defaults of earlier releases that have changed since, in the form of canonical specs.
const OLD_DEFAULTS: [(&str, &str); 1] = [("data.missing", "error")];
/// The default of `search.limit.failed_trials` in earlier releases.
const OLD_FAILED_TRIALS: u32 = 8;

/// The text of a spec with its overrides, which shows what is set and what is a default.
pub struct SpecText {
    pub(super) root: Node,
}

impl SpecText {
    /// `None` if [`super::check`] refuses the text.
    pub fn of(text: &[u8], overrides: &[(String, String)]) -> Option<SpecText> {
        let mut root = super::check::parse(text).ok()?;
        let mut sink = Sink::default();
        overrides::apply(&mut root, overrides, &mut sink);
        sink.is_empty().then_some(SpecText { root })
    }

    /// The limits that differ from those of a sweep; `None` if there are other differences. Fields
    /// that are not in the text may have had other defaults, or may be newer than the sweep.
    ///
    /// - `sweep`: its stored canonical spec.
    /// - `spec`: parsed from this text, and completed with the sweep's dataset. The caller must
    ///   check the sources of the dataset, of the validation rows and of `data.files`.
    pub fn continues(&self, sweep: &str, spec: &Spec) -> Option<Limits> {
        let stored = Spec::from_canonical(sweep).ok()?;
        let (mut wanted, limits) = self.align(&stored, spec);
        let reads_same_data = match (&stored.program, &spec.program) {
            (Some(old), Some(new)) => new.reads_data_like(old),
            _ => true,
        };

        // The comparison of the JSON would take these for fields that are newer than the sweep.
        let is_same = reads_same_data
            && wanted.step == stored.step
            && wanted.continuation == stored.continuation
            && wanted.objective.is_same(&stored.objective)
            && wanted.search == stored.search;
        if !is_same {
            return None;
        }

        wanted.search = None;
        let old = without_search(serde_json::from_str(sweep).ok()?);
        let new = without_search(serde_json::to_value(&wanted).ok()?);
        self.is_same(&old, &new, "").then_some(limits)
    }

    /// The settings because of which a sweep does not continue with this text. The arguments are as
    /// for [`SpecText::continues`].
    pub fn differences(&self, stored: &Spec, spec: &Spec) -> Vec<Difference> {
        let (wanted, _) = self.align(stored, spec);
        stored.differences(&wanted)
    }

    /// Gives `spec` the limits of a sweep, and all that the sweep's submission has filled in. Also
    /// returns the limits in which the two differed.
    fn align(&self, stored: &Spec, spec: &Spec) -> (Spec, Limits) {
        let mut wanted = spec.clone();
        wanted.keep_old_defaults(stored, |path| {
            let content = self.root.find(path).map(|node| &node.content);
            content.is_some_and(|c| !matches!(c, tree::Content::Scalar(_, word) if word == "auto"))
        });

        if let (Some(old), Some(new)) = (&stored.search, &mut wanted.search) {
            let is_old_default = old.limit.failed() == Some(OLD_FAILED_TRIALS);
            if is_old_default && !self.contains("search.limit.failed_trials") {
                new.limit.set_failed(Some(OLD_FAILED_TRIALS));
            }
            new.limit.forgiven = old.limit.forgiven;
        }

        wanted.step.file = stored.step.file;
        if wanted.objective.is_same(&stored.objective) {
            wanted.objective.value = stored.objective.value;
        }
        if stored.limits.is_from_fleet && wanted.limits.time.is_none() {
            wanted.limits.time = stored.limits.time;
            wanted.limits.is_from_fleet = true;
        }

        let limits = Limits::between(stored, &wanted);
        wanted.train.epochs = stored.train.epochs;
        if let (Some(old), Some(new)) = (&stored.search, &mut wanted.search) {
            // A limit of parallel trials that was set later stays. Another one in the text is
            // another spec.
            let parallel = new.limit.parallel.or(old.limit.parallel);
            new.limit = old.limit;
            new.limit.parallel = parallel;
            if let Some(max) = old.scheduler.max() {
                new.scheduler = new.scheduler.with_max(max);
            }
        }

        if let (Some(old), Some(new)) = (&stored.data, &mut wanted.data) {
            new.dataset.clone_from(&old.dataset);
            for (old, new) in [(&old.valid, &mut new.valid), (&old.test, &mut new.test)] {
                if let (Some(old), Some(new)) = (old, new) {
                    new.clone_from(old);
                }
            }
        }

        // A sweep keeps its networks and its source, even if their names now mean newer weights.
        wanted.take_networks_of(stored);
        if wanted.continuation.from == stored.continuation.from {
            wanted.continuation.source = stored.continuation.source.clone();
        }

        if let (Some(old), Some(new)) = (&stored.program, &mut wanted.program)
            && new.reads_data_like(old)
        {
            new.complete_from(old);
        }

        let url = &mut wanted.tracking.notify.url;
        if hidden_address(url) == stored.tracking.notify.url {
            url.clone_from(&stored.tracking.notify.url);
        }

        (wanted, limits)
    }

    /// Like [`SpecText::continues`], but the ranges of parameters, `search.confirm` and
    /// `train.seeds` may differ too. Also returns the edit that gives the sweep those of the text,
    /// with its new `search.limit`; it is empty if they are the same.
    pub fn edits(&self, sweep: &str, spec: &Spec) -> Option<(Limits, Vec<(String, String)>)> {
        let stored = Spec::from_canonical(sweep).ok()?;
        if parameter_names(&stored) != parameter_names(spec) {
            return None;
        }

        let mut wanted = spec.clone();
        let mut edits = Vec::new();
        // Seeds that were added later stay.
        if let Some(seeds) = spec.train.seeds
            && stored.train.seeds != Some(seeds)
        {
            edits.push(("train.seeds".to_owned(), seeds.to_string()));
        }
        wanted.train.seeds = stored.train.seeds;

        if let (Some(old), Some(new)) = (&stored.search, &mut wanted.search) {
            for parameter in new.space.parameters() {
                if !old.space.parameters().contains(parameter) {
                    let path = format!("search.parameters.{}", parameter.name);
                    edits.push((path, parameter_json(parameter).to_string()));
                }
            }

            // One that was added later stays.
            if let Some(confirm) = new.confirm.filter(|_| new.confirm != old.confirm) {
                edits.push((
                    "search.confirm".to_owned(),
                    field::get(&confirm)?.to_string(),
                ));
            }

            new.space = old.space.clone();
            new.confirm = old.confirm;
        }

        let limits = self.continues(sweep, &wanted)?;
        let changed = [
            ("trials", limits.trials.is_some()),
            ("time", limits.time_ms.is_some()),
            ("failed_trials", limits.failed_trials.is_some()),
        ];
        let resolved = spec.resolved();
        for (key, has_changed) in changed {
            if has_changed && !edits.is_empty() {
                let value = match &resolved["search"]["limit"][key] {
                    Json::Null => "none".to_owned(),
                    Json::String(text) => text.clone(),
                    value => value.to_string(),
                };
                edits.push((format!("search.limit.{key}"), value));
            }
        }

        Some((limits, edits))
    }

    /// Whether the text sets a field.
    pub fn contains(&self, path: &str) -> bool {
        self.root.find(path).is_some()
    }

    fn is_same(&self, old: &Json, new: &Json, path: &str) -> bool {
        let (Json::Object(old), Json::Object(new)) = (old, new) else {
            let is_default = || {
                OLD_DEFAULTS
                    .iter()
                    .any(|(at, value)| *at == path && old == value)
            };
            return old == new || (!self.contains(path) && is_default());
        };
        let has_old_fields = old.keys().all(|key| new.contains_key(key));
        has_old_fields
            && new.iter().all(|(key, new)| {
                let path = field::join(path, key);
                match old.get(key) {
                    Some(old) => self.is_same(old, new, &path),
                    None => !self.contains(&path),
                }
            })
    }
}

fn without_search(mut spec: Json) -> Json {
    if let Json::Object(spec) = &mut spec {
        spec.remove("search");
    }
    spec
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::super::check;
    use super::*;

    const TEXT: &str = "kind: sweep\nversion: 1\nname: a\ntask: regression\nmodel: { kind: linear }\n\
        data: { dataset: ./d.csv, label: y }\ntrain: { epochs: 9 }\nsearch:\n  scheduler: { kind: asha }\n  \
        limit: { trials: 6 }\n  parameters: { optimizer.lr: { min: 0.001, max: 0.1 } }\n";

    /// The canonical spec of `TEXT` in an earlier release.
    fn old_release() -> String {
        let spec = check(TEXT.as_bytes(), &[]).unwrap().canonical();
        let mut spec: Json = serde_json::from_str(&spec).unwrap();
        spec["data"]["dataset"] = "d@0123456789ab".into();
        spec["data"]["missing"] = "error".into();
        let limit = spec["search"]["limit"].as_object_mut().unwrap();
        limit.insert("failed_trials".into(), 8.into());
        limit.remove("majority");
        spec.to_string()
    }

    #[track_caller]
    fn find(sweep: &str, text: &str) -> Option<Limits> {
        let spec = check(text.as_bytes(), &[]).unwrap();
        SpecText::of(text.as_bytes(), &[])
            .unwrap()
            .continues(sweep, &spec)
    }

    #[test]
    fn a_sweep_of_an_earlier_release_matches_its_file() {
        assert_eq!(find(&old_release(), TEXT), Some(Limits::default()));
        // A file with the old default also matches. Another value is another spec.
        for (missing, found) in [("error", true), ("drop", false)] {
            let text = TEXT.replace("label: y", &format!("label: y, missing: {missing}"));
            assert_eq!(find(&old_release(), &text).is_some(), found, "{missing}");
        }
    }

    #[test]
    fn a_sweep_with_separate_validation_rows_matches_its_file() {
        let text = TEXT.replace("label: y", "label: y, valid: v.csv");
        let sweep = check(text.as_bytes(), &[]).unwrap().canonical();
        let mut sweep: Json = serde_json::from_str(&sweep).unwrap();
        sweep["data"]["valid"] = "v@0123456789ab".into();
        assert_eq!(find(&sweep.to_string(), &text), Some(Limits::default()));
        assert_eq!(find(&sweep.to_string(), TEXT), None);
    }

    #[test]
    fn a_field_that_is_newer_than_the_sweep_only_counts_if_it_is_in_the_file() {
        let mut old: Json = serde_json::from_str(&old_release()).unwrap();
        old["data"].as_object_mut().unwrap().remove("batch");
        let without = old.to_string();
        // As if the old release had no such field.
        let written = SpecText::of(TEXT.as_bytes(), &[]).unwrap();
        let new: Json = serde_json::from_str(&old_release()).unwrap();
        let old: Json = serde_json::from_str(&without).unwrap();
        assert!(written.is_same(&old, &new, ""));
        let text = TEXT.replace("label: y", "label: y, batch: 64");
        let written = SpecText::of(text.as_bytes(), &[]).unwrap();
        assert!(!written.is_same(&old, &new, ""));
    }

    #[test]
    fn other_ranges_become_an_edit_that_leads_to_the_search_of_the_file() {
        let stored = check(TEXT.as_bytes(), &[]).unwrap();
        let text = TEXT.replace("max: 0.1", "max: 0.5, log: true");
        let text = text.replace("trials: 6 }", "trials: 9 }\n  confirm: { seeds: 2 }");
        let spec = check(text.as_bytes(), &[]).unwrap();
        let written = SpecText::of(text.as_bytes(), &[]).unwrap();
        let (_, edits) = written.edits(&stored.canonical(), &spec).unwrap();
        assert_eq!(stored.edit(&edits).unwrap().spec, spec);
        let other = check(text.replace("linear", "mlp").as_bytes(), &[]).unwrap();
        assert_eq!(written.edits(&stored.canonical(), &other), None);
    }

    #[test]
    fn changed_limits_are_returned_and_other_changes_do_not_match() {
        let more = find(&old_release(), &TEXT.replace("trials: 6", "trials: 10"));
        let expected = Limits {
            trials: Some(Some(10)),
            ..Limits::default()
        };
        assert_eq!(more, Some(expected));
        let longer = find(&old_release(), &TEXT.replace("epochs: 9", "epochs: 27"));
        let expected = Limits {
            epochs: Some(27),
            scheduler_max: Some(27),
            ..Limits::default()
        };
        assert_eq!(longer, Some(expected));
        for (old, new) in [
            ("linear", "mlp"),
            ("max: 0.1", "max: 0.2"),
            ("label: y", "label: y, batch: 32"),
            ("asha", "median"),
            ("trials: 6", "trials: 6, parallel: 2"),
            ("name: a", "name: b"),
        ] {
            assert_eq!(find(&old_release(), &TEXT.replace(old, new)), None, "{new}");
        }
        let left_out = TEXT.replace("scheduler: { kind: asha }", "seed: 1");
        assert!(check(left_out.as_bytes(), &[]).is_err());
    }
}
