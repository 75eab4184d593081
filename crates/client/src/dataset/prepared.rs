//! Downloads the encoded rows on which a trial was trained and validated.

use bonfire_data::Prepared;
use bonfire_domain::Digest;
use bonfire_domain::batch::Batch;
use bonfire_domain::dataset::{
    BLOCK_ROWS, InputShape, OutputShape, Preparation, PreparedManifest, PreparedPart,
};
use bonfire_domain::spec::Spec;

use super::files;
use crate::{Client, Error, documents};

/// Which rows are needed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Parts {
    Validation,
    TrainingAndValidation,
}

pub struct PreparedRows {
    pub output: OutputShape,
    rows: Prepared,
    /// Dropped after `rows`, which maps these files into memory. NFS cannot delete a folder with
    /// files that are in use.
    _files: (std::fs::File, tempfile::TempDir),
}

impl PreparedRows {
    /// `None` if the fleet does not have the rows of this spec and dataset version, or if they have
    /// more than `bytes_max`.
    ///
    /// # Errors
    /// The fleet does not answer, or a file is damaged.
    pub async fn fetch(
        client: &Client,
        spec: &Spec,
        version: Option<&str>,
        parts: Parts,
        bytes_max: u64,
    ) -> Result<Option<PreparedRows>, Error> {
        let version = version.and_then(Digest::parse);
        let Some(preparation) = version.and_then(|version| Preparation::of(spec, version)) else {
            return Ok(None);
        };
        PreparedRows::fetch_for(client, &preparation, parts, bytes_max).await
    }

    /// Like [`PreparedRows::fetch`], also for other folds than the first.
    ///
    /// # Errors
    /// As there.
    pub async fn fetch_for(
        client: &Client,
        preparation: &Preparation,
        parts: Parts,
        bytes_max: u64,
    ) -> Result<Option<PreparedRows>, Error> {
        let Some(text) = client.fleet.fetch_prepared(preparation.key()).await? else {
            return Ok(None);
        };

        let mut manifest: PreparedManifest = documents::read(text.as_bytes())?;
        manifest.test = None;
        if parts == Parts::Validation {
            manifest.train = PreparedPart {
                rows: 0,
                files: Vec::new(),
            };
        }

        // Categories may be stored by their index, but the callers go through all inputs.
        let row_bytes = match manifest.input {
            InputShape::Features(count) => u64::from(manifest.row_bytes).max(4 * u64::from(count)),
            _ => manifest.row_bytes.into(),
        };
        let rows = manifest.train.rows + manifest.valid.rows;
        if rows.saturating_mul(row_bytes) > bytes_max {
            return Ok(None);
        }

        let (folder, lock) = client.scratch()?;
        let path = |digest: &Digest| files::path(folder.path(), digest);
        for file in manifest.files() {
            files::fetch_file(client, file.blob.digest, &path(&file.blob.digest)).await?;
        }

        Ok(Some(PreparedRows {
            rows: Prepared::open(&manifest, &path)?,
            output: manifest.output,
            _files: (lock, folder),
        }))
    }

    /// The validation rows, block by block.
    pub fn validation(&self) -> impl Iterator<Item = Batch> {
        blocks(self.rows.valid_rows()).map(|rows| self.rows.valid_batch(rows))
    }

    /// The training rows, block by block.
    pub fn training(&self) -> impl Iterator<Item = Batch> {
        blocks(self.rows.train_rows()).map(|rows| self.rows.train_rows_batch(rows))
    }
}

fn blocks(rows: u64) -> impl Iterator<Item = std::ops::Range<u64>> {
    (0..rows.div_ceil(BLOCK_ROWS)).map(|block| block * BLOCK_ROWS..(block + 1) * BLOCK_ROWS)
}
