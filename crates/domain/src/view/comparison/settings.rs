//! What distinguishes the sweeps of a comparison, and whether they are scored on the same rows.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::Compared;
use super::results::{is_of_test, is_of_validation};
use crate::cluster::Sweep;
use crate::dataset::parse_version;
use crate::model::arguments::shell_line;
use crate::spec::{Missing, Spec, parameter_names};
use crate::view::parameters_json;
use crate::view::provenance::{datasets, variables};

/// The settings that have no effect on a result, or may have secrets.
const LEFT_OUT: &str = "kind version name description tracking notify env secrets after limits retry checkpoint resources \
    search.parameters search.start search.limit.parallel model.source model.network model.tokenizer_file train.seeds train.log_every train.rows_version train.trees_version data.dates_version";

type Settings = BTreeMap<String, Value>;

/// The settings that all trials of a spec have, by their paths.
pub fn fixed_settings(spec: &Spec) -> Settings {
    let mut settings = Settings::new();
    flatten("", spec.resolved(), &mut settings);
    let searched = parameter_names(spec);
    let is_searched = |path: &str| {
        searched
            .iter()
            .any(|name| name.split('[').next() == Some(path))
    };
    settings
        .retain(|path, _| spec.has_effect(path) && (spec.allows_any_names() || !is_searched(path)));
    if let Some(program) = &spec.program {
        settings.insert("command".to_owned(), shell_line(&program.command).into());
    }
    settings
}

fn flatten(path: &str, value: Value, into: &mut Settings) {
    match value {
        _ if LEFT_OUT.split(' ').any(|key| key == path) => {}
        Value::Object(fields) => {
            for (key, value) in fields {
                flatten(format!("{path}.{key}").trim_start_matches('.'), value, into);
            }
        }
        value => _ = into.insert(path.to_owned(), value),
    }
}

/// For each sweep, the parameters of its winner, and the settings that have another value in some
/// other sweep. That only one kind of model has a setting is no difference.
pub(super) fn differing(sweeps: &[Compared<'_>], specs: &[Spec]) -> Vec<Settings> {
    let parameters_of = |sweep: &Sweep| {
        sweep
            .winner()
            .map(|trial| parameters_json(&trial.parameters))
            .unwrap_or_default()
    };
    let settings_of = |(compared, spec): (&Compared<'_>, &Spec)| {
        let mut settings = fixed_settings(spec);
        if let Some(program) = &spec.program
            && !compared.is_hidden
        {
            let variables = variables(program).into_iter();
            settings.extend(variables.map(|(name, value)| (format!("env.{name}"), value.into())));
            settings.extend(
                program
                    .archive
                    .map(|files| ("files".to_owned(), files.digest.short().into())),
            );
        }
        settings.extend(parameters_of(compared.sweep));
        settings
    };
    let all: Vec<Settings> = sweeps.iter().zip(specs).map(settings_of).collect();

    let shown = |(own, compared): (&Settings, &Compared<'_>)| {
        let differs = |(path, value): &(&String, &Value)| {
            all.iter().any(|other| match other.get(*path) {
                Some(other) => other != *value,
                None if path.starts_with("search.scheduler.") => *value != "none",
                None if path.starts_with("search.") => other.contains_key("search.sampler.kind"),
                None => other.get("model.kind") == own.get("model.kind") || *path == "model.kind",
            })
        };
        let mut shown: Settings = own
            .iter()
            .filter(differs)
            .map(|(path, value)| (path.clone(), value.clone()))
            .collect();
        shown.extend(parameters_of(compared.sweep));
        shown
    };
    all.iter().zip(sweeps).map(shown).collect()
}

/// Equal for two sweeps if a metric is measured on the same rows, in the same way. Of a program,
/// only the datasets that it reads are known.
pub(super) fn scored_rows(sweep: &Sweep, spec: &Spec, metric: &str) -> Value {
    let rows = match &spec.data {
        Some(rows) if !spec.allows_any_names() => rows,
        _ => {
            let data = datasets(sweep, spec);
            return data.values().map(|text| text.rsplit('@').next()).collect();
        }
    };

    let separate = match metric {
        _ if is_of_test(metric) => rows.test.as_deref(),
        _ if is_of_validation(metric) => rows.valid.as_deref(),
        _ => None,
    };
    let source = match separate {
        Some(version) => json!(parse_version(version)),
        None => json!([
            sweep.dataset,
            rows.split,
            spec.continuation
                .source
                .as_ref()
                .map(|source| source.layout)
        ]),
    };
    // The columns decide which rows are left out, and which count as equal.
    let drops_rows = rows.missing == Missing::Drop;
    let depends_on_columns = drops_rows || (separate.is_none() && rows.split.copies_together);
    let columns = depends_on_columns.then_some((&rows.features, &rows.drop, drops_rows));
    let tokenizer = spec
        .model
        .decoder()
        .and(spec.model.network())
        .and_then(|network| network.tokenizer)
        .or(spec.model.tokenizer().map(|tokenizer| tokenizer.file));
    json!([
        source,
        columns,
        spec.task,
        rows.label,
        rows.positive,
        rows.weight,
        tokenizer
    ])
}
