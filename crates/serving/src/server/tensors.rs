//! Tensors of the Open Inference Protocol, as JSON or binary.
//!
//! Sources: <https://github.com/kserve/open-inference-protocol> and its extension for binary
//! tensors. A table has one input for each column, with shape `[rows]` or `[rows, 1]`.

pub mod read;

use bonfire_data::ModelColumns;
use bonfire_domain::dataset::{InputShape, OutputShape};
use bonfire_domain::meaning::{beginning, truth};
use bonfire_domain::spec::ColumnKind;
use serde_json::{Map, Value, json};

use self::read::size;
use super::batches::ModelMetadata;
use super::versions::Prediction;
use crate::model::language::Answer;
use crate::model::width;

/// Maximum number of requested outputs. A model has at most two, and each repetition is a copy.
const OUTPUTS_MAX: usize = 8;

/// A request for predictions.
#[derive(Default)]
pub struct InferRequest {
    pub id: Option<String>,
    pub inputs: Vec<Tensor>,
    /// Names of the requested outputs, and whether each should be binary. Empty: all.
    pub outputs: Vec<(String, bool)>,
    /// Whether outputs should be binary if the request does not name them.
    pub is_binary: bool,
}

#[derive(Clone)]
pub struct Tensor {
    pub name: String,
    pub datatype: String,
    pub shape: Vec<usize>,
    /// In row-major order.
    pub data: Vec<Value>,
}

impl InferRequest {
    /// Converts the tensors into rows. Their names and shapes were checked when they were read.
    ///
    /// # Errors
    /// A tensor is missing, or has a wrong number of values or a wrong data type.
    pub fn rows(&self, model: &ModelMetadata) -> Result<Vec<Map<String, Value>>, String> {
        let mut rows: Option<Vec<Map<String, Value>>> = None;
        for (name, kind) in model.columns.columns() {
            let input = self.inputs.iter().find(|input| input.name == name);
            let input = input.ok_or_else(|| format!("the input {name} is missing"))?;
            let (datatype, _) = describe(&model.columns, kind);
            let is_text = input.datatype == "BYTES";

            // Built-in models also read categories from numbers, and numbers and dates from texts.
            let takes_both = || match kind {
                ColumnKind::Numeric => true,
                // pandas gives a column without any value the type FP64.
                ColumnKind::Categorical => {
                    input.data.iter().all(Value::is_null) || has_numbers(&model.columns, name)
                }
                _ => false,
            };

            let fits =
                is_text == (datatype == "BYTES") || (model.encoder.is_some() && takes_both());
            if !fits || (!is_text && size(&input.datatype).is_none()) {
                return Err(format!(
                    "the input {name} is {:?}, the model needs {datatype}",
                    beginning(&input.datatype)
                ));
            }

            let count = input.shape[0];
            let width: usize = input.shape[1..].iter().product();
            if count * width != input.data.len() {
                return Err(format!(
                    "the input {name} has the shape {:?}, but {} values",
                    input.shape,
                    input.data.len()
                ));
            }

            let rows = rows.get_or_insert_with(|| vec![Map::new(); count]);
            if rows.len() != count {
                return Err(format!(
                    "the input {name} has {count} rows, others have {}",
                    rows.len()
                ));
            }

            for (row, values) in rows.iter_mut().zip(input.data.chunks(width.max(1))) {
                let value = match kind {
                    ColumnKind::Image if !is_text => Value::Array(values.to_vec()),
                    _ => values[0].clone(),
                };
                row.insert(name.to_owned(), value);
            }
        }

        rows.ok_or_else(|| "the model has no inputs".to_owned())
    }

    /// The requested outputs, and whether they should be binary.
    ///
    /// # Errors
    /// The model does not have one of them.
    pub fn outputs(&self, prediction: &Prediction) -> Result<Vec<(Tensor, bool)>, String> {
        let all = output_tensors(&prediction.model, &prediction.values, &prediction.answers);
        if self.outputs.is_empty() {
            let all = all.into_iter().map(|tensor| (tensor, self.is_binary));
            return Ok(all.collect());
        }
        let find = |(name, binary): &(String, bool)| {
            let tensor = all
                .iter()
                .find(|tensor| tensor.name == *name)
                .cloned()
                .ok_or_else(|| format!("the model has no output {:?}", beginning(name)))?;
            Ok((tensor, *binary))
        };
        if self.outputs.len() > OUTPUTS_MAX {
            return Err(format!("a request can name at most {OUTPUTS_MAX} outputs"));
        }
        self.outputs.iter().map(find).collect()
    }

