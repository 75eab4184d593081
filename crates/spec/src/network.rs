//! Pretrained networks: their files in the fleet, and what they say about their layers and their
//! input.

mod config;
mod decoder;
mod images;
mod sentences;
mod written;

use serde::{Deserialize, Serialize};

pub use self::config::{CONFIG, ConfigFiles};
pub use self::decoder::{Decoder, GENERATION_CONFIG, Stretch, TOKENIZER_CONFIG};
pub use self::images::PREPROCESSOR;
pub use self::sentences::MODULES;
use crate::dataset::BlobRef;
use crate::spec::{Precision, is_default};

/// The smallest and the largest side of an image for a model, in pixels.
pub const IMAGE_SIZES: (u32, u32) = (8, 1_024);
/// Limits for a `config.json`, far above those of published networks.
const LAYERS_MAX: u32 = 128;
const WIDTH_MAX: u32 = 1 << 16;
const VOCABULARY_MAX: u32 = 1 << 22;
const PATCHES_MAX: u32 = 256;

/// A network whose files are in the fleet.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Network {
    /// Its address at the hub, with the revision. `None` if it came from a folder.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub license: Option<String>,
    /// `model.safetensors`, as it was published, or its shards in one file.
    pub weights: BlobRef,
    /// `tokenizer.json`, for a network that reads texts. It includes
    /// [`Architecture::text_preprocessing`]. That of a decoder also has its settings and its chat
    /// template.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tokenizer: Option<BlobRef>,
    /// Whether its stored features are computed in bf16.
    #[serde(default, skip_serializing_if = "is_default")]
    pub features_in_bf16: bool,
    #[serde(flatten)]
    pub architecture: Architecture,
}

impl Network {
    /// The precision of its stored features.
    pub fn precision(&self) -> Precision {
        if self.features_in_bf16 {
            Precision::Bf16
        } else {
            Precision::F32
        }
    }

    /// Returns the network without its source and licence, which do not change what it computes.
    pub(crate) fn without_origin(&self) -> Network {
        Network {
            source: None,
            license: None,
            ..self.clone()
        }
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Architecture {
    /// With timm's names for its weights.
    Resnet(Resnet),
    TransformersResnet(Resnet),
    Bert(Bert),
    Encoder(Encoder),
    Decoder(Decoder),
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

/// A ResNet as timm and transformers define it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Resnet {
    /// Number of blocks in each of the four stages.
    pub blocks: [u32; 4],
    /// Channels inside the blocks of each stage.
    pub channels: [u32; 4],
    /// Whether a block has three convolutions, the last of which has four times the channels.
    /// Otherwise it has two.
    pub bottleneck: bool,
    #[serde(flatten)]
    pub preprocessing: ImagePreprocessing,
}

/// How an encoded image becomes the input of a model: it is resized so that its shorter side is
/// `size / crop`, a square of `size` is cut from its centre, and its values, from 0 to 1, are
/// standardised.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ImagePreprocessing {
    pub size: u32,
    pub crop: f64,
    #[serde(default, skip_serializing_if = "is_default")]
    pub resizing: Resizing,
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

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Resizing {
    /// The image keeps its proportions. The margins that are cut off are rounded to the nearest
    /// even number.
    #[default]
    Timm,
    /// The same, but the margins are rounded down.
    Transformers,
    /// Both sides become `size / crop`.
    Stretched,
}

/// The [`Encoder`] that earlier versions know: a BERT with mean pooling and no prompt. This form
/// keeps the keys of its stored features.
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

/// A transformer encoder, for texts or for images.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Encoder {
    pub family: Family,
    pub layers: u32,
    pub heads: u32,
    pub width: u32,
    /// Of the feed-forward layers.
    pub inner_width: u32,
    /// Of the layer normalisation.
    pub epsilon: f64,
    pub dropout: f64,
    pub attention_dropout: f64,
    #[serde(flatten)]
    pub embeddings: Embeddings,
}

/// Networks of one family have the same kind of layers, and the same names for their weights.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Family {
    Bert,
    Distilbert,
    /// Also XLM-RoBERTa, which differs only in its tokenizer.
    Roberta,
    Vit,
    Dinov2,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Embeddings {
    Text(TextEmbeddings),
    Image(ImageEmbeddings),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TextEmbeddings {
    pub vocabulary: u32,
    /// Number of position embeddings.
    pub positions: u32,
    /// 0 if there are no embeddings for them.
    pub token_types: u32,
    /// RoBERTa's token for padding. Its number is also its position, and the positions of other
    /// tokens begin after it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub padding: Option<u32>,
    pub pooling: Pooling,
    /// Is put before each text. The stored tokenizer does that.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub prompt: String,
    /// Whether the stored tokenizer converts texts to lower case first.
    #[serde(default, skip_serializing_if = "is_default")]
    pub lower_case: bool,
}

/// How the outputs for the tokens of a text become its features. The names are those of
/// sentence-transformers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Pooling {
    Mean,
    /// Those for the first token.
    Cls,
    Max,
}

/// An image is divided into square patches, and its features are the outputs for a token that is
/// put before them.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ImageEmbeddings {
    /// The side of a patch, in pixels.
    pub patch: u32,
    /// Number of patches along a side for which there are position embeddings.
    pub grid: u32,
    #[serde(flatten)]
    pub preprocessing: ImagePreprocessing,
}

