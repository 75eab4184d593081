//! Who owns a run, a model or an experiment. It is in a tag, so it is set together with the rest,
//! follows a new name, and can be searched.

use rusqlite::Connection;

use crate::error::RunsError;
use crate::read::{query_all, query_one};

/// The tag with the name of the owner's token.
pub const OWNER_TAG: &str = "bonfire.owner";

/// Something that can have an owner, by its id or name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Owned {
    Experiment(i64),
    Run(String),
    LoggedModel(String),
    Model(String),
}

/// Something that exists.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ownership {
    pub owner: Option<String>,
}

impl Owned {
    /// For example `the model digits`.
    pub fn describe(&self) -> String {
        match self {
            Owned::Experiment(id) => format!("the experiment {id}"),
            Owned::Run(id) => format!("the run {id}"),
            Owned::LoggedModel(id) => format!("the logged model {id}"),
            Owned::Model(name) => format!("the model {name}"),
        }
    }

    /// `None` if it does not exist.
    ///
    /// # Errors
    /// The database cannot be read.
    pub fn ownership(&self, connection: &Connection) -> Result<Option<Ownership>, RunsError> {
        let (table, key, tags, reference, name): (_, _, _, _, &dyn rusqlite::ToSql) = match self {
            Owned::Experiment(id) => ("experiments", "id", "experiment_tags", "id", id),
            Owned::Run(id) => ("runs", "id", "run_tags", "number", id),
            Owned::LoggedModel(id) => ("logged_models", "id", "logged_model_tags", "id", id),
            Owned::Model(name) => ("models", "name", "model_tags", "name", name),
        };
        let sql = format!(
            "SELECT t.value FROM {table} o LEFT JOIN {tags} t ON t.owner = o.{reference} AND t.key = ?2 WHERE o.{key} = ?1"
        );
        let owner = query_one(connection, &sql, (name, OWNER_TAG), |row| row.get(0))?;
        Ok(owner.map(|owner| Ownership { owner }))
    }
}

/// The names of all registered models.
///
/// # Errors
/// The database cannot be read.
pub fn model_names(connection: &Connection) -> Result<Vec<String>, RunsError> {
    let sql = "SELECT name FROM models";
    Ok(query_all(connection, sql, [], |row| row.get(0))?)
}
