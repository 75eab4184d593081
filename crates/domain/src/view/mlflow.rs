//! The document that says how much of a sweep an MLflow server has.

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MlflowDocument {
    /// The address of the server, without credentials.
    pub server: String,
    /// The page of the sweep's run on the server, once that run exists.
    pub page: Option<String>,
    /// Whether the sweep has ended or is paused, and all of it has arrived.
    pub complete: bool,
    /// Like `complete`, apart from what the server has refused.
    #[serde(default)]
    pub settled: bool,
    /// Whether the coordinator sends to this server.
    pub sending: bool,
    /// The number of trials of which something is not yet sent. `None` if the coordinator has not
    /// compared the sweep with the server yet.
    pub unsent_trials: Option<u32>,
    /// Why sending does not go on.
    pub problem: Option<String>,
    /// The names and runs that the server has refused.
    pub refused: Vec<String>,
}
