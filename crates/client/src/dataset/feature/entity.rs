//! Decides by which column of the rows each view is joined: the one with the name of the view's
//! entity, or else `data.entity`.
//!
//! The spec of a sweep names all these columns, so that predictions use the same ones as training
//! did.

use bonfire_domain::dataset::Column;
use bonfire_domain::glob;
use bonfire_domain::spec::DataSpec;

use super::View;
use crate::Error;

/// This name does not say what it identifies: the `id` of a view of customers is not the `id` of a
/// payment.
const ANY_ENTITY: &str = "id";

/// The column of the rows that contains the entity of a view.
///
/// - `data`: the settings after [`name_entities`].
/// - `entity`: the name of the column in the view.
pub fn entity_column<'a>(data: &'a DataSpec, entity: &'a str) -> &'a str {
    if entity != ANY_ENTITY && is_named(data, entity) {
        entity
    } else {
        data.entity.as_deref().unwrap_or_default()
    }
}

/// How a column is written in `data.drop`.
pub fn drop_entry(name: &str) -> String {
    if glob::is_pattern(name) {
        glob::escape(name)
    } else {
        name.to_owned()
    }
}

/// Whether the settings name a column of the rows.
fn is_named(data: &DataSpec, name: &str) -> bool {
    let single = data
        .entity
        .iter()
        .chain(&data.split.column)
        .chain(&data.label)
        .chain(&data.weight);
    let mut names = single.chain(&data.features);
    names.any(|named| named == name) || data.drop.contains(&drop_entry(name))
}

/// Adds the entities of views to `data.drop`, since like `data.entity` they are no features unless
/// `data.features` lists them.
///
/// - `columns`: those of the training rows.
///
/// # Errors
/// The rows have no column for the entity of a view, and `data.entity` is that of another one.
pub fn name_entities(
    data: &mut DataSpec,
    views: &[&View],
    columns: &[Column],
) -> Result<(), Error> {
    for View { entity, .. } in views {
        let exists = columns.iter().any(|column| column.name == *entity);
        if exists && entity != ANY_ENTITY && !is_named(data, entity) {
            data.drop.push(drop_entry(entity));
        }
    }
    let column = |view: &View| entity_column(data, &view.entity).to_owned();
    for view in views.iter().filter(|view| column(view) != view.entity) {
        let is_other =
            |other: &&&View| other.entity != view.entity && column(other) == column(view);
        if let Some(other) = views.iter().find(is_other) {
            let text = format!(
                "data.join: no column of the rows is known to contain the entity {} of {}; {} is already used for the entity {} of {}",
                view.entity,
                view.name,
                column(view),
                other.entity,
                other.name
            );
            return Err(Error::invalid(text).hint(format!(
                "give the entity of {} the name of its column in the rows: select {} as NAME, and set entity: NAME",
                view.name, view.entity
            )));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// - `entities`: of the views, which are joined to payments with `data.entity: customer`.
    #[track_caller]
    fn check(entities: &[&str], expected: Option<&[&str]>) {
        let text = "kind: sweep\nversion: 1\nname: t\ntask: regression\nmodel: { kind: mlp }\n\
                    data: { dataset: d, label: y, join: [v], entity: customer, time: at }\n";
        let spec = bonfire_domain::spec::check(text.as_bytes(), &[]).unwrap();
        let mut data = spec.data.unwrap();
        let column = |name: &str| {
            let column = json!({
                "name": name, "kind": "numeric", "width": 1, "nulls": 0, "first_null": null, "first_infinite": null,
                "min": null, "max": null, "mean": null, "std": null, "distinct": null, "top": []
            });
            serde_json::from_value::<Column>(column).unwrap()
        };
        let columns = ["id", "customer", "merchant", "at", "y"].map(column);
        let view = |entity: &&str| {
            let view =
                json!({ "kind": "", "name": "v", "entity": entity, "time": "at", "sql": "" });
            serde_json::from_value::<View>(view).unwrap()
        };
        let views: Vec<View> = entities.iter().map(view).collect();
        let named = name_entities(&mut data, &views.iter().collect::<Vec<_>>(), &columns);
        let found = entities.iter().map(|entity| entity_column(&data, entity));
        let found: Option<Vec<&str>> = named.ok().map(|()| found.collect());
        assert_eq!(found.as_deref(), expected);
    }

    #[test]
    fn each_view_is_joined_by_its_own_entity() {
        check(&["customer", "merchant"], Some(&["customer", "merchant"]));
        check(&["merchant"], Some(&["merchant"]));
        check(&["client", "client"], Some(&["customer", "customer"]));
        check(&["id", "merchant"], Some(&["customer", "merchant"]));
        check(&["customer", "shop"], None);
        check(&["client", "shop"], None);
    }
}
