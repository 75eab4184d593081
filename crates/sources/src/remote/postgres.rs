//! Reads tables and queries from PostgreSQL with a single `COPY`, which gives a consistent
//! snapshot.
//!
//! New rows of tables are found by the numbers of the transactions that wrote them. Increasing ids
//! are not reliable: a transaction may take one and commit after higher ones were read.

mod catalog;
mod columns;
mod connect;
mod guards;
mod settings;
mod tls;

use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::Path;
use std::pin::pin;

use bonfire_client::{Error, Reporter};
use tokio_postgres::{Client, SimpleQueryMessage};
use tokio_stream::StreamExt;

use self::catalog::Catalog;
use self::connect::{connect, refused};
use super::cursor::TableState;
use super::{FetchOptions, Fetched, Position, Remote, TablePosition, cannot_write_rows};

/// PostgreSQL stores the lower 32 bits of the transaction's number with each row.
const XID_COUNT: u64 = 1 << 32;

/// Values are written in the same way, whatever the server, the database or the role prefer.
/// `pg_dump` sets most of these, too.
const SETTINGS: &str = "SET LOCAL DateStyle = ISO; SET LOCAL IntervalStyle = postgres; SET LOCAL extra_float_digits = 3; \
                        SET LOCAL TimeZone = 'UTC'; SET LOCAL client_encoding = 'UTF8'; SET LOCAL bytea_output = hex";

pub async fn fetch(
    remote: &Remote,
    folder: &Path,
    options: &FetchOptions,
) -> Result<Fetched, Error> {
    let client = connect(remote, options.reporter).await?;
    let has_position = remote.incremental || remote.cursor.is_some();
    let server = if has_position {
        Some(catalog::server(remote, &client).await)
    } else {
        None
    };

    // All following queries see the same state of the database.
    let begin = format!("BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; {SETTINGS}");
    query(remote, &client, &begin).await?;
    let mut sql = remote.sql();
    let statement = client
        .prepare(&sql)
        .await
        .map_err(|e| refused(remote, &e))?;
    let columns = statement.columns();

    let mut fetched = Fetched {
        path: folder.join("rows.csv"),
        is_all: true,
        texts: columns::texts(columns),
        lists: columns::lists(columns),
        ..Fetched::default()
    };

    if let Some(server) = server {
        let catalog = Catalog::read(remote, &client, server, columns).await?;
        // Releases that stored no identity converted no values. New rows would not match theirs.
        let objection = (options.identity.is_none() && columns::need_conversion(columns))
            .then_some(
                "booleans are now read as true and false, and intervals and money as numbers",
            );
        if let Some(highest) = remote.highest_value_query('"') {
            let table = TableState {
                identity: catalog.identity.clone(),
                highest: query(remote, &client, &highest).await?.concat().pop(),
                may_be_text: remote.cursor_is_in(&fetched.texts),
                objection,
            };
            let update = remote.update_query(options, '"', &table)?;
            sql = update.sql;
            fetched.position = update.position;
            fetched.is_all = update.is_all;
        } else {
            sql =
                new_rows_query(remote, &client, options, &catalog, objection, &mut fetched).await?;
        }
        fetched.identity = Some(catalog.identity);
    }

    let sql = columns::converted(&sql, columns, &options.categories);
    fetched.rows = copy(remote, &client, &sql, &fetched.path, options.reporter).await?;
    if bonfire_client::dataset::lineage::has_catalog() {
        fetched.tables = catalog::tables_read(remote, &client).await;
    }

    Ok(fetched)
}

/// The query for the rows of a table that were written since the last update. Sets the key and the
/// next position in `fetched`.
///
/// - `objection`: a reason to read all rows again.
async fn new_rows_query(
    remote: &Remote,
    client: &Client,
    options: &FetchOptions,
    catalog: &Catalog,
    mut objection: Option<&'static str>,
    fetched: &mut Fetched,
) -> Result<String, Error> {
    catalog.check_incremental(remote)?;
    let (oldest_open, end) = snapshot(remote, client).await?;
    fetched.key = primary_key(remote, client).await?;
    let has_key = !options.key.is_empty() || !fetched.key.is_empty();
    // After this many transactions, old rows can have the same numbers as new ones. Then only a key
    // shows which rows are new.
    if end > XID_COUNT && !has_key {
        return Ok(remote.sql());
    }

    if let Some(Position::Table(since)) = options.since {
        objection = objection.or(catalog.objection(options, since, oldest_open, end));
        if objection.is_none()
            && !has_key
            && catalog
                .is_refilled(remote, client, since, oldest_open, end)
                .await?
        {
            objection = Some("the table has no key, and its rows were replaced");
        }
    }

    let since = match remote.valid_position(options, &catalog.identity, objection) {
        Some(Position::Table(since)) => Some(*since),
        _ => None,
    };
    fetched.is_all = since.is_none();
    fetched.position = Some(Position::Table(TablePosition {
        next: oldest_open,
        first: since.map_or(oldest_open, |since| since.first),
    }));

    if oldest_open < end {
        options
            .reporter
            .note(&open_transaction_note(remote, client).await?);
    }

    let condition = row_condition(since, oldest_open, end);
    Ok(format!("{} WHERE {condition}", remote.sql()))
}

