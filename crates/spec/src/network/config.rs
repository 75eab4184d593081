//! Reads what a published network says about itself, beginning with the `config.json` of timm or
//! transformers.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::{
    Architecture, Bert, Embeddings, Encoder, Family, GENERATION_CONFIG, ImageEmbeddings,
    ImagePreprocessing, Interpolation, Resizing, Resnet, TOKENIZER_CONFIG, TextEmbeddings, decoder,
    images, sentences,
};
use crate::excerpt;

pub const CONFIG: &str = "config.json";

/// The families of encoders, by their `model_type`.
pub(super) const FAMILIES: [(&str, Family); 6] = [
    ("bert", Family::Bert),
    ("distilbert", Family::Distilbert),
    ("roberta", Family::Roberta),
    ("xlm-roberta", Family::Roberta),
    ("vit", Family::Vit),
    ("dinov2", Family::Dinov2),
];

/// DistilBERT's names for the settings of the other families.
const DISTILBERT_KEYS: [(&str, &str); 7] = [
    ("num_hidden_layers", "n_layers"),
    ("num_attention_heads", "n_heads"),
    ("hidden_size", "dim"),
    ("intermediate_size", "hidden_dim"),
    ("hidden_act", "activation"),
    ("hidden_dropout_prob", "dropout"),
    ("attention_probs_dropout_prob", "attention_dropout"),
];

/// The JSON files of a network, by their paths. Those that it does not have are null.
#[derive(Clone, Debug, Default)]
pub struct ConfigFiles(pub BTreeMap<String, Value>);

/// A file, or a group of settings in it.
#[derive(Clone, Copy)]
pub(super) struct Settings<'a> {
    pub file: &'a str,
    pub values: &'a Value,
}

impl ConfigFiles {
    /// The next file that has to be read. Which ones matter depends on the earlier ones.
    pub fn next_needed(&self) -> Option<String> {
        let mut needed = vec![CONFIG.to_owned()];
        match (self.model_type(), self.model_type().and_then(family_of)) {
            (Some("resnet"), _) | (_, Some(Family::Vit | Family::Dinov2)) => {
                needed.push(images::PREPROCESSOR.to_owned())
            }
            (_, Some(_)) => {
                needed.extend(sentences::files(self));
                needed.push(TOKENIZER_CONFIG.to_owned());
            }
            (Some(name), None) if decoder::FAMILIES.contains(&name) => {
                needed.extend([TOKENIZER_CONFIG, GENERATION_CONFIG].map(str::to_owned));
            }
            (_, None) => {}
        }
        needed.into_iter().find(|file| !self.0.contains_key(file))
    }

    /// Checks that transformers would get the tokens that this `tokenizer.json` gives.
    ///
    /// # Errors
    /// The setting with which transformers overrides that file.
    pub fn check_tokenizer(&self, json: &[u8]) -> Result<(), String> {
        #[derive(Deserialize)]
        struct Tokenizer {
            normalizer: Value,
        }
        let tokenizer = serde_json::from_slice(json).map(|file: Tokenizer| file.normalizer);
        let normalizer = tokenizer.unwrap_or_default();
        if normalizer["type"] != "BertNormalizer" {
            return Ok(());
        }
        self.file(TOKENIZER_CONFIG)
            .expect("do_lower_case", normalizer["lowercase"].clone())
            .map_err(|setting| format!("{setting}, unlike tokenizer.json"))
    }

    /// The layers that the network applies after its pooling, and that the head replaces.
    pub fn unused_layers(&self) -> Vec<String> {
        sentences::unused_layers(self)
    }

