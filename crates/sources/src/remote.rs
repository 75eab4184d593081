//! Reads rows from remote sources. They are downloaded as files, which are then read like local
//! ones.

mod address;
#[cfg(any(feature = "kafka", feature = "nats"))]
mod changes;
#[cfg(feature = "clouds")]
mod cloud;
mod cursor;
mod http;
mod identity;
#[cfg(feature = "kafka")]
mod kafka;
mod lineage_names;
#[cfg(any(feature = "kafka", feature = "nats"))]
mod messages;
#[cfg(feature = "databases")]
mod mysql;
#[cfg(feature = "nats")]
mod nats;
mod pages;
#[cfg(feature = "databases")]
mod postgres;
mod settings;
mod sqlite;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use bonfire_client::dataset::import::Unreadable;
use bonfire_client::dataset::sql;
use bonfire_client::{Error, Reporter};
use bonfire_domain::spec::Reading;
use serde::{Deserialize, Serialize};

pub use self::http::{Server as HttpServer, credentials};
pub use cursor::HighWaterMarks;
pub use identity::Identity;
pub use pages::Pages;

/// A source of rows, as given in a file or command.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Remote {
    /// Empty if the rows are the output of `command`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub url: String,
    /// A program with its arguments. It prints the rows, or writes the files at `url`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub command: Vec<String>,
    /// Table of a database.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub table: Option<String>,
    /// SQL query for a database, instead of a table.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub query: Option<String>,
    /// Whether an update reads only new rows.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub incremental: bool,
    /// Column that shows which rows of a database are new or changed: an increasing number or time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
    /// Path of the rows in the response of an HTTP API or in a message, such as `data.items`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rows: Option<String>,
    /// How to get the next page of an HTTP API.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pages: Option<Pages>,
    /// Headers for HTTP requests. Their values may name environment variables.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub headers: BTreeMap<String, String>,
}

/// The position up to which a source was read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Position {
    Table(TablePosition),
    Stream(StreamPosition),
    Cursor(HighWaterMarks),
}

/// The position in a stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamPosition {
    /// When the stream was created, or the id of its cluster, since another one may have the same
    /// name. Empty if the server does not say.
    pub made: String,
    /// The number of the next message of each partition.
    pub next: Vec<u64>,
    /// Whether the key of the last message was the value of the dataset's key column.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_row_keys: bool,
}

impl StreamPosition {
    /// The next message of a partition. New partitions start at 0.
    pub fn next(&self, partition: usize) -> u64 {
        self.next.get(partition).copied().unwrap_or_default()
    }
}

/// What to read from a source, and how.
#[derive(Clone, Debug, Default)]
pub struct FetchOptions {
    /// Only rows after this position; `None` reads all.
    pub since: Option<Position>,
    /// What `since` belongs to, if that is known.
    pub identity: Option<Identity>,
    /// The columns of the previous rows.
    pub columns: Vec<String>,
    /// Whether rows that cannot be read may be left out.
    pub skip_unreadable: bool,
    /// The columns that are categories or text, by the user's choice or in the previous version.
    /// Their dates and times are not converted.
    pub categories: Vec<String>,
    /// The columns that identify a row, if the user has named any.
    pub key: Vec<String>,
    pub reporter: Reporter,
}

impl FetchOptions {
    /// The previous position in a stream.
    pub fn stream(&self) -> Option<&StreamPosition> {
        match &self.since {
            Some(Position::Stream(stream)) => Some(stream),
            _ => None,
        }
    }
}

/// The position in a table of PostgreSQL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TablePosition {
    /// The first transaction whose rows were not read yet.
    pub next: u64,
    /// `next` after the first read. Shows when transaction numbers wrap around.
    pub first: u64,
}

/// Downloaded rows.
#[derive(Clone, Debug, Default)]
pub struct Fetched {
    pub path: PathBuf,
    /// Where the next read continues. `None`: it reads all rows again.
    pub position: Option<Position>,
    /// What the position belongs to, for databases.
    pub identity: Option<Identity>,
    /// The columns that contain texts, according to a database.
    pub texts: Vec<String>,
    /// Those of `texts` that contain vectors or arrays of numbers.
    pub lists: Vec<String>,
    /// The full names of the tables that a database has read, for a data catalog.
    pub tables: Vec<String>,
    /// The keys of the rows that a stream has deleted, and not added again.
    pub deleted: Vec<Vec<String>>,
    /// Whether a stream has deleted all previous rows.
    pub is_truncated: bool,
    /// Whether these are all rows, not only new ones.
    pub is_all: bool,
    /// Columns that identify a row, if the source says so.
    pub key: Vec<String>,
    /// Number of rows. Only counted if there is a position.
    pub rows: u64,
    /// Messages that were left out because they have no valid rows.
    pub left_out: Vec<Unreadable>,
}