/// SQL condition for the rows to read, by the transactions that wrote them.
///
/// - With `since`: from `since.next` until before `oldest_open`.
/// - Without: all, except for those from `oldest_open` until before `end`, which the next read
///   includes.
fn row_condition(since: Option<TablePosition>, oldest_open: u64, end: u64) -> String {
    let after = |start: u64| {
        let start = start % XID_COUNT;
        format!("(xmin::text::bigint - {start} + {XID_COUNT}) % {XID_COUNT}")
    };
    match since {
        Some(since) => format!(
            "{} < {}",
            after(since.next),
            oldest_open.saturating_sub(since.next)
        ),
        None => format!("{} >= {}", after(oldest_open), end - oldest_open),
    }
}

/// The oldest open transaction, and the one after the newest.
async fn snapshot(remote: &Remote, client: &Client) -> Result<(u64, u64), Error> {
    let sql = "SELECT txid_snapshot_xmin(s), txid_snapshot_xmax(s) FROM txid_current_snapshot() s";
    let rows = query(remote, client, sql).await?;
    let number = |at: usize| rows.first()?.get(at)?.parse().ok();
    let both = number(0).zip(number(1));
    both.ok_or_else(|| Error::failed(format!("{} gives no snapshot", remote.display_name())))
}

async fn primary_key(remote: &Remote, client: &Client) -> Result<Vec<String>, Error> {
    let table = remote.table_sql().replace('\'', "''");
    let sql = format!(
        "SELECT a.attname FROM pg_index i JOIN pg_attribute a ON a.attrelid = i.indrelid AND a.attnum = ANY(i.indkey) \
         WHERE i.indrelid = '{table}'::regclass AND i.indisprimary"
    );
    let rows = query(remote, client, &sql).await?;
    Ok(rows.into_iter().flatten().collect())
}

/// Explains why the newest rows are not included yet.
async fn open_transaction_note(remote: &Remote, client: &Client) -> Result<String, Error> {
    let sql = "SELECT pid, date_trunc('second', xact_start) FROM pg_stat_activity WHERE backend_xid IS NOT NULL ORDER BY xact_start LIMIT 1";
    let rows = query(remote, client, sql).await?;
    let who = match rows.first().map(Vec::as_slice) {
        Some([process, since]) => format!(" (process {process}, since {since})"),
        _ => String::new(),
    };
    Ok(format!(
        "{}: rows written after a transaction that is still open{who} come with the next update",
        remote.display_name()
    ))
}

/// Runs a query and returns its rows as texts.
async fn query(remote: &Remote, client: &Client, sql: &str) -> Result<Vec<Vec<String>>, Error> {
    let found = client
        .simple_query(sql)
        .await
        .map_err(|e| refused(remote, &e))?;
    let rows = found.into_iter().filter_map(|message| match message {
        SimpleQueryMessage::Row(row) => {
            let cells = (0..row.len()).map(|at| row.get(at).unwrap_or_default().to_owned());
            Some(cells.collect())
        }
        _ => None,
    });
    Ok(rows.collect())
}

/// Writes rows to a file and counts them.
async fn copy(
    remote: &Remote,
    client: &Client,
    sql: &str,
    path: &Path,
    reporter: Reporter,
) -> Result<u64, Error> {
    let copy = format!("COPY ({sql}) TO STDOUT (FORMAT csv, HEADER)");
    let rows = client.copy_out(&copy).await;
    let mut rows = pin!(rows.map_err(|e| refused(remote, &e))?);
    let mut file = BufWriter::new(File::create(path).map_err(cannot_write_rows)?);
    let mut transfer = reporter.transfer(&format!("reading {}", remote.display_name()), "bytes");
    let mut done = 0;
    let mut messages = 0u64;
    while let Some(part) = rows.next().await {
        let part = part.map_err(|e| refused(remote, &e))?;
        file.write_all(&part).map_err(cannot_write_rows)?;
        done += part.len() as u64;
        // There is one message for the header and one for each row.
        messages += 1;
        transfer.update(done, None);
    }
    file.flush().map_err(cannot_write_rows)?;
    Ok(messages.saturating_sub(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_row_is_read_by_exactly_one_update() {
        // Computes the condition as the server does.
        let holds = |since, open: u64, end: u64, row: u64| {
            let text = row_condition(since, open, end);
            let numbers: Vec<i64> = text
                .split(|c: char| !c.is_ascii_digit())
                .filter_map(|word| word.parse().ok())
                .collect();
            let [start, numbers, _, bound] = numbers[..] else {
                panic!("{text}")
            };
            let place = ((row % XID_COUNT) as i64 - start + numbers) % numbers;
            if text.contains(">=") {
                place >= bound
            } else {
                place < bound
            }
        };

        let position = |next| Some(TablePosition { next, first: 100 });
        for base in [1_000, XID_COUNT - 5, 3 * XID_COUNT - 1] {
            // Transaction 3 is open during the first read, and 5 is the next one. So the second
            // read starts with 3.
            let open = base + 3;
            let end = base + 5;
            let first: Vec<u64> = (0..5)
                .filter(|row| holds(None, open, end, base + row))
                .collect();
            assert_eq!(first, [0, 1, 2]);
            let second = (0..9).filter(|row| holds(position(open), base + 7, base + 7, base + row));
            assert_eq!(second.collect::<Vec<_>>(), [3, 4, 5, 6]);
        }
    }
}
