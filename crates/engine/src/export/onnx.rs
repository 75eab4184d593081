//! Converts a built-in model with its preprocessing into an ONNX file, from raw columns to
//! predictions.

mod calendar;
mod format;
mod graph;
mod trees;
mod values;

use bonfire_spec::dataset::{Encoding, InputShape, OutputShape, PAD, VOCABULARY};
use bonfire_spec::description::ModelDescription;
use bonfire_spec::meaning::Accepted;
use bonfire_spec::spec::{self, Activation, ModelSpec, Reading};
use prost::Message;
use safetensors::SafeTensors;

use self::format::{Attribute, DOUBLE, FLOAT, INT64, ModelProto, OperatorSet, STRING, ValueInfo};
use self::graph::{Builder, ML, Name};

/// Score of masked tokens, as in training. Minus infinity would be more usual.
const MASKED: f32 = -1e4;

/// Returns the ONNX file for weights in safetensors format.
///
/// - `description`: what `checkpoint export` writes next to the weights.
/// - `null_texts`: returns the texts that stand for a missing value.
///
/// # Errors
/// The weights are damaged, the description is invalid, or it is a custom model.
pub fn convert(
    weights: &[u8],
    description: &ModelDescription,
    null_texts: fn(&Reading) -> Vec<String>,
) -> Result<Vec<u8>, String> {
    let tensors =
        SafeTensors::deserialize(weights).map_err(|e| format!("the weights are damaged: {e}"))?;
    let text = description.spec.to_string();
    let spec = spec::check(text.as_bytes(), &[]).map_err(|problems| {
        let problem = problems.first().map_or("", |problem| &problem.message);
        format!("the spec cannot be read: {problem}")
    })?;

    let (Some(input), Some(output)) = (&description.input, &description.output) else {
        return Err("the model has no description of its input".to_owned());
    };

    let encodings = &description.preprocessing;
    if encodings.iter().any(Encoding::is_slow) {
        return Err("pretrained models, and models that decode images, cannot be converted to ONNX; use --format pytorch".to_owned());
    }

    let mut builder = Builder::new(tensors);
    let reading = spec.data.as_ref().map(|data| &data.reading);
    let null_texts = reading.map(null_texts).unwrap_or_default();
    let accepted = description.accepted();
    let x = prepare(&mut builder, encodings, input, &accepted, &null_texts);
    let predictions = match &spec.model {
        ModelSpec::Trees(_) => trees::add(&mut builder, &x, weights, input, output)?,
        ModelSpec::Linear => mlp(&mut builder, x, Activation::Relu)?,
        ModelSpec::Mlp { activation, .. } => mlp(&mut builder, x, *activation)?,
        ModelSpec::Cnn {
            activation, kernel, ..
        } => cnn(&mut builder, &x, *activation, (*kernel).into(), input)?,
        ModelSpec::Transformer { heads, .. } => {
            transformer(&mut builder, &x, (*heads).into(), output)?
        }
        other => {
            return Err(format!(
                "a {} model cannot be converted to ONNX",
                other.kind()
            ));
        }
    };

    let threshold = description.threshold_for(output);
    add_outputs(&mut builder, &predictions, output, threshold);
    let operators = [("", 17), (ML, 2)].map(|(domain, version)| OperatorSet {
        domain: domain.to_owned(),
        version,
    });

    let model = ModelProto {
        ir_version: 8,
        producer_name: "bonfire".to_owned(),
        producer_version: env!("CARGO_PKG_VERSION").to_owned(),
        graph: Some(builder.graph),
        operators: operators.to_vec(),
    };
    Ok(model.encode_to_vec())
}

fn cast(builder: &mut Builder<'_>, x: &str, to: i32) -> Name {
    builder.op("Cast", &[x], &[Attribute::int("to", to.into())])
}

