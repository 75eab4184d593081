//! Writes a pretrained model as a folder that transformers or PEFT loads.

mod classifier;

use std::path::Path;

use bonfire_client::{Error, cannot_write};
use bonfire_data::TextFormat;
use bonfire_domain::network::{Architecture, CONFIG, Decoder, GENERATION_CONFIG, TOKENIZER_CONFIG};
use bonfire_domain::spec::{ModelSpec, PretrainedSpec, Spec};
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
    let refusal = |why: &str, format: &str| {
        let failure = Error::invalid(format!("{} {why}", trained.name));
        failure.hint(format!("use --format {format}"))
    };
    let staging = folder_beside(to)?;
    let path = staging.path().join("model");
    std::fs::create_dir(&path).map_err(cannot_write(to))?;
    let folder = Folder { path: &path, to };
    let text = spec.data.as_ref().and_then(|data| data.text.as_ref());
    if let Some(sizes) = text.and_then(|text| spec.model.llama(text.context)) {
        if library == Library::Peft {
            return Err(refusal("has no adapters", "transformers"));
        }
        write_llama(trained, &sizes, folder)?;
        return std::fs::rename(path, to).map_err(cannot_write(to));
    }

    let (ModelSpec::Pretrained(model), Some(network)) = (&spec.model, spec.model.network()) else {
        return Err(refusal(
            "is no pretrained model and no llama, and only those have this format",
            "pytorch",
        ));
    };
    let architecture = &network.architecture;
    match (architecture, architecture.transformers_config()) {
        (Architecture::Decoder(decoder), _) => {
            write_decoder(trained, &spec, model, decoder, library, folder)?
        }
        (_, None) => {
            return Err(refusal(
                "is a network of timm, which loads bonfire's own file",
                "bonfire",
            ));
        }
        _ if library == Library::Peft => return Err(refusal("has no adapters", "transformers")),
        (_, Some(config)) => classifier::write(trained, architecture, &config, folder)?,
    }
    std::fs::rename(path, to).map_err(cannot_write(to))
}

/// A folder that will be renamed `to`.
#[derive(Clone, Copy)]
struct Folder<'a> {
    path: &'a Path,
    to: &'a Path,
}

impl Folder<'_> {
    fn write(self, name: &str, bytes: &[u8]) -> Result<(), Error> {
        std::fs::write(self.path.join(name), bytes).map_err(cannot_write(self.to))
    }

    fn write_json(self, name: &str, value: &Value) -> Result<(), Error> {
        self.write(name, format!("{value:#}\n").as_bytes())
    }
}

/// A `tokenizer.json` in which the number of a token is its byte.
fn byte_tokenizer() -> String {
    let tokens = (0..=u8::MAX).map(|byte| (format!("<0x{byte:02X}>"), json!(byte)));
    let vocabulary: serde_json::Map<_, _> = tokens.collect();
    let decoders = json!([{ "type": "ByteFallback" }, { "type": "Fuse" }]);
    let tokenizer = json!({
        "version": "1.0",
        "added_tokens": [],
        "model": { "type": "BPE", "byte_fallback": true, "vocab": vocabulary, "merges": [] },
        "decoder": { "type": "Sequence", "decoders": decoders },
    });
    tokenizer.to_string()
}

fn write_llama(trained: &TrainedModel, sizes: &Decoder, folder: Folder<'_>) -> Result<(), Error> {
    let weights = merged_weights(sizes, None, &trained.weights).map_err(|e| trained.unusable(e))?;
    folder.write("model.safetensors", &weights)?;
    let tokenizer = bonfire_engine::pretrained::tokenizer_of(&trained.weights);
    let tokenizer = tokenizer.unwrap_or_else(byte_tokenizer);
    folder.write("tokenizer.json", tokenizer.as_bytes())?;
    let class = json!({ "tokenizer_class": "PreTrainedTokenizerFast" });
    folder.write_json(TOKENIZER_CONFIG, &class)?;

    let config = json!({
        "architectures": ["LlamaForCausalLM"],
        "model_type": "llama",
        "dtype": "float32",
        "num_hidden_layers": sizes.layers,
        "num_attention_heads": sizes.heads,
        "num_key_value_heads": sizes.key_heads,
        "hidden_size": sizes.width,
        "intermediate_size": sizes.inner_width,
        "vocab_size": sizes.vocabulary,
        "max_position_embeddings": sizes.positions,
        "rms_norm_eps": sizes.epsilon,
        "rope_theta": sizes.theta,
        "tie_word_embeddings": sizes.is_tied,
        "bos_token_id": null,
        "eos_token_id": null,
    });
    folder.write_json(CONFIG, &config)
}

fn write_decoder(
    trained: &TrainedModel,
    spec: &Spec,
    model: &PretrainedSpec,
    decoder: &Decoder,
    library: Library,
    folder: Folder<'_>,
) -> Result<(), Error> {
    let files = trained.text_files()?;
    folder.write("tokenizer.json", files.tokenizer.as_bytes())?;
    folder.write_json(TOKENIZER_CONFIG, &with(&files.tokenizer_config, []))?;
    if let Some(template) = &files.template {
        folder.write("chat_template.jinja", template.as_bytes())?;
    }

    match (library, spec.model.lora()) {
        (Library::Transformers, lora) => {
            let weights = merged_weights(decoder, lora, &trained.weights);
            folder.write(
                "model.safetensors",
                &weights.map_err(|e| trained.unusable(e))?,
            )?;
            let float = json!("float32");
            folder.write_json(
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
            folder.write_json(GENERATION_CONFIG, &with(&files.generation_config, ends))?;
        }
        (Library::Peft, Some(lora)) => {
            let weights = adapter_weights(decoder, &trained.weights);
            folder.write(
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
            folder.write_json("adapter_config.json", &config)?;
        }
        (Library::Peft, None) => {
            let text = format!(
                "{} has no adapters, since it was trained with train: all",
                trained.name
            );
            return Err(Error::invalid(text).hint("use --format transformers"));
        }
    }
    Ok(())
}

/// A file of settings with some other values.
fn with<const N: usize>(settings: &Value, changed: [(&str, Value); N]) -> Value {
    let mut settings: Map<String, Value> = settings.as_object().cloned().unwrap_or_default();
    settings.extend(changed.map(|(key, value)| (key.to_owned(), value)));
    Value::Object(settings)
}
