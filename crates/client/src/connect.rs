//! The connection to a fleet.

use std::fs::File;
use std::path::PathBuf;
use std::pin::Pin;
use std::time::{Duration, Instant};

use bonfire_proto::Token;
use bonfire_proto::client::{self, Cause, ClientError, Fleet};
use tempfile::TempDir;
use tokio_util::sync::CancellationToken;

use crate::api::{self, Api};
use crate::{Error, Reporter, START_MORE, is_unreachable, scratch};

/// Time for several coordinators to elect a leader.
const TAKEOVER_MAX: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(25);
/// Note before a client waits for a coordinator that it has lost.
pub const RECONNECTING: &str = "the coordinator does not answer; trying to reconnect";

/// Where a fleet was found.
#[derive(Clone, Debug)]
pub enum Location {
    Remote {
        addresses: Vec<String>,
        token: Token,
    },
    /// The data directory of its coordinator.
    Directory(PathBuf),
}

/// A fleet, and the user for whom it is called.
pub struct Client {
    pub fleet: Fleet,
    pub location: Location,
    pub reporter: Reporter,
    /// Interrupts imports and uploads. They delete their temporary files, and return an error.
    pub stop: CancellationToken,
}

/// Keeps a client connected, for work that outlasts a coordinator.
pub trait Connection: Send + Sync {
    fn client(&self) -> &Client;

    /// Replaces the client after its coordinator has ended.
    fn renew(&mut self) -> Pin<Box<dyn Future<Output = Result<(), Error>> + Send + '_>>;
}

impl Client {
    /// The fleet as the job of a retraining reaches it: through its worker. `None` if this process
    /// is not part of a trial.
    pub fn of_job(reporter: Reporter, stop: CancellationToken) -> Option<Client> {
        let (address, secret) = api::worker_proxy()?;
        let token = Token::parse(&secret.trim_start_matches('/').repeat(2)).ok()?;
        Some(Client {
            fleet: Fleet::at(&address, &token).ok()?,
            location: Location::Remote {
                addresses: vec![address],
                token,
            },
            reporter,
            stop,
        })
    }

    /// A client of the HTTP API, with its own connections.
    pub fn api(&self) -> Api {
        Api::of(&self.fleet)
    }

    /// Whether the fleet was given by its address, and not by a data directory.
    pub fn is_remote(&self) -> bool {
        matches!(self.location, Location::Remote { .. })
    }

    /// Where results are stored, as text for users.
    pub fn place(&self) -> String {
        match &self.location {
            Location::Remote { addresses, .. } => format!("the fleet at {}", addresses.join(",")),
            Location::Directory(data) => data.display().to_string(),
        }
    }

    /// Creates a folder for temporary files and locks it, see [`scratch::create`]. With a data
    /// directory, the folder is on the same disk.
    pub fn scratch(&self) -> Result<(TempDir, File), Error> {
        scratch::create(&match &self.location {
            Location::Remote { .. } => std::env::temp_dir(),
            Location::Directory(data) => data.join("imports"),
        })
    }
}

/// Connects to a fleet. With several coordinators, waits for a new leader if necessary.
///
/// # Errors
/// It cannot be reached, or refuses the token.
pub async fn connect(addresses: &[String], token: &Token) -> Result<Fleet, Error> {
    let began = Instant::now();
    let patience = match addresses {
        [_] => Duration::ZERO,
        _ => TAKEOVER_MAX,
    };
    loop {
        match client::connect(addresses, token).await {
            Err(error) if is_unreachable(&error) && began.elapsed() < patience => {
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            Ok(fleet) => return Ok(fleet.retry_for(patience)),
            Err(error) if has_too_many_connections(&error) => {
                return Err(Error::unreachable(error.to_string()));
            }
            Err(error) if is_unreachable(&error) && addresses.len() > 1 => {
                return Err(Error::unreachable(error.to_string()).hint(START_MORE));
            }
            Err(error) => return Err(error.into()),
        }
    }
}

/// The text of such an error contains the remedy.
pub fn has_too_many_connections(error: &ClientError) -> bool {
    error.cause() == Some(Cause::TooManyConnections)
}
