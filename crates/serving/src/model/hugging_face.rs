//! Writes a pretrained language model as a folder that transformers or PEFT loads.

use std::path::Path;

use bonfire_client::{Error, cannot_write};
use bonfire_data::TextFormat;
use bonfire_domain::network::{CONFIG, GENERATION_CONFIG, TOKENIZER_CONFIG};
use bonfire_domain::spec::ModelSpec;
use bonfire_engine::pretrained::{adapter_weights, merged_weights};
use serde_json::{Map, Value, json};

use super::TrainedModel;
use super::checkpoint_data::folder_beside;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Library {
    Transformers,
    Peft,
}

/// # Errors
/// The library cannot load such a model, the folder exists, or it cannot be written.
pub fn export(trained: &TrainedModel, library: Library, to: &Path) -> Result<(), Error> {
    let spec = trained.spec()?;
    let (ModelSpec::Pretrained(model), Some(decoder)) = (&spec.model, spec.model.decoder()) else {
        let text = format!(
            "{} is no pretrained language model, and only those have this format",
            trained.name
        );
        return Err(Error::invalid(text).hint("use --format pytorch"));
    };
    let staging = folder_beside(to)?;
    let folder = staging.path().join("model");
    std::fs::create_dir(&folder).map_err(cannot_write(to))?;
    let write = |name: &str, bytes: &[u8]| {
        std::fs::write(folder.join(name), bytes).map_err(cannot_write(to))
    };
    let write_json = |name: &str, value: &Value| write(name, format!("{value:#}\n").as_bytes());

    let files = trained.text_files()?;
    write("tokenizer.json", files.tokenizer.as_bytes())?;
    write_json(TOKENIZER_CONFIG, &with(&files.tokenizer_config, []))?;
    if let Some(template) = &files.template {
        write("chat_template.jinja", template.as_bytes())?;
    }

    match (library, spec.model.lora()) {
        (Library::Transformers, lora) => {
            let weights = merged_weights(decoder, lora, &trained.weights);
            write(
                "model.safetensors",
                &weights.map_err(|e| trained.unusable(e))?,
            )?;
            let float = json!("float32");
            write_json(
                CONFIG,
                &with(
                    &files.config,
                    [("dtype", float.clone()), ("torch_dtype", float)],
                ),
            )?;
            let format = TextFormat::new(&files).map_err(|e| trained.unusable(e))?;
            let ends = [
                ("eos_token_id", json!(format.ends())),
                ("_from_model_config", json!(false)),
            ];
            write_json(GENERATION_CONFIG, &with(&files.generation_config, ends))?;
        }
        (Library::Peft, Some(lora)) => {
            let weights = adapter_weights(decoder, &trained.weights);
            write(
                "adapter_model.safetensors",
                &weights.map_err(|e| trained.unusable(e))?,
            )?;
            let (name, revision) = model.name.rsplit_once('@').unwrap_or((&model.name, ""));
            let is_from_hub = model.network.iter().any(|network| network.source.is_some());
            let config = json!({
                "peft_type": "LORA",
                "task_type": "CAUSAL_LM",
                "base_model_name_or_path": name,
                "revision": is_from_hub.then_some(revision),
                "r": lora.rank,
                "lora_alpha": lora.alpha,
                "lora_dropout": lora.dropout,
                "target_modules": decoder.dense_layers().map(|(name, ..)| name),
                "bias": "none",
                "inference_mode": true,
            });
            write_json("adapter_config.json", &config)?;
        }
        (Library::Peft, None) => {
            let text = format!(
                "{} has no adapters, since it was trained with train: all",
                trained.name
            );
            return Err(Error::invalid(text).hint("use --format transformers"));
        }
    }
    std::fs::rename(folder, to).map_err(cannot_write(to))
}

/// A file of settings with some other values.
fn with<const N: usize>(settings: &Value, changed: [(&str, Value); N]) -> Value {
    let mut settings: Map<String, Value> = settings.as_object().cloned().unwrap_or_default();
    settings.extend(changed.map(|(key, value)| (key.to_owned(), value)));
    Value::Object(settings)
}
