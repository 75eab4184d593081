//! Reads the tensors of a request. Their shapes are checked before their values take memory.

use std::collections::HashMap;
use std::fmt;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bonfire_data::{ModelColumns, is_encoded_image};
use bonfire_domain::meaning::beginning;
use bonfire_domain::spec::ColumnKind;
use half::f16;
use serde::de::{DeserializeSeed, Error, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::{InferRequest, Tensor, describe};
use crate::server::limits::{self, Limited, RequestId};

/// The problem of a tensor with too many values.
pub const TOO_MANY_VALUES: &str = "more values than its shape says";

/// The inputs of a model that a request has not given yet.
pub struct ExpectedInputs<'a> {
    model: &'a ModelColumns,
    /// `None` once the input was given.
    kinds: HashMap<&'a str, Option<ColumnKind>>,
}

#[derive(Deserialize)]
struct Body<'a> {
    #[serde(default)]
    id: RequestId,
    #[serde(borrow)]
    inputs: Limited<Input<'a>>,
    outputs: Option<Limited<Output>>,
    parameters: Option<Parameters>,
}

#[derive(Deserialize)]
struct Input<'a> {
    name: String,
    #[serde(default)]
    datatype: String,
    #[serde(default)]
    shape: Limited<usize>,
    parameters: Option<Parameters>,
    #[serde(borrow)]
    data: Option<&'a RawValue>,
}

#[derive(Default, Deserialize)]
struct Output {
    name: String,
    parameters: Option<Parameters>,
}

#[derive(Default, Deserialize)]
struct Parameters {
    binary_data: Option<bool>,
    binary_data_output: Option<bool>,
    binary_data_size: Option<usize>,
    content_type: Option<String>,
}

