//! Pretrained language models: their adapters, their defaults, and the columns that they read.

use serde::{Deserialize, Serialize};

use super::clash::Clash;
use super::tree::Node;
use super::{ModelSpec, Spec, Task, TrainedPart};
use crate::network::{Architecture, Decoder};

pub const MESSAGES: &str = "messages";
/// The functions that the messages of a row may call.
pub const TOOLS: &str = "tools";
pub const PROMPT: &str = "prompt";
pub const COMPLETION: &str = "completion";
/// A pass over the network has about so many tokens, unless one example has more. This limits its
/// memory, whatever the size of the batch. Changing it changes the last digits of results.
pub const PASS_TOKENS: usize = 1_024;

/// Low-rank adapters for all dense layers but the output layer.
///
/// Source: Hu et al. 2021, <https://arxiv.org/abs/2106.09685>.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Lora {
    pub rank: u32,
    /// The output of an adapter is multiplied by `alpha / rank`.
    pub alpha: f64,
    /// Of the input of an adapter.
    pub dropout: f64,
}

impl Default for Lora {
    fn default() -> Lora {
        Lora {
            rank: 8,
            alpha: 16.0,
            dropout: 0.0,
        }
    }
}

impl Lora {
    pub fn scale(self) -> f64 {
        self.alpha / f64::from(self.rank)
    }
}

impl ModelSpec {
    /// The network of a pretrained language model, once the spec is submitted.
    pub fn decoder(&self) -> Option<&Decoder> {
        match &self.network()?.architecture {
            Architecture::Decoder(decoder) => Some(decoder),
            _ => None,
        }
    }

    /// `None` unless only adapters are trained.
    pub fn lora(&self) -> Option<Lora> {
        match self {
            ModelSpec::Pretrained(model) if model.train == TrainedPart::Lora => Some(model.lora),
            _ => None,
        }
    }
}

impl Spec {
    pub fn tunes_language_model(&self) -> bool {
        self.model.is_pretrained() && self.task == Some(Task::LanguageModel)
    }

    /// Whether all rows are joined into one text, which is split in order.
    pub fn joins_texts(&self) -> bool {
        self.task == Some(Task::LanguageModel) && !self.model.is_pretrained()
    }
}

/// The column with what a language model learns to write, if the spec names none.
pub fn answer_column<'a>(columns: &[&'a str]) -> Option<&'a str> {
    let named = |name| columns.iter().copied().find(|column| *column == name);
    let completion = named(PROMPT).and(named(COMPLETION));
    let only = if columns.len() == 1 {
        columns.first().copied()
    } else {
        None
    };
    named(MESSAGES).or(completion).or(named("text")).or(only)
}

/// The column that belongs to the one with the answers, if a table has it.
pub fn context_column(answers: &str) -> Option<&'static str> {
    match answers {
        MESSAGES => Some(TOOLS),
        COMPLETION => Some(PROMPT),
        _ => None,
    }
}

/// Replaces the defaults that are meant for models with random weights.
pub(super) fn set_defaults(root: &Node, spec: &mut Spec) {
    if !spec.tunes_language_model() {
        return;
    }
    let is_open = |path| root.find(path).is_none();
    let (ModelSpec::Pretrained(model), Some(data)) = (&mut spec.model, &mut spec.data) else {
        return;
    };

    if is_open("model.train") {
        model.train = TrainedPart::Lora;
    }
    if is_open("optimizer.lr") && model.train == TrainedPart::All {
        spec.optimizer.lr = 5e-5;
    }
    if is_open("train.epochs") {
        spec.train.epochs = 3;
    }
    if is_open("data.batch") {
        data.batch = 8;
    }
    if let Some(text) = &mut data.text {
        if is_open("data.text.context") {
            text.context = 2_048;
        }
        // The columns of the dataset decide.
        if is_open("data.text.column") {
            MESSAGES.clone_into(&mut text.column);
        }
    }
}

pub(super) fn find_clashes(spec: &Spec, found: &mut Vec<Clash>) {
    let ModelSpec::Pretrained(model) = &spec.model else {
        return;
    };
    let mut refuse = |paths: &[&'static str], is_set: bool, message: &str| {
        found.extend(is_set.then(|| Clash::new(paths, message)));
    };
    refuse(
        &[
            "model.train",
            "model.lora.rank",
            "model.lora.alpha",
            "model.lora.dropout",
        ],
        model.lora != Lora::default() && model.train != TrainedPart::Lora,
        "must be lora for the settings of adapters to have an effect; remove them, or this",
    );
    if !spec.tunes_language_model() {
        return refuse(
            &["model.train", "task"],
            model.train == TrainedPart::Lora,
            "lora is for task: language_model; use head or all",
        );
    }

    refuse(
        &["model.train", "task"],
        model.train == TrainedPart::Head,
        "a language model has no new last layer; use lora or all",
    );
    refuse(
        &["model.dropout", "task"],
        model.dropout != 0.0,
        "a language model has no new last layer; use model.lora.dropout",
    );
    refuse(
        &["model.from", "task"],
        spec.is_warm_start(),
        "is not supported for pretrained language models; export the model for transformers, and put that folder into model.name",
    );
}
