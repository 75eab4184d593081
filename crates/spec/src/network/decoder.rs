//! Decoders of the Llama family, and what their `config.json` says.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::config::Settings;
use super::{LAYERS_MAX, VOCABULARY_MAX, WIDTH_MAX, within};
use crate::spec::is_default;

/// The values of `model_type` that [`read`] knows.
pub(super) const FAMILIES: [&str; 4] = ["llama", "mistral", "qwen2", "qwen3"];
pub const TOKENIZER_CONFIG: &str = "tokenizer_config.json";
pub const GENERATION_CONFIG: &str = "generation_config.json";

/// A causal transformer with RMS normalisation, rotary positions, grouped queries and SwiGLU.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Decoder {
    pub layers: u32,
    pub heads: u32,
    /// Several heads of queries may share their keys and values.
    pub key_heads: u32,
    pub head_width: u32,
    pub width: u32,
    /// Of the feed-forward layers.
    pub inner_width: u32,
    pub vocabulary: u32,
    /// Maximum number of tokens in a text.
    pub positions: u32,
    /// Of the normalisation.
    pub epsilon: f64,
    /// The base of the wavelengths of the rotary positions.
    pub theta: f64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stretch: Option<Stretch>,
    /// A token attends only to so many tokens, itself included.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub window: Option<u32>,
    /// Whether queries, keys and values have biases, as in Qwen2.
    #[serde(default, skip_serializing_if = "is_default")]
    pub has_biases: bool,
    /// Whether each head normalises its queries and keys, as in Qwen3.
    #[serde(default, skip_serializing_if = "is_default")]
    pub has_head_norms: bool,
    /// Whether the embeddings are also the weights of the output layer.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_tied: bool,
}

/// How Llama 3 lengthens the long waves of its rotary positions. The names are those of its files.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Stretch {
    pub factor: f64,
    pub low_freq_factor: f64,
    pub high_freq_factor: f64,
    pub original_max_position_embeddings: f64,
}

impl Decoder {
    /// The name, the inputs and the outputs of each dense layer in a block.
    pub fn dense_layers(&self) -> [(&'static str, u64, u64); 7] {
        let width = u64::from(self.width);
        let inner = u64::from(self.inner_width);
        let queries = u64::from(self.heads) * u64::from(self.head_width);
        let keys = u64::from(self.key_heads) * u64::from(self.head_width);
        [
            ("q_proj", width, queries),
            ("k_proj", width, keys),
            ("v_proj", width, keys),
            ("o_proj", queries, width),
            ("gate_proj", width, inner),
            ("up_proj", width, inner),
            ("down_proj", inner, width),
        ]
    }

    pub(super) fn has_valid_sizes(&self) -> bool {
        let widths = [
            self.heads,
            self.key_heads,
            self.head_width,
            self.width,
            self.inner_width,
        ];
        within(&[self.layers], LAYERS_MAX)
            && within(&widths, WIDTH_MAX)
            && within(
                &[self.vocabulary, self.positions, self.window.unwrap_or(1)],
                VOCABULARY_MAX,
            )
            && self.heads.is_multiple_of(self.key_heads)
            && self.head_width.is_multiple_of(2)
            && self.epsilon > 0.0
            && self.theta > 0.0
    }
}

/// The defaults are those of transformers.
pub(super) fn read(family: &str, config: Settings<'_>) -> Result<Decoder, String> {
    config.expect("hidden_act", "silu")?;
    config.expect("attention_bias", false)?;
    config
        .expect("attention_dropout", 0.0)
        .or_else(|_| config.expect("attention_dropout", 0))?;
    config.expect("mlp_bias", false)?;
    config.expect("partial_rotary_factor", 1.0)?;
    config.expect("use_sliding_window", false)?;
    config.expect("quantization_config", Value::Null)?;
    let layer_types: Vec<String> = config.get("layer_types", Some(Vec::new()))?;
    if layer_types.iter().any(|kind| kind != "full_attention") {
        return Err(config.unsupported("layer_types"));
    }

    let heads: u32 = config.get("num_attention_heads", None)?;
    let width: u32 = config.get("hidden_size", None)?;
    let head_width = if family == "qwen3" {
        128
    } else {
        width / heads.max(1)
    };
    let window = match (family, config.values.get("sliding_window")) {
        ("mistral", None) => Some(4_096),
        ("mistral", Some(_)) => config.get("sliding_window", Some(None))?,
        _ => None,
    };
    let (theta, stretch) = rotary_positions(config)?;
    Ok(Decoder {
        layers: config.get("num_hidden_layers", None)?,
        heads,
        key_heads: config.get("num_key_value_heads", Some(heads))?,
        head_width: config.get("head_dim", Some(head_width))?,
        width,
        inner_width: config.get("intermediate_size", None)?,
        vocabulary: config.get("vocab_size", None)?,
        positions: config.get("max_position_embeddings", None)?,
        epsilon: config.get("rms_norm_eps", Some(1e-6))?,
        theta,
        stretch,
        window,
        has_biases: family == "qwen2",
        has_head_norms: family == "qwen3",
        is_tied: config.get("tie_word_embeddings", Some(false))?,
    })
}

/// Newer files have all these settings in `rope_parameters`.
fn rotary_positions(config: Settings<'_>) -> Result<(f64, Option<Stretch>), String> {
    let key = if config.values["rope_scaling"].is_null() {
        "rope_parameters"
    } else {
        "rope_scaling"
    };
    let rope = config.group(key);
    rope.expect("partial_rotary_factor", 1.0)?;
    let theta = rope.get(
        "rope_theta",
        Some(config.get("rope_theta", Some(10_000.0))?),
    )?;
    let kind = rope.values["rope_type"]
        .as_str()
        .or(rope.values["type"].as_str());
    match kind {
        None | Some("default") => Ok((theta, None)),
        Some("llama3") => Ok((theta, Some(config.get(key, None)?))),
        Some(_) => Err(config.unsupported(key)),
    }
}
