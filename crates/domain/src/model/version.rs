//! The one comparison of versions, and who may work with whom.
//!
//! A *release* is the first two numbers of a version, such as 0.7. Builds of one release differ
//! only in their labels, such as support for CUDA.

use std::cmp::Ordering;

/// The version of this build.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");
/// The release of this build.
pub const RELEASE: &str = concat!(
    env!("CARGO_PKG_VERSION_MAJOR"),
    ".",
    env!("CARGO_PKG_VERSION_MINOR")
);

/// How the release of one process relates to that of another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Age {
    /// Before the previous release, or not a version at all.
    Older,
    Previous,
    Same,
    Newer,
}

/// The age of `version`, as seen from the version `base`.
pub fn compare(version: &str, base: &str) -> Age {
    let (Some((major, minor)), Some(base)) = (release_of(version), release_of(base)) else {
        return Age::Older;
    };
    match (major, minor).cmp(&base) {
        Ordering::Greater => Age::Newer,
        Ordering::Equal => Age::Same,
        Ordering::Less if (major, minor.saturating_add(1)) == base => Age::Previous,
        Ordering::Less => Age::Older,
    }
}

/// Checks that a worker or a command line may connect to a coordinator. One of the previous release
/// may, so that the attempts that run during an upgrade can finish.
///
/// - `what`: what connects, such as `worker`.
///
/// # Errors
/// Says which of the two to upgrade.
pub fn check_connection(what: &str, version: &str, coordinator: &str) -> Result<(), String> {
    match compare(version, coordinator) {
        Age::Same | Age::Previous => Ok(()),
        Age::Older | Age::Newer => Err(refusal(what, version, coordinator)),
    }
}

/// Checks that this coordinator may take a spec that a command line has completed. What the
/// completed form means differs between releases.
///
/// # Errors
/// Says which of the two to upgrade.
pub fn check_submission(version: &str) -> Result<(), String> {
    match compare(version, VERSION) {
        Age::Same => Ok(()),
        Age::Older | Age::Previous | Age::Newer => Err(refusal("command line", version, VERSION)),
    }
}

fn refusal(what: &str, version: &str, coordinator: &str) -> String {
    let remedy = if compare(version, coordinator) == Age::Newer {
        format!("upgrade the coordinators first, or use {coordinator} here")
    } else {
        format!("upgrade the {what} to {coordinator}")
    };
    format!("this {what} has bonfire {version}, but the coordinator has {coordinator}: {remedy}")
}

fn release_of(version: &str) -> Option<(u32, u32)> {
    let mut numbers = version.split('.');
    let major = numbers.next()?.parse().ok()?;
    let minor = numbers.next()?.parse().ok()?;
    Some((major, minor))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_two_numbers_count() {
        for (version, expected) in [
            ("0.10.3", Age::Same),
            ("0.10.0", Age::Same),
            ("0.10.9-rc.1+cuda", Age::Same),
            ("0.9.7", Age::Previous),
            ("0.8.0", Age::Older),
            ("0.11.0", Age::Newer),
            ("1.9.0", Age::Newer),
            ("", Age::Older),
            ("main", Age::Older),
        ] {
            assert_eq!(compare(version, "0.10.3"), expected, "{version}");
        }
        assert_eq!(compare(RELEASE, VERSION), Age::Same);
    }

    #[test]
    fn a_refusal_names_the_side_that_is_behind() {
        let check = |version| check_connection("worker", version, "0.7.1");
        assert_eq!(check("0.7.0"), Ok(()));
        assert_eq!(check("0.6.2"), Ok(()));
        for (version, remedy) in [
            ("0.5.0", "upgrade the worker to 0.7.1"),
            ("0.8.0", "upgrade the coordinators first, or use 0.7.1 here"),
        ] {
            let text = format!(
                "this worker has bonfire {version}, but the coordinator has 0.7.1: {remedy}"
            );
            assert_eq!(check(version), Err(text));
        }
    }
}