    /// # Errors
    /// What the network is, or which of its settings is not supported.
    pub fn architecture(&self) -> Result<Architecture, String> {
        let config = self.file(CONFIG);
        let architecture = match (config.values["architecture"].as_str(), self.model_type()) {
            (Some(name), _) => Architecture::Resnet(timm_resnet(name, config)?),
            (None, Some("resnet")) => Architecture::TransformersResnet(self.transformers_resnet()?),
            (None, Some(name)) if decoder::FAMILIES.contains(&name) => {
                Architecture::Decoder(decoder::read(name, config)?)
            }
            (None, Some(name)) => match family_of(name) {
                Some(family) => simplest_form(self.encoder(family)?),
                None => return Err(format!("it is transformers' {}", excerpt(name))),
            },
            (None, None) => return Err("config.json names no architecture".to_owned()),
        };
        if architecture.has_valid_sizes() {
            Ok(architecture)
        } else {
            Err("config.json has sizes that no network can have".to_owned())
        }
    }

    pub(super) fn file<'a>(&'a self, file: &'a str) -> Settings<'a> {
        let values = self.0.get(file).unwrap_or(&Value::Null);
        Settings { file, values }
    }

    /// `None` for a network of timm.
    fn model_type(&self) -> Option<&str> {
        let config = self.file(CONFIG).values;
        config["model_type"]
            .as_str()
            .filter(|_| !config["architecture"].is_string())
    }

    fn transformers_resnet(&self) -> Result<Resnet, String> {
        let config = self.file(CONFIG);
        config.expect("hidden_act", "relu")?;
        config.expect("num_channels", 3)?;
        config.expect("embedding_size", 64)?;
        config.expect("downsample_in_first_stage", false)?;
        config.expect("downsample_in_bottleneck", false)?;
        let bottleneck = config.values["layer_type"] != "basic";
        if bottleneck {
            config.expect("layer_type", "bottleneck")?;
        }
        let outputs: [u32; 4] = config.get("hidden_sizes", Some([256, 512, 1_024, 2_048]))?;
        Ok(Resnet {
            blocks: config.get("depths", Some([3, 4, 6, 3]))?,
            channels: outputs.map(|channels| if bottleneck { channels / 4 } else { channels }),
            bottleneck,
            preprocessing: images::read(self, "ConvNext")?,
        })
    }

    fn encoder(&self, family: Family) -> Result<Encoder, String> {
        let config = self.file(CONFIG);
        let key = |usual| key_in(family, usual);
        config.expect(key("hidden_act"), "gelu")?;
        config.expect("position_embedding_type", "absolute")?;
        config.expect("is_decoder", false)?;
        config.expect("qkv_bias", true)?;
        config.expect("use_swiglu_ffn", false)?;
        let (embeddings, dropout) = match family {
            Family::Vit => (Embeddings::Image(self.patches(16, "ViT")?), 0.0),
            Family::Dinov2 => (Embeddings::Image(self.patches(14, "Bit")?), 0.0),
            _ => (Embeddings::Text(self.tokens(family)?), 0.1),
        };

        let width = config.get(key("hidden_size"), None)?;
        Ok(Encoder {
            family,
            layers: config.get(key("num_hidden_layers"), None)?,
            heads: config.get(key("num_attention_heads"), None)?,
            width,
            inner_width: match family {
                Family::Dinov2 => {
                    (f64::from(width) * config.get::<f64>("mlp_ratio", Some(4.0))?) as u32
                }
                _ => config.get(key("intermediate_size"), None)?,
            },
            epsilon: match family {
                Family::Distilbert => 1e-12,
                Family::Dinov2 => config.get("layer_norm_eps", Some(1e-6))?,
                _ => config.get("layer_norm_eps", Some(1e-12))?,
            },
            dropout: config.get(key("hidden_dropout_prob"), Some(dropout))?,
            attention_dropout: config.get(key("attention_probs_dropout_prob"), Some(dropout))?,
            embeddings,
        })
    }