impl<'a> ExpectedInputs<'a> {
    pub fn of(model: &'a ModelColumns) -> ExpectedInputs<'a> {
        let columns = model.columns().into_iter();
        let kinds = columns.map(|(name, kind)| (name, Some(kind))).collect();
        ExpectedInputs { model, kinds }
    }

    /// Checks the name and the shape of an input. Returns its number of values.
    ///
    /// # Errors
    /// The model has no such input, it was already given, or its shape is wrong or too large.
    pub fn check(&mut self, name: &str, shape: &[usize]) -> Result<usize, String> {
        let kind = self
            .kinds
            .get_mut(name)
            .ok_or_else(|| format!("the model has no input {:?}", beginning(name)))?
            .take()
            .ok_or_else(|| format!("the input {name} is given twice"))?;
        let Some((rows, sides)) = shape.split_first() else {
            return Err(format!("the input {name:?} needs a shape"));
        };
        limits::check_rows(*rows)?;
        let (_, expected) = describe(self.model, kind);
        let is_column = expected.len() == 1 && sides == [1];
        let sides = sides.iter().map(|side| i64::try_from(*side).unwrap_or(-1));
        if !is_column && !sides.eq(expected[1..].iter().copied()) {
            let shape = beginning(&format!("{shape:?}"));
            return Err(format!(
                "the input {name} has the shape {shape}; the model needs {expected:?}"
            ));
        }
        Ok(shape.iter().product())
    }
}

/// Reads the body of a request.
///
/// - `length`: size of the JSON part, if binary tensors follow.
///
/// # Errors
/// Describes the part that is invalid.
pub fn read(
    body: &[u8],
    length: Option<usize>,
    model: &ModelColumns,
) -> Result<InferRequest, String> {
    let (text, mut tail) = body
        .split_at_checked(length.unwrap_or(body.len()))
        .ok_or("the body is shorter than its header says")?;
    let text = limits::standard_json(text);
    let body: Body<'_> = limits::parse(&text).map_err(|e| format!("invalid request: {e}"))?;
    let is_binary = body.parameters.and_then(|p| p.binary_data_output);
    let mut request = InferRequest {
        id: body.id.0,
        is_binary: is_binary.unwrap_or(false),
        ..InferRequest::default()
    };
    let mut expected = ExpectedInputs::of(model);
    for input in body.inputs.0 {
        let name = input.name;
        let values_max = expected.check(&name, &input.shape.0)?;
        let parameters = input.parameters.unwrap_or_default();
        let data = match (parameters.binary_data_size, input.data) {
            (Some(size), _) => {
                let truncated = || format!("the binary data of {name} is cut off");
                let (content, rest) = tail.split_at_checked(size).ok_or_else(truncated)?;
                tail = rest;
                decode(&input.datatype, content, values_max)
            }
            (None, Some(data)) if data.get().starts_with('[') => flatten(data, values_max),
            (None, _) => return Err(format!("the input {name:?} needs data, a list")),
        };
        let data = data.and_then(|data| decode_content(parameters.content_type.as_deref(), data));
        request.inputs.push(Tensor {
            data: data.map_err(|e| format!("the input {name}: {e}"))?,
            name,
            datatype: input.datatype,
            shape: input.shape.0,
        });
    }

    for output in body.outputs.unwrap_or_default().0 {
        let binary = output
            .parameters
            .and_then(|p| p.binary_data)
            .unwrap_or(request.is_binary);
        request.outputs.push((output.name, binary));
    }

    Ok(request)
}

/// Decodes values by the parameter `content_type` of their tensor. MLServer's client sends each
/// value of a column of Python objects as a JSON text, with the type `pd_json`. Other types need no
/// decoding.
///
/// # Errors
/// A value does not have this type.
pub fn decode_content(content_type: Option<&str>, data: Vec<Value>) -> Result<Vec<Value>, String> {
    if content_type != Some("pd_json") {
        return Ok(data);
    }
    let parse = |(row, value): (usize, Value)| {
        let json = value
            .as_str()
            .filter(|json| !json.trim_start().starts_with(['[', '{']));
        let parsed = json.and_then(|json| serde_json::from_str::<Value>(json).ok());
        parsed.ok_or_else(|| format!("value {} is not a single value in JSON (pd_json)", row + 1))
    };
    data.into_iter().enumerate().map(parse).collect()
}

/// Bytes as they are in JSON: an encoded image in base64, and anything else as text.
pub fn bytes_value(bytes: &[u8]) -> Value {
    if is_encoded_image(bytes) {
        BASE64_STANDARD.encode(bytes).into()
    } else {
        String::from_utf8_lossy(bytes).into()
    }
}

/// A binary number with the meaning that it has in JSON; see [`limits::standard_json`].
pub fn float(number: f64) -> Value {
    if !number.is_infinite() {
        number.into()
    } else if number > 0.0 {
        "Infinity".into()
    } else {
        "-Infinity".into()
    }
}

/// Size of a number in bytes; `None` for texts and unknown types.
pub(super) fn size(datatype: &str) -> Option<usize> {
    Some(match datatype {
        "BOOL" | "INT8" | "UINT8" => 1,
        "INT16" | "UINT16" | "FP16" => 2,
        "INT32" | "UINT32" | "FP32" => 4,
        "INT64" | "UINT64" | "FP64" => 8,
        _ => return None,
    })
}

/// Decodes at most `values_max` little-endian values.
pub fn decode(datatype: &str, bytes: &[u8], values_max: usize) -> Result<Vec<Value>, String> {
    if datatype == "BYTES" {
        let mut rest = bytes;
        let mut texts = Vec::new();
        while !rest.is_empty() {
            if texts.len() == values_max {
                return Err(TOO_MANY_VALUES.to_owned());
            }
            let truncated = || "a text is cut off".to_owned();
            let (length, after) = rest.split_first_chunk::<4>().ok_or_else(truncated)?;
            let length = u32::from_le_bytes(*length) as usize;
            let (text, after) = after.split_at_checked(length).ok_or_else(truncated)?;
            texts.push(bytes_value(text));
            rest = after;
        }
        return Ok(texts);
    }

    let size = size(datatype)
        .ok_or_else(|| format!("datatype {:?} is not supported", beginning(datatype)))?;
    if bytes.len() / size > values_max {
        return Err(TOO_MANY_VALUES.to_owned());
    }

    if !bytes.len().is_multiple_of(size) {
        return Err(format!(
            "{} bytes do not form a {datatype} tensor",
            bytes.len()
        ));
    }

    let value = |bytes: &[u8]| {
        let mut wide = [0; 8];
        wide[..size].copy_from_slice(bytes);
        let bits = u64::from_le_bytes(wide);
        let shift = 64 - 8 * size as u32;
        match datatype {
            "BOOL" => json!(bits != 0),
            "FP16" => float(f16::from_bits(bits as u16).to_f64()),
            "FP32" => float(f32::from_bits(bits as u32).into()),
            "FP64" => float(f64::from_bits(bits)),
            _ if datatype.starts_with('U') => json!(bits),
            // Extends the sign to all bits.
            _ => json!((bits << shift).cast_signed() >> shift),
        }
    };
    Ok(bytes.chunks_exact(size).map(value).collect())
}

/// The values of nested lists in order.
fn flatten(list: &RawValue, values_max: usize) -> Result<Vec<Value>, String> {
    let mut values = Vec::new();
    let flatten = Flatten {
        values: &mut values,
        values_max,
    };
    let flattened = flatten.deserialize(list);
    flattened.map_err(|error| error.to_string())?;
    Ok(values)
}

/// Appends a value, or all values of a list.
struct Flatten<'a> {
    values: &'a mut Vec<Value>,
    values_max: usize,
}

