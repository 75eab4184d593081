//! Pretrained networks: their files in the fleet, and what their `config.json` says about their layers and their input.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::dataset::BlobRef;
use crate::excerpt;

/// The smallest and the largest side of an image for a model, in pixels.
pub const IMAGE_SIZES: (u32, u32) = (8, 1_024);
/// Limits for a `config.json`, far above those of published networks.
const LAYERS_MAX: u32 = 128;
const WIDTH_MAX: u32 = 1 << 16;
const VOCABULARY_MAX: u32 = 1 << 22;

/// A network whose files are in the fleet.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Network {
    /// Its address at the hub, with the revision. `None` if it came from a folder.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub license: Option<String>,
    /// `model.safetensors`, as it was published.
    pub weights: BlobRef,
    /// `tokenizer.json`, for a network that reads texts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tokenizer: Option<BlobRef>,
    #[serde(flatten)]
    pub architecture: Architecture,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Architecture {
    Resnet(Resnet),
    Bert(Bert),
}

/// What a network reads.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum NetworkInput<'a> {
    /// Encoded images.
    Images(&'a ImagePreprocessing),
    /// Texts, as the tokens that its `tokenizer.json` gives.
    Text {
        /// Maximum number of tokens in a text.
        positions: u32,
        /// Number of different tokens.
        vocabulary: u32,
    },
}

/// A ResNet as timm defines it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Resnet {
    /// Number of blocks in each of the four stages.
    pub blocks: [u32; 4],
    /// Channels inside the blocks of each stage.
    pub channels: [u32; 4],
    /// Whether a block has three convolutions, the last of which has four times the channels. Otherwise it has two.
    pub bottleneck: bool,
    #[serde(flatten)]
    pub preprocessing: ImagePreprocessing,
}

/// How an encoded image becomes the input of a model: it is resized so that its shorter side is `size / crop`, a square of `size` is cut
/// from its centre, and its values, from 0 to 1, are standardised.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ImagePreprocessing {
    pub size: u32,
    pub crop: f64,
    pub interpolation: Interpolation,
    /// For red, green and blue.
    pub mean: [f64; 3],
    pub std: [f64; 3],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Interpolation {
    Bilinear,
    Bicubic,
}

/// A BERT as transformers defines it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Bert {
    pub layers: u32,
    pub heads: u32,
    pub width: u32,
    /// Of the feed-forward layers.
    pub inner_width: u32,
    pub vocabulary: u32,
    /// Maximum number of tokens in a text.
    pub positions: u32,
    pub token_types: u32,
    /// Of the layer normalisation.
    pub epsilon: f64,
    pub dropout: f64,
    pub attention_dropout: f64,
}

impl ImagePreprocessing {
    /// For a model that is not pretrained.
    pub fn plain(size: u32) -> ImagePreprocessing {
        ImagePreprocessing {
            size,
            crop: 1.0,
            interpolation: Interpolation::Bicubic,
            mean: [0.0; 3],
            std: [1.0; 3],
        }
    }
}

impl Architecture {
    /// Reads a `config.json` of timm or transformers.
    ///
    /// # Errors
    /// What the network is, or which of its settings is not supported.
    pub fn of_config(config: &Value) -> Result<Architecture, String> {
        let architecture = match (
            config["architecture"].as_str(),
            config["model_type"].as_str(),
        ) {
            (Some(name), _) => Architecture::Resnet(Resnet::of_config(name, config)?),
            (None, Some("bert")) => Architecture::Bert(Bert::of_config(config)?),
            (None, Some(name)) => {
                return Err(format!("it is transformers' {}", excerpt(name)));
            }
            (None, None) => return Err("config.json names no architecture".to_owned()),
        };
        match architecture.has_valid_sizes() {
            true => Ok(architecture),
            false => Err("config.json has sizes that no network can have".to_owned()),
        }
    }

