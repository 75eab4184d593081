//! Fields for the steps of a pipeline.

use crate::spec::field::{Field, get, set};
use crate::spec::field_type::FieldType;

pub(super) const FIELDS: &[Field] = &[
    Field::custom(
        "after",
        FieldType::OneOrList(&FieldType::Text),
        "sweeps that must succeed before this sweep starts; in a file with several specs, also the names of other steps",
        |s| get(&s.step.after).filter(|_| !s.step.after.is_empty()),
        |s, v| {
            set(
                &mut s.step.after,
                if v.is_array() { v } else { vec![v].into() },
            )
        },
    ),
    Field::custom(
        "inputs",
        FieldType::Map {
            of: &FieldType::Text,
        },
        "files of other sweeps, for which this sweep also waits: for each name, SWEEP or SWEEP/PATH. {inputs.NAME} gives their path in command, data.dataset and data.valid",
        |s| get(&s.step.inputs).filter(|_| !s.step.inputs.is_empty()),
        accessors!(step.inputs).1,
    ),
];
