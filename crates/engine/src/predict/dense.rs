//! Predictions of models that consist of dense layers, for a few rows. For these, the overhead of
//! the tensor library would be larger than the computation.

use bonfire_spec::spec::{Activation, ModelSpec, Norm};
use safetensors::SafeTensors;

use crate::train::codec::floats;

/// Maximum number of rows. For more, the tensor library is faster.
pub(crate) const ROWS_MAX: usize = 4;

pub(crate) struct DenseNetwork {
    layers: Vec<DenseLayer>,
    activation: Activation,
}

struct DenseLayer {
    /// Shape `[inputs, outputs]`.
    weights: Vec<f32>,
    bias: Vec<f32>,
}

impl DenseLayer {
    fn read(weights: &SafeTensors<'_>, name: &str) -> Option<DenseLayer> {
        let read = |part: &str| {
            let tensor = weights.tensor(&format!("{name}.{part}")).ok()?;
            Some(floats(tensor.data()))
        };
        Some(DenseLayer {
            weights: read("weight")?,
            bias: read("bias")?,
        })
    }

    fn forward(&self, input: &[f32]) -> Vec<f32> {
        let mut output = self.bias.clone();
        for (x, weights) in input.iter().zip(self.weights.chunks_exact(output.len())) {
            // Inputs are often zero, such as encoded categories and dark pixels.
            if *x != 0.0 {
                for (sum, weight) in output.iter_mut().zip(weights) {
                    *sum += x * weight;
                }
            }
        }
        output
    }
}

impl DenseNetwork {
    /// Reads the weights of a model. `None` if it has other layers than dense ones.
    pub fn read(model: &ModelSpec, weights: &[u8]) -> Option<DenseNetwork> {
        let activation = match model {
            ModelSpec::Linear => Activation::Relu,
            ModelSpec::Mlp {
                activation,
                norm: Norm::None,
                ..
            } => *activation,
            _ => return None,
        };
        let weights = SafeTensors::deserialize(weights).ok()?;
        let hidden = (0..).map_while(|i| DenseLayer::read(&weights, &format!("layers.{i}.dense")));
        let mut layers: Vec<DenseLayer> = hidden.collect();
        layers.push(DenseLayer::read(&weights, "output")?);
        Some(DenseNetwork { layers, activation })
    }

    /// Number of values in an input row.
    pub fn inputs(&self) -> usize {
        let first = &self.layers[0];
        first.weights.len() / first.bias.len().max(1)
    }

    /// The outputs for one row.
    pub fn forward(&self, row: &[f32]) -> Vec<f32> {
        let mut values = row.to_vec();
        for (i, layer) in self.layers.iter().enumerate() {
            values = layer.forward(&values);
            if i + 1 < self.layers.len() {
                values
                    .iter_mut()
                    .for_each(|x| *x = activate(self.activation, *x));
            }
        }
        values
    }
}

fn activate(activation: Activation, x: f32) -> f32 {
    match activation {
        Activation::Relu => x.max(0.0),
        Activation::Tanh => libm::tanhf(x),
        Activation::Silu => x / (1.0 + libm::expf(-x)),
        Activation::Gelu => 0.5 * x * (1.0 + libm::erff(x * std::f32::consts::FRAC_1_SQRT_2)),
    }
}