    pub fn input(&self) -> NetworkInput<'_> {
        match self {
            Architecture::Resnet(resnet) => NetworkInput::Images(&resnet.preprocessing),
            Architecture::Bert(bert) => NetworkInput::Text {
                positions: bert.positions,
                vocabulary: bert.vocabulary,
            },
        }
    }

    /// Number of features that the network computes for an image or a text.
    pub fn features(&self) -> u32 {
        match self {
            Architecture::Resnet(resnet) => resnet.channels[3].saturating_mul(resnet.expansion()),
            Architecture::Bert(bert) => bert.width,
        }
    }

    /// Whether a network can be built with these sizes.
    pub fn has_valid_sizes(&self) -> bool {
        let within = |sizes: &[u32], max: u32| sizes.iter().all(|size| (1..=max).contains(size));
        match self {
            Architecture::Resnet(resnet) => {
                let images = &resnet.preprocessing;
                within(&resnet.blocks, LAYERS_MAX)
                    && within(&resnet.channels, WIDTH_MAX)
                    && (IMAGE_SIZES.0..=IMAGE_SIZES.1).contains(&images.size)
                    && (0.25..=1.0).contains(&images.crop)
                    && images.std.iter().all(|std| *std > 0.0)
            }
            Architecture::Bert(bert) => {
                let widths = [
                    bert.heads,
                    bert.width,
                    bert.inner_width,
                    bert.positions,
                    bert.token_types,
                ];
                let dropouts = [bert.dropout, bert.attention_dropout];
                within(&[bert.layers], LAYERS_MAX)
                    && within(&widths, WIDTH_MAX)
                    && within(&[bert.vocabulary], VOCABULARY_MAX)
                    && bert.width.is_multiple_of(bert.heads)
                    && bert.epsilon > 0.0
                    && dropouts.iter().all(|share| (0.0..1.0).contains(share))
            }
        }
    }
}

impl Resnet {
    fn of_config(name: &str, config: &Value) -> Result<Resnet, String> {
        let (blocks, bottleneck) = match name {
            "resnet18" => ([2, 2, 2, 2], false),
            "resnet34" => ([3, 4, 6, 3], false),
            "resnet50" => ([3, 4, 6, 3], true),
            "resnet101" => ([3, 4, 23, 3], true),
            "resnet152" => ([3, 8, 36, 3], true),
            _ => return Err(format!("it is timm's {}", excerpt(name))),
        };
        let (arguments, images) = (&config["model_args"], &config["pretrained_cfg"]);
        let mut keys = arguments.as_object().into_iter().flat_map(|map| map.keys());
        if let Some(key) = keys.find(|key| !matches!(key.as_str(), "layers" | "channels")) {
            return Err(format!("config.json sets model_args.{}", excerpt(key)));
        }
        expect(images, "crop_mode", "center")?;
        let size = match setting::<[u32; 3]>(images, "input_size", None)? {
            [3, height, width] if height == width => height,
            sides => return Err(format!("its images have the shape {sides:?}")),
        };
        Ok(Resnet {
            blocks: setting(arguments, "layers", Some(blocks))?,
            channels: setting(arguments, "channels", Some([64, 128, 256, 512]))?,
            bottleneck,
            preprocessing: ImagePreprocessing {
                size,
                crop: setting(images, "crop_pct", Some(0.875))?,
                interpolation: setting(images, "interpolation", Some(Interpolation::Bicubic))?,
                mean: setting(images, "mean", None)?,
                std: setting(images, "std", None)?,
            },
        })
    }

    /// The channels after a block, divided by those inside it.
    pub fn expansion(&self) -> u32 {
        if self.bottleneck { 4 } else { 1 }
    }
}

impl Bert {
    fn of_config(config: &Value) -> Result<Bert, String> {
        expect(config, "hidden_act", "gelu")?;
        expect(config, "position_embedding_type", "absolute")?;
        expect(config, "is_decoder", false)?;
        Ok(Bert {
            layers: setting(config, "num_hidden_layers", None)?,
            heads: setting(config, "num_attention_heads", None)?,
            width: setting(config, "hidden_size", None)?,
            inner_width: setting(config, "intermediate_size", None)?,
            vocabulary: setting(config, "vocab_size", None)?,
            positions: setting(config, "max_position_embeddings", Some(512))?,
            token_types: setting(config, "type_vocab_size", Some(2))?,
            epsilon: setting(config, "layer_norm_eps", Some(1e-12))?,
            dropout: setting(config, "hidden_dropout_prob", Some(0.1))?,
            attention_dropout: setting(config, "attention_probs_dropout_prob", Some(0.1))?,
        })
    }
}

fn setting<T: DeserializeOwned>(group: &Value, key: &str, default: Option<T>) -> Result<T, String> {
    match &group[key] {
        Value::Null => default.ok_or_else(|| format!("config.json has no {key}")),
        value => T::deserialize(value).map_err(|_| unsupported(key, value)),
    }
}

/// Checks a setting of which only the default is supported.
fn expect(group: &Value, key: &str, default: impl Into<Value>) -> Result<(), String> {
    match &group[key] {
        value if value.is_null() || *value == default.into() => Ok(()),
        value => Err(unsupported(key, value)),
    }
}

fn unsupported(key: &str, value: &Value) -> String {
    format!("config.json sets {key} to {}", excerpt(&value.to_string()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// The number of features of a network with one changed setting, or why it is refused.
    fn read(mut config: Value, key: &str, value: Value) -> Result<u32, String> {
        config[key] = value;
        Architecture::of_config(&config).map(|architecture| architecture.features())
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
                json!("roberta"),
                Err("it is transformers' roberta"),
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