    /// The body of the response, and the size of its JSON part if binary tensors follow.
    ///
    /// # Errors
    /// As [`InferRequest::outputs`].
    pub fn write(
        &self,
        name: &str,
        prediction: &Prediction,
    ) -> Result<(Vec<u8>, Option<usize>), String> {
        let model = &prediction.model;
        let selected = self.outputs(prediction)?;
        let mut tail = Vec::new();
        let mut outputs = Vec::new();
        let any_binary = selected.iter().any(|(_, binary)| *binary);

        for (tensor, binary) in selected {
            let mut output =
                json!({ "name": tensor.name, "datatype": tensor.datatype, "shape": tensor.shape });
            if binary {
                let bytes = encode(&tensor);
                output["parameters"] = json!({ "binary_data_size": bytes.len() });
                tail.extend(bytes);
            } else {
                output["data"] = Value::Array(tensor.data);
            }
            outputs.push(output);
        }

        let mut body =
            json!({ "model_name": name, "model_version": model.version, "outputs": outputs });
        if let Some(id) = &self.id {
            body["id"] = json!(id);
        }

        if !prediction.notes.is_empty() {
            // A parameter cannot be a list.
            body["parameters"] = json!({ "notes": prediction.notes.join("\n") });
        }

        let mut body = body.to_string().into_bytes();
        let length = any_binary.then_some(body.len());
        body.append(&mut tail);
        Ok((body, length))
    }
}

/// Whether a number can stand for one of the categories of a column.
fn has_numbers(columns: &ModelColumns, name: &str) -> bool {
    let is_number = |text: &String| text.trim().parse::<f64>().is_ok() || truth(text).is_some();
    let mut encodings = columns.encodings.iter();
    encodings.any(|e| e.column() == name && e.categories().iter().any(is_number))
}

/// Encodes little-endian values. Texts have their length in front.
pub fn encode(tensor: &Tensor) -> Vec<u8> {
    let mut bytes = Vec::new();
    for value in &tensor.data {
        match value {
            Value::String(text) => {
                bytes.extend((text.len() as u32).to_le_bytes());
                bytes.extend(text.as_bytes());
            }
            Value::Bool(is_set) => bytes.push(u8::from(*is_set)),
            value if tensor.datatype == "FP64" => {
                bytes.extend(value.as_f64().unwrap_or(f64::NAN).to_le_bytes());
            }
            value => bytes.extend((value.as_f64().unwrap_or(f64::NAN) as f32).to_le_bytes()),
        }
    }
    bytes
}

/// The predictions as tensors: `class` and `probabilities`, `value`, or `text` and `cut`.
fn output_tensors(model: &ModelMetadata, predictions: &[f64], answers: &[Answer]) -> Vec<Tensor> {
    let rows = predictions.len() / width(&model.columns.output).max(1);
    let tensor = |name: &str, datatype: &str, shape: Vec<usize>, data: Vec<Value>| Tensor {
        name: name.to_owned(),
        datatype: datatype.to_owned(),
        shape,
        data,
    };
    let numbers = predictions.iter().map(|value| json!(value)).collect();
    match &model.columns.output {
        OutputShape::Classes { names, .. } => {
            let class = |row: &[f64]| json!(names[model.rule.class(row)]);
            let classes = predictions.chunks(names.len().max(1)).map(class).collect();
            vec![
                tensor("class", "BYTES", vec![rows], classes),
                tensor("probabilities", "FP32", vec![rows, names.len()], numbers),
            ]
        }
        output if output.is_text() => {
            let of_each = |name, datatype, value: fn(&Answer) -> Value| {
                tensor(
                    name,
                    datatype,
                    vec![answers.len()],
                    answers.iter().map(value).collect(),
                )
            };
            vec![
                of_each("text", "BYTES", |answer| json!(answer.text)),
                of_each("cut", "BOOL", |answer| json!(answer.is_cut)),
            ]
        }
        output if output.needs_f64() => vec![tensor("value", "FP64", vec![rows], numbers)],
        _ => vec![tensor("value", "FP32", vec![rows], numbers)],
    }
}

/// Data type and shape of a column's tensor; -1 is the number of rows.
fn describe(columns: &ModelColumns, kind: ColumnKind) -> (&'static str, Vec<i64>) {
    match (kind, &columns.input) {
        (ColumnKind::Image, InputShape::Image(sides)) if columns.encoded_images().is_none() => {
            let pixels: u32 = sides.iter().product();
            ("FP32", vec![-1, pixels.into()])
        }
        (ColumnKind::Numeric, _) => ("FP64", vec![-1]),
        _ => ("BYTES", vec![-1]),
    }
}

/// The response to `GET /v2/models/NAME`.
pub fn metadata(name: &str, model: &ModelMetadata) -> Value {
    let input = |(name, kind): (&str, ColumnKind)| {
        let (datatype, shape) = describe(&model.columns, kind);
        json!({ "name": name, "datatype": datatype, "shape": shape })
    };
    let output = |tensor: Tensor| {
        let sides = tensor.shape[1..].iter().map(|side| json!(side));
        let shape: Vec<Value> = [json!(-1)].into_iter().chain(sides).collect();
        json!({ "name": tensor.name, "datatype": tensor.datatype, "shape": shape })
    };
    let row = vec![0.0; width(&model.columns.output)];
    let outputs = output_tensors(model, &row, &[]).into_iter().map(output);
    json!({
        "name": name,
        "versions": [model.version],
        "platform": "bonfire_safetensors",
        "inputs": model.columns.columns().into_iter().map(input).collect::<Vec<_>>(),
        "outputs": outputs.collect::<Vec<_>>(),
    })
}