    fn tokens(&self, family: Family) -> Result<TextEmbeddings, String> {
        let config = self.file(CONFIG);
        self.file(TOKENIZER_CONFIG)
            .expect("truncation_side", "right")?;
        let sentences = sentences::read(self)?;
        Ok(TextEmbeddings {
            vocabulary: config.get("vocab_size", None)?,
            positions: config.get("max_position_embeddings", Some(512))?,
            token_types: match family {
                Family::Distilbert => 0,
                _ => config.get("type_vocab_size", Some(2))?,
            },
            padding: match family {
                Family::Roberta => Some(config.get("pad_token_id", Some(1))?),
                _ => None,
            },
            pooling: sentences.pooling,
            prompt: sentences.prompt,
            lower_case: sentences.lower_case,
        })
    }

    /// The arguments are the defaults of the family.
    fn patches(&self, patch: u32, processor: &str) -> Result<ImageEmbeddings, String> {
        let config = self.file(CONFIG);
        config.expect("num_channels", 3)?;
        let patch = config.square("patch_size", patch)?;
        Ok(ImageEmbeddings {
            patch,
            grid: config.square("image_size", 224)? / patch.max(1),
            preprocessing: images::read(self, processor)?,
        })
    }
}

/// The name of a setting in the `config.json` of this family.
pub(super) fn key_in(family: Family, usual: &str) -> &str {
    match DISTILBERT_KEYS.iter().find(|(name, _)| *name == usual) {
        Some((_, own)) if family == Family::Distilbert => own,
        _ => usual,
    }
}

fn family_of(model_type: &str) -> Option<Family> {
    let found = FAMILIES.iter().find(|(name, _)| *name == model_type);
    found.map(|(_, family)| *family)
}

/// Earlier versions would ignore a new setting of [`Bert`], but they refuse an [`Encoder`].
fn simplest_form(encoder: Encoder) -> Architecture {
    let Embeddings::Text(text) = &encoder.embeddings else {
        return Architecture::Encoder(encoder);
    };
    let bert = Bert {
        layers: encoder.layers,
        heads: encoder.heads,
        width: encoder.width,
        inner_width: encoder.inner_width,
        vocabulary: text.vocabulary,
        positions: text.positions,
        token_types: text.token_types,
        epsilon: encoder.epsilon,
        dropout: encoder.dropout,
        attention_dropout: encoder.attention_dropout,
    };
    if Encoder::from(&bert) == encoder {
        Architecture::Bert(bert)
    } else {
        Architecture::Encoder(encoder)
    }
}

fn timm_resnet(name: &str, config: Settings<'_>) -> Result<Resnet, String> {
    let (blocks, bottleneck) = match name {
        "resnet18" => ([2, 2, 2, 2], false),
        "resnet34" => ([3, 4, 6, 3], false),
        "resnet50" => ([3, 4, 6, 3], true),
        "resnet101" => ([3, 4, 23, 3], true),
        "resnet152" => ([3, 8, 36, 3], true),
        _ => return Err(format!("it is timm's {}", excerpt(name))),
    };

    let arguments = config.group("model_args");
    let images = config.group("pretrained_cfg");
    let mut keys = arguments
        .values
        .as_object()
        .into_iter()
        .flat_map(|map| map.keys());
    if let Some(key) = keys.find(|key| !matches!(key.as_str(), "layers" | "channels")) {
        return Err(format!("config.json sets model_args.{}", excerpt(key)));
    }

    images.expect("crop_mode", "center")?;
    let size = match images.get::<[u32; 3]>("input_size", None)? {
        [3, height, width] if height == width => height,
        sides => return Err(format!("its images have the shape {sides:?}")),
    };

    Ok(Resnet {
        blocks: arguments.get("layers", Some(blocks))?,
        channels: arguments.get("channels", Some([64, 128, 256, 512]))?,
        bottleneck,
        preprocessing: ImagePreprocessing {
            size,
            crop: images.get("crop_pct", Some(0.875))?,
            resizing: Resizing::Timm,
            interpolation: images.get("interpolation", Some(Interpolation::Bicubic))?,
            mean: images.get("mean", None)?,
            std: images.get("std", None)?,
        },
    })
}

