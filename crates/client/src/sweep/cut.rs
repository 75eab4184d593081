//! Says how many texts are longer than what a pretrained network reads of them, and how many have
//! words that it does not know.

use std::path::Path;

use bonfire_data::{RowSample, TextCounts, Tokenizer};
use bonfire_domain::dataset::{BlobRef, DatasetManifest};
use bonfire_domain::draft::MULTILINGUAL_NETWORK;
use bonfire_domain::network::{Network, NetworkInput};
use bonfire_domain::spec::Spec;

use crate::dataset::files;
use crate::{Client, Error};

/// Unknown texts get a note if at least one of this many rows has one. Most datasets have a few,
/// such as those of only emojis.
const ROWS_PER_UNKNOWN: u64 = 20;

/// A column of texts that a network reads.
struct Texts<'a> {
    column: &'a str,
    context: u32,
    /// The paths of the settings for the context and for the network.
    setting: String,
    name_setting: String,
    network: &'a Network,
    tokenizer: BlobRef,
}

fn texts_of(spec: &Spec) -> Vec<Texts<'_>> {
    let of_model = || {
        let text = spec.data.as_ref()?.text.as_ref()?;
        // A language model cuts nothing.
        if spec.tunes_language_model() {
            return None;
        }
        let network = spec.model.network()?;
        Some(Texts {
            column: &text.column,
            context: text.context,
            setting: "data.text.context".to_owned(),
            name_setting: "model.name".to_owned(),
            network,
            tokenizer: network.tokenizer?,
        })
    };
    let embedded =
        spec.data
            .iter()
            .flat_map(|data| &data.embed)
            .filter_map(|(column, embedding)| {
                let network = embedding.network.as_deref()?;
                Some(Texts {
                    column,
                    context: embedding.input(column).1?.context,
                    setting: format!("data.embed.{column}.context"),
                    name_setting: format!("data.embed.{column}.name"),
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
    let notes = |texts: &Texts<'_>| texts.notes(tokenizer(texts.tokenizer)?, sample, rows);
    texts_of(spec).iter().filter_map(notes).flatten().collect()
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
        let found = sample.and_then(|sample| texts.notes(&json, &sample, rows));
        notes.extend(found.into_iter().flatten());
    }
    Ok(notes)
}

impl Texts<'_> {
    fn notes(&self, json: &[u8], sample: &RowSample, rows: u64) -> Option<Vec<String>> {
        let Texts {
            column,
            context,
            setting,
            name_setting,
            ..
        } = self;

        let tokenizer = Tokenizer::new(json, *context).ok()?;
        let TextCounts {
            rows: seen,
            cut,
            unknown,
        } = sample.count_texts(column, &tokenizer)?;

        let texts = |count: u64| {
            let count = if seen < rows {
                format!(
                    "about {}",
                    (count as f64 / seen as f64 * rows as f64).round()
                )
            } else {
                count.to_string()
            };
            format!("{count} of {rows} texts in {column:?}")
        };

        let mut notes = Vec::new();
        if unknown > 0 && ROWS_PER_UNKNOWN * unknown >= seen {
            notes.push(format!(
                "{} consist mostly of words that are unknown to the network, so it cannot tell them apart. Use one for their language, or a multilingual one: set {name_setting}: {MULTILINGUAL_NETWORK}",
                texts(unknown)
            ));
        }

        if cut > 0 {
            let advice = match self.network.architecture.input() {
                NetworkInput::Text { positions, .. } if positions > *context => {
                    format!("{setting} can be up to {positions}")
                }
                _ => "the network cannot read more".to_owned(),
            };
            let texts = texts(cut);
            notes.push(format!("{texts} are cut after {context} tokens; {advice}"));
        }

        Some(notes)
    }
}
