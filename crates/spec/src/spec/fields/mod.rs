//! The tables of fields, with a file for each part of a sweep, and for each other kind of file.

/// Two functions that read and write a setting in a spec:
///
/// - `accessors!(optimizer.lr)`
/// - `accessors!(data?.batch)`, for specs with `data`
/// - `accessors!(Spec { model: ModelSpec::Noop { x, .. }, .. } => *x)`, for specs that match the
///   pattern
macro_rules! accessors {
    ($($key:ident).+) => {
        (
            |spec: &$crate::spec::Spec| $crate::spec::field::get(&spec.$($key).+),
            |spec: &mut $crate::spec::Spec, value: serde_json::Value| {
                $crate::spec::field::set(&mut spec.$($key).+, value)
            },
        )
    };
    ($group:ident?.$($key:ident).+) => {
        accessors!($crate::spec::Spec { $group: Some($group), .. } => $group.$($key).+)
    };
    ($pattern:pat => $setting:expr) => {
        (
            |spec: &$crate::spec::Spec| match spec {
                $pattern => $crate::spec::field::get(&$setting),
                _ => None,
            },
            |spec: &mut $crate::spec::Spec, value: serde_json::Value| {
                if let $pattern = spec {
                    $crate::spec::field::set(&mut $setting, value);
                }
            },
        )
    };
}

mod data;
mod dataset;
mod deployment;
mod feature_view;
mod model;
mod pipeline;
mod program;
mod scheduler;
mod search;
mod top;
mod train;

use super::field::Table;

/// In the order in which they are documented.
pub(super) const SWEEP: Table = Table(&[
    top::HEAD,
    pipeline::FIELDS,
    program::FIELDS,
    data::FIELDS,
    top::TASK,
    model::FIELDS,
    train::LOSS,
    train::OPTIMIZER,
    train::TRAIN,
    search::FIELDS,
    scheduler::FIELDS,
    search::REST,
    top::RESOURCES,
    top::TAIL,
]);

pub(super) const DATASET: Table = Table(&[dataset::FIELDS]);
pub(super) const FEATURE_VIEW: Table = Table(&[feature_view::FIELDS]);
pub(super) const DEPLOYMENT: Table = Table(&[deployment::FIELDS, top::RESOURCES]);

pub(super) use dataset::PAGES;
pub(super) use model::OPTIONS;
#[cfg(test)]
pub(super) use program::FIELDS as PROGRAM;
