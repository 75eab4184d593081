//! `data.embed`: texts and images in a table, whose features a pretrained network computes.

use serde::{Deserialize, Serialize};

use super::clash::Clash;
use super::{DataSpec, ImageColumn, ModelInput, PretrainedSpec, Spec, Task, TextColumn};
use crate::network::{Network, NetworkInput};

/// The default of `context`, unless the network reads fewer tokens.
const CONTEXT: u32 = 128;

/// How a column becomes features.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Embedding {
    /// Like [`PretrainedSpec::name`].
    pub name: String,
    /// For texts: the number of tokens that are read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub context: Option<u32>,
    /// For images: the side of the square to which they are resized.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size: Option<u32>,
    /// Set by the command that submits the spec.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub network: Option<Box<Network>>,
}

impl Embedding {
    /// A head on the same network, which reads the same features.
    pub fn as_model(&self) -> PretrainedSpec {
        PretrainedSpec {
            name: self.name.clone(),
            network: self.network.clone(),
            ..PretrainedSpec::default()
        }
    }

    /// `data.image` and `data.text` for that model. Neither, as long as the network is unknown.
    pub fn input(&self, column: &str) -> (Option<ImageColumn>, Option<TextColumn>) {
        let column = column.to_owned();
        let network = self.network.as_ref();
        match network.map(|network| network.architecture.input()) {
            Some(NetworkInput::Images(_)) => {
                let shape = [0; 3];
                let size = self.size;
                let image = ImageColumn {
                    column,
                    shape,
                    size,
                };
                (Some(image), None)
            }
            Some(NetworkInput::Text { positions, .. }) => {
                let context = self.context.unwrap_or(CONTEXT.min(positions));
                (None, Some(TextColumn { column, context }))
            }
            None => (None, None),
        }
    }

    /// The number of inputs that the column becomes. The last one says whether the cell is empty.
    pub fn width(&self) -> u64 {
        let network = self.network.as_ref();
        1 + network.map_or(0, |network| u64::from(network.architecture.features()))
    }

    /// Without the origin of the network, which does not change the features.
    pub(crate) fn without_origin(&self) -> Embedding {
        let network = self.network.as_deref().map(Network::without_origin);
        Embedding {
            name: String::new(),
            network: network.map(Box::new),
            ..*self
        }
    }
}

impl DataSpec {
    /// The networks of `embed`, once the spec is submitted.
    pub fn networks(&self) -> impl Iterator<Item = &Network> {
        self.embed.values().filter_map(|one| one.network.as_deref())
    }

    /// Takes the networks of a sweep that this spec may have started.
    pub(super) fn take_networks_of(&mut self, stored: &DataSpec) {
        for (column, new) in &mut self.embed {
            if let Some(old) = stored.embed.get(column)
                && new.as_model().may_be_stored_as(&old.name)
            {
                new.name.clone_from(&old.name);
                new.network.clone_from(&old.network);
            }
        }
    }
}

impl Spec {
    /// Whether it has `data.embed`.
    pub fn embeds_columns(&self) -> bool {
        self.data.iter().any(|data| !data.embed.is_empty())
    }
}

/// Reports settings that contradict `data.embed`.
pub(super) fn find_clashes(spec: &Spec, found: &mut Vec<Clash>) {
    const PATH: &str = "data.embed";
    let Some(data) = spec.data.as_ref().filter(|_| spec.embeds_columns()) else {
        return;
    };
    let reads_tables = matches!(spec.model.input(), ModelInput::Numbers | ModelInput::Any);
    if !reads_tables || spec.task == Some(Task::LanguageModel) {
        let message = "is for models that predict a label from a table: linear, mlp and trees; use one of them, or remove it";
        found.push(Clash::new(&[PATH, "model.kind"], message));
    } else if data.image.is_some() || data.text.is_some() {
        let message = "is for a table, but with data.image or data.text a model reads only that column; name that column here instead";
        found.push(Clash::new(&[PATH, "data.image", "data.text"], message));
    }
    for (column, embedding) in &data.embed {
        let network = embedding.network.as_ref();
        let problem = if data.label.as_ref() == Some(column) {
            "is the label"
        } else if data.drop.contains(column) {
            "is also in data.drop"
        } else if network.is_some_and(|network| !network.architecture.has_valid_sizes()) {
            "has a network with sizes that none can have; remove its key network"
        } else {
            continue;
        };
        found.push(Clash::new(&[PATH], format!("{column:?} {problem}")));
    }
}
