//! Turns filters and orders into SQL. User input is always passed as a bound parameter.

pub(crate) mod lists;
mod tables;

use rusqlite::Connection;
use rusqlite::types::Value as SqlValue;

use self::tables::{EXPERIMENTS, LOGGED_MODELS, MODEL_METRICS, MODELS, RUNS, Table, VERSIONS};
use crate::error::{RunsError, invalid};
use crate::filter::{self, Clause, Entity, Field, Order, Value};
use crate::logged::{LoggedModel, logged_model};
use crate::read::{self, Experiment, Page, Run};
use crate::registry::{self, RegisteredModel, Version};

/// Maximum number of entries in a page.
const RESULTS_MAX: usize = 50_000;
/// Limits of a search, below those of SQLite.
const FILTER_BYTES_MAX: usize = 2 << 20;
const CONDITIONS_MAX: usize = 500;
const VALUES_MAX: usize = 32_000;
const PATTERN_BYTES_MAX: usize = 50_000;
/// Maximum number of orders, and of datasets.
const LIST_MAX: usize = 100;

/// Whether the text of a parameter is a number. SQLite converts such a text for the comparison, and
/// no other.
const IS_NUMBER: &str = "CAST(o.value AS NUMERIC) = o.value";

const IS_PROMPT: &str = "mlflow.prompt.is_prompt";

/// Which entries to include, by their lifecycle stage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LifecycleStage {
    #[default]
    Active,
    Deleted,
    All,
}

/// A search, with the arguments of MLflow's API.
#[derive(Clone, Debug, Default)]
pub struct Search {
    pub filter: String,
    pub order: Vec<String>,
    pub stages: LifecycleStage,
    /// `None`: 1,000.
    pub limit: Option<usize>,
    /// The token of the previous page; empty for the first page.
    pub page: String,
    /// For logged models: only values on one of these datasets count. If there are none, all values
    /// count.
    pub datasets: Vec<DatasetFilter>,
    /// For logged models: the dataset of each entry of `order`, if it names one.
    pub order_datasets: Vec<Option<DatasetFilter>>,
}

/// A dataset. Without a digest, it stands for all versions.
#[derive(Clone, Debug)]
pub struct DatasetFilter {
    pub name: String,
    pub digest: Option<String>,
}

fn check_limit(count: usize, what: &str, max: usize) -> Result<(), RunsError> {
    if count > max {
        Err(invalid(format!(
            "the search has {count} {what}; at most {max} are allowed"
        )))
    } else {
        Ok(())
    }
}

/// A query that is being built.
struct Query {
    table: &'static Table,
    conditions: Vec<String>,
    /// The values of the placeholders in `conditions`, then of those in the order.
    parameters: Vec<SqlValue>,
    /// As in [`Search::datasets`].
    datasets: Vec<DatasetFilter>,
    /// For the pages, parameters can be compared and sorted as numbers, and a status in lower case
    /// means the state that they show. MLflow's server does neither.
    is_for_pages: bool,
}

impl Query {
    fn new(table: &'static Table) -> Query {
        Query {
            table,
            conditions: Vec::new(),
            parameters: Vec::new(),
            datasets: Vec::new(),
            is_for_pages: false,
        }
    }

    fn stages(&mut self, stages: LifecycleStage) {
        let stage = match stages {
            LifecycleStage::Active => "active",
            LifecycleStage::Deleted => "deleted",
            LifecycleStage::All => return,
        };
        self.conditions.push(format!("e.stage = '{stage}'"));
    }

    /// Only includes entries whose `column` has one of these values.
    fn where_in(&mut self, column: &str, values: impl IntoIterator<Item = SqlValue>) {
        let before = self.parameters.len();
        self.parameters.extend(values);
        let placeholders = vec!["?"; self.parameters.len() - before].join(", ");
        self.conditions
            .push(format!("{column} IN ({placeholders})"));
    }

    /// The column of an attribute, and whether it contains numbers.
    fn attribute(&self, key: &str) -> Result<(&'static str, bool), RunsError> {
        let mut attributes = self.table.attributes.iter();
        let found = attributes
            .find(|(name, ..)| name.eq_ignore_ascii_case(key))
            .map(|(_, column, is_number)| (*column, *is_number));
        found.ok_or_else(|| {
            let names: Vec<&str> = self.table.attributes.iter().map(|a| a.0).collect();
            let prefixed = match self.table.name {
                "runs" => format!(", or write metrics.{key}, params.{key} or tags.{key}"),
                _ => String::new(),
            };
            invalid(format!(
                "unknown attribute {key}; use {}{prefixed}",
                names.join(", ")
            ))
        })
    }