#[derive(PartialEq)]
enum Kind {
    File,
    Http,
    Cloud,
    Postgres,
    Mysql,
    Sqlite,
    Nats,
    Kafka,
}

/// Whether a text is an address and not a file.
pub fn is_url(text: &str) -> bool {
    text.contains("://") || text.starts_with("sqlite:")
}

/// Makes the path of a file absolute, so that updates find it from any folder. Other addresses get
/// their password escaped.
///
/// - `folder`: where a relative path begins.
pub fn absolute(url: &str, folder: &Path) -> String {
    let (scheme, file) = match url.strip_prefix("sqlite:") {
        Some(file) => ("sqlite:", file.strip_prefix("//").unwrap_or(file)),
        None if is_url(url) => return address::escape_secrets(url),
        None => ("", url),
    };
    let path = folder.join(file);
    let path = std::path::absolute(&path).unwrap_or(path);
    format!("{scheme}{}", path.display())
}

impl Remote {
    fn kind(&self) -> Result<Kind, Error> {
        if !is_url(&self.url) {
            return Ok(Kind::File);
        }
        let scheme = self.url.split(':').next().unwrap_or_default();
        match scheme.to_ascii_lowercase().as_str() {
            "http" | "https" => Ok(Kind::Http),
            "s3" | "s3a" | "gs" | "az" | "azure" | "abfs" | "abfss" => Ok(Kind::Cloud),
            "postgres" | "postgresql" => Ok(Kind::Postgres),
            "mysql" | "mariadb" => Ok(Kind::Mysql),
            "sqlite" => Ok(Kind::Sqlite),
            "nats" | "tls" => Ok(Kind::Nats),
            "kafka" => Ok(Kind::Kafka),
            other => Err(Error::invalid(format!(
                "{}: {other} is unknown; there are https, s3, gs, az, postgres, mysql, sqlite, nats and kafka",
                self.display_name()
            ))),
        }
    }

    pub fn is_database(&self) -> bool {
        let kind = self.kind();
        matches!(kind, Ok(Kind::Postgres | Kind::Mysql | Kind::Sqlite))
    }

    /// Whether it is a stream, from which updates always read new messages only.
    pub fn is_stream(&self) -> bool {
        matches!(self.kind(), Ok(Kind::Nats | Kind::Kafka))
    }

    /// Reports a text after the name of the source.
    fn note(&self, text: &str, reporter: Reporter) {
        reporter.note(&format!("{}: {text}", self.display_name()));
    }

    /// Warns about messages that were deleted before they could be read.
    ///
    /// - `start`: number of the next message to read.
    /// - `first`: number of the oldest message that still exists.
    #[cfg(any(feature = "kafka", feature = "nats"))]
    fn note_gap(&self, what: &str, start: u64, first: u64, reporter: Reporter) {
        if start < first {
            let last = first - 1;
            let text = format!("{what} {start} to {last} were deleted before they were read");
            self.note(&text, reporter);
        }
    }

    /// How to read the downloaded rows. Those of databases are always written with the column names
    /// and separated by commas.
    pub fn reading(&self, given: &Reading) -> Reading {
        let mut reading = given.clone();
        if self.is_database() {
            reading.header = Some(true);
            reading.skip = None;
            reading.delimiter = Some(",".to_owned());
            // Otherwise a text with a NUL character would make them look like a binary file.
            reading.encoding.get_or_insert_with(|| "utf-8".to_owned());
        }
        reading
    }

    /// The query for all rows. A user's query may end with a comment, so a line break follows.
    fn sql(&self) -> String {
        match (&self.query, &self.table) {
            (Some(query), _) => format!("{}\n", query.trim().trim_end_matches(';')),
            (None, _) => format!("select * from {}", self.table_sql()),
        }
    }

    /// The quoted name of the table with its schema.
    fn table_sql(&self) -> String {
        let parts = self.table.as_deref().unwrap_or_default().split('.');
        parts.map(sql::quoted).collect::<Vec<_>>().join(".")
    }

