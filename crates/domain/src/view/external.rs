//! The answers to the clients of external trials.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{parameters_json, time_text};
use crate::cluster::Cluster;
use crate::id::AttemptId;
use crate::leader::Leader;

/// The output of `trial ask SWEEP -o json`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum AskDocument {
    Given {
        trial: String,
        number: u32,
        attempt: u32,
        parameters: BTreeMap<String, serde_json::Value>,
        /// After this time, another client may get the trial. `null` means never.
        deadline: Option<String>,
    },
    /// There is no trial now; `trial` is `null`.
    Nothing {
        trial: (),
        state: String,
        reason: String,
    },
}

/// The output of `trial tell ID -o json`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TellDocument {
    pub trial: String,
    pub attempt: u32,
    /// State of the trial after the report.
    pub state: String,
    /// Whether the report repeats an earlier report, and so changed nothing.
    pub repeated: bool,
    /// Whether the trial has the reported value. False if the trial has another value, or was
    /// stopped earlier.
    pub kept: bool,
    /// Whether the client should continue the trial. False if the trial has ended or waits at a
    /// rung.
    #[serde(rename = "continue")]
    pub proceed: bool,
}

/// The answer to a client that has asked for a trial and got the attempt `id`. `None` if another
/// attempt is current.
pub fn ask_document(cluster: &Cluster, leader: &Leader, id: AttemptId) -> Option<AskDocument> {
    let sweep = cluster.sweep(id.trial.sweep)?;
    let trial = cluster.current(id)?;
    Some(AskDocument::Given {
        trial: sweep.label_of(trial.number),
        number: trial.number,
        attempt: cluster.restore_mark().for_client(id.attempt),
        parameters: parameters_json(&trial.parameters),
        deadline: leader.deadline(sweep, trial).map(time_text),
    })
}