/// Converts raw columns into the model's input, as in training.
fn prepare(
    builder: &mut Builder<'_>,
    encodings: &[Encoding],
    input: &InputShape,
    accepted: &[Accepted],
    null_texts: &[String],
) -> Name {
    let mut parts = Vec::new();
    for encoding in encodings {
        let (column, kind, shape) = match encoding {
            Encoding::Standardise { column, .. }
            | Encoding::Number { column, .. }
            | Encoding::Date { column, .. } => (column, DOUBLE, vec![0]),
            Encoding::OneHot { column, .. } | Encoding::Category { column, .. } => {
                (column, STRING, vec![0])
            }
            Encoding::Image { column, .. } | Encoding::EncodedImage { column, .. } => {
                let pixels = match input {
                    InputShape::Image(sides) => sides.iter().map(|side| i64::from(*side)).product(),
                    _ => 1,
                };
                (column, FLOAT, vec![0, pixels])
            }
            Encoding::Bytes { column } | Encoding::Tokens { column, .. } => {
                let context = match input {
                    InputShape::Bytes { context } => i64::from(*context),
                    _ => 1,
                };
                (column, INT64, vec![0, context])
            }
            Encoding::Embedded(_) => continue, // refused before
        };

        builder
            .graph
            .input
            .push(ValueInfo::new(column, kind, &shape));
        let part = match encoding {
            Encoding::Standardise { .. } | Encoding::Number { .. } | Encoding::Date { .. } => {
                let accepted = accepted.iter().find(|accepted| accepted.column == *column);
                let x =
                    accepted.map_or_else(|| column.clone(), |one| values::numbers(builder, one));
                parts.extend(values::of_number(builder, encoding, &x));
                continue;
            }
            Encoding::OneHot { values, .. } => {
                let index = values::category(builder, column, values, null_texts);
                values::one_hot(
                    builder,
                    &index,
                    &(0..values.len() as i64).collect::<Vec<_>>(),
                )
            }
            Encoding::Category { values, .. } => {
                let index = values::category(builder, column, values, null_texts);
                values::as_input(builder, &index)
            }
            Encoding::Image { scale, .. } => {
                let exact = cast(builder, column, DOUBLE);
                let scale = builder.double(*scale);
                let scaled = builder.op("Mul", &[&exact, &scale], &[]);
                cast(builder, &scaled, FLOAT)
            }
            _ => column.clone(),
        };
        parts.push(part);
    }

    match parts.as_slice() {
        [one] => one.clone(),
        parts => {
            let parts: Vec<&str> = parts.iter().map(String::as_str).collect();
            builder.op("Concat", &parts, &[Attribute::int("axis", 1)])
        }
    }
}

fn activate(builder: &mut Builder<'_>, x: &str, activation: Activation) -> Name {
    match activation {
        Activation::Relu => builder.op("Relu", &[x], &[]),
        Activation::Tanh => builder.op("Tanh", &[x], &[]),
        Activation::Silu => {
            let sigmoid = builder.op("Sigmoid", &[x], &[]);
            builder.op("Mul", &[x, &sigmoid], &[])
        }
        Activation::Gelu => {
            let root = builder.floats(&[], &[std::f32::consts::SQRT_2]);
            let one = builder.floats(&[], &[1.0]);
            let half = builder.floats(&[], &[0.5]);
            let scaled = builder.op("Div", &[x, &root], &[]);
            let erf = builder.op("Erf", &[&scaled], &[]);
            let sum = builder.op("Add", &[&erf, &one], &[]);
            let product = builder.op("Mul", &[x, &sum], &[]);
            builder.op("Mul", &[&product, &half], &[])
        }
    }
}

/// The normalization of a layer, if it has one. `image`: channels, height and width.
fn normalise(
    builder: &mut Builder<'_>,
    x: Name,
    block: &str,
    image: Option<[i64; 3]>,
) -> Result<Name, String> {
    let batch = format!("{block}.norm.batch_norm");
    if builder.has(&format!("{batch}.gamma")) {
        let mut inputs = vec![x];
        for name in ["gamma", "beta", "running_mean", "running_var"] {
            inputs.push(builder.weight(&format!("{batch}.{name}"), None)?);
        }
        let inputs: Vec<&str> = inputs.iter().map(String::as_str).collect();
        let epsilon = [Attribute::float("epsilon", 1e-5)];
        return Ok(builder.op("BatchNormalization", &inputs, &epsilon));
    }

    let layer = format!("{block}.norm.layer_norm");
    if builder.has(&format!("{layer}.gamma")) {
        return builder.layer_norm(&x, &layer);
    }

    let group = format!("{block}.norm.group_norm");
    let Some([channels, height, width]) = image.filter(|_| builder.has(&format!("{group}.gamma")))
    else {
        return Ok(x);
    };

    // All channels form one group.
    let flat = builder.reshape(&x, &[-1, 1, channels * height * width]);
    let one = builder.floats(&[1], &[1.0]);
    let zero = builder.floats(&[1], &[0.0]);
    let epsilon = [Attribute::float("epsilon", 1e-5)];
    let flat = builder.op("InstanceNormalization", &[&flat, &one, &zero], &epsilon);
    let x = builder.reshape(&flat, &[-1, channels, height, width]);
    let dims = [channels, 1, 1];
    let gamma = builder.weight(&format!("{group}.gamma"), Some(&dims))?;
    let beta = builder.weight(&format!("{group}.beta"), Some(&dims))?;
    let x = builder.op("Mul", &[&x, &gamma], &[]);
    Ok(builder.op("Add", &[&x, &beta], &[]))
}

