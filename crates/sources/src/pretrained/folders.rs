//! Tells whether the networks in a spec's folders are still those of an earlier sweep.

use bonfire_client::sweep::spec_file::SpecFile;
use bonfire_client::{Error, Reporter};
use bonfire_domain::network::Network;
use bonfire_domain::spec::llama::TokenizerFile;
use bonfire_domain::spec::{ModelSpec, PretrainedSpec, Spec};

use super::{read, tokenizer};

/// The networks that a spec names as folders, as they are now.
pub struct FolderNetworks {
    networks: Vec<(NetworkKey, Network)>,
    tokenizer: Option<TokenizerFile>,
}

/// The column of `data.embed`, or `None` for the model.
type NetworkKey = Option<String>;

impl FolderNetworks {
    /// A folder that is gone does not count, because the fleet has its network.
    ///
    /// # Errors
    /// A folder has no network that bonfire supports.
    pub async fn read(file: &SpecFile, reporter: Reporter) -> Result<FolderNetworks, Error> {
        let spec = &file.spec;
        let mut networks = Vec::new();
        for (key, mut model) in models(spec) {
            let is_from_source = key.is_none() && spec.is_warm_start();
            if is_from_source || !file.folder().join(&model.name).is_dir() {
                continue;
            }
            let is_language_model = key.is_none() && spec.tunes_language_model();
            let precision = spec.train.precision;
            read(
                &mut model,
                file.folder(),
                precision,
                is_language_model,
                reporter,
            )
            .await?;
            networks.extend(model.network.map(|network| (key, *network)));
        }

        let name = spec.model.tokenizer_name();
        let tokenizer = if name.is_some_and(|name| file.folder().join(name).is_dir()) {
            tokenizer::read(file, reporter)
                .await?
                .map(|(found, _)| found)
        } else {
            None
        };
        Ok(FolderNetworks {
            networks,
            tokenizer,
        })
    }

    /// Whether a sweep has begun with other weights, another tokenizer or another chat template.
    pub fn differ_from(&self, stored: &Spec) -> bool {
        if self.tokenizer.is_some() && self.tokenizer != stored.model.tokenizer() {
            return true;
        }
        let files = |network: &Network| (network.weights, network.tokenizer);
        let mut old = models(stored).filter_map(|(key, model)| Some((key, model.network?)));
        old.any(|(key, old)| {
            self.networks
                .iter()
                .any(|(own, new)| *own == key && files(new) != files(&old))
        })
    }
}

fn models(spec: &Spec) -> impl Iterator<Item = (NetworkKey, PretrainedSpec)> {
    let own = match &spec.model {
        ModelSpec::Pretrained(model) => Some((None, model.clone())),
        _ => None,
    };
    let embedded = spec.data.iter().flat_map(|data| &data.embed);
    let embedded = embedded.map(|(column, one)| (Some(column.clone()), one.as_model()));
    own.into_iter().chain(embedded)
}
