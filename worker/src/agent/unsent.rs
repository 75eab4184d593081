//! Results that a worker could not send before it ended. The next worker in the same data folder
//! sends the results under the old worker's id, leaves, and then joins as a new worker. To the
//! coordinator, it looks as if the old worker has reconnected.
//!
//! The results are saved in a file. That file must account for every event that was already sent.
//! Otherwise the next worker would give the same sequence numbers to other events.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use bonfire_domain::Digest;
use bonfire_domain::model::version::VERSION;
use bonfire_domain::model::worker::WorkerInfo;
use bonfire_domain::session::UnsentEvents;
use bonfire_proto::Token;
use serde::{Deserialize, Serialize};

use super::link::reports::Reports;
use super::supervisor::UnsentAttempt;

/// The version of the file format. After an upgrade, the file is that of the previous release. So a
/// change to a type in [`Unsent`] needs a new number, and a reader for the old one.
const FORMAT: u32 = 1;

#[derive(Serialize, Deserialize)]
pub(super) struct Unsent {
    pub info: WorkerInfo,
    pub events: UnsentEvents,
    pub reports: Reports,
    pub attempts: Vec<UnsentAttempt>,
}

/// The file with the [`Unsent`] of a data folder.
#[derive(Clone)]
pub(super) struct UnsentFile {
    path: PathBuf,
    /// The first bytes of the file; a file with another header is not used. The header depends on
    /// the token, because trials of another fleet have the same ids. It also depends on the folder,
    /// because the file contains absolute paths.
    header: Digest,
}

impl UnsentFile {
    pub fn new(spool: &Path, token: &Token) -> UnsentFile {
        let header = format!("{FORMAT} {} {}", token.expose(), spool.display());
        UnsentFile {
            path: spool.join("unsent"),
            header: Digest::of(header.as_bytes()),
        }
    }

    /// Reads the file. `None` if it is missing or unusable; an unusable file logs a warning.
    pub fn read(&self) -> Option<Unsent> {
        let bytes = fs::read(&self.path).ok()?;
        let mut unsent: Option<Unsent> = bytes
            .strip_prefix(self.header.0.as_slice())
            .and_then(|body| postcard::from_bytes(body).ok());
        if let Some(unsent) = &mut unsent {
            // This process sends the results, and a coordinator might refuse the writer's version.
            VERSION.clone_into(&mut unsent.info.version);
        } else {
            tracing::warn!(
                "an earlier worker in this folder has left results, but it had another token, path or version; \
                 its trials continue from their last stored checkpoints, and the files of its programs are kept"
            );
        }
        unsent
    }

    /// Writes or removes the file, and returns whether it exists afterwards. With `syncs_all`, the
    /// files that it refers to are also made to survive a power loss.
    pub fn replace(&self, unsent: Option<&Unsent>, syncs_all: bool) -> bool {
        match unsent.map(|unsent| self.write(unsent, syncs_all)) {
            Some(Ok(())) => return true,
            Some(Err(error)) => {
                tracing::warn!(%error, "cannot keep the unsent results for the next start of this worker")
            }
            None => {}
        }

        // An error can be ignored: no worker starts in a folder that cannot be changed, so nobody
        // would read the outdated file.
        let _ = fs::remove_file(&self.path);
        false
    }

    fn write(&self, unsent: &Unsent, syncs_all: bool) -> io::Result<()> {
        let mut bytes = self.header.0.to_vec();
        postcard::to_extend(unsent, &mut bytes).map_err(io::Error::other)?;
        let temporary = self.path.with_extension("part");
        fs::write(&temporary, bytes)?;
        if syncs_all {
            nix::unistd::syncfs(File::open(&temporary)?)?;
        } else {
            File::open(&temporary)?.sync_all()?;
        }

        fs::rename(temporary, &self.path)?;
        File::open(self.path.with_file_name("."))?.sync_all()
    }
}
