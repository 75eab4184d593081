//! Writes a tuned encoder or ResNet as a classifier of transformers.

use bonfire_client::Error;
use bonfire_data::Tokenizer;
use bonfire_domain::dataset::Encoding;
use bonfire_domain::network::{
    Architecture, CONFIG, Embeddings, Encoder, PREPROCESSOR, Pooling, TOKENIZER_CONFIG,
};
use bonfire_engine::pretrained::{classifier_weights, tokenizer_of};
use serde_json::{Map, Value, json};

use super::{Folder, with};
use crate::model::TrainedModel;

/// The classifiers that transformers has for texts read other features than our head.
const POOLED: &str = include_str!("pooled.py");

/// - `config`: that of the published network.
pub(super) fn write(
    trained: &TrainedModel,
    architecture: &Architecture,
    config: &Value,
    folder: Folder<'_>,
) -> Result<(), Error> {
    let columns = trained.columns()?;
    let weights = classifier_weights(
        architecture,
        &columns.input,
        &columns.output,
        &trained.weights,
    );
    folder.write(
        "model.safetensors",
        &weights.map_err(|e| trained.unusable(e))?,
    )?;

    let config = match &columns.encodings[..] {
        [Encoding::EncodedImage { preprocessing, .. }] => {
            folder.write_json(PREPROCESSOR, &preprocessing.transformers_config())?;
            of_images(config, preprocessing.size)
        }
        [Encoding::Tokens { context, .. }] => {
            write_tokenizer(trained, config, *context, folder)?;
            folder.write("pooled.py", POOLED.as_bytes())?;
            of_texts(config, architecture)
        }
        _ => return Err(trained.unusable("it reads neither images nor texts")),
    };

    let (names, problem) = match columns.output.classes() {
        [] => (columns.label.as_slice(), "regression"),
        classes => (classes, "single_label_classification"),
    };
    let numbered = || names.iter().enumerate();
    let labels: Map<_, _> = numbered()
        .map(|(id, name)| (id.to_string(), json!(name)))
        .collect();
    let ids: Map<_, _> = numbered()
        .map(|(id, name)| (name.clone(), json!(id)))
        .collect();
    let head = [
        ("id2label", labels.into()),
        ("label2id", ids.into()),
        ("problem_type", json!(problem)),
        ("dtype", json!("float32")),
    ];
    folder.write_json(CONFIG, &with(&config, head))
}

fn of_images(config: &Value, size: u32) -> Value {
    let class = |name: &str| {
        (
            "architectures",
            json!([format!("{name}ForImageClassification")]),
        )
    };
    match config["model_type"].as_str() {
        Some("vit") => with(config, [class("ViT"), ("image_size", json!(size))]),
        Some("dinov2") => with(config, [class("Dinov2")]),
        _ => with(config, [class("ResNet")]),
    }
}

fn of_texts(config: &Value, architecture: &Architecture) -> Value {
    let pooling = match architecture {
        Architecture::Encoder(Encoder {
            embeddings: Embeddings::Text(text),
            ..
        }) => text.pooling,
        _ => Pooling::Mean,
    };
    // With the body's type, transformers would take its own class, and a random head.
    json!({
        "model_type": "pooled",
        "architectures": ["PooledForSequenceClassification"],
        "auto_map": {
            "AutoConfig": "pooled.PooledConfig",
            "AutoModelForSequenceClassification": "pooled.PooledForSequenceClassification",
        },
        "body": config,
        "pooling": pooling,
    })
}

fn write_tokenizer(
    trained: &TrainedModel,
    config: &Value,
    context: u32,
    folder: Folder<'_>,
) -> Result<(), Error> {
    let stored = tokenizer_of(&trained.weights).unwrap_or_default();
    folder.write_json(
        "tokenizer.json",
        &Tokenizer::for_transformers(stored.as_bytes())?,
    )?;

    let padding = config["pad_token_id"].as_u64().unwrap_or(0) as u32;
    let settings = json!({
        "tokenizer_class": "PreTrainedTokenizerFast",
        "model_max_length": context,
        "model_input_names": ["input_ids", "attention_mask"],
        "pad_token": Tokenizer::new(stored.as_bytes(), context)?.token(padding),
    });
    folder.write_json(TOKENIZER_CONFIG, &settings)
}
