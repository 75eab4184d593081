//! Converts messages of streams into rows, and collects the keys of the rows that they delete.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};

use bonfire_client::dataset::import::Unreadable;
use bonfire_client::{Error, Progress};
use serde_json::{Map, Value};

use super::changes::{self, Change, Row};
use super::{FetchOptions, Fetched, Position, Remote, StreamPosition, cannot_write_rows};

/// Maximum number of messages that are left out in an update.
const LEFT_OUT_MAX: usize = 10_000;

/// Writes the rows of messages to a file.
pub struct Messages<'a> {
    remote: &'a Remote,
    options: &'a FetchOptions,
    path: PathBuf,
    file: BufWriter<File>,
    transfer: Box<dyn Progress>,
    rows: u64,
    left_out: Vec<Unreadable>,
    /// The keys of the rows that were deleted, and not added again.
    deleted: BTreeSet<Vec<String>>,
    /// Whether the last message was a delete. Debezium sends a tombstone after each.
    follows_delete: bool,
    is_truncated: bool,
    /// See [`StreamPosition::has_row_keys`].
    has_row_keys: bool,
}

impl Messages<'_> {
    /// # Errors
    /// The file cannot be written.
    pub fn create<'a>(
        remote: &'a Remote,
        folder: &Path,
        options: &'a FetchOptions,
    ) -> Result<Messages<'a>, Error> {
        let path = folder.join("rows.jsonl");
        let file = File::create(&path).map_err(cannot_write_rows)?;
        Ok(Messages {
            remote,
            options,
            path,
            file: BufWriter::new(file),
            transfer: options
                .reporter
                .transfer(&format!("reading {}", remote.display_name()), "rows"),
            rows: 0,
            left_out: Vec::new(),
            deleted: BTreeSet::new(),
            follows_delete: false,
            is_truncated: false,
            has_row_keys: options.stream().is_some_and(|since| since.has_row_keys),
        })
    }

    /// Adds a message with one or several rows as JSON.
    ///
    /// - `message_key`: the key of the message, if the stream has such keys.
    /// - `describe`: names the message in errors.
    ///
    /// # Errors
    /// The message has no valid rows, unless such messages may be left out.
    pub fn add(
        &mut self,
        message: &[u8],
        message_key: Option<&[u8]>,
        describe: impl FnOnce() -> String,
    ) -> Result<(), Error> {
        let has_key = !self.options.key.is_empty();
        let problem = match changes::changes(message, self.remote.rows.as_deref(), has_key) {
            Ok(changes) if changes.iter().all(|it| self.can_apply(it, message_key)) => {
                return (changes.into_iter()).try_for_each(|it| self.apply(it, message_key));
            }
            Ok(_) if has_key => format!("it deletes a row, but has no {}", self.options.key.join(", ")),
            Ok(_) => "it deletes a row, but the dataset has no key; set one, such as key: [id], and update with --all".to_owned(),
            Err(problem) => problem,
        };

        let problem = format!("{}: {problem}", describe());
        if !self.options.skip_unreadable || self.left_out.len() == LEFT_OUT_MAX {
            let text = format!("{}: {problem}", self.remote.display_name());
            let hint = "leave out such messages with unreadable_max, such as 0.01";
            return Err(Error::invalid(text).hint(hint));
        }
        let text = String::from_utf8_lossy(message).into_owned();
        self.left_out.push(Unreadable { problem, text });
        Ok(())
    }

    /// A delete must say which row it means, unless there is no row yet.
    fn can_apply(&self, change: &Change, message_key: Option<&[u8]>) -> bool {
        let is_empty = self.rows == 0 && (self.options.since.is_none() || self.is_truncated);
        let is_delete = match change {
            Change::Delete(_) => true,
            Change::Tombstone => !self.follows_delete,
            _ => false,
        };
        !is_delete || is_empty || self.deleted_key(change, message_key).is_some()
    }

    fn deleted_key(&self, change: &Change, message_key: Option<&[u8]>) -> Option<Vec<String>> {
        let own = match change {
            Change::Delete(row) => changes::key_of(row, &self.options.key),
            _ => None,
        };
        own.or_else(|| self.row_key(message_key?))
    }

    fn apply(&mut self, change: Change, message_key: Option<&[u8]>) -> Result<(), Error> {
        let key_of = |row: &Row| changes::key_of(row, &self.options.key);
        self.follows_delete = matches!(change, Change::Delete(_));
        match change {
            Change::Add(row) => {
                if let Some(key) = key_of(&row) {
                    self.has_row_keys = message_key.is_some_and(|k| key == [changes::plain(k)]);
                    self.deleted.remove(&key);
                }
                self.write(row)?;
            }
            Change::Replace(row) => self.deleted.extend(key_of(&row)),
            Change::Delete(_) | Change::Tombstone => {
                self.deleted.extend(self.deleted_key(&change, message_key));
            }
            Change::Truncate => {
                self.file.flush().map_err(cannot_write_rows)?;
                self.file = BufWriter::new(File::create(&self.path).map_err(cannot_write_rows)?);
                self.rows = 0;
                self.is_truncated = true;
                self.deleted.clear();
            }
        }

        Ok(())
    }

    /// The key of the row that the key of a message names. A single value only counts if other
    /// messages show that it is the row's key.
    fn row_key(&self, message_key: &[u8]) -> Option<Vec<String>> {
        match changes::columns_in(message_key) {
            Some(columns) => changes::key_of(&columns, &self.options.key),
            None => (self.has_row_keys && self.options.key.len() == 1)
                .then(|| vec![changes::plain(message_key)]),
        }
    }

    fn write(&mut self, mut row: Row) -> Result<(), Error> {
        if self.rows == 0 {
            // The first row gets all columns of earlier updates in their order, since some may have
            // no value in the new messages.
            let mut ordered = Map::new();
            for column in &self.options.columns {
                let value = row.shift_remove(column).unwrap_or(Value::Null);
                ordered.insert(column.clone(), value);
            }
            ordered.extend(row);
            row = ordered;
        }
        serde_json::to_writer(&mut self.file, &row).map_err(|e| cannot_write_rows(e.into()))?;
        self.file.write_all(b"\n").map_err(cannot_write_rows)?;
        self.rows += 1;
        self.transfer.update(self.rows, None);
        Ok(())
    }

    /// - `made`, `next`: where the next update continues, see [`StreamPosition`].
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn finish(mut self, made: String, next: Vec<u64>) -> Result<Fetched, Error> {
        self.file.flush().map_err(cannot_write_rows)?;

        let position = StreamPosition {
            made,
            next,
            has_row_keys: self.has_row_keys,
        };
        Ok(Fetched {
            path: self.path,
            position: Some(Position::Stream(position)),
            is_all: self.options.since.is_none(),
            rows: self.rows,
            left_out: self.left_out,
            deleted: self.deleted.into_iter().collect(),
            is_truncated: self.is_truncated,
            ..Fetched::default()
        })
    }
}