impl ImagePreprocessing {
    /// For a model that is not pretrained.
    pub fn plain(size: u32) -> ImagePreprocessing {
        ImagePreprocessing {
            size,
            crop: 1.0,
            resizing: Resizing::Timm,
            interpolation: Interpolation::Bicubic,
            mean: [0.0; 3],
            std: [1.0; 3],
        }
    }

    fn is_valid(&self) -> bool {
        (IMAGE_SIZES.0..=IMAGE_SIZES.1).contains(&self.size)
            && (0.25..=1.0).contains(&self.crop)
            && self.std.iter().all(|std| *std > 0.0)
    }
}

impl Architecture {
    pub fn input(&self) -> NetworkInput<'_> {
        match self {
            Architecture::Resnet(resnet) | Architecture::TransformersResnet(resnet) => {
                NetworkInput::Images(&resnet.preprocessing)
            }
            Architecture::Bert(bert) => NetworkInput::Text {
                positions: bert.positions,
                vocabulary: bert.vocabulary,
            },
            Architecture::Decoder(decoder) => NetworkInput::Text {
                positions: decoder.positions,
                vocabulary: decoder.vocabulary,
            },
            Architecture::Encoder(encoder) => match &encoder.embeddings {
                Embeddings::Image(image) => NetworkInput::Images(&image.preprocessing),
                Embeddings::Text(text) => NetworkInput::Text {
                    positions: text.tokens_max(),
                    vocabulary: text.vocabulary,
                },
            },
        }
    }

    /// Number of features that the network computes for an image or a text.
    pub fn features(&self) -> u32 {
        match self {
            Architecture::Resnet(resnet) | Architecture::TransformersResnet(resnet) => {
                resnet.channels[3].saturating_mul(resnet.expansion())
            }
            Architecture::Bert(bert) => bert.width,
            Architecture::Encoder(encoder) => encoder.width,
            Architecture::Decoder(decoder) => decoder.width,
        }
    }

    fn embeddings(&self) -> Option<&Embeddings> {
        match self {
            Architecture::Encoder(encoder) => Some(&encoder.embeddings),
            _ => None,
        }
    }

    /// The prompt that is put before each text, and whether both are converted to lower case.
    pub fn text_preprocessing(&self) -> (&str, bool) {
        match self.embeddings() {
            Some(Embeddings::Text(text)) => (&text.prompt, text.lower_case),
            _ => ("", false),
        }
    }

    /// Why the network cannot read images with this side, if it cannot.
    pub fn refuses_size(&self, size: u32) -> Option<String> {
        match self.embeddings()? {
            Embeddings::Image(ImageEmbeddings { patch, .. }) if size < *patch => Some(format!(
                "is {size}, but the network reads patches of {patch} by {patch} pixels; use at least {patch}"
            )),
            _ => None,
        }
    }

    /// Whether a network can be built with these sizes.
    pub fn has_valid_sizes(&self) -> bool {
        match self {
            Architecture::Resnet(resnet) | Architecture::TransformersResnet(resnet) => {
                within(&resnet.blocks, LAYERS_MAX)
                    && within(&resnet.channels, WIDTH_MAX)
                    && resnet.preprocessing.is_valid()
            }
            Architecture::Bert(bert) => Encoder::from(bert).has_valid_sizes(),
            Architecture::Encoder(encoder) => encoder.has_valid_sizes(),
            Architecture::Decoder(decoder) => decoder.has_valid_sizes(),
        }
    }
}

impl Resnet {
    /// The channels after a block, divided by those inside it.
    pub fn expansion(&self) -> u32 {
        if self.bottleneck { 4 } else { 1 }
    }
}

impl Encoder {
    fn has_valid_sizes(&self) -> bool {
        let has_valid_embeddings = match &self.embeddings {
            Embeddings::Text(text) => {
                within(&[text.positions, text.tokens_max()], WIDTH_MAX)
                    && within(&[text.vocabulary], VOCABULARY_MAX)
                    && text.token_types <= WIDTH_MAX
            }
            Embeddings::Image(image) => {
                within(&[image.patch, image.grid], PATCHES_MAX) && image.preprocessing.is_valid()
            }
        };
        let dropouts = [self.dropout, self.attention_dropout];
        has_valid_embeddings
            && within(&[self.layers], LAYERS_MAX)
            && within(&[self.heads, self.width, self.inner_width], WIDTH_MAX)
            && self.width.is_multiple_of(self.heads)
            && self.epsilon > 0.0
            && dropouts.iter().all(|share| (0.0..1.0).contains(share))
    }
}

impl From<&Bert> for Encoder {
    fn from(bert: &Bert) -> Encoder {
        Encoder {
            family: Family::Bert,
            layers: bert.layers,
            heads: bert.heads,
            width: bert.width,
            inner_width: bert.inner_width,
            epsilon: bert.epsilon,
            dropout: bert.dropout,
            attention_dropout: bert.attention_dropout,
            embeddings: Embeddings::Text(TextEmbeddings {
                vocabulary: bert.vocabulary,
                positions: bert.positions,
                token_types: bert.token_types,
                padding: None,
                pooling: Pooling::Mean,
                prompt: String::new(),
                lower_case: false,
            }),
        }
    }
}

impl TextEmbeddings {
    fn tokens_max(&self) -> u32 {
        let unused = self.padding.map_or(0, |token| token.saturating_add(1));
        self.positions.saturating_sub(unused)
    }
}

fn within(sizes: &[u32], max: u32) -> bool {
    sizes.iter().all(|size| (1..=max).contains(size))
}
