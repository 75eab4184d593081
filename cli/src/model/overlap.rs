//! Notices if a model is evaluated on rows on which it was trained.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Range;
use std::path::Path;

use bonfire_client::dataset::copies::{self, Copies, Equality, MEDIA_BYTES_MAX};
use bonfire_client::dataset::prepared::Parts;
use bonfire_client::{Client, documents};
use bonfire_domain::dataset::{Encoding, Preparation, total_bytes};
use bonfire_domain::spec::{Separate, SplitBy};
use bonfire_engine::{Batch, BatchInput, BatchTarget, feature_ranges};
use bonfire_serving::model::TrainedModel;

/// Larger prepared rows of a table are not downloaded. Then only the same file is recognised.
const BYTES_MAX: u64 = 256 << 20;
/// So many signs of its features tell a text or an image from others.
const SIGNS: usize = 128;
const CONSEQUENCE: &str = "so the metrics are probably better than on new rows";

/// Counts the rows of a file that are also among the training rows.
#[derive(Default)]
pub struct Overlap {
    /// `None` if the training rows are not available.
    copies: Option<(Copies, Equality)>,
    is_same_file: bool,
    /// See [`computed_inputs`].
    computed: Vec<Range<usize>>,
}

impl Overlap {
    pub async fn new(client: Option<&Client>, trained: &TrainedModel, file: &Path) -> Overlap {
        let source = bonfire_data::source_digest(file).ok();
        Overlap {
            // The evaluation does not depend on the training rows, so it continues without them.
            copies: match client {
                Some(client) => training_rows(client, trained).await,
                None => None,
            },
            computed: computed_inputs(&trained.description.preprocessing),
            is_same_file: source
                .is_some_and(|source| trained.description.source_digest.flatten() == Some(source)),
        }
    }

    /// - `media`: the fingerprints of the images or texts of the rows.
    pub fn add(&mut self, batch: &Batch, media: &[u64]) {
        match &mut self.copies {
            Some((copies, Equality::Copy)) => copies.add(media.iter().copied()),
            Some((copies, _)) => copies.add(fingerprints(batch, &self.computed)),
            None => {}
        }
    }

    pub fn note(&self) -> Option<String> {
        if let Some((known, rows)) = self.copies.as_ref().and_then(|(copies, _)| copies.found()) {
            return Some(format!(
                "the model was trained on {known} of these {rows} rows or on equal ones, {CONSEQUENCE}"
            ));
        }
        self.is_same_file
            .then(|| format!("the model was trained on this file, {CONSEQUENCE}"))
    }
}

/// Tables are compared as the model reads them, because their values have many spellings. Images
/// and texts are compared as they are stored, because the prepared rows may only have their
/// features.
async fn training_rows(client: &Client, trained: &TrainedModel) -> Option<(Copies, Equality)> {
    let version = trained.description.dataset_version?;
    let dataset = documents::manifest(&client.fleet, version).await.ok()?;
    let spec = trained.spec().ok()?;
    let equality = Equality::of(&spec, &dataset);
    let training = if equality == Equality::Copy {
        if total_bytes(&dataset.files) > MEDIA_BYTES_MAX {
            return None;
        }
        let (folder, _lock) = client.scratch().ok()?;
        // A model without validation rows was also trained on those of `data.valid`.
        let preparation = Preparation::of(&spec, version)?;
        let valid = match preparation
            .valid
            .filter(|_| preparation.split.by == SplitBy::None)
        {
            Some(valid) => Some(documents::manifest(&client.fleet, valid).await.ok()?),
            None => None,
        };
        let separate = Separate { valid, test: None };
        let found = copies::fingerprints(client, &spec, &dataset, separate.as_ref(), folder.path());
        found.await.ok()?.training
    } else {
        let rows = trained
            .prepared_rows(client, Parts::TrainingAndValidation, BYTES_MAX)
            .await
            .ok()??;
        let mut all = Vec::new();
        let computed = computed_inputs(&trained.description.preprocessing);
        rows.training()
            .for_each(|batch| all.extend(fingerprints(&batch, &computed)));
        all
    };
    Some((Copies::new(training, equality), equality))
}

/// The inputs that pretrained networks compute. Their last digits are not the same each time.
fn computed_inputs(encodings: &[Encoding]) -> Vec<Range<usize>> {
    let ranges = feature_ranges(encodings).unwrap_or_default().into_iter();
    let embedded = ranges
        .zip(encodings)
        .filter(|(_, e)| e.embedded().is_some());
    embedded.map(|(range, _)| range).collect()
}

/// A hash of the features and the label of each row. Of `computed` inputs, only the signs of the
/// first [`SIGNS`] count.
fn fingerprints(batch: &Batch, computed: &[Range<usize>]) -> impl Iterator<Item = u64> {
    (0..batch.rows).map(move |row| {
        let mut hasher = DefaultHasher::new();
        let of_row = |length: usize| row * (length / batch.rows)..(row + 1) * (length / batch.rows);
        match &batch.input {
            BatchInput::Values(all) => {
                for (at, x) in all[of_row(all.len())].iter().enumerate() {
                    match computed.iter().find(|range| range.contains(&at)) {
                        None => x.to_bits().hash(&mut hasher),
                        Some(range) if at < range.start + SIGNS => (*x > 0.0).hash(&mut hasher),
                        Some(_) => {}
                    }
                }
            }
            BatchInput::Tokens(all) => all[of_row(all.len())].hash(&mut hasher),
        }
        match &batch.target {
            BatchTarget::Values(labels) => labels[row].to_bits().hash(&mut hasher),
            BatchTarget::Classes(labels) | BatchTarget::Tokens(labels) => {
                labels[row].hash(&mut hasher)
            }
        }
        hasher.finish()
    })
}