    /// Downloads all rows or only new ones into a new file or folder in `folder`.
    ///
    /// # Errors
    /// The source is missing or refuses access, or the connection fails.
    pub async fn fetch(&self, folder: &Path, options: &FetchOptions) -> Result<Fetched, Error> {
        self.check()?;
        let all = |path| Fetched {
            path,
            is_all: true,
            ..Fetched::default()
        };
        match self.kind()? {
            Kind::File => Ok(all(PathBuf::from(&self.url))),
            Kind::Http => http::fetch(self, folder, options.reporter).await.map(all),
            Kind::Sqlite => self.copy_in_background(folder, options, sqlite::copy).await,
            #[cfg(feature = "databases")]
            Kind::Postgres => postgres::fetch(self, folder, options).await,
            #[cfg(feature = "databases")]
            Kind::Mysql => self.copy_in_background(folder, options, mysql::copy).await,
            #[cfg(feature = "clouds")]
            Kind::Cloud => cloud::fetch(self, folder, options.reporter).await.map(all),
            #[cfg(feature = "nats")]
            Kind::Nats => nats::fetch(self, folder, options).await,
            #[cfg(feature = "kafka")]
            Kind::Kafka => kafka::fetch(self, folder, options).await,
            #[cfg(not(all(
                feature = "databases",
                feature = "clouds",
                feature = "kafka",
                feature = "nats"
            )))]
            _ => Err(Error::invalid(format!(
                "this bonfire was built without access to {}",
                self.display_name()
            ))
            .hint("build it with the features databases, clouds, kafka and nats")),
        }
    }

    /// Calls a function that blocks its thread while it copies rows to a CSV file.
    async fn copy_in_background(
        &self,
        folder: &Path,
        options: &FetchOptions,
        copy: fn(&Remote, &Path, &FetchOptions) -> Result<Fetched, Error>,
    ) -> Result<Fetched, Error> {
        let path = folder.join("rows.csv");
        let remote = self.clone();
        let options = options.clone();
        let task = tokio::task::spawn_blocking(move || copy(&remote, &path, &options));
        task.await.map_err(|e| Error::failed(e.to_string()))?
    }
}

/// For `map_err`: the file for the downloaded rows cannot be written.
fn cannot_write_rows(error: io::Error) -> Error {
    Error::failed(format!("cannot write the rows: {error}"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    pub(super) fn remote(url: &str, table: Option<&str>) -> Remote {
        Remote {
            url: url.to_owned(),
            table: table.map(str::to_owned),
            ..Remote::default()
        }
    }

    #[test]
    fn incomplete_settings_are_refused() {
        let problem = |url: &str, table| remote(url, table).check().map_err(|f| f.text);
        assert!(problem("postgres://db/shop", Some("orders")).is_ok());
        assert!(
            problem("postgres://db/shop", None)
                .unwrap_err()
                .contains("needs a table")
        );
        assert!(
            problem("https://host/a.csv", Some("a"))
                .unwrap_err()
                .contains("not a database")
        );
        assert!(
            problem("ftp://host/a.csv", None)
                .unwrap_err()
                .contains("ftp is unknown")
        );
    }

    #[test]
    fn positions_are_stored_without_their_type() {
        let read = |text: &str| serde_json::from_str::<Position>(text).unwrap();
        let table = TablePosition { next: 7, first: 1 };
        assert_eq!(read(r#"{"next":7,"first":1}"#), Position::Table(table));
        let text = r#"{"made":"","next":[7,0]}"#;
        let Position::Stream(stream) = read(text) else {
            panic!("{text}")
        };
        assert_eq!([stream.next(0), stream.next(1), stream.next(2)], [7, 0, 0]);
        assert_eq!(
            serde_json::to_string(&Position::Stream(stream)).unwrap(),
            text
        );
    }

    #[test]
    fn paths_of_files_are_absolute() {
        let folder = Path::new("/shop");
        for (url, expected) in [
            ("orders.csv", "/shop/orders.csv"),
            ("sqlite:shop.db", "sqlite:/shop/shop.db"),
            ("sqlite:///data/shop.db", "sqlite:/data/shop.db"),
            ("https://host/a.csv", "https://host/a.csv"),
        ] {
            assert_eq!(absolute(url, folder), expected);
        }
    }

    #[test]
    fn column_names_of_databases_may_be_numbers() {
        let header = |url: &str| remote(url, Some("t")).reading(&Reading::default()).header;
        assert_eq!(header("postgres://db/shop"), Some(true));
        assert_eq!(header("https://host/a.csv"), None);
    }

    #[test]
    fn names_of_tables_are_quoted() {
        let sql = remote("postgres://db/shop", Some("sales.odd \"name")).sql();
        assert_eq!(sql, "select * from \"sales\".\"odd \"\"name\"");
    }
}
