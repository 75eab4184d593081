//! `env`: a map of values, or a list of `NAME` and `NAME=value`.

use std::collections::BTreeSet;

use serde_json::{Value as Json, json};

use super::super::problem::{Pos, Sink};
use super::super::tree::{Content, Node};
use super::Program;

/// Environment variables that the worker always sets for a program.
const SET_BY_WORKER: [&str; 4] = [
    "BONFIRE_PARAMS",
    "BONFIRE_METRICS",
    "BONFIRE_STOP",
    "BONFIRE_SAVES",
];

impl Program {
    /// `env` in the form of a file.
    pub(in super::super) fn env_json(&self) -> Json {
        if self.env_names.is_empty() {
            return json!(self.env);
        }
        let values = self
            .env
            .iter()
            .filter(|(name, _)| !self.env_names.contains(name))
            .map(|(name, value)| format!("{name}={value}"));
        self.env_names.iter().cloned().chain(values).collect()
    }

    pub(in super::super) fn set_env(&mut self, written: Json) {
        let Json::Array(items) = written else {
            return super::super::field::set(&mut self.env, written);
        };
        for item in items.iter().filter_map(Json::as_str) {
            match item.split_once('=') {
                Some((name, value)) => _ = self.env.insert(name.to_owned(), value.to_owned()),
                None => self.env_names.push(item.to_owned()),
            }
        }
    }
}

/// Reports environment variables that cannot be set.
pub(super) fn check(root: &Node, sink: &mut Sink) {
    let mut seen = BTreeSet::new();
    for (at, name) in root.find("env").map(names).unwrap_or_default() {
        if name.is_empty() || name.contains(['=', '\0']) {
            let message = format!(
                "{name:?} cannot be the name of an environment variable: it must not be empty or contain = or a NUL character"
            );
            sink.push(at, "env", message);
        } else if SET_BY_WORKER.contains(&name) {
            let message = "is set by bonfire for each trial; remove it";
            sink.push(at, format!("env.{name}"), message);
        } else if !seen.insert(name) {
            sink.push(at, format!("env.{name}"), "is listed twice; remove one");
        }
    }
}

fn names(env: &Node) -> Vec<(Pos, &str)> {
    let Content::List(items) = &env.content else {
        let entries = env.entries().iter();
        return entries.map(|entry| (entry.at, &*entry.key)).collect();
    };
    let names = items
        .iter()
        .filter_map(|item| Some((item.at, item.word()?.split('=').next()?)));
    names.collect()
}