    /// The table with the tags, parameters or metrics to which a field belongs.
    fn key_value_table(&self, field: &Field) -> Result<&'static str, RunsError> {
        let mut tables = self.table.key_value_tables.iter();
        let found = tables
            .find(|(entity, _)| *entity == field.entity)
            .map(|(_, table)| *table);
        found.ok_or_else(|| {
            let entries = self.table.name.replace('_', " ");
            let entity = format!("{:?}", field.entity).to_lowercase();
            invalid(format!("{entries} cannot be searched by {entity}"))
        })
    }

    /// The end of a query, from `FROM` on, that finds the value of a field as `o.value`. `dataset`
    /// only applies to metrics of models.
    fn value_source(
        &mut self,
        field: &Field,
        dataset: Option<&DatasetFilter>,
    ) -> Result<String, RunsError> {
        let table = self.key_value_table(field)?;
        let id = self.table.id;
        self.parameters.push(field.key.clone().into());
        let source = format!("FROM {table} o WHERE o.owner = {id} AND o.key = ?");
        if table != MODEL_METRICS {
            return Ok(source);
        }
        let searched = on_datasets(&self.datasets, &mut self.parameters);
        let named = on_datasets(dataset, &mut self.parameters);
        Ok(format!(
            "FROM (SELECT o.value {source} AND {searched} AND {named} \
             ORDER BY o.step DESC, o.time DESC, o.value DESC LIMIT 1) o WHERE 1"
        ))
    }

    fn filter(&mut self, text: &str) -> Result<(), RunsError> {
        check_limit(text.len(), "bytes in its filter", FILTER_BYTES_MAX)?;
        let clauses = filter::parse(text)?;
        check_limit(clauses.len(), "conditions", CONDITIONS_MAX)?;
        for clause in clauses {
            self.clause(clause)?;
        }
        // Like MLflow's server, leaves out prompts unless the filter mentions them.
        let has_prompts = [MODELS.name, VERSIONS.name].contains(&self.table.name);
        if has_prompts && !text.contains(IS_PROMPT) {
            self.filter(&format!("tags.`{IS_PROMPT}` != 'true'"))?;
        }
        Ok(())
    }

    fn clause(&mut self, clause: Clause) -> Result<(), RunsError> {
        let Clause {
            field,
            operator,
            value,
        } = clause;

        if field.entity == Entity::Dataset && self.table.name == RUNS.name {
            return self.dataset(&field.key, &operator, value);
        }

        if field.entity == Entity::Attribute {
            let name = field.key.to_lowercase();
            let is_lower_case = matches!(&value, Value::Text(text) if *text != text.to_uppercase());
            let means_state = self.is_for_pages && name == "status" && is_lower_case;
            let (column, is_number) =
                self.attribute(if means_state { "state" } else { &field.key })?;
            if matches!(value, Value::List(_)) && !self.table.in_attributes.contains(&name.as_str())
            {
                return Err(invalid(format!(
                    "{} does not support IN; supported: {}",
                    field.key,
                    self.table.in_attributes.join(", ")
                )));
            }
            let comparison = self.compare(&field.key, column, is_number, &operator, value)?;
            self.conditions.push(comparison);
            return Ok(());
        }

        // Clients use this filter to leave out prompts. Models do not have the tag.
        if field.key == IS_PROMPT && operator == "!=" {
            let equal = Clause {
                field,
                operator: "=".to_owned(),
                value,
            };
            self.clause(equal)?;
            let equal = self.conditions.pop().unwrap_or_default();
            self.conditions.push(format!("NOT {equal}"));
            return Ok(());
        }

        let is_number = field.entity == Entity::Metric;
        let mut subquery = format!("SELECT 1 {}", self.value_source(&field, None)?);
        let negates = match (&value, operator.as_str()) {
            (Value::Null, _) if is_number => {
                return Err(invalid(format!(
                    "{operator} is not supported for metrics ({}); use it with parameters or tags",
                    field.key
                )));
            }
            (Value::Null, operator) => operator == "IS NULL",
            (Value::List(_), _) => {
                return Err(invalid(format!(
                    "{operator} is not supported for tags, parameters and metrics ({}); use it with {}",
                    field.key,
                    self.table.in_attributes.join(", ")
                )));
            }
            (Value::Number(_), _) if self.is_numeric_parameter(&field) => {
                let number = "CAST(o.value AS REAL)";
                let compared = self.compare(&field.key, number, true, &operator, value)?;
                subquery = format!("{subquery} AND {IS_NUMBER} AND {compared}");
                false
            }
            _ => {
                let compared = self.compare(&field.key, "o.value", is_number, &operator, value)?;
                subquery = match operator.as_str() {
                    // NaN is not equal to any number.
                    "!=" if is_number => format!("{subquery} AND ({compared} OR o.value IS NULL)"),
                    _ => format!("{subquery} AND {compared}"),
                };
                false
            }
        };
        let not = if negates { "NOT " } else { "" };
        self.conditions.push(format!("{not}EXISTS ({subquery})"));
        Ok(())
    }

    fn is_numeric_parameter(&self, field: &Field) -> bool {
        self.is_for_pages && field.entity == Entity::Parameter
    }

    /// Runs that use a dataset.
    fn dataset(&mut self, key: &str, operator: &str, value: Value) -> Result<(), RunsError> {
        let column = match key {
            "name" => "json_extract(l.json, '$.dataset.name')",
            "digest" => "json_extract(l.json, '$.dataset.digest')",
            "context" => {
                "(SELECT json_extract(t.value, '$.value') FROM json_each(l.json, '$.tags') t \
                 WHERE json_extract(t.value, '$.key') = 'mlflow.data.context')"
            }
            _ => {
                return Err(invalid(format!(
                    "unknown key datasets.{key}; use name, digest or context"
                )));
            }
        };
        let compared = self.compare(key, column, false, operator, value)?;
        self.conditions.push(format!(
            "EXISTS (SELECT 1 FROM run_links l WHERE l.run = e.number AND l.kind = 'input' AND {compared})"
        ));
        Ok(())
    }

    fn compare(
        &mut self,
        key: &str,
        column: &str,
        is_number: bool,
        operator: &str,
        value: Value,
    ) -> Result<String, RunsError> {
        let is_order = matches!(operator, "<" | "<=" | ">" | ">=");
        match (value, is_number) {
            (Value::Number(number), true) if !operator.contains("LIKE") => {
                self.parameters.push(number.into());
                Ok(format!("{column} {operator} ?"))
            }
            (Value::Text(text), false) if !is_order => {
                if operator.contains("LIKE") {
                    check_limit(text.len(), "bytes in a pattern", PATTERN_BYTES_MAX)?;
                }
                self.parameters.push(text.into());
                Ok(match operator {
                    "ILIKE" => format!("lower({column}) LIKE lower(?)"),
                    _ => format!("{column} {operator} ?"),
                })
            }
            (Value::List(texts), false) => {
                let placeholders = vec!["?"; texts.len()].join(", ");
                self.parameters
                    .extend(texts.into_iter().map(SqlValue::from));
                Ok(format!("{column} {operator} ({placeholders})"))
            }
            (Value::Number(_), false) => Err(invalid(format!(
                "{key} must be compared with a text in quotes, such as '0.1'"
            ))),
            (Value::Number(_), true) => Err(invalid(format!(
                "{key} is a number, which cannot be compared with {operator}"
            ))),
            (_, true) => Err(invalid(format!("{key} must be compared with a number"))),
            _ => Err(invalid(format!(
                "{key} is a text, which cannot be compared with {operator}"
            ))),
        }
    }

    /// The columns to sort by. Entries without a value come last, after NaN, in both directions.
    fn order(&mut self, search: &Search) -> Result<String, RunsError> {
        check_limit(search.order.len(), "entries in order_by", LIST_MAX)?;
        let mut columns = Vec::new();
        for (at, text) in search.order.iter().enumerate() {
            let Order {
                field,
                is_descending,
            } = filter::parse_order(text)?;
            let direction = if is_descending { "DESC" } else { "ASC" };
            if field.entity == Entity::Attribute {
                let (column, _) = self.attribute(&field.key)?;
                columns.push(format!("{column} IS NULL, {column} {direction}"));
                continue;
            }
            let dataset = search.order_datasets.get(at).and_then(Option::as_ref);
            let first = self.value_source(&field, dataset)?;
            let second = self.value_source(&field, dataset)?;
            let value = if self.is_numeric_parameter(&field) {
                format!("iif({IS_NUMBER}, CAST(o.value AS REAL), o.value)")
            } else {
                "o.value".to_owned()
            };
            columns.push(format!(
                "CASE (SELECT o.value IS NULL {first}) WHEN 0 THEN 0 WHEN 1 THEN 1 ELSE 2 END, \
                 (SELECT {value} {second}) {direction}"
            ));
        }
        columns.push(self.table.order.to_owned());
        Ok(columns.join(", "))
    }

    /// The part of the finished query from `FROM` to the last condition.
    fn source(&self) -> Result<String, RunsError> {
        check_limit(self.parameters.len(), "values", VALUES_MAX)?;
        let conditions = if self.conditions.is_empty() {
            "1".to_owned()
        } else {
            self.conditions.join(" AND ")
        };
        Ok(format!("FROM {} e WHERE {conditions}", self.table.name))
    }

    /// The entries of a page. `read` converts a row.
    fn page<T>(
        mut self,
        connection: &Connection,
        search: &Search,
        mut read: impl FnMut(SqlValue) -> Result<T, RunsError>,
    ) -> Result<Page<T>, RunsError> {
        let limit = search.limit.unwrap_or(1_000);
        if limit == 0 || limit > RESULTS_MAX {
            return Err(invalid(format!(
                "max_results is {limit}; it must be from 1 to {RESULTS_MAX}"
            )));
        }

        let from = match search.page.as_str() {
            "" => 0,
            page => page
                .parse::<i64>()
                .ok()
                .filter(|from| *from >= 0)
                .ok_or_else(|| invalid(format!("{page:?} is not a page_token")))?,
        };

        self.filter(&search.filter)?;
        let order = self.order(search)?;
        let id = self.table.id;
        let source = self.source()?;
        let sql = format!(
            "SELECT {id} {source} ORDER BY {order} LIMIT {} OFFSET {from}",
            limit + 1
        );
        let parameters = rusqlite::params_from_iter(self.parameters);
        let mut found: Vec<SqlValue> =
            read::query_all(connection, &sql, parameters, |row| row.get(0))?;
        let next = (found.len() > limit).then(|| (from + limit as i64).to_string());

        found.truncate(limit);
        let entries = found.into_iter().map(&mut read).collect::<Result<_, _>>()?;
        Ok(Page { entries, next })
    }
}