fn mlp(builder: &mut Builder<'_>, mut x: Name, activation: Activation) -> Result<Name, String> {
    for layer in 0.. {
        let layer = format!("layers.{layer}");
        if !builder.has(&format!("{layer}.dense.weight")) {
            break;
        }
        x = builder.linear(&x, &format!("{layer}.dense"))?;
        x = normalise(builder, x, &layer, None)?;
        x = activate(builder, &x, activation);
    }
    builder.linear(&x, "output")
}

fn cnn(
    builder: &mut Builder<'_>,
    x: &str,
    activation: Activation,
    kernel: i64,
    input: &InputShape,
) -> Result<Name, String> {
    let InputShape::Image(sides) = input else {
        return Err("the model has no image as its input".to_owned());
    };

    let [channels, mut height, mut width] = sides.map(i64::from);
    let mut x = builder.reshape(x, &[-1, channels, height, width]);
    for block in 0.. {
        let block = format!("blocks.{block}");
        if !builder.has(&format!("{block}.conv.weight")) {
            break;
        }
        let weight = builder.weight(&format!("{block}.conv.weight"), None)?;
        let bias = builder.weight(&format!("{block}.conv.bias"), None)?;
        let channels = builder.side(&format!("{block}.conv.bias"), 0);
        let attributes = [
            Attribute::ints("kernel_shape", &[kernel; 2]),
            Attribute::ints("pads", &[kernel / 2; 4]),
        ];
        x = builder.op("Conv", &[&x, &weight, &bias], &attributes);
        x = normalise(builder, x, &block, Some([channels, height, width]))?;
        x = activate(builder, &x, activation);
        if height >= 2 && width >= 2 {
            let attributes = [
                Attribute::ints("kernel_shape", &[2, 2]),
                Attribute::ints("strides", &[2, 2]),
            ];
            x = builder.op("MaxPool", &[&x], &attributes);
            height /= 2;
            width /= 2;
        }
    }

    let flat = builder.op("Flatten", &[&x], &[Attribute::int("axis", 1)]);
    let dense = builder.linear(&flat, "dense")?;
    let dense = activate(builder, &dense, activation);
    builder.linear(&dense, "output")
}

/// - `tokens`: with shape `[rows, context]`.
fn transformer(
    builder: &mut Builder<'_>,
    tokens: &str,
    heads: i64,
    output: &OutputShape,
) -> Result<Name, String> {
    let table = builder.weight("tokens.weight", None)?;
    let width = builder.side("tokens.weight", 1);
    let embedded = builder.op("Gather", &[&table, tokens], &[]);
    let positions = builder.weight("positions.weight", None)?;
    let context = builder.side("positions.weight", 0);
    let mut x = builder.op("Add", &[&embedded, &positions], &[]);
    let pad = builder.ints(&[PAD.into()]);
    let is_pad = builder.op("Equal", &[tokens, &pad], &[]);
    let is_causal = *output == OutputShape::NextByte;
    let mask = if is_causal {
        let later: Vec<bool> = (0..context)
            .flat_map(|row| (0..context).map(move |column| column > row))
            .collect();
        builder.booleans(&[1, 1, context, context], &later)
    } else {
        builder.reshape(&is_pad, &[-1, 1, 1, context])
    };

    for layer in 0.. {
        let layer = format!("encoder.layers.{layer}");
        if !builder.has(&format!("{layer}.norm_1.gamma")) {
            break;
        }
        let normalised = builder.layer_norm(&x, &format!("{layer}.norm_2"))?;
        let attended = attention(
            builder,
            &normalised,
            &format!("{layer}.mha"),
            &mask,
            heads,
            width,
        )?;
        x = builder.op("Add", &[&x, &attended], &[]);
        let normalised = builder.layer_norm(&x, &format!("{layer}.norm_1"))?;
        let inner = builder.linear(&normalised, &format!("{layer}.pwff.linear_inner"))?;
        let inner = activate(builder, &inner, Activation::Gelu);
        let outer = builder.linear(&inner, &format!("{layer}.pwff.linear_outer"))?;
        x = builder.op("Add", &[&x, &outer], &[]);
    }

    x = builder.layer_norm(&x, "norm")?;
    if !is_causal {
        // The mean over all tokens that are not padding.
        let keep = builder.op("Not", &[&is_pad], &[]);
        let keep = cast(builder, &keep, FLOAT);
        let keep = builder.reshape(&keep, &[-1, context, 1]);
        let kept = builder.op("Mul", &[&x, &keep], &[]);
        let axis = builder.ints(&[1]);
        let one = builder.floats(&[], &[1.0]);
        let keepdims = [Attribute::int("keepdims", 0)];
        let sum = builder.op("ReduceSum", &[&kept, &axis], &keepdims);
        let count = builder.op("ReduceSum", &[&keep, &axis], &keepdims);
        let count = builder.op("Max", &[&count, &one], &[]);
        x = builder.op("Div", &[&sum, &count], &[]);
    }

    builder.linear(&x, "output")
}

