//! Writes a spec as text with all defaults. `check` reads it back to the same spec.

use bonfire_search::{Parameter, Range, Value};
use serde_json::{Value as Json, from_value, json};

use super::field::{self, Field};
use super::field_type::FieldType;
use super::{Millis, Period, Spec, external, program, units, value_json};
use crate::id::Digest;

impl Spec {
    /// BLAKE3 digest of the canonical text.
    pub fn digest(&self) -> Digest {
        Digest::of(self.canonical().as_bytes())
    }

    /// The spec with all defaults, in the form of a file.
    pub fn resolved(&self) -> Json {
        let mut root = json!({});
        for field in field::all().filter(|field| self.has(field)) {
            let value = (field.get)(self).and_then(|value| written(&field.ty, value));
            if let Some(value) = value {
                let keys = field.path.split('.');
                *keys.fold(&mut root, |group, key| &mut group[key]) = value;
            }
        }
        root
    }

    /// [`Spec::resolved`] as YAML.
    pub fn resolved_yaml(&self) -> String {
        serde_saphyr::to_string(&self.resolved()).unwrap_or_default()
    }

    /// Whether a field exists for the kinds in this spec or its trials.
    fn has(&self, field: &Field) -> bool {
        let has_no_effect = match &self.program {
            // Written out, these defaults would delete files.
            Some(_) if program::KEEP_COUNTS.contains(&field.path) => {
                !self.limits_checkpoint_files()
            }
            Some(_) => !external::is_in(&program::KEYS, field.path),
            None => self.is_external() && !external::supports(field.path),
        };
        let is_hidden =
            super::trial_value::is_hidden(self, field.path) || self.inherits(field.path);
        if has_no_effect || is_hidden || matches!(field.ty, FieldType::Unsupported) {
            return false;
        }
        if field.kinds.is_empty() || field.exists_for(&field::kind_in(self, field.group())) {
            return true;
        }
        let path = format!("{}.kind", field.group());
        self.searched_parameters()
            .iter()
            .filter(|parameter| parameter.name == path)
            .flat_map(|parameter| parameter.range.values().unwrap_or_default())
            .any(|value| matches!(value, Value::Text(kind) if field.exists_for(kind)))
    }
}

/// Converts a value of the canonical spec into the form of a file. `None` if it is not set. For
/// some types, this is a value that a file cannot have, such as an empty name or 0 folds.
pub(super) fn written(ty: &FieldType, value: Json) -> Option<Json> {
    Some(match (ty, value) {
        (FieldType::Or(word, _), Json::Null) => Json::from(*word),
        (FieldType::Or(_, inner), value) => return written(inner, value),
        (FieldType::Any, value) => value,
        (_, Json::Null) => return None,
        (FieldType::Duration { .. }, value) => from_value::<Millis>(value).ok()?.to_string().into(),
        (FieldType::Period, value) => from_value::<Period>(value).ok()?.to_string().into(),
        (FieldType::Bytes, value) => units::bytes_text(value.as_u64()?).into(),
        (FieldType::Text | FieldType::Name, value) if value == "" => return None,
        (FieldType::List { min, .. }, Json::Array(items)) if items.len() < *min => return None,
        (FieldType::Int { min, .. }, value) if value.as_i64()? < *min => return None,
        (FieldType::Real { min, above, .. }, value) if *above && value.as_f64()? <= *min => {
            return None;
        }
        (_, value) => value,
    })
}

pub(super) fn parameter_json(parameter: &Parameter) -> Json {
    let values_json = |values: &[Value]| values.iter().map(value_json).collect::<Json>();
    let mut json = match &parameter.range {
        Range::Real { min, max, log } => json!({ "min": min, "max": max, "log": log }),
        Range::Integer { min, max, log } => json!({ "min": min, "max": max, "log": log }),
        Range::Choice { values, ordered } => {
            json!({ "values": values_json(values), "ordered": ordered })
        }
        Range::ChoiceWithDistances { values, distance } => {
            json!({ "values": values_json(values), "distance": distance })
        }
    };
    if !parameter.when.is_empty() {
        let conditions = parameter
            .when
            .iter()
            .map(|c| (c.parameter.clone(), values_json(&c.any_of)));
        json["when"] = conditions.collect();
    }
    json
}
