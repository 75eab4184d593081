//! Packs the files of a program, and compares them with an earlier archive.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Seek};
use std::path::{Path, PathBuf};

use bonfire_domain::dataset::BlobRef;
use bonfire_store::program_archive::Packer;

use super::{Files, is_executable, is_not_found};

impl Files {
    /// Digest and size of the archive.
    pub fn blob(&self) -> io::Result<BlobRef> {
        if let Some(blob) = self.contents.blob.get() {
            return Ok(*blob);
        }
        let mut archive = tempfile::tempfile()?;
        self.pack(archive.try_clone()?)?;
        archive.rewind()?;
        let blob = bonfire_store::blob_of(archive)?;
        Ok(*self.contents.blob.get_or_init(|| blob))
    }

    /// The files that differ from an archive that [`Files::pack`] has written, each with a text
    /// such as `has changed`. New files at the top are only listed if `has_new_at_top`.
    pub fn differences(
        &self,
        archive: &[u8],
        has_new_at_top: bool,
    ) -> io::Result<Vec<(PathBuf, &'static str)>> {
        let mut archive = tar::Archive::new(zstd::Decoder::new(archive)?);
        let mut new: BTreeSet<&PathBuf> = self.all.keys().collect();
        let mut folders = BTreeSet::new();
        let mut differences = Vec::new();
        for entry in archive.entries()? {
            let mut entry = entry?;
            let path = entry.path()?.into_owned();
            folders.extend(
                path.parent()
                    .filter(|folder| !folder.is_empty())
                    .map(Path::to_owned),
            );
            let Some((source, _)) = self.all.get(&path) else {
                differences.push((path, "is gone"));
                continue;
            };
            new.remove(&path);
            let was_executable = entry.header().mode()? & 0o111 != 0;
            let mut content = Vec::new();
            io::copy(&mut entry, &mut content)?;
            if was_executable != is_executable(source)? || content != fs::read(source)? {
                differences.push((path, "has changed"));
            }
        }

        new.retain(|path| {
            has_new_at_top || path.ancestors().any(|folder| folders.contains(folder))
        });
        differences.extend(new.into_iter().map(|path| (path.clone(), "is new")));
        Ok(differences)
    }

    /// Writes a compressed archive, which only depends on names, contents and permissions.
    /// Returns the files that the archive lacks, because they were deleted after the listing.
    ///
    /// # Errors
    /// A file cannot be read, or a file that the spec names itself was deleted.
    pub fn pack(&self, into: File) -> io::Result<Vec<PathBuf>> {
        let mut deleted = Vec::new();
        let mut packer = Packer::new(into)?;
        for (path, (source, _)) in &self.all {
            let is_named = self.listed.contains(path) || self.product.as_ref() == Some(path);
            let read = fs::read(source).and_then(|content| Ok((content, is_executable(source)?)));
            let (content, is_executable) = match read {
                Ok(read) => read,
                Err(error) if is_not_found(&error) && !is_named => {
                    deleted.push(path.clone());
                    continue;
                }
                Err(error) => {
                    let text = format!("{}: {error}", source.display());
                    return Err(io::Error::new(error.kind(), text));
                }
            };

            packer.add(
                path,
                content.as_slice(),
                content.len() as u64,
                is_executable,
            )?;
        }
        packer.finish()?;
        Ok(deleted)
    }
}
