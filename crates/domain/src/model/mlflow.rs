//! What the fleet remembers of a sweep that it sends to an MLflow server.

use serde::{Deserialize, Serialize};

use crate::id::Digest;

/// A sweep with this record must reach the server, even after the sweep has ended. How far each run
/// has come is stored in the run's tags on the server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct MlflowRecord {
    /// The address of the server, without credentials.
    pub server: String,
    /// The id of the sweep's run on the server. It leads to the experiment, which may be renamed.
    pub run: Option<String>,
    /// The page of that run.
    pub page: Option<String>,
    /// The revision of the sweep's results when nothing was left to send.
    pub sent: Option<Digest>,
    /// What the server had refused at that time.
    pub refused: Vec<String>,
}