fn attention(
    builder: &mut Builder<'_>,
    x: &str,
    layer: &str,
    mask: &str,
    heads: i64,
    width: i64,
) -> Result<Name, String> {
    let mut split = |part: &str, order: [i64; 4]| {
        let x = builder.linear(x, &format!("{layer}.{part}"))?;
        let x = builder.reshape(&x, &[0, 0, heads, width / heads]);
        Ok::<_, String>(builder.op("Transpose", &[&x], &[Attribute::ints("perm", &order)]))
    };
    let query = split("query", [0, 2, 1, 3])?;
    let key = split("key", [0, 2, 3, 1])?;
    let value = split("value", [0, 2, 1, 3])?;
    let root = builder.floats(&[], &[((width / heads) as f32).sqrt()]);
    let scores = builder.op("MatMul", &[&query, &key], &[]);
    let scores = builder.op("Div", &[&scores, &root], &[]);
    let masked = builder.floats(&[], &[MASKED]);
    let scores = builder.op("Where", &[mask, &masked, &scores], &[]);
    let weights = builder.op("Softmax", &[&scores], &[Attribute::int("axis", -1)]);
    let attended = builder.op("MatMul", &[&weights, &value], &[]);
    let attended = builder.op(
        "Transpose",
        &[&attended],
        &[Attribute::ints("perm", &[0, 2, 1, 3])],
    );
    let attended = builder.reshape(&attended, &[0, 0, width]);
    builder.linear(&attended, &format!("{layer}.output"))
}

/// The index of each row's class: the most probable one, or the one that a threshold gives.
fn choose_class(
    builder: &mut Builder<'_>,
    probabilities: &str,
    threshold: Option<(usize, f32)>,
) -> Name {
    let axis = Attribute::int("axis", 1);
    let Some((positive, from)) = threshold else {
        return builder.op(
            "ArgMax",
            &[probabilities],
            &[axis, Attribute::int("keepdims", 0)],
        );
    };
    let [positive, other] = [positive, 1 - positive].map(|class| builder.ints(&[class as i64]));
    let probability = builder.op("Gather", &[probabilities, &positive], &[axis]);
    let probability = builder.reshape(&probability, &[-1]);
    let from = builder.floats(&[], &[from]);
    let is_positive = builder.op("GreaterOrEqual", &[&probability, &from], &[]);
    builder.op("Where", &[&is_positive, &positive, &other], &[])
}

/// Adds the predictions, with the same names as in `bonfire serve`.
fn add_outputs(
    builder: &mut Builder<'_>,
    x: &str,
    output: &OutputShape,
    threshold: Option<(usize, f32)>,
) {
    let add_output = |builder: &mut Builder<'_>, value: &str, name: &str, kind, shape: &[i64]| {
        // A column may already have this name.
        let is_taken = builder.graph.input.iter().any(|input| input.name == name);
        let name = if is_taken {
            format!("predicted_{name}")
        } else {
            name.to_owned()
        };
        builder.copy_as(value, &name);
        builder
            .graph
            .output
            .push(ValueInfo::new(&name, kind, shape));
    };

    match output {
        OutputShape::Classes { names, .. } => {
            let classes = names.len() as i64;
            let probabilities = builder.op("Softmax", &[x], &[Attribute::int("axis", -1)]);
            let best = choose_class(builder, &probabilities, threshold);
            let numbers: Vec<i64> = (0..classes).collect();
            let attributes = [
                Attribute::ints("keys_int64s", &numbers),
                Attribute::strings("values_strings", names),
            ];
            let class = builder.op_of(ML, "LabelEncoder", &[&best], &attributes);
            add_output(builder, &class, "class", STRING, &[0]);
            add_output(
                builder,
                &probabilities,
                "probabilities",
                FLOAT,
                &[0, classes],
            );
        }
        OutputShape::Value { mean, std } => {
            let exact = cast(builder, x, DOUBLE);
            let std = builder.double(*std);
            let mean = builder.double(*mean);
            let scaled = builder.op("Mul", &[&exact, &std], &[]);
            let shifted = builder.op("Add", &[&scaled, &mean], &[]);
            let kind = if output.needs_f64() { DOUBLE } else { FLOAT };
            let value = cast(builder, &shifted, kind);
            let value = builder.reshape(&value, &[-1]);
            add_output(builder, &value, "value", kind, &[0]);
        }
        OutputShape::NextByte | OutputShape::NextToken { .. } => {
            let context = builder.graph.input[0].kind.as_ref().and_then(|kind| {
                let shape = kind.tensor.as_ref()?.shape.as_ref()?;
                shape.dim.get(1)?.value
            });
            let shape = [0, context.unwrap_or(1), VOCABULARY.into()];
            add_output(builder, x, "logits", FLOAT, &shape);
        }
    }
}
