//! Answers the requests of `bonfire serve` with the weights of a checkpoint. Each line of the input
//! gets a line of output.

use burn::prelude::*;
use burn::tensor::activation::softmax;
use serde_json::{Value, json};

use crate::Settings;
use crate::data::SIDE;
use crate::model::Model;

type Failure = Box<dyn std::error::Error>;

pub fn serve() -> Result<(), Failure> {
    let checkpoint = std::env::var("BONFIRE_RESUME")?;
    let settings = Settings::load(format!("{checkpoint}/config.json"))?;
    let model = settings.model.init(&crate::device());
    let model = model.try_load_file(format!("{checkpoint}/model.bpk"))?;
    let classes = ["ring", "square", "cross", "bar"];
    println!(
        "{}",
        json!({ "columns": { "pixels": "text" }, "classes": classes })
    );
    for line in std::io::stdin().lines() {
        let request: Value = serde_json::from_str(&line?)?;
        let rows = request["rows"].as_array().into_iter().flatten();
        match rows
            .map(|row| predict(&model, row))
            .collect::<Result<Vec<_>, _>>()
        {
            Ok(answers) => println!("{}", json!({ "answers": answers })),
            Err(error) => println!("{}", json!({ "error": error.to_string() })),
        }
    }
    Ok(())
}

/// The column `pixels` has numbers with spaces between them.
fn predict(model: &Model, row: &Value) -> Result<Vec<f32>, Failure> {
    let words = row["pixels"]
        .as_str()
        .unwrap_or_default()
        .split_whitespace();
    let pixels = words.map(str::parse).collect::<Result<Vec<f32>, _>>()?;
    if pixels.len() != SIDE * SIDE {
        return Err(format!(
            "pixels has {} numbers instead of {}",
            pixels.len(),
            SIDE * SIDE
        )
        .into());
    }
    let image = Tensor::from_data(
        TensorData::new(pixels, [1, 1, SIDE, SIDE]),
        &crate::device(),
    );
    Ok(softmax(model.forward(image), 1).try_into_vec_as()?)
}