/// A condition for values of logged models, `o`, on one of these datasets. Without datasets, it is
/// always true.
fn on_datasets<'a>(
    datasets: impl IntoIterator<Item = &'a DatasetFilter>,
    parameters: &mut Vec<SqlValue>,
) -> String {
    let mut conditions = Vec::new();
    for DatasetFilter { name, digest } in datasets {
        parameters.extend([SqlValue::from(name.clone()), digest.clone().into()]);
        conditions.push("o.dataset = ? AND o.digest = coalesce(?, o.digest)");
    }
    if conditions.is_empty() {
        "1".to_owned()
    } else {
        format!("({})", conditions.join(" OR "))
    }
}

/// # Errors
/// [`crate::Refusal`]: what is wrong with the search.
pub fn runs(
    connection: &Connection,
    experiments: &[i64],
    search: &Search,
) -> Result<Page<Run>, RunsError> {
    let mut query = Query::new(&RUNS);
    query.where_in("e.experiment", experiments.iter().map(|id| (*id).into()));
    query.stages(search.stages);
    query.page(connection, search, |number| {
        read::run_by_number(connection, number)
    })
}

/// # Errors
/// As [`runs`].
pub fn experiments(
    connection: &Connection,
    search: &Search,
) -> Result<Page<Experiment>, RunsError> {
    let mut query = Query::new(&EXPERIMENTS);
    query.stages(search.stages);
    query.page(connection, search, |id| match id {
        SqlValue::Integer(id) => read::experiment(connection, id),
        _ => Err(invalid("the experiment id is not an integer")),
    })
}

