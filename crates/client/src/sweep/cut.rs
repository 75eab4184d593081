//! Says how many texts are longer than what a pretrained network reads of them.

use std::path::Path;

use bonfire_data::{RowSample, Tokenizer};
use bonfire_domain::dataset::{BlobRef, DatasetManifest};
use bonfire_domain::network::{Network, NetworkInput};
use bonfire_domain::spec::Spec;

use crate::dataset::files;
use crate::{Client, Error};

/// A column of texts that a network reads.
struct Texts<'a> {
    column: &'a str,
    context: u32,
    /// The path of the setting for the context.
    setting: String,
    network: &'a Network,
    tokenizer: BlobRef,
}

fn texts_of(spec: &Spec) -> Vec<Texts<'_>> {
    let of_model = || {
        let (text, network) = (spec.data.as_ref()?.text.as_ref()?, spec.model.network()?);
        Some(Texts {
            column: &text.column,
            context: text.context,
            setting: "data.text.context".to_owned(),
            network,
            tokenizer: network.tokenizer?,
        })
    };
    let embedded = spec.data.iter().flat_map(|data| &data.embed);
    let embedded = embedded.filter_map(|(column, embedding)| {
        let network = embedding.network.as_deref()?;
        Some(Texts {
            column,
            context: embedding.input(column).1?.context,
            setting: format!("data.embed.{column}.context"),
            network,
            tokenizer: network.tokenizer?,
        })
    });
    of_model().into_iter().chain(embedded).collect()
}

/// The notes for some of the `rows` rows of a file.
///
/// - `tokenizer`: the content of a tokenizer of the spec.
pub fn of_sample<'a>(
    spec: &Spec,
    tokenizer: impl Fn(BlobRef) -> Option<&'a [u8]>,
    sample: &RowSample,
    rows: u64,
) -> Vec<String> {
    let note = |texts: &Texts<'_>| texts.note(tokenizer(texts.tokenizer)?, sample, rows);
    texts_of(spec).iter().filter_map(note).collect()
}

/// The notes for some files of a dataset with `rows` rows, which are in `folder`.
///
/// # Errors
/// A file cannot be read.
pub async fn of_dataset(
    client: &Client,
    spec: &Spec,
    part: &DatasetManifest,
    rows: u64,
    folder: &Path,
) -> Result<Vec<String>, Error> {
    let mut notes = Vec::new();
    for texts in texts_of(spec) {
        let BlobRef { digest, bytes } = texts.tokenizer;
        let json = client.fleet.blobs().get(digest, bytes).await?;
        let sample =
            RowSample::read_texts(part, texts.column, &|digest| files::path(folder, digest))?;
        notes.extend(sample.and_then(|sample| texts.note(&json, &sample, rows)));
    }
    Ok(notes)
}

impl Texts<'_> {
    fn note(&self, json: &[u8], sample: &RowSample, rows: u64) -> Option<String> {
        let Texts {
            column,
            context,
            setting,
            ..
        } = self;
        let tokenizer = Tokenizer::new(json, *context).ok()?;
        let (cut, seen) = sample
            .count_cut(column, &tokenizer)
            .filter(|(cut, _)| *cut > 0)?;
        let count = match seen < rows {
            true => format!("about {}", (cut as f64 / seen as f64 * rows as f64).round()),
            false => cut.to_string(),
        };
        let advice = match self.network.architecture.input() {
            NetworkInput::Text { positions, .. } if positions > *context => {
                format!("{setting} can be up to {positions}")
            }
            _ => "the network cannot read more".to_owned(),
        };
        Some(format!(
            "{count} of {rows} texts in {column:?} are cut after {context} tokens; {advice}"
        ))
    }
}
