//! Reads tables and queries from MySQL and MariaDB, in a consistent snapshot of their InnoDB
//! tables.

mod connect;
mod tunnel;
mod values;

use std::collections::BTreeSet;
use std::path::Path;

use bonfire_client::Error;
use bonfire_data::{Table, TableWriter};
use mysql::prelude::Queryable;
use mysql::{Column, Conn};

use self::connect::{connect, refused};
use self::values::{Conversion, names_of};
use super::cursor::TableState;
use super::{FetchOptions, Fetched, Identity, Remote};

/// Number of rows that are written together.
const BLOCK_ROWS: usize = 4_096;

/// Asks for what an update by `cursor` needs to know.
///
/// - `highest`: the query for the highest value.
fn table_state(
    remote: &Remote,
    connection: &mut Conn,
    highest: &str,
    options: &FetchOptions,
) -> mysql::Result<TableState> {
    let highest = connection.query_first(highest)?.flatten();
    // MySQL and MariaDB each have only some of these.
    let sql =
        "SHOW GLOBAL VARIABLES WHERE Variable_name IN ('server_uuid', 'server_id', 'datadir')";
    let server = connection.query_map(sql, |(_, value): (String, String)| value)?;
    let statement = connection.prep(remote.sql())?;
    let columns = statement.columns();
    let table = |c: &Column| (c.schema_str().into_owned(), c.org_table_str().into_owned());
    let mut created = Vec::new();

    for table in columns.iter().map(table).collect::<BTreeSet<_>>() {
        let sql = "SELECT CAST(create_time AS CHAR) FROM information_schema.tables WHERE table_schema = ? AND table_name = ?";
        let time: Option<Option<String>> = connection.exec_first(sql, table)?;
        created.extend(time.flatten());
    }

    // Earlier releases read binary values as text. With this mark, their rows are read again.
    let describe = |c: &Column| {
        let is_binary = Conversion::of(c, &[]).is_binary();
        let mark = if is_binary { " binary" } else { "" };
        format!("{} {}{mark}", c.name_str(), c.column_type() as u8)
    };

    let has_binary = !names_of(&columns, Conversion::is_binary).is_empty();
    Ok(TableState {
        identity: Identity {
            server: server.join("/"),
            table: created.join(";"),
            columns: columns.iter().map(describe).collect(),
            ..Identity::default()
        },
        highest,
        may_be_text: remote.cursor_is_in(&names_of(&columns, Conversion::is_text)),
        objection: (has_binary && options.identity.is_none())
            .then_some("binary values are now read as hexadecimal digits"),
    })
}

pub fn copy(remote: &Remote, to: &Path, options: &FetchOptions) -> Result<Fetched, Error> {
    let refused = |error: mysql::Error| refused(remote, &error);
    let mut connection = connect(remote)?;
    // Texts and times do not depend on the server's encoding and time zone.
    let settings = match remote.table {
        // Our query for a table quotes names with ". For a user's query, the setting of the server
        // remains.
        Some(_) => {
            "SET NAMES utf8mb4, time_zone = '+00:00', sql_mode = CONCAT(@@sql_mode, ',ANSI_QUOTES')"
        }
        None => "SET NAMES utf8mb4, time_zone = '+00:00'",
    };
    connection.query_drop(settings).map_err(refused)?;

    let begin = "START TRANSACTION WITH CONSISTENT SNAPSHOT, READ ONLY";
    connection.query_drop(begin).map_err(refused)?;
    let quote = if remote.table.is_some() { '"' } else { '`' };
    let table = match remote.highest_value_query(quote) {
        Some(sql) => table_state(remote, &mut connection, &sql, options).map_err(refused)?,
        None => TableState::default(),
    };
    let update = remote.update_query(options, quote, &table)?;
    let mut rows = connection.query_iter(&update.sql).map_err(refused)?;
    let columns = rows.columns();
    let names: Vec<String> = columns
        .as_ref()
        .iter()
        .map(|c| c.name_str().into_owned())
        .collect();

    let conversion = |column: &Column| Conversion::of(column, &options.categories);
    let conversions: Vec<Conversion> = columns.as_ref().iter().map(conversion).collect();
    let texts = names_of(columns.as_ref(), Conversion::is_text);
    let lists = names_of(columns.as_ref(), |conversion| {
        conversion == Conversion::Vector
    });
    let stored = columns
        .as_ref()
        .iter()
        .filter(|c| !c.schema_str().is_empty());
    let tables: BTreeSet<String> = stored
        .map(|c| format!("{}.{}", c.schema_str(), c.org_table_str()))
        .filter(|_| remote.table.is_none())
        .collect();

    let empty = || -> Table {
        names
            .iter()
            .map(|name| (name.clone(), Vec::new()))
            .collect()
    };

    let mut writer = TableWriter::create(to)?;
    let mut transfer = options
        .reporter
        .transfer(&format!("reading {}", remote.display_name()), "rows");
    let mut block = empty();
    let mut count = 0;

    for row in rows.by_ref() {
        let values = row.map_err(refused)?.unwrap().into_iter().zip(&conversions);
        for ((_, cells), (value, conversion)) in block.iter_mut().zip(values) {
            cells.push(conversion.cell(value));
        }
        count += 1;
        if count % BLOCK_ROWS == 0 {
            writer.write(&std::mem::replace(&mut block, empty()))?;
            transfer.update(count as u64, None);
        }
    }

    writer.write(&block)?;
    writer.finish()?;
    Ok(Fetched {
        path: to.to_owned(),
        identity: update.position.is_some().then_some(table.identity),
        position: update.position,
        texts,
        lists,
        tables: tables.into_iter().collect(),
        is_all: update.is_all,
        rows: count as u64,
        ..Fetched::default()
    })
}