impl Flatten<'_> {
    fn push<E: Error>(self, value: impl Into<Value>) -> Result<(), E> {
        if self.values.len() == self.values_max {
            return Err(E::custom(TOO_MANY_VALUES));
        }
        self.values.push(value.into());
        Ok(())
    }
}

impl<'de> DeserializeSeed<'de> for Flatten<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Flatten<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a number, a text or a list")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<(), A::Error> {
        loop {
            let item = Flatten {
                values: self.values,
                values_max: self.values_max,
            };
            if list.next_element_seed(item)?.is_none() {
                return Ok(());
            }
        }
    }

    fn visit_unit<E: Error>(self) -> Result<(), E> {
        self.push(Value::Null)
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<(), E> {
        self.push(value)
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<(), E> {
        self.push(value)
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<(), E> {
        self.push(value)
    }

    fn visit_f64<E: Error>(self, value: f64) -> Result<(), E> {
        self.push(value)
    }

    fn visit_str<E: Error>(self, value: &str) -> Result<(), E> {
        self.push(value)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use bonfire_domain::dataset::{InputShape, OutputShape};

    use super::*;

    #[test]
    fn binary_values_are_decoded() {
        assert_eq!(decode("INT8", &[0; 3], 2).unwrap_err(), TOO_MANY_VALUES);
        assert_eq!(decode("BYTES", &[0; 12], 2).unwrap_err(), TOO_MANY_VALUES);
        let decode = |datatype, bytes: &[u8]| decode(datatype, bytes, 2);
        assert_eq!(
            decode("INT16", &[0xff, 0xff, 2, 0]).unwrap(),
            [json!(-1), json!(2)]
        );
        assert_eq!(decode("UINT8", &[255]).unwrap(), [json!(255)]);
        assert_eq!(decode("FP32", &0.5f32.to_le_bytes()).unwrap(), [json!(0.5)]);
        assert_eq!(
            decode("BYTES", &[2, 0, 0, 0, b'h', b'i']).unwrap(),
            [json!("hi")]
        );
        assert!(decode("BYTES", &[9, 0, 0, 0, b'h']).is_err());
        assert!(decode("FP32", &[1, 2, 3]).is_err());
        assert!(decode("COMPLEX", &[]).is_err());
    }

    #[test]
    fn nan_is_missing_and_infinity_is_not() {
        let halves = [0xc100u16, 0x0001, 0x7e00, 0xfc00].map(u16::to_le_bytes);
        assert_eq!(
            json!(decode("FP16", halves.as_flattened(), 4).unwrap()),
            json!([-2.5, 1.0 / 16_777_216.0, null, "-Infinity"])
        );
        let doubles = [f64::NAN, f64::INFINITY].map(f64::to_le_bytes);
        let found = decode("FP64", doubles.as_flattened(), 2).unwrap();
        assert_eq!(json!(found), json!([null, "Infinity"]));
    }

    #[test]
    fn values_that_are_json_texts_are_decoded() {
        let decode = |json: &str| decode_content(Some("pd_json"), vec![json.into()]);
        assert_eq!(decode("\"red\"").unwrap(), [json!("red")]);
        assert_eq!(decode("null").unwrap(), [Value::Null]);
        assert!(decode("red").is_err() && decode(" [1]").is_err());
    }

    #[test]
    fn nested_lists_and_binary_data_are_read() {
        let text =
            br#"{"id":"a","inputs":[{"name":"x","datatype":"FP32","shape":[2,1],"data":[[1],[2]]},
            {"name":"y","datatype":"INT8","shape":[2],"parameters":{"binary_data_size":2}}]}"#;
        let body = [&text[..], &[3, 4]].concat();
        let encodings = json!([
            { "kind": "image", "column": "x", "scale": 1.0 },
            { "kind": "one_hot", "column": "y", "values": [] },
        ]);
        let encodings = serde_json::from_value(encodings).unwrap();
        let input = InputShape::Image([1, 1, 1]);
        let model = ModelColumns::new(encodings, input, OutputShape::NextByte, None);
        let read = |body: &[u8], length| read(body, length, &model);
        let request = read(&body, Some(text.len())).unwrap();
        assert_eq!(request.inputs[0].data, [json!(1), json!(2)]);
        assert_eq!(request.inputs[1].data, [json!(3), json!(4)]);
        assert!(read(&body[..text.len() + 1], Some(text.len())).is_err());
        assert!(read(b"[]", None).is_err());
    }
}
