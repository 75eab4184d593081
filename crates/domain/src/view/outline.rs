//! Reads single settings from the spec in a trial's document. This also works if the whole spec
//! cannot be parsed, for example because a later version wrote it.

use serde::Deserialize;
use serde_json::Value;

use super::TrialDocument;
use crate::network::Network;
use crate::spec::llama::TokenizerFile;

/// What the command line needs to know about the spec of a trial.
#[derive(Debug, Default, PartialEq)]
pub struct SpecOutline<'a> {
    pub name: Option<&'a str>,
    /// Whether the trial runs a user's program.
    pub is_program: bool,
    pub label: Option<&'a str>,
    pub positive: Option<&'a str>,
    /// Whether no rows are kept for validation.
    pub trains_on_all_rows: bool,
    /// The pretrained network, if there is one.
    pub network: Option<Network>,
    /// That of a `llama`, if it has one.
    pub tokenizer: Option<TokenizerFile>,
    /// Whether the spec has `data.embed`.
    pub embeds_columns: bool,
    pub time_limit: Option<&'a str>,
}

impl SpecOutline<'_> {
    /// Whether a model needs published files besides its checkpoint.
    pub fn needs_published_files(&self) -> bool {
        self.network.is_some() || self.tokenizer.is_some() || self.embeds_columns
    }
}

impl TrialDocument {
    pub fn outline(&self) -> SpecOutline<'_> {
        outline(&self.spec)
    }
}

fn outline(spec: &Value) -> SpecOutline<'_> {
    SpecOutline {
        name: spec["name"].as_str(),
        is_program: spec.get("command").is_some(),
        label: spec["data"]["label"].as_str(),
        positive: spec["data"]["positive"].as_str(),
        trains_on_all_rows: spec["data"]["split"]["by"] == "none",
        network: Network::deserialize(&spec["model"]["network"]).ok(),
        tokenizer: TokenizerFile::deserialize(&spec["model"]["tokenizer_file"]).ok(),
        embeds_columns: spec["data"]["embed"].is_object(),
        time_limit: spec["limits"]["time"]
            .as_str()
            .filter(|time| *time != "none"),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::spec::check;

    #[test]
    fn the_outline_has_the_settings_of_the_spec() {
        let text = "{ kind: sweep, version: 1, name: a, task: classification, model: { kind: mlp }, \
                    data: { dataset: rows, label: sick, positive: often } }";
        let mut spec = check(text.as_bytes(), &[]).unwrap();
        let mut expected = SpecOutline {
            name: Some("a"),
            label: Some("sick"),
            positive: Some("often"),
            ..SpecOutline::default()
        };
        assert_eq!(outline(&spec.resolved()), expected);
        spec.remove_split();
        expected.trains_on_all_rows = true;
        assert_eq!(outline(&spec.resolved()), expected);

        let program = check(b"{ kind: sweep, version: 1, name: a, command: [a] }", &[]).unwrap();
        assert!(outline(&program.resolved()).is_program);
    }
}
