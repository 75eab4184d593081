//! Checks an edit of a sweep against its rows and the fleet, as if it were a new sweep.

use bonfire_domain::Digest;
use bonfire_domain::dataset::DatasetManifest;
use bonfire_domain::spec::{Problem, Spec, normalisation_notice, warnings};
use bonfire_domain::validate::{Rows, validate};

use super::memory;
use crate::connect::{Link, documents};
use crate::output::errors::{Exit, Failure};
use crate::output::note;

/// What the checks say about a spec, one line each.
#[derive(Default)]
struct Findings {
    problems: Vec<String>,
    warnings: Vec<String>,
}

/// Prints the warnings that `new` has and `old` has not. With other workers it prints all, since the user may expect them to be solved.
///
/// - `dataset`: the version of their rows.
///
/// # Errors
/// The problems that `new` has and `old` has not.
pub async fn check(
    link: &Link,
    old: &Spec,
    new: &Spec,
    dataset: Option<&str>,
) -> Result<(), Failure> {
    let rows = match dataset.and_then(Digest::parse) {
        Some(version) => match documents::manifest(&link.fleet, version).await {
            Err(failure) if failure.exit == Exit::NotFound => None,
            found => Some(found?),
        },
        None => None,
    };
    let known = find(link, old, rows.as_ref()).await?;
    let mut found = find(link, new, rows.as_ref()).await?;
    found.problems.retain(|line| !known.problems.contains(line));
    if old.has_same_placement(new) {
        found.warnings.retain(|line| !known.warnings.contains(line));
    }
    if !found.problems.is_empty() {
        return Err(Failure::invalid(found.problems.join("\n")));
    }
    for warning in found.warnings {
        note(&format!("warning: {warning}"));
    }
    Ok(())
}

async fn find(
    link: &Link,
    spec: &Spec,
    dataset: Option<&DatasetManifest>,
) -> Result<Findings, Failure> {
    let lines = |problems: Vec<Problem>| problems.iter().map(ToString::to_string).collect();
    let mut found = Findings {
        warnings: lines(warnings(spec)),
        ..Findings::default()
    };
    if let Some(DatasetManifest { columns, rows, .. }) = dataset {
        let problems = validate(spec, columns, Rows::All(*rows)).err();
        found.problems = lines(problems.unwrap_or_default());
        found.warnings.extend(normalisation_notice(spec, *rows));
        match memory::in_fleet(link, spec, columns, *rows).await? {
            Ok(warning) => found.warnings.extend(warning),
            Err(problem) => found.problems.push(problem.to_string()),
        }
    }
    Ok(found)
}
