//! Reads the pooling and the prompt of a network from the files of sentence-transformers.

use serde_json::Value;

use super::Pooling;
use super::config::{ConfigFiles, Settings};
use crate::excerpt;

pub const MODULES: &str = "modules.json";
const PROMPTS: &str = "config_sentence_transformers.json";
const TRANSFORMER: &str = "sentence_bert_config.json";

/// The switches with which older files choose the pooling.
const SWITCHES: [(&str, Pooling); 3] = [
    ("pooling_mode_mean_tokens", Pooling::Mean),
    ("pooling_mode_cls_token", Pooling::Cls),
    ("pooling_mode_max_tokens", Pooling::Max),
];

pub(super) struct Sentences {
    pub pooling: Pooling,
    pub prompt: String,
    pub lower_case: bool,
}

/// The class and the folder of each module.
fn modules(files: &ConfigFiles) -> impl Iterator<Item = (&str, &str)> {
    let modules = files.file(MODULES).values.as_array().into_iter().flatten();
    modules.map(|module| {
        let [class, folder] = ["type", "path"].map(|key| module[key].as_str().unwrap_or_default());
        (class.rsplit('.').next().unwrap_or(class), folder)
    })
}

fn pooling_file(files: &ConfigFiles) -> Option<String> {
    let (_, folder) = modules(files).find(|(class, _)| *class == "Pooling")?;
    Some(format!("{folder}/config.json"))
}

/// Those that matter, as far as the ones that are read already tell.
pub(super) fn files(files: &ConfigFiles) -> Vec<String> {
    let mut needed = vec![MODULES.to_owned()];
    if let Some(pooling) = pooling_file(files) {
        needed.extend([pooling, PROMPTS.to_owned(), TRANSFORMER.to_owned()]);
    }
    needed
}

/// `Normalize` is not named. It serves the comparison of texts, and would only make the features
/// too small for the usual learning rates.
pub(super) fn unused_layers(files: &ConfigFiles) -> Vec<String> {
    let others = modules(files)
        .filter(|(class, _)| !matches!(*class, "Transformer" | "Pooling" | "Normalize"));
    others
        .map(|(class, _)| excerpt(class).to_string())
        .collect()
}

pub(super) fn read(files: &ConfigFiles) -> Result<Sentences, String> {
    let prompts = files.file(PROMPTS);
    let prompt: String = match prompts.values["default_prompt_name"].as_str() {
        Some(name) => (prompts.group("prompts").get(name, None))
            .map_err(|_| prompts.unsupported("default_prompt_name"))?,
        None => String::new(),
    };
    let pooling = match pooling_file(files) {
        Some(file) => pooling(files.file(&file), !prompt.is_empty())?,
        None => Pooling::Mean,
    };
    Ok(Sentences {
        pooling,
        prompt,
        lower_case: files.file(TRANSFORMER).get("do_lower_case", Some(false))?,
    })
}

fn pooling(settings: Settings<'_>, has_prompt: bool) -> Result<Pooling, String> {
    let Some(values) = settings.values.as_object() else {
        return Err(format!(
            "it has no {}, which {MODULES} names for the pooling",
            excerpt(settings.file)
        ));
    };

    if has_prompt {
        settings.expect("include_prompt", true)?;
    }

    match values.get("pooling_mode") {
        Some(Value::Array(_)) => {
            return settings
                .get::<[Pooling; 1]>("pooling_mode", None)
                .map(|[mode]| mode);
        }
        Some(_) => return settings.get("pooling_mode", None),
        None => {}
    }

    let mut chosen = values
        .iter()
        .filter(|(key, value)| key.starts_with("pooling_mode_") && value.as_bool() == Some(true));
    match (chosen.next(), chosen.next()) {
        (None, _) => Ok(Pooling::Mean),
        (Some((key, _)), None) => {
            let found = SWITCHES.iter().find(|(switch, _)| *switch == key.as_str());
            found
                .map(|(_, pooling)| *pooling)
                .ok_or_else(|| settings.unsupported(key))
        }
        _ => Err(format!(
            "{} combines several kinds of pooling",
            settings.file
        )),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_pooling_is_read_in_each_form_or_refused() {
        for (values, expected) in [
            (
                json!({ "pooling_mode_cls_token": true, "pooling_mode_mean_tokens": false }),
                Some(Pooling::Cls),
            ),
            (
                json!({ "pooling_mode": "max", "pooling_mode_cls_token": true }),
                Some(Pooling::Max),
            ),
            (json!({ "pooling_mode": ["cls"] }), Some(Pooling::Cls)),
            (json!({}), Some(Pooling::Mean)),
            (json!({ "pooling_mode": ["cls", "mean"] }), None),
            (
                json!({ "pooling_mode_cls_token": true, "pooling_mode_mean_tokens": true }),
                None,
            ),
            (json!({ "pooling_mode_lasttoken": true }), None),
            (json!({ "include_prompt": false }), None),
            (Value::Null, None),
        ] {
            let settings = Settings {
                file: "1_Pooling/config.json",
                values: &values,
            };
            assert_eq!(pooling(settings, true).ok(), expected, "{values}");
        }
    }
}
