//! A residual network for tables. This program has all commands of `bonfire`, and one model more.

use std::process::ExitCode;

use bonfire::burn;
use bonfire::kernels::{gelu, linear};
use bonfire::{About, Model, OwnMetric};
use burn::module::Module;
use burn::nn::{LayerNorm, LayerNormConfig, Linear, LinearConfig};
use burn::tensor::{Device, Tensor};

#[derive(Module, Debug)]
struct Residual {
    input: Linear,
    blocks: Vec<Block>,
    output: Linear,
}

#[derive(Module, Debug)]
struct Block {
    norm: LayerNorm,
    wide: Linear,
    narrow: Linear,
}

impl Model for Residual {
    type Input = Tensor<2>;

    fn new(about: &About<'_>, device: &Device) -> Result<Residual, String> {
        let width = about.option("width", 64)?;
        let blocks = about.option("blocks", 2)?;
        let block = |_| Block {
            norm: LayerNormConfig::new(width).init(device),
            wide: LinearConfig::new(width, 2 * width).init(device),
            narrow: LinearConfig::new(2 * width, width).init(device),
        };
        Ok(Residual {
            input: LinearConfig::new(about.inputs(), width).init(device),
            blocks: (0..blocks).map(block).collect(),
            output: LinearConfig::new(width, about.outputs).init(device),
        })
    }

    fn forward(&self, input: Tensor<2>) -> Tensor<2> {
        let mut x = linear(&self.input, input);
        for block in &self.blocks {
            let wide = gelu(linear(&block.wide, block.norm.forward(x.clone())));
            x = x + linear(&block.narrow, wide);
        }
        linear(&self.output, x)
    }

    fn metrics() -> &'static [OwnMetric] {
        &[("top3", |answer, class| {
            // A regression has a single output, and its target is no index.
            let right = answer[(class as usize).min(answer.len() - 1)];
            let better = answer.iter().filter(|other| **other > right).count();
            f64::from(u8::from(better < 3))
        })]
    }
}

fn main() -> ExitCode {
    bonfire::register::<Residual>("residual");
    bonfire::main()
}
