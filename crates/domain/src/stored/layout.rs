//! Checks that no field of a compact type has moved, and that no variant has lost its name.
//!
//! A deserializer that makes up values visits all types, and notes their fields and variants.
// The golden file is read and written here, which the crate itself may not do.
#![allow(clippy::unwrap_used, clippy::disallowed_methods)]

use std::collections::{BTreeMap, BTreeSet};

use serde::de::value::{Error, MapDeserializer, SeqDeserializer, StrDeserializer};
use serde::de::{
    DeserializeSeed, Deserializer, EnumAccess, IntoDeserializer, VariantAccess, Visitor,
};
use serde::{Deserialize, forward_to_deserialize_any};

use crate::cluster::{AttemptNote, StoredSet, Trial, TrialMetrics};
use crate::messages::command::Command;
use crate::model::training_count::AttemptCount;
use crate::search::Scheduler;

type CompactTypes = (
    Command,
    Trial,
    Scheduler,
    TrialMetrics,
    AttemptNote,
    AttemptCount,
    StoredSet,
);

const GOLDEN: &str = "tests/golden/compact-types.txt";

#[derive(Default)]
struct Notes {
    /// A struct or a variant, followed by its fields.
    lines: BTreeSet<String>,
    /// How often each enum was visited. Each visit takes the next variant.
    visits: BTreeMap<&'static str, usize>,
}

#[derive(Clone, Copy)]
struct Tracer<'a> {
    notes: &'a std::cell::RefCell<Notes>,
    is_in_option: bool,
}

impl Tracer<'_> {
    fn inner(self) -> Self {
        Tracer {
            is_in_option: false,
            ..self
        }
    }

    fn note(self, name: &str, fields: &[&str]) {
        let line = [&[name], fields].concat().join(" ");
        self.notes.borrow_mut().lines.insert(line);
    }

    fn list<'de, V: Visitor<'de>>(self, length: usize, visitor: V) -> Result<V::Value, Error> {
        let items = std::iter::repeat_n(self.inner(), length);
        visitor.visit_seq(SeqDeserializer::new(items))
    }
}

impl IntoDeserializer<'_> for Tracer<'_> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

type Names = &'static [&'static str];

impl<'de> Deserializer<'de> for Tracer<'_> {
    type Error = Error;

    forward_to_deserialize_any! {
        i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char bytes byte_buf unit unit_struct tuple_struct
        identifier ignored_any
    }

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_u8(0)
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_bool(false)
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_str("")
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_str("")
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        assert!(!self.is_in_option, "MessagePack stores Some(None) as None");
        visitor.visit_some(Tracer {
            is_in_option: true,
            ..self
        })
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.list(1, visitor)
    }

    fn deserialize_tuple<V: Visitor<'de>>(
        self,
        length: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.list(length, visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let pairs = std::iter::once((self.inner(), self.inner()));
        visitor.visit_map(MapDeserializer::new(pairs))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        fields: Names,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.note(name, fields);
        self.list(fields.len(), visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: Names,
        visitor: V,
    ) -> Result<V::Value, Error> {
        let mut notes = self.notes.borrow_mut();
        let visits = notes.visits.entry(name).or_default();
        *visits += 1;
        let variant = variants[*visits % variants.len()];
        drop(notes);

        visitor.visit_enum(Variant {
            tracer: self.inner(),
            path: format!("{name}::{variant}"),
            variant,
        })
    }
}

struct Variant<'a> {
    tracer: Tracer<'a>,
    path: String,
    variant: &'static str,
}

impl<'de> EnumAccess<'de> for Variant<'_> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self), Error> {
        Ok((seed.deserialize(StrDeserializer::new(self.variant))?, self))
    }
}

impl<'de> VariantAccess<'de> for Variant<'_> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        self.tracer.note(&self.path, &["()"]);
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Error> {
        self.tracer.note(&self.path, &["(_)"]);
        seed.deserialize(self.tracer)
    }

    fn tuple_variant<V: Visitor<'de>>(self, length: usize, visitor: V) -> Result<V::Value, Error> {
        self.tracer.note(&self.path, &vec!["_"; length]);
        self.tracer.list(length, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, fields: Names, visitor: V) -> Result<V::Value, Error> {
        self.tracer.note(&self.path, fields);
        self.tracer.list(fields.len(), visitor)
    }
}

#[test]
fn compact_types_only_gain_fields_at_their_end() {
    let notes = std::cell::RefCell::default();
    let tracer = Tracer {
        notes: &notes,
        is_in_option: false,
    };
    // Enough for each variant of an enum inside a variant of `WorkerEvent` inside a command.
    for _ in 0..2_000 {
        CompactTypes::deserialize(tracer).unwrap();
    }
    let lines = notes.into_inner().lines;

    let golden = std::fs::read_to_string(GOLDEN).unwrap();
    for stored in golden.lines() {
        let is_kept = |line: &String| format!("{line} ").starts_with(&format!("{stored} "));
        assert!(
            lines.iter().any(is_kept),
            "stored data has `{stored}`: keep these names in this order, and add fields after them"
        );
    }

    let text: String = lines.into_iter().map(|line| line + "\n").collect();
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(GOLDEN, text).unwrap();
    } else {
        let advice = "give each new field #[serde(default)], then run with UPDATE_GOLDEN=1";
        assert!(text == golden, "{advice}");
    }
}
