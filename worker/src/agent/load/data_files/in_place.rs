//! Copies an in-place dataset into the folder of a program that does not stream. An in-place
//! dataset was never uploaded: its files stay at their source. The program gets copies, so it
//! cannot change the originals.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use bonfire_data::files::Unpacker;
use bonfire_domain::messages::order::Activity;
use bonfire_domain::model::fault::AttemptEnd;
use tokio::task::JoinSet;

use super::folder::FolderGuard;
use super::seal;
use crate::agent::blobs::fetcher::FetchError;
use crate::agent::blobs::in_place::InPlaceFile;
use crate::agent::load::{Loader, from_data_error};
use crate::agent::proxy::files::Source;

const RANGE_BYTES: u64 = 4 << 20;
const RANGES_AT_ONCE: usize = 32;

impl Loader {
    pub(super) async fn copy_from_place(
        &self,
        Source {
            folder,
            index,
            place,
        }: Source,
        entry: &Path,
        guard: &FolderGuard,
    ) -> Result<(), AttemptEnd> {
        let Some(place) = place else { return Ok(()) };
        let folder = seal::files_in(entry).join(folder);
        let index = self
            .run_locked(guard, &folder, |_, folder| {
                fs::create_dir_all(folder)?;
                // This call creates the subfolders and the empty files.
                Unpacker::new(&index, folder).map_err(io::Error::other)?;
                Ok(index)
            })
            .await?;

        let stage = Arc::new(self.progress.begin(
            Activity::DownloadingData,
            index.files().map(|file| file.bytes).sum(),
        ));

        let mut ranges = Vec::new();
        for (number, file) in index.files().enumerate() {
            for nth in 0..file.bytes.div_ceil(RANGE_BYTES) {
                let start = nth * RANGE_BYTES;
                ranges.push((number, start..file.bytes.min(start + RANGE_BYTES)));
            }
        }

        let mut ranges = ranges.into_iter();
        let mut running = JoinSet::new();
        loop {
            for (number, range) in ranges.by_ref().take(RANGES_AT_ONCE - running.len()) {
                let path = index.file(number).path.to_owned();
                let pack = index.spans(number, range.clone())[0].pack;
                let file = InPlaceFile {
                    place: Arc::clone(&place),
                    path,
                    pack,
                };
                let fetcher = self.fetcher.clone();
                running.spawn(async move {
                    Ok((range.start, file.read(&fetcher, range).await?, file.path))
                });
            }

            let Some(read) = running.join_next().await else {
                return Ok(());
            };

            let (offset, bytes, path) = read
                .unwrap_or(Err(FetchError::ShuttingDown))
                .map_err(from_data_error)?;
            stage.counter()(bytes.len() as u64);
            self.run_locked(guard, &folder.join(path), move |_, path| {
                File::options()
                    .write(true)
                    .create(true)
                    .truncate(false)
                    .open(path)?
                    .write_all_at(&bytes, offset)
            })
            .await?;
        }
    }
}
