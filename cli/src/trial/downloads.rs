//! Writes artifacts to files. Small ones are fetched many at a time.

use std::fs::{self, Permissions};
use std::path::{Path, PathBuf};

use bonfire_client::api::Api;
use bonfire_client::{Error, cannot_write};
use bonfire_domain::Digest;
use bonfire_domain::cluster::check_artifact_name;
use bonfire_domain::dataset::BlobRef;
use bonfire_domain::view::ArtifactDocument;
use bonfire_proto::bodies::Bundle;
use bonfire_store::AtomicFile;
use http::Method;

use crate::connect::Link;

/// A larger file has a request of its own, which can be resumed.
const SMALL_BYTES_MAX: u64 = 256 << 10;

/// An artifact, and the file that gets its content.
pub(super) struct Download {
    name: String,
    blob: BlobRef,
    file: PathBuf,
}

impl Download {
    pub fn to_file(artifact: &ArtifactDocument, file: PathBuf) -> Result<Download, Error> {
        let digest = Digest::parse(&artifact.digest)
            .ok_or_else(|| Error::failed(format!("{} is not a digest", artifact.digest)))?;
        Ok(Download {
            name: artifact.name.clone(),
            blob: BlobRef {
                digest,
                bytes: artifact.bytes,
            },
            file,
        })
    }

    /// Creates the folders on the way to `path` within `to`.
    pub fn below(artifact: &ArtifactDocument, to: &Path, path: &str) -> Result<Download, Error> {
        check_artifact_name(path)
            .map_err(|problem| Error::failed(format!("{path:?} cannot be written: {problem}")))?;
        let path = to.join(path);
        let folder = path.parent().unwrap_or(to);
        fs::create_dir_all(folder).map_err(cannot_write(folder))?;
        Download::to_file(artifact, path)
    }

    /// - `content`: what a bundle has for the file. If that is wrong, the file's own request finds
    ///   out why.
    async fn write(&self, link: &Link, content: Option<&[u8]>) -> Result<(), Error> {
        let failed = cannot_write(&self.file);
        let digest = self.blob.digest;
        let (target, permissions) = AtomicFile::target(&self.file).map_err(&failed)?;
        // An incomplete download has the extension `part`. Without a name of its own, it could
        // replace another file of the user. The name also depends on the target, since several
        // commands may fetch the same content into one folder.
        let name = target.file_name().unwrap_or_default().as_encoded_bytes();
        let name = Digest::of(&[&digest.0, name].concat());
        let download = target.with_file_name(format!(".{}.download", name.hex()));

        if let Some(content) = content.filter(|content| Digest::of(content) == digest) {
            let written = fs::write(&download, content);
            let written = written.inspect_err(|_| drop(fs::remove_file(&download)));
            written.map_err(&failed)?;
        } else {
            let written = link.fleet.blobs().get_file(digest, &download).await;
            written.map_err(|e| Error::from(e).context(&self.name))?;
        }
        replace(&target, &download, permissions).map_err(&failed)
    }
}

fn replace(target: &Path, new: &Path, permissions: Option<Permissions>) -> std::io::Result<()> {
    if let Some(permissions) = permissions {
        fs::set_permissions(new, permissions)?;
    }
    fs::rename(new, target)
}

pub(super) async fn write_all(link: &Link, downloads: &[Download]) -> Result<(), Error> {
    let total: u64 = downloads.iter().map(|one| one.blob.bytes).sum();
    let mut transfer = link.reporter.transfer("fetching outputs", "bytes");
    let mut done = 0;
    let mut rest = downloads;
    while !rest.is_empty() {
        let bundle = first_bundle(rest);
        let content = if bundle.files.len() > 1 {
            let body = serde_json::to_vec(&bundle).unwrap_or_default();
            let api = Api::of(&link.fleet);
            api.send(Method::POST, "/v1/blobs/bundle", body).await?
        } else {
            Default::default()
        };

        let mut content = &content[..];
        let (next, later) = rest.split_at(bundle.files.len().max(1));
        for download in next {
            let own = content.split_off(..download.blob.bytes as usize);
            download.write(link, own).await?;
            done += download.blob.bytes;
            transfer.update(done, Some(total));
        }
        rest = later;
    }
    Ok(())
}

/// The small files with which a list begins, as far as a bundle has room for them.
fn first_bundle(downloads: &[Download]) -> Bundle {
    let mut bytes = 0;
    let fits = |blob: &BlobRef| {
        bytes += blob.bytes;
        blob.bytes <= SMALL_BYTES_MAX && bytes <= Bundle::BYTES_MAX
    };
    let blobs = downloads.iter().map(|download| download.blob);
    Bundle {
        files: blobs.take(Bundle::FILES_MAX).take_while(fits).collect(),
    }
}
