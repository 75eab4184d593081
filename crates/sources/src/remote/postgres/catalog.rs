//! Asks PostgreSQL which server and tables a query reads, and whether the numbers of transactions
//! still show which rows are new.

use std::collections::BTreeSet;

use bonfire_client::Error;
use tokio_postgres::{Client, Column};

use super::{XID_COUNT, query, row_condition};
use crate::remote::{FetchOptions, Identity, Remote, TablePosition};

/// The tables that a query reads, with their partitions.
pub struct Catalog {
    pub identity: Identity,
    relations: Vec<Relation>,
}

/// A table, partition or view.
struct Relation {
    name: String,
    is_partition: bool,
    is_materialized: bool,
    /// Whether it is a view or a foreign table, whose rows have no numbers of transactions.
    is_virtual: bool,
    /// The transaction that has created or renamed it.
    created: u64,
    /// The last transaction that has changed its definition or its file.
    changed: u64,
}

/// Identifies the server. A recovery from a backup changes the timeline. Must be called outside of
/// a transaction.
pub async fn server(remote: &Remote, client: &Client) -> String {
    let sql =
        "SELECT system_identifier, timeline_id FROM pg_control_system(), pg_control_checkpoint()";
    // Some hosts do not allow these functions. The identity of the table is then all there is.
    let rows = query(remote, client, sql).await.unwrap_or_default();
    rows.concat().join("/")
}

/// The table of a source, or the tables that its query has read in this transaction, as
/// `DATABASE.SCHEMA.TABLE`. Empty if the server does not say.
pub async fn tables_read(remote: &Remote, client: &Client) -> Vec<String> {
    let condition = match remote.table {
        Some(_) => format!("c.oid = '{}'::regclass", remote.table_sql().replace('\'', "''")),
        None => "c.oid IN (SELECT relation FROM pg_locks WHERE pid = pg_backend_pid()) AND nspname <> 'pg_catalog' \
                 AND relkind IN ('r', 'p', 'v', 'm', 'f') AND NOT relispartition"
            .to_owned(),
    };
    let sql = format!(
        "SELECT concat_ws('.', current_database(), nspname, relname) \
         FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE {condition} ORDER BY 1"
    );
    query(remote, client, &sql)
        .await
        .unwrap_or_default()
        .concat()
}

impl Catalog {
    /// - `server`: see [`server`].
    /// - `columns`: those of the query.
    ///
    /// # Errors
    /// The server refuses a query.
    pub async fn read(
        remote: &Remote,
        client: &Client,
        server: String,
        columns: &[Column],
    ) -> Result<Catalog, Error> {
        let tables: BTreeSet<u32> = columns.iter().filter_map(Column::table_oid).collect();
        let tables: Vec<String> = tables.iter().map(ToString::to_string).collect();
        let sql = format!(
            "WITH RECURSIVE parts (id, is_partition) AS (SELECT unnest('{{{}}}'::oid[]), false \
               UNION SELECT inhrelid, true FROM pg_inherits JOIN parts ON inhparent = id) \
             SELECT id::regclass, is_partition, relkind, t.xmin, c.xmin, concat_ws('/', id, relfilenode, t.xmin) \
             FROM parts JOIN pg_class c ON c.oid = id LEFT JOIN pg_type t ON t.oid = c.reltype ORDER BY id",
            tables.join(",")
        );

        // The number of a column changes if it is dropped and added again.
        let describe = |column: &Column| {
            let number = column.column_id().unwrap_or_default();
            format!("{} {} {number}", column.name(), column.type_().name())
        };
        let mut identity = Identity {
            server,
            columns: columns.iter().map(describe).collect(),
            ..Identity::default()
        };
        let mut relations = Vec::new();

        for row in query(remote, client, &sql).await? {
            let Ok([name, is_partition, kind, created, changed, id]) = <[String; 6]>::try_from(row)
            else {
                continue;
            };
            let is_partition = is_partition == "t";
            if is_partition {
                identity.partitions.insert(name.clone(), id);
            } else {
                identity.table.push_str(&format!("{id};"));
            }
            relations.push(Relation {
                name,
                is_partition,
                is_materialized: kind == "m",
                is_virtual: kind == "v" || kind == "f",
                created: created.parse().unwrap_or_default(),
                changed: changed.parse().unwrap_or_default(),
            });
        }

        Ok(Catalog {
            identity,
            relations,
        })
    }

    /// # Errors
    /// The rows do not say which transaction has written them.
    pub fn check_incremental(&self, remote: &Remote) -> Result<(), Error> {
        let Some(Relation { name, .. }) = self.relations.iter().find(|r| r.is_virtual) else {
            return Ok(());
        };
        let text = format!(
            "{}: {name} is a view or a foreign table, which does not say which rows are new",
            remote.display_name()
        );
        Err(Error::invalid(text).hint(
            "leave incremental out to read all rows each time; to read only new ones, set source.cursor to a column whose values grow, and set key",
        ))
    }

    /// Why the rows of the transactions from `since` on are not exactly the new rows, if there is a
    /// reason.
    ///
    /// - `oldest_open`, `end`: the oldest open transaction, and the one after the newest.
    pub fn objection(
        &self,
        options: &FetchOptions,
        since: TablePosition,
        oldest_open: u64,
        end: u64,
    ) -> Option<&'static str> {
        if oldest_open < since.next {
            return Some("the database was restored: its transaction ids have gone back");
        }
        if oldest_open.saturating_sub(since.first) >= XID_COUNT / 2 {
            return Some("the transaction ids of the database will soon repeat");
        }
        let is_new = |id: u64| id.wrapping_sub(since.next) % XID_COUNT < end - since.next;
        self.relations.iter().find_map(|relation| {
            match (&options.identity, relation.is_partition) {
                (None, false) if is_new(relation.changed) => {
                    Some("the table was rebuilt or altered")
                }
                (Some(earlier), true)
                    if !earlier.partitions.contains_key(&relation.name)
                        && !is_new(relation.created) =>
                {
                    Some("a table with older rows has become a partition")
                }
                _ => None,
            }
        })
    }

    /// Whether the new rows of a table replace earlier ones: none of those is left, or a
    /// materialized view was refreshed in place.
    ///
    /// # Errors
    /// The server refuses the query.
    pub async fn is_refilled(
        &self,
        remote: &Remote,
        client: &Client,
        since: TablePosition,
        oldest_open: u64,
        end: u64,
    ) -> Result<bool, Error> {
        let is_materialized = self.relations.iter().any(|r| r.is_materialized);
        let rows = remote.sql();
        let old = row_condition(None, since.next, end);
        let new = row_condition(Some(since), oldest_open, end);
        let sql = format!(
            "SELECT CASE WHEN {is_materialized} OR NOT EXISTS ({rows} WHERE {old}) THEN EXISTS ({rows} WHERE {new}) END"
        );
        Ok(query(remote, client, &sql).await?.concat() == ["t"])
    }
}
