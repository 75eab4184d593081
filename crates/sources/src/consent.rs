//! Decides whether a stored source may be read with the files, programs and passwords of this user.
//!
//! Any user of a fleet can change a stored source. So it is read only if this user has named it, or
//! has seen and accepted it. Feature views need no consent: they read only datasets of the fleet.

mod record;

use std::collections::BTreeMap;
use std::path::PathBuf;

use bonfire_client::{Client, Error, api, text};
use bonfire_domain::Digest;
use bonfire_proto::bodies::SourceConsent;
use serde_json::{Value, json};

use self::record::Record;
use crate::DatasetSource;

/// What a user has asked of an update.
pub struct Update<'a> {
    pub name: &'a str,
    /// The digest of the source that the user accepts.
    pub accept: Option<&'a str>,
    /// Whether the user accepts the command that the last refusal has shown.
    pub run_command: bool,
    /// Whether all rows are read, not only new ones.
    pub all: bool,
}

/// Whether a stored source may be read.
pub enum Consent {
    Given(Box<DatasetSource>),
    Missing {
        /// The source, a line for each setting. The user must see all of it, also what looks like a
        /// password.
        settings: String,
        remark: Option<String>,
        refusal: Error,
    },
}

/// The settings of a source that decide what is read or sent. Users see and accept all of them
/// together.
#[derive(PartialEq)]
struct ConsentSettings(BTreeMap<String, Value>);

impl ConsentSettings {
    /// Only leaves out what is known to be harmless, so that new settings count. Types do count:
    /// images are read from the files that a column names.
    fn of(source: &DatasetSource) -> Result<ConsentSettings, Error> {
        let folder = || PathBuf::from(&*source.working_folder().to_string_lossy());
        let read = DatasetSource {
            folder: (!source.remote.command.is_empty()).then(folder),
            key: Vec::new(),
            checks: Vec::new(),
            quarantine_max: None,
            unreadable_max: None,
            evolve: None,
            states: Vec::new(),
            ..source.clone()
        };
        let settings = serde_json::to_value(read).and_then(serde_json::from_value);
        let mut settings = ConsentSettings(settings.map_err(|e| Error::failed(e.to_string()))?);
        settings.0.retain(|_, value| *value != json!({}));
        Ok(settings)
    }

    /// Scheduled jobs contain it, so it must be the same in later versions.
    fn digest(&self) -> String {
        Digest::of(json!(self.0).to_string().as_bytes()).hex()
    }

    /// A line for each setting, with escapes for all characters that are invisible or change the
    /// direction of the text.
    fn lines(&self) -> String {
        let visible = |character: char| match character {
            ' '..='~' => character.to_string(),
            other => other.escape_debug().to_string(),
        };
        let lines = self.0.iter().map(|(key, value)| {
            let value: String = value.to_string().chars().map(visible).collect();
            format!("\n  {key}: {value}")
        });
        lines.collect()
    }
}

/// What is known about a stored source and this user.
#[derive(Default)]
struct Known {
    digest: String,
    has_command: bool,
    /// The digest of the source that the user has last named or accepted for this dataset.
    used: Option<String>,
    /// The digest of the source that the last refusal has shown since then.
    shown: Option<String>,
    /// Whether the source has not changed since the upgrade from a version without consent.
    is_unchanged: bool,
    /// Whether the user has run its command with such a version.
    has_run_command: bool,
}

impl Known {
    fn is_accepted(&self, accept: Option<&str>, run_command: bool) -> bool {
        if let Some(digest) = accept {
            return digest == self.digest;
        }
        let is_this = |digest: &String| *digest == self.digest;
        let is_inherited = self.is_unchanged && self.used.is_none();
        if self.used.as_ref().is_some_and(is_this) {
            return true;
        }
        if !self.has_command {
            return is_inherited;
        }
        (is_inherited && self.has_run_command)
            || (run_command && self.shown.as_ref().map_or(is_inherited, is_this))
    }
}