/// # Errors
/// As [`runs`].
pub fn models(
    connection: &Connection,
    search: &Search,
) -> Result<Page<RegisteredModel>, RunsError> {
    Query::new(&MODELS).page(connection, search, |name| registry::model(connection, name))
}

/// # Errors
/// As [`runs`].
pub fn versions(connection: &Connection, search: &Search) -> Result<Page<Version>, RunsError> {
    Query::new(&VERSIONS).page(connection, search, |number| {
        registry::version_by_number(connection, number)
    })
}

/// # Errors
/// As [`runs`].
pub fn logged_models(
    connection: &Connection,
    experiments: &[i64],
    search: &Search,
) -> Result<Page<LoggedModel>, RunsError> {
    let mut query = Query::new(&LOGGED_MODELS);
    query.where_in("e.experiment", experiments.iter().map(|id| (*id).into()));
    query.conditions.push("e.deleted IS NULL".to_owned());
    check_limit(search.datasets.len(), "datasets", LIST_MAX)?;
    if !search.datasets.is_empty() {
        let condition = on_datasets(&search.datasets, &mut query.parameters);
        query.conditions.push(format!(
            "EXISTS (SELECT 1 FROM {MODEL_METRICS} o WHERE o.owner = e.id AND {condition})"
        ));
    }
    query.datasets.clone_from(&search.datasets);
    query.page(connection, search, |id| logged_model(connection, id))
}
