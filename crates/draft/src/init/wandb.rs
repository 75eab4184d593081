//! `init sweep.yaml`: converts the file of a sweep of W&B.

use std::path::Path;

use bonfire_client::Error;
use bonfire_client::sweep::job;
use bonfire_domain::model::arguments::{json_for_yaml, python_text};
use serde_json::{Map, Value, json};

use super::page::{Page, list, quoted};

const CONVERTED: [&str; 8] = [
    "program",
    "command",
    "method",
    "metric",
    "parameters",
    "run_cap",
    "description",
    "early_terminate",
];
const TRIALS: u64 = 20;

/// - `text`: the content of the file at `path`.
///
/// # Errors
/// The file is not a sweep of W&B.
pub fn convert(path: &Path, text: &[u8]) -> Result<Page, Error> {
    let invalid = |problem: &str| Error::invalid(format!("{}: {problem}", path.display()));
    let sweep: Value =
        serde_saphyr::from_slice(text).map_err(|error| invalid(&error.to_string()))?;
    let Some((keys, parameters)) = sweep.as_object().zip(sweep["parameters"].as_object()) else {
        return Err(
            invalid("the file lacks the key parameters, so it is not a sweep of W&B")
                .hint("for a script, use bonfire init -- python3 train.py"),
        );
    };

    let program = sweep["program"].as_str().unwrap_or("train.py");
    let mut page = Page::new(&job::name(&[program.to_owned()]));
    if !keys.contains_key("program") && !keys.contains_key("command") {
        page.todo("the file names no program: correct command");
    }

    let ranges: Vec<_> = parameters
        .iter()
        .map(|(name, settings)| (name, range_of(settings)))
        .collect();
    let command = command_of(&sweep["command"], program, parameters, &mut page);
    page.line(format!("command: {}\nmetrics: wandb", list(command)));

    if let Some(description) = sweep["description"].as_str() {
        page.line(format!("description: {}", quoted(description)));
    }

    page.todo("W&B's file says nothing about checkpoints: set checkpoint.files, or let bonfire init -- COMMAND find them");
    for key in keys.keys().filter(|key| !CONVERTED.contains(&key.as_str())) {
        page.todo(format!("{key} is not converted"));
    }

    page.line("search:");
    if let Some(name) = sweep["metric"]["name"].as_str() {
        let goal = quoted(sweep["metric"]["goal"].as_str().unwrap_or("minimize"));
        let target = sweep["metric"]["target"]
            .as_f64()
            .map(|target| format!(", stop_at: {target:?}"))
            .unwrap_or_default();
        page.seen(
            format!(
                "  objective: {{ metric: {}, goal: {goal}{target} }}",
                quoted(name)
            ),
            "the best value counts; for the last one, as in W&B, add value: last",
        );
    }

    let method = sweep["method"]
        .as_str()
        .filter(|method| *method != "bayes")
        .unwrap_or("auto");
    page.line(format!("  sampler: {{ kind: {} }}", quoted(method)));

    if let Some(trials) = sweep["run_cap"]
        .as_u64()
        .or((method != "grid").then_some(TRIALS))
    {
        page.line(format!("  limit: {{ trials: {trials} }}"));
    }

    if let Some(early) = keys.get("early_terminate") {
        let number = |key: &str, default: &str| {
            early[key]
                .as_u64()
                .map_or_else(|| default.to_owned(), |number| number.to_string())
        };
        let min = number("min_iter", "1");
        let max = number("max_iter", "EPOCHS");
        let eta = number("eta", "3");
        page.todo(format!("early_terminate counts logged values. With one in each epoch, it is scheduler: {{ kind: asha, min: {min}, max: {max}, eta: {eta} }}"));
    }

    page.line("  parameters:");
    for (name, range) in ranges {
        match range {
            Some((range, is_exact)) => {
                page.line(format!("    {}: {{ {range} }}", quoted(name)));
                if !is_exact {
                    page.todo(format!("{name} is only near to {}", parameters[name]));
                }
            }
            None => page.todo(format!(
                "{name} is not converted, so the script takes its default: {}",
                parameters[name]
            )),
        }
    }

    Ok(page)
}

