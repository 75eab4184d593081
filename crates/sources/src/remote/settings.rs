//! Checks that the settings of a source are complete and go together, without contacting it.

use bonfire_client::Error;
use bonfire_domain::model::password;

use super::http::{header_problem, written_secret};
use super::{Kind, Remote};

impl Remote {
    /// # Errors
    /// The first of [`Remote::problems`].
    pub fn check(&self) -> Result<(), Error> {
        let first = self.problems().into_iter().next();
        first.map_or(Ok(()), |(_, failure)| Err(failure))
    }

    /// The settings that are missing or not allowed, each with its path in the file of a dataset.
    pub fn problems(&self) -> Vec<(&'static str, Error)> {
        let kind = match self.kind() {
            Ok(kind) => kind,
            Err(failure) => return vec![("source.url", failure)],
        };
        if self.url.is_empty() && self.command.is_empty() {
            let hint =
                "write source: { url: orders.csv } or source: { command: [program, argument] }";
            let failure = Error::invalid("there is neither a url nor a command").hint(hint);
            return vec![("source", failure)];
        }
        let mut problems = self.command_problems(&kind);
        problems.extend(self.unsupported_settings(&kind));
        problems.extend(self.table_problem());
        if kind == Kind::Http {
            let headers = self.headers.iter();
            let invalid = headers.filter_map(|(name, text)| header_problem(name, text));
            problems.extend(invalid.map(|failure| ("source.headers", failure)));
        }
        problems
    }

    /// The secrets that a new source would store. They are not among [`Remote::problems`], so that
    /// a source which is already stored can be updated.
    pub fn written_secrets(&self) -> Vec<(&'static str, Error)> {
        self.headers
            .iter()
            .filter_map(|(name, text)| Some(("source.headers", written_secret(name, text)?)))
            .collect()
    }

    /// The name for messages about settings. It has no table, since that may be the mistake.
    fn name_without_table(&self) -> String {
        let source = Remote {
            table: None,
            ..self.clone()
        };
        source.display_name()
    }

    fn command_problems(&self, kind: &Kind) -> Vec<(&'static str, Error)> {
        let mut problems = Vec::new();
        if !self.command.is_empty() && !matches!(kind, Kind::File | Kind::Cloud) {
            let failure = Error::invalid("with a command, url names the files that it writes");
            let hint =
                "set url to a folder or bucket, or leave it out if the command prints the rows";
            problems.push(("source.url", failure.hint(hint)));
        }
        // A user who is asked to allow a command must see all of it, but passwords are hidden in
        // messages.
        let shown = format!("{:?}", self.command);
        if password::hide_in(&shown) != shown {
            let text =
                "the command seems to contain a password, which would be stored with the dataset";
            let hint = "let the program read it from the environment or its settings, or move the command to a script";
            problems.push(("source.command", Error::invalid(text).hint(hint)));
        }
        problems
    }

    fn unsupported_settings(&self, kind: &Kind) -> Vec<(&'static str, Error)> {
        let mut problems = Vec::new();
        let mut refuse = |path, text: &str, hint: &str| {
            let failure = Error::invalid(text).context(self.name_without_table());
            problems.push((path, failure.hint(hint)));
        };
        let is_table = *kind == Kind::Postgres && self.table.is_some();
        if self.incremental && !is_table && !self.is_stream() {
            let hint = if self.is_database() {
                "leave incremental out, and set cursor to a column whose values grow"
            } else {
                "leave incremental out; an update reads all rows"
            };
            refuse(
                "source.incremental",
                "this source does not say which rows are new",
                hint,
            );
        } else if self.cursor.is_some() && self.is_database() && self.incremental {
            let hint = "leave cursor out, since incremental needs no column";
            refuse("source.cursor", "cursor is not supported here", hint);
        }

        if self.cursor.is_some() && !self.is_database() {
            let hint = "leave cursor out, since it is only for databases";
            refuse("source.cursor", "cursor is not supported here", hint);
        }

        let is_http = *kind == Kind::Http;
        if self.pages.is_some() && !is_http {
            refuse(
                "source.pages",
                "pages is only for HTTP APIs",
                "leave pages out",
            );
        }

        if !self.headers.is_empty() && !is_http {
            refuse(
                "source.headers",
                "headers is only for HTTP",
                "leave headers out",
            );
        }

        if self.rows.is_some() && !is_http && !self.is_stream() {
            refuse(
                "source.rows",
                "rows is only for HTTP APIs and streams",
                "leave rows out",
            );
        }

        problems
    }

    fn table_problem(&self) -> Option<(&'static str, Error)> {
        let not_a_database = "is not a database: leave the table and the query out";
        let (path, problem) = match (self.is_database(), &self.table, &self.query) {
            (true, None, None) => ("source.table", "needs a table or a query"),
            (true, Some(_), Some(_)) => ("source.query", "has a table and a query: leave one out"),
            (false, None, None) | (true, ..) => return None,
            (false, Some(_), _) => ("source.table", not_a_database),
            (false, None, Some(_)) => ("source.query", not_a_database),
        };
        Some((
            path,
            Error::invalid(format!("{} {problem}", self.name_without_table())),
        ))
    }
}
