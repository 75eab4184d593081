//! Converts the weights of built-in models for other frameworks.

pub mod onnx;
pub mod pytorch;

use bonfire_spec::dataset::OutputShape;
use bonfire_spec::drift::BaselineColumn;
use bonfire_spec::meaning::Accepted;
use serde_json::Value;

/// What the columns of a described model accept. For models of earlier versions, it follows from their statistics.
pub fn accepted(description: &Value) -> Vec<Accepted> {
    serde_json::from_value(description["accepts"].clone()).unwrap_or_else(|_| {
        let statistics = serde_json::from_value(description["statistics"].clone());
        let statistics: Vec<BaselineColumn> = statistics.unwrap_or_default();
        let of =
            |column: &BaselineColumn| Accepted::new(&column.name, column.missing, column.range);
        statistics.iter().map(of).collect()
    })
}

/// The threshold of a described model with two classes: a class, and the probability from which it is predicted.
pub fn threshold(description: &Value, output: &OutputShape) -> Option<(usize, f32)> {
    let stored = &description["threshold"];
    let class = match output {
        OutputShape::Classes { names, .. } if names.len() == 2 => {
            names.iter().position(|name| stored["class"] == **name)?
        }
        _ => return None,
    };
    Some((class, stored["probability"].as_f64()? as f32))
}
