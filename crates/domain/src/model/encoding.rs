//! MessagePack, with and without the names of fields, as snapshots and log entries use it.

use rmp_serde::Serializer;
use rmp_serde::config::BytesMode;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// With `ForceAll`, a digest is a string of bytes instead of a list of numbers.
fn serializer(to: &mut Vec<u8>) -> Serializer<&mut Vec<u8>> {
    Serializer::new(to).with_bytes(BytesMode::ForceAll)
}

pub(crate) fn write_named(value: &impl Serialize, to: &mut Vec<u8>) {
    let written = value.serialize(&mut serializer(to).with_struct_map());
    written.expect("plain data can be written to a vector");
}

pub(crate) fn write_compact(value: &(impl Serialize + ?Sized), to: &mut Vec<u8>) {
    let written = value.serialize(&mut serializer(to));
    written.expect("plain data can be written to a vector");
}

/// Reads a value that was written with or without names.
pub(crate) fn read<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, rmp_serde::decode::Error> {
    rmp_serde::from_slice(bytes)
}

/// For `#[serde(with)]`: stores a field of a snapshot without the names of the fields inside it.
/// `stored/layout.rs` must list the field's type.
pub(crate) mod compact {
    use serde::de::{DeserializeOwned, Error};
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub fn serialize<S: Serializer>(field: &impl Serialize, to: S) -> Result<S::Ok, S::Error> {
        let mut bytes = Vec::new();
        super::write_compact(field, &mut bytes);
        to.serialize_bytes(&bytes)
    }

    pub fn deserialize<'de, T: DeserializeOwned, D: Deserializer<'de>>(
        from: D,
    ) -> Result<T, D::Error> {
        super::read(<&[u8]>::deserialize(from)?).map_err(Error::custom)
    }
}

/// For `#[serde(with)]`: copies a `Vec<u8>` at once instead of byte by byte.
pub(crate) mod bytes {
    use serde::{Deserialize, Deserializer, Serializer};

    pub fn serialize<S: Serializer>(field: &[u8], to: S) -> Result<S::Ok, S::Error> {
        to.serialize_bytes(field)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<u8>, D::Error> {
        <&[u8]>::deserialize(from).map(<[u8]>::to_vec)
    }
}

/// For `#[serde(with)]`: stores a spec as its canonical text.
pub(crate) mod canonical_spec {
    use std::sync::Arc;

    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};

    use crate::spec::Spec;

    pub fn serialize<S: Serializer>(spec: &Arc<Spec>, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&spec.canonical())
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Arc<Spec>, D::Error> {
        let spec = Spec::from_canonical(&String::deserialize(from)?);
        spec.map(Arc::new).map_err(Error::custom)
    }
}