/// Decides whether the user has named or accepted a stored source.
///
/// # Errors
/// It cannot be read; the fleet does not answer.
pub async fn check(client: &Client, update: &Update<'_>, stored: Value) -> Result<Consent, Error> {
    let name = update.name;
    let source: DatasetSource = serde_json::from_value(stored).map_err(|error| {
        let error = text::visible(&error.to_string());
        Error::failed(format!("the source of {name} cannot be read: {error}"))
    })?;
    let settings = ConsentSettings::of(&source)?;
    let (record, unchanged) = ask_fleet(client, name).await?;

    let known = Known {
        digest: settings.digest(),
        has_command: !source.remote.command.is_empty(),
        used: record.used(),
        shown: record.shown(),
        is_unchanged: unchanged
            .is_some_and(|old| ConsentSettings::of(&old).is_ok_and(|s| s == settings)),
        has_run_command: record::has_run_command(name, &source),
    };

    if known.is_accepted(update.accept, update.run_command) {
        record.set_used(&known.digest);
        return Ok(Consent::Given(Box::new(source)));
    }

    // With a flag, this may be a scheduled job, whose next run must not count as an answer.
    if known.has_command && !update.run_command && update.accept.is_none() {
        record.set_shown(&known.digest);
    }

    let folder = source.folder.as_deref();
    let missing = folder.filter(|folder| known.has_command && !folder.is_dir());
    let remark = missing.map(|folder| {
        let folder = text::visible(&folder.to_string_lossy());
        format!("its folder {folder} does not exist, so the command would run in the current one")
    });
    Ok(Consent::Missing {
        settings: settings.lines(),
        remark,
        refusal: refusal(update, &known),
    })
}

fn refusal(update: &Update<'_>, known: &Known) -> Error {
    let problem = match (&update.accept, &known.used) {
        (Some(_), _) => "this source has another digest than the one in --accept",
        (None, Some(_)) => "this is not the source that you have last used for this dataset",
        (None, None) => "you have not named or accepted this source on this machine",
    };
    let risk = if known.has_command {
        "its command would run as you"
    } else {
        "it would be read with your files and passwords"
    };
    let all = if update.all { " --all" } else { "" };
    Error::invalid(format!("{problem}, and {risk}")).hint_command(format!(
        "if you trust it: bonfire dataset update {}{all} --accept {}",
        text::quoted(update.name),
        known.digest
    ))
}

/// Lets later updates read a source that the user has named, but no earlier one of this dataset.
///
/// - `source`: as it is stored, without its password.
///
/// # Errors
/// The fleet does not answer.
pub async fn remember(client: &Client, name: &str, source: &DatasetSource) -> Result<(), Error> {
    let (record, _) = ask_fleet(client, name).await?;
    record.set_used(&ConsentSettings::of(source)?.digest());
    Ok(())
}

/// The user's record for a dataset of this fleet, and its source if that has not changed since the
/// upgrade.
async fn ask_fleet(client: &Client, name: &str) -> Result<(Record, Option<DatasetSource>), Error> {
    let path = format!("/v1/sources/{}/consent", api::escape(name));
    let SourceConsent { fleet, unchanged } = client.api().get(&path).await?;
    let unchanged = unchanged.and_then(|source| serde_json::from_value(source).ok());
    let record = Record::new(&fleet, &client.place(), name, client.reporter);
    Ok((record, unchanged))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(stored: Value) -> ConsentSettings {
        ConsentSettings::of(&serde_json::from_value(stored).unwrap()).unwrap()
    }

    #[test]
    fn the_digest_is_that_of_the_sorted_settings() {
        let stored = json!({ "url": "sqlite:/a.db", "table": "t", "types": {}, "key": ["id"], "evolve": true });
        let expected = Digest::of(br#"{"table":"t","url":"sqlite:/a.db"}"#);
        assert_eq!(settings(stored).digest(), expected.hex());
    }

    #[test]
    fn invisible_characters_are_escaped() {
        let lines = settings(json!({ "url": "/ä\n\u{1b}[2K\u{9b}\u{202e}\u{200b}" })).lines();
        let expected = r#"url: "/ä\n\u001b[2K\u{9b}\u{202e}\u{200b}""#;
        assert_eq!(lines, format!("\n  {expected}"));
    }

    #[test]
    fn a_stored_source_cannot_say_that_the_user_has_named_it() {
        let stored = json!({ "command": ["true"], "is_named": true });
        let source: DatasetSource = serde_json::from_value(stored).unwrap();
        assert!(!source.is_named);
    }

    #[test]
    fn what_the_user_has_used_or_seen_counts_more_than_the_upgrade() {
        let unchanged = |has_command| Known {
            digest: "this".to_owned(),
            has_command,
            is_unchanged: true,
            ..Known::default()
        };
        for has_command in [false, true] {
            let mut known = unchanged(has_command);
            assert!(known.is_accepted(None, true));
            known.used = Some("other".to_owned());
            known.has_run_command = true;
            assert!(!known.is_accepted(None, true));
        }
        let mut known = unchanged(true);
        known.shown = Some("other".to_owned());
        assert!(!known.is_accepted(None, true));
    }
}
