//! Stores a spec in a snapshot as its canonical text.

use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serializer};

use crate::spec::Spec;

pub fn serialize<S: Serializer>(spec: &Arc<Spec>, s: S) -> Result<S::Ok, S::Error> {
    s.serialize_str(&spec.canonical())
}

pub fn deserialize<'de, D: Deserializer<'de>>(d: D) -> Result<Arc<Spec>, D::Error> {
    let text = String::deserialize(d)?;
    Spec::from_canonical(&text)
        .map(Arc::new)
        .map_err(serde::de::Error::custom)
}
