//! Decides whether a new sweep gets `train.small_categories`. Other tables gain nothing from it,
//! and so still run on earlier workers.

use super::columns::feature_columns;
use crate::dataset::Column;
use crate::spec::{ColumnKind, FEW_CATEGORIES, Spec};

/// Sets it if it is not set, trials may train trees, and a feature has many categories.
pub(super) fn name_small_categories(spec: &mut Spec, columns: &[Column]) {
    let has_trees = spec.model.is_trees() || !spec.kinds_of_search().is_empty();
    let Some(data) = &spec.data else {
        return;
    };
    let has_many = |column: &&Column| {
        // Empty cells may be one more category.
        let count = column.distinct.map(|count| count + column.nulls.min(1));
        matches!(column.kind, ColumnKind::Categorical | ColumnKind::Text)
            && count.is_none_or(|count| count > FEW_CATEGORIES as u64)
            && !data.embed.contains_key(&column.name)
            && !data.date_columns().contains(&column.name)
    };
    if has_trees && spec.has_own_grower() && feature_columns(data, columns).iter().any(has_many) {
        spec.train.small_categories.get_or_insert(true);
    }
}