/// The agent spells values as Python does. Only the parameters whose spelling differs need an
/// argument of their own.
fn command_of(
    written: &Value,
    program: &str,
    parameters: &Map<String, Value>,
    page: &mut Page,
) -> Vec<String> {
    let usual = ["${interpreter}", "${program}", "${args}"]
        .map(Value::from)
        .to_vec();
    let arguments = |prefix: &str, has_flags: bool| {
        let own = parameters
            .iter()
            .filter(|(_, settings)| range_of(settings).is_some())
            .filter_map(|(name, settings)| {
                let values = values_of(settings)?;
                let differs = |value: &Value| {
                    !value.is_string() && python_text(value) != json_for_yaml(value)
                };
                if !values.iter().all(Value::is_boolean) {
                    values
                        .iter()
                        .any(differs)
                        .then(|| format!("{prefix}{name}={{{name}|python}}"))
                } else if has_flags {
                    Some(format!("{{{name}?{prefix}{name}}}"))
                } else {
                    Some(format!("{prefix}{name}={{{name}?True:False}}"))
                }
            });
        own.chain([format!("{prefix}{{*}}")]).collect::<Vec<_>>()
    };
    let all = |prefix| arguments(prefix, false);

    let words = written
        .as_array()
        .unwrap_or(&usual)
        .iter()
        .map(bonfire_client::text::exact);
    words
        .flat_map(|word| match word.as_str() {
            "${env}" => Vec::new(),
            "${interpreter}" => vec!["python3".to_owned()],
            "${program}" => vec![job::escape(program)],
            "${args}" => all("--"),
            "${args_no_hyphens}" => all(""),
            "${args_append_hydra}" => all("+"),
            "${args_override_hydra}" => all("++"),
            "${args_no_boolean_flags}" => arguments("--", true),
            _ => {
                if word.contains("${") {
                    page.todo(format!("{word} in command is not converted"));
                }
                vec![job::escape(&word)]
            }
        })
        .collect()
}

fn values_of(settings: &Value) -> Option<Vec<Value>> {
    settings["values"]
        .as_array()
        .cloned()
        .or_else(|| Some(vec![settings.get("value")?.clone()]))
}

/// The keys of a parameter as YAML, and whether they give the same distribution.
fn range_of(settings: &Value) -> Option<(String, bool)> {
    if let Some(values) = values_of(settings) {
        return (!values.iter().any(Value::is_object)).then(|| {
            (
                format!("values: {}", json!(values)),
                settings["probabilities"].is_null(),
            )
        });
    }

    let min = settings["min"].as_f64()?;
    let max = settings["max"].as_f64()?;
    let implied = if settings["min"].is_i64() && settings["max"].is_i64() {
        "int_uniform"
    } else {
        "uniform"
    };
    let distribution = settings["distribution"].as_str().unwrap_or(implied);
    let (min, max, log) = match distribution.trim_start_matches("q_") {
        "int_uniform" => return Some((format!("min: {min}, max: {max}"), true)),
        "uniform" => (min, max, ""),
        "log_uniform_values" => (min, max, ", log: true"),
        "log_uniform" => (min.exp(), max.exp(), ", log: true"),
        _ => return None,
    };

    if !distribution.starts_with("q_") {
        return Some((format!("min: {min:?}, max: {max:?}{log}"), true));
    }

    let step = settings["q"].as_f64().unwrap_or(1.0);
    // Twelve digits drop the noise of the division.
    let [min, max] = [min, max].map(|end| {
        format!("{:.12e}", (end / step).round() * step)
            .parse()
            .unwrap_or(end)
    });

    Some((
        format!("min: {min}, max: {max}, step: {step}"),
        log.is_empty(),
    ))
}
