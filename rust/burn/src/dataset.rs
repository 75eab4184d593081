//! The files of `data.files` as a dataset of burn.

use std::path::Path;

use bonfire_trial::{Error, Files, Result};
use burn::data::dataset::{Dataset, DatasetError};

/// An item, or the reason why a file cannot be decoded.
type DecodeResult<I> = std::result::Result<I, Box<dyn std::error::Error>>;
/// Makes an item from the path and the content of a file.
type DecodeFn<I> = dyn Fn(&str, Vec<u8>) -> DecodeResult<I> + Send + Sync;

/// A dataset with one item for each file. With `data.stream`, each worker downloads only about its
/// share in an epoch, provided that [`DataLoaderBuilder`](crate::DataLoaderBuilder) shuffles, and
/// gets this dataset itself instead of a wrapper around it.
///
/// ```no_run
/// use burn::data::dataset::Dataset;
///
/// let texts = bonfire_burn::FileDataset::open("reviews", "train", |_, bytes| Ok(String::from_utf8(bytes)?))?;
/// println!("{}", texts.get(0)?);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct FileDataset<I> {
    pub(crate) files: Files,
    decode: Box<DecodeFn<I>>,
}

impl<I> FileDataset<I> {
    /// Lists the files as [`Files::open`] does. `decode` makes an item from the path and the
    /// content of a file.
    ///
    /// ```no_run
    /// let photos = bonfire_burn::FileDataset::open("photos", "train", |path, jpeg| Ok((jpeg, path.starts_with("train/cat/"))))?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn open(
        local: impl AsRef<Path>,
        subfolder: &str,
        decode: impl Fn(&str, Vec<u8>) -> DecodeResult<I> + Send + Sync + 'static,
    ) -> Result<FileDataset<I>> {
        Ok(FileDataset {
            files: Files::open(local, subfolder)?,
            decode: Box::new(decode),
        })
    }
}

impl<I> Dataset<I> for FileDataset<I> {
    fn len(&self) -> usize {
        self.files.count()
    }

    fn get(&self, row: usize) -> std::result::Result<I, DatasetError> {
        self.get_many(vec![row])
            .map(|mut items| items.swap_remove(0))
    }

    fn get_many(&self, rows: Vec<usize>) -> std::result::Result<Vec<I>, DatasetError> {
        let contents = self.files.read(&rows).map_err(DatasetError::new)?;
        let paths = rows.iter().map(|row| self.files.path(*row));
        let items = paths.zip(contents).map(|(path, content)| {
            (self.decode)(path, content)
                .map_err(|e| DatasetError::new(Error::new(format!("{path}: {e}"))))
        });
        items.collect()
    }
}
