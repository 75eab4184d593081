//! Writes the files of transformers from which [`super::config`] would read a network again.

use serde_json::{Map, Value, json};

use super::config::{FAMILIES, key_in};
use super::images::{BICUBIC, BILINEAR};
use super::{Architecture, Embeddings, Encoder, ImagePreprocessing, Interpolation, Resizing};

impl Architecture {
    /// The `config.json` of an encoder or a ResNet of transformers. `None` for other networks.
    pub fn transformers_config(&self) -> Option<Value> {
        match self {
            Architecture::Resnet(_) | Architecture::Decoder(_) => None,
            Architecture::TransformersResnet(resnet) => Some(json!({
                "model_type": "resnet",
                "depths": resnet.blocks,
                "hidden_sizes": resnet.channels.map(|channels| channels * resnet.expansion()),
                "layer_type": if resnet.bottleneck { "bottleneck" } else { "basic" },
            })),
            Architecture::Bert(bert) => encoder_config(&bert.into()),
            Architecture::Encoder(encoder) => encoder_config(encoder),
        }
    }
}

fn encoder_config(encoder: &Encoder) -> Option<Value> {
    let (model_type, _) = FAMILIES.iter().find(|(_, own)| *own == encoder.family)?;
    let mut settings = vec![
        ("model_type", json!(model_type)),
        ("num_hidden_layers", json!(encoder.layers)),
        ("num_attention_heads", json!(encoder.heads)),
        ("hidden_size", json!(encoder.width)),
        ("intermediate_size", json!(encoder.inner_width)),
        ("layer_norm_eps", json!(encoder.epsilon)),
        ("hidden_dropout_prob", json!(encoder.dropout)),
        (
            "attention_probs_dropout_prob",
            json!(encoder.attention_dropout),
        ),
    ];
    match &encoder.embeddings {
        Embeddings::Text(text) => settings.extend([
            ("vocab_size", json!(text.vocabulary)),
            ("max_position_embeddings", json!(text.positions)),
            ("type_vocab_size", json!(text.token_types)),
            ("pad_token_id", json!(text.padding.unwrap_or(0))),
        ]),
        Embeddings::Image(image) => settings.extend([
            ("patch_size", json!(image.patch)),
            ("image_size", json!(image.grid * image.patch)),
            ("mlp_ratio", ratio(encoder.inner_width, encoder.width)),
        ]),
    }

    let named = |(key, value)| (key_in(encoder.family, key).to_owned(), value);
    Some(
        settings
            .into_iter()
            .map(named)
            .collect::<Map<_, _>>()
            .into(),
    )
}

/// transformers wants a whole number if the ratio is one.
fn ratio(inner_width: u32, width: u32) -> Value {
    if inner_width.is_multiple_of(width) {
        return json!(inner_width / width);
    }
    // It rounds the product down.
    json!((f64::from(inner_width) + 0.5) / f64::from(width))
}

impl ImagePreprocessing {
    /// A `preprocessor_config.json`. BiT's processor has a setting for each step.
    pub fn transformers_config(&self) -> Value {
        let resized = (f64::from(self.size) / self.crop).round() as u32;
        json!({
            "image_processor_type": "BitImageProcessor",
            "size": match self.resizing {
                Resizing::Stretched => json!({ "height": resized, "width": resized }),
                Resizing::Timm | Resizing::Transformers => json!({ "shortest_edge": resized }),
            },
            "crop_size": { "height": self.size, "width": self.size },
            "resample": match self.interpolation {
                Interpolation::Bilinear => BILINEAR,
                Interpolation::Bicubic => BICUBIC,
            },
            "image_mean": self.mean,
            "image_std": self.std,
        })
    }
}
