//! The addresses at which a worker looks for a coordinator: first the configured addresses, then
//! the addresses learnt from the fleet.

use std::fs;
use std::io;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::config::WorkerConfig;

const FILE: &str = "coordinators.json";

pub struct CoordinatorAddresses {
    known: KnownAddresses,
    /// The file that saves `known` for the next start of the worker.
    path: PathBuf,
    /// A file with a coordinator's address. If the file can be read, only that address is tried.
    address_file: Option<PathBuf>,
}

#[derive(Serialize, Deserialize)]
struct KnownAddresses {
    configured: Vec<String>,
    learnt: Vec<String>,
}

impl CoordinatorAddresses {
    pub fn load(config: &WorkerConfig) -> CoordinatorAddresses {
        let path = config.data_dir.join(FILE);
        let stored = fs::read(&path)
            .ok()
            .and_then(|bytes| serde_json::from_slice::<KnownAddresses>(&bytes).ok())
            // Ignore the file if the configured addresses have changed: the worker may now be meant
            // for another fleet.
            .filter(|stored| stored.configured == config.coordinators);

        CoordinatorAddresses {
            known: KnownAddresses {
                configured: config.coordinators.clone(),
                learnt: stored.map(|stored| stored.learnt).unwrap_or_default(),
            },
            path,
            address_file: config.address_file.clone(),
        }
    }

    /// The addresses, in the order in which they are tried.
    pub fn current(&self) -> Vec<String> {
        let file = self.address_file.as_ref();
        match file.and_then(|file| fs::read_to_string(file).ok()) {
            Some(address) => vec![address.trim().to_owned()],
            None => [&self.known.configured[..], &self.known.learnt].concat(),
        }
    }

    /// Saves the list of all coordinators that a leader has sent. A single coordinator sends an
    /// empty list.
    pub fn learn(&mut self, mut coordinators: Vec<String>) {
        if coordinators.is_empty() {
            return;
        }
        coordinators.retain(|address| !self.known.configured.contains(address));
        if coordinators == self.known.learnt {
            return;
        }
        self.known.learnt = coordinators;
        if let Err(error) = self.store() {
            tracing::warn!(%error, path = %self.path.display(), "cannot keep the coordinators' addresses for the next start");
        }
    }

    fn store(&self) -> io::Result<()> {
        let temporary = self.path.with_extension("part");
        fs::write(&temporary, serde_json::to_vec(&self.known)?)?;
        fs::rename(temporary, &self.path)
    }
}
