//! The capabilities of workers, including workers that are too old to list their capabilities. This
//! is the only place that reads the version of a worker.

use bonfire_domain::model::capability::Capabilities;

use super::{NAME_BYTES_MAX, WireError, check_max};
use crate::pb;

/// Maximum number of names, including those that only newer versions know.
const NAMES_MAX: usize = 256;

impl From<Capabilities> for pb::Abilities {
    fn from(capabilities: Capabilities) -> pb::Abilities {
        let names = capabilities.names().map(str::to_owned).collect();
        pb::Abilities { names }
    }
}

impl TryFrom<pb::Abilities> for Capabilities {
    type Error = WireError;
    fn try_from(m: pb::Abilities) -> Result<Capabilities, WireError> {
        check_max("abilities.names", m.names.len(), NAMES_MAX)?;
        for name in &m.names {
            check_max("abilities.names", name.len(), NAME_BYTES_MAX)?;
        }
        Ok(Capabilities::named(&m.names))
    }
}

/// The capabilities of a worker, from its greeting. Workers list their capabilities since version
/// 0.3.0, so this function never needs new cases.
pub(super) fn of_worker(
    listed: Option<pb::Abilities>,
    version: &str,
) -> Result<Capabilities, WireError> {
    match (listed, version) {
        (Some(listed), _) => listed.try_into(),
        (None, "0.1.0") => Ok(Capabilities::NONE),
        // Version 0.2.0 can also upload its part of a checkpoint that several members write. That
        // capability is left out, because such a worker only does so if the other members announce
        // it through a separate mechanism.
        (None, _) => Ok(Capabilities::named(&["positive-class", "column-inputs"])),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::wire::FromWorker;

    /// `expected`: the names of the abilities, or the field that is refused.
    #[track_caller]
    fn check(version: &str, named: Option<&[&str]>, expected: Result<&[&str], &str>) {
        let hello = pb::Hello {
            info: Some(pb::WorkerInfo {
                version: version.to_owned(),
                ..Default::default()
            }),
            status: Some(pb::WorkerStatus::default()),
            abilities: named.map(|names| pb::Abilities {
                names: names.iter().map(|name| (*name).to_owned()).collect(),
            }),
        };
        let message = Some(pb::from_worker::Message::Hello(hello));
        let found = match FromWorker::try_from(pb::FromWorker { message }) {
            Ok(FromWorker::Hello { capabilities, .. }) => {
                Ok(capabilities.names().collect::<Vec<_>>())
            }
            Ok(other) => panic!("{other:?}"),
            Err(error) => Err(error.field),
        };
        assert_eq!(found, expected.map(<[_]>::to_vec));
    }

    #[test]
    fn released_workers_have_the_abilities_of_their_version() {
        check("0.1.0", None, Ok(&[]));
        check("0.2.0", None, Ok(&["positive-class", "column-inputs"]));
    }

    #[test]
    fn a_worker_has_the_abilities_that_it_names_whatever_its_version() {
        check("0.2.0", Some(&[]), Ok(&[]));
        let named = ["unknown", "direct-uploads"];
        check("0.1.0", Some(&named), Ok(&["direct-uploads"]));
        check("0.3.0", Some(&["a"; NAMES_MAX + 1]), Err("abilities.names"));
    }
}