impl<'a> Settings<'a> {
    pub fn group(self, key: &str) -> Settings<'a> {
        Settings {
            values: &self.values[key],
            ..self
        }
    }

    pub fn get<T: DeserializeOwned>(self, key: &str, default: Option<T>) -> Result<T, String> {
        match &self.values[key] {
            Value::Null => default.ok_or_else(|| format!("{} has no {key}", self.file)),
            value => T::deserialize(value).map_err(|_| self.unsupported(key)),
        }
    }

    /// The side of a square, which is written as one number, as two, or as a height and a width.
    pub fn square(self, key: &str, default: u32) -> Result<u32, String> {
        let value = &self.values[key];
        let (height, width) = match value {
            Value::Null => return Ok(default),
            Value::Array(_) => (&value[0], &value[1]),
            Value::Object(_) => (&value["height"], &value["width"]),
            _ => (value, value),
        };
        let side = height.as_u64().filter(|_| height == width);
        side.and_then(|side| side.try_into().ok())
            .ok_or_else(|| self.unsupported(key))
    }

    /// Checks a setting of which only the default is supported.
    pub fn expect(self, key: &str, default: impl Into<Value>) -> Result<(), String> {
        let value = &self.values[key];
        let default: Value = default.into();
        let is_default = value.is_null() || *value == default;
        is_default.ok_or_else(|| self.unsupported(key))
    }

    pub fn unsupported(self, key: &str) -> String {
        let value = self.values[key].to_string();
        format!("{} sets {key} to {}", self.file, excerpt(&value))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// The number of features of a network with one changed setting, or why it is refused.
    fn read(mut config: Value, key: &str, value: Value) -> Result<u32, String> {
        config[key] = value;
        ConfigFiles([(CONFIG.to_owned(), config)].into())
            .architecture()
            .map(|architecture| architecture.features())
    }

    #[test]
    fn only_plain_resnets_are_read() {
        let images = json!({ "input_size": [3, 224, 224], "mean": [0, 0, 0], "std": [1, 1, 1] });
        let config = json!({ "architecture": "resnet18", "pretrained_cfg": images });
        for (key, value, expected) in [
            ("architecture", json!("resnet34"), Ok(512)),
            ("architecture", json!("resnet50"), Ok(2_048)),
            ("model_args", json!({ "channels": [1, 2, 3, 4] }), Ok(4)),
            (
                "architecture",
                json!("resnet50d"),
                Err("it is timm's resnet50d"),
            ),
            (
                "model_args",
                json!({ "avg_down": true }),
                Err("config.json sets model_args.avg_down"),
            ),
            (
                "pretrained_cfg",
                json!({}),
                Err("config.json has no input_size"),
            ),
        ] {
            assert_eq!(
                read(config.clone(), key, value),
                expected.map_err(str::to_owned)
            );
        }
    }

    #[test]
    fn only_plain_berts_are_read() {
        let config = json!({
            "model_type": "bert", "num_hidden_layers": 2, "num_attention_heads": 4, "hidden_size": 32, "intermediate_size": 64, "vocab_size": 99,
        });
        let sizes = "config.json has sizes that no network can have";
        for (key, value, expected) in [
            ("hidden_act", json!("gelu"), Ok(32)),
            (
                "model_type",
                json!("mpnet"),
                Err("it is transformers' mpnet"),
            ),
            (
                "is_decoder",
                json!(true),
                Err("config.json sets is_decoder to true"),
            ),
            (
                "hidden_size",
                json!(-1),
                Err("config.json sets hidden_size to -1"),
            ),
            ("num_attention_heads", json!(5), Err(sizes)),
            ("num_hidden_layers", json!(1_000_000), Err(sizes)),
        ] {
            assert_eq!(
                read(config.clone(), key, value),
                expected.map_err(str::to_owned)
            );
        }
    }
}
