//! The objective of a sweep, as documents name it.

use serde::{Deserialize, Serialize};

use crate::classes::with_class;
use crate::spec::TrialValue;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ObjectiveDocument {
    pub metric: String,
    pub goal: String,
    /// The positive class, if the metric refers to that class.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub class: Option<String>,
    /// `search.objective.value`, unless it is `best`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<TrialValue>,
}

impl ObjectiveDocument {
    /// The metric with its class, such as `valid.f1 of "fraud"` or `mean loss`.
    pub fn title(&self) -> String {
        let metric = with_class(&self.metric, self.class.as_deref());
        match self.value.unwrap_or_default() {
            TrialValue::Best => metric,
            TrialValue::Last => format!("last {metric}"),
            TrialValue::Mean => format!("mean {metric}"),
        }
    }
}
