//! Pretrained models: their settings, and the settings that only they have or do not have.

use serde::{Deserialize, Serialize};

use super::clash::Clash;
use super::language_model::{self, Lora};
use super::{Augment, EngineSpec, ModelInput, ModelSpec, Spec};
use crate::network::{Network, NetworkInput};

/// The default of `optimizer.body_lr`, as a share of `optimizer.lr`.
const BODY_LR_SHARE: f64 = 0.1;

/// A pretrained network, the body, with a new linear layer on top of it, the head. A language model
/// has no such head.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct PretrainedSpec {
    /// As written: a folder, or `name[@revision]` at the hub. After submission `name@revision`.
    pub name: String,
    pub train: TrainedPart,
    /// Before the head.
    pub dropout: f64,
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub lora: Lora,
    /// Set by the command that submits the spec.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub network: Option<Box<Network>>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TrainedPart {
    #[default]
    Head,
    All,
    Lora,
}

impl PretrainedSpec {
    /// The name without a revision, and without the folders above its own, if it is a path.
    pub fn short_name(&self) -> &str {
        let name = self.name.split('@').next().unwrap_or_default();
        let name = name.trim_end_matches('/');
        name.rsplit('/').next().unwrap_or(name)
    }

    /// Whether submitting this model may have given it this name. A sweep keeps its weights, so
    /// newer ones do not matter.
    pub(super) fn may_be_stored_as(&self, stored: &str) -> bool {
        let name = stored.rsplit_once('@').map_or(stored, |(name, _)| name);
        match self.name.rsplit_once('@') {
            // A branch or tag does not show its commit.
            Some((own, revision)) if own == name => {
                !revision.bytes().all(|b| b.is_ascii_hexdigit()) || stored.starts_with(&self.name)
            }
            _ => self.name == name || self.short_name() == name,
        }
    }

    pub(super) fn input(&self) -> ModelInput {
        match self
            .network
            .as_ref()
            .map(|network| network.architecture.input())
        {
            Some(NetworkInput::Images(_)) => ModelInput::Images,
            Some(NetworkInput::Text { .. }) => ModelInput::Text,
            None => ModelInput::ImagesOrText,
        }
    }
}

impl ModelSpec {
    pub fn is_pretrained(&self) -> bool {
        matches!(self, ModelSpec::Pretrained(_))
    }

    /// The network of a pretrained model, once the spec is submitted.
    pub fn network(&self) -> Option<&Network> {
        match self {
            ModelSpec::Pretrained(model) => model.network.as_deref(),
            _ => None,
        }
    }

    /// Whether only the head of a pretrained model is trained, on features that are computed in
    /// advance.
    pub fn is_head(&self) -> bool {
        matches!(self, ModelSpec::Pretrained(model) if model.train == TrainedPart::Head)
    }

    /// Whether each step runs the body of a pretrained model, to train it or its adapters.
    pub fn trains_body(&self) -> bool {
        self.is_pretrained() && !self.is_head()
    }
}

impl Spec {
    /// The learning rate of the body divided by that of the head. `None` if no body is trained.
    pub fn body_lr_share(&self) -> Option<f64> {
        let optimizer = &self.optimizer;
        let share = optimizer
            .body_lr
            .map(|lr| lr / optimizer.lr)
            .unwrap_or(BODY_LR_SHARE);
        (self.model.trains_body() && !self.tunes_language_model()).then_some(share)
    }
}

/// Reports settings that the model does not support, or that would have no effect.
pub(super) fn find_clashes(spec: &Spec, found: &mut Vec<Clash>) {
    language_model::find_clashes(spec, found);
    let mut refuse = |paths: &[&'static str], is_set: bool, message: &str| {
        found.extend(is_set.then(|| Clash::new(paths, message)));
    };
    refuse(
        &["optimizer.body_lr", "model.train", "model.kind"],
        spec.optimizer.body_lr.is_some() && spec.body_lr_share().is_none(),
        "only has an effect on a pretrained model with train: all; remove it",
    );

    let (ModelSpec::Pretrained(model), Some(data)) = (&spec.model, &spec.data) else {
        return;
    };

    refuse(
        &["model.name"],
        model.name.is_empty(),
        "is required: a model of the Hugging Face Hub, such as timm/resnet18.a1_in1k, or a folder",
    );
    refuse(
        &["model.network"],
        (model.network.as_ref()).is_some_and(|network| !network.architecture.has_valid_sizes()),
        "has sizes that no network can have; remove it",
    );

    refuse(
        &["train.engine", "model.kind"],
        spec.train.engine == EngineSpec::Torch,
        "torch does not support pretrained models; use burn",
    );
    refuse(
        &["data.augment", "model.train"],
        data.augment != Augment::default() && spec.model.is_head(),
        "has no effect with model.train: head, for which the features of each image are computed only once; remove it, or use model.train: all",
    );
}
