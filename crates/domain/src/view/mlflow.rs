//! The document that says how much of a sweep an MLflow server has.

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MlflowDocument {
    /// The address of the server, without credentials.
    pub server: String,
    /// The page of the sweep's run on the server, once that run exists.
    pub page: Option<String>,
    /// Whether the sweep has ended or is paused, and nothing is left to send.
    pub complete: bool,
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

impl MlflowDocument {
    /// Whether the fleet has results of the sweep that the server lacks.
    pub fn lacks_results(&self) -> bool {
        !self.complete || !self.refused.is_empty()
    }
}
