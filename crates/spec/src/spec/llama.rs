//! `model.kind: llama`: the decoder of the pretrained language models, with random weights.

use serde::{Deserialize, Serialize};

use super::clash::Clash;
use super::{EngineSpec, ModelSpec, Spec, Task};
use crate::dataset::{BlobRef, VOCABULARY};
use crate::network::Decoder;

pub const TOKENIZER: &str = "model.tokenizer";

/// The `tokenizer.json` of `model.tokenizer`, in the fleet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenizerFile {
    pub file: BlobRef,
    /// The number of its tokens.
    pub vocabulary: u32,
}

impl ModelSpec {
    /// The network of a `llama` that reads so many tokens.
    pub fn llama(&self, context: u32) -> Option<Decoder> {
        let ModelSpec::Llama {
            layers,
            heads,
            width,
            tokenizer_file,
            ..
        } = *self
        else {
            return None;
        };
        Some(Decoder {
            layers,
            heads,
            key_heads: heads,
            head_width: width / heads.max(1),
            width,
            // Its three matrices have as many weights as the two of a `transformer`.
            inner_width: (8 * width).div_ceil(3).next_multiple_of(32),
            vocabulary: tokenizer_file.map_or(VOCABULARY, |tokenizer| tokenizer.vocabulary),
            positions: context,
            epsilon: 1e-6,
            theta: 10_000.0,
            stretch: None,
            window: None,
            has_biases: false,
            has_head_norms: false,
            // The embeddings of a tokenizer are most of the weights.
            is_tied: tokenizer_file.is_some(),
        })
    }

    /// `model.tokenizer`, if it is set.
    pub fn tokenizer_name(&self) -> Option<&str> {
        match self {
            ModelSpec::Llama { tokenizer, .. } if !tokenizer.is_empty() => Some(tokenizer),
            _ => None,
        }
    }

    /// Its file, once the spec is submitted.
    pub fn tokenizer(&self) -> Option<TokenizerFile> {
        match self {
            ModelSpec::Llama { tokenizer_file, .. } => *tokenizer_file,
            _ => None,
        }
    }

    /// Has no effect on other kinds.
    pub fn set_tokenizer(&mut self, file: Option<TokenizerFile>) {
        if let ModelSpec::Llama { tokenizer_file, .. } = self {
            *tokenizer_file = file;
        }
    }
}

pub(super) fn find_clashes(spec: &Spec, found: &mut Vec<Clash>) {
    let ModelSpec::Llama { heads, width, .. } = spec.model else {
        return;
    };
    let mut refuse = |paths: &[&'static str], is_set: bool, message: &str| {
        found.extend(is_set.then(|| Clash::new(paths, message)));
    };
    refuse(
        &["model.kind", "task"],
        spec.task != Some(Task::LanguageModel),
        "llama is a language model; use transformer, or task: language_model",
    );
    refuse(
        &["model.heads", "model.width"],
        !width.is_multiple_of(2 * heads),
        &format!(
            "{heads} does not divide model.width {width} into even numbers, which rotary positions need"
        ),
    );
    refuse(
        &["train.engine", "model.kind"],
        spec.train.engine == EngineSpec::Torch,
        "torch does not support llama; use burn",
    );
    refuse(
        &["model.from", TOKENIZER],
        spec.is_warm_start() && spec.model.tokenizer_name().is_some(),
        "is not supported with model.tokenizer; to train on with the same text, use bonfire trial fork",
    );
}
