//! Builds a graph node by node.

use safetensors::SafeTensors;

use super::format::{Attribute, BOOL, DOUBLE, FLOAT, Graph, INT64, NodeProto, Tensor};

/// Domain of the operators for encoding columns and naming classes.
pub const ML: &str = "ai.onnx.ml";

/// The name of a value in the graph.
pub type Name = String;

pub struct Builder<'a> {
    weights: SafeTensors<'a>,
    pub graph: Graph,
}

impl<'a> Builder<'a> {
    pub fn new(weights: SafeTensors<'a>) -> Builder<'a> {
        let graph = Graph {
            name: "bonfire".to_owned(),
            ..Graph::default()
        };
        Builder { weights, graph }
    }

    /// A name that neither a column nor another value has.
    fn new_name(&self) -> Name {
        let values = self.graph.node.len() + self.graph.initializer.len();
        format!("bonfire/{values}")
    }

    /// Adds a node with one output.
    pub fn op(&mut self, kind: &str, inputs: &[&str], attributes: &[Attribute]) -> Name {
        self.op_of("", kind, inputs, attributes)
    }

    /// Like [`Builder::op`], for an operator of another domain, such as [`ML`].
    pub fn op_of(
        &mut self,
        domain: &str,
        kind: &str,
        inputs: &[&str],
        attributes: &[Attribute],
    ) -> Name {
        let output = self.new_name();
        self.graph.node.push(NodeProto {
            input: inputs.iter().map(|&name| name.to_owned()).collect(),
            output: vec![output.clone()],
            op_type: kind.to_owned(),
            attribute: attributes.to_vec(),
            domain: domain.to_owned(),
        });
        output
    }

    /// Gives a value another name.
    pub fn copy_as(&mut self, value: &str, name: &str) {
        self.graph.node.push(NodeProto {
            input: vec![value.to_owned()],
            output: vec![name.to_owned()],
            op_type: "Identity".to_owned(),
            ..NodeProto::default()
        });
    }

    fn constant(&mut self, data_type: i32, dims: &[i64], raw_data: Vec<u8>) -> Name {
        let name = self.new_name();
        self.graph.initializer.push(Tensor {
            dims: dims.to_vec(),
            data_type,
            name: name.clone(),
            raw_data,
        });
        name
    }

    pub fn double(&mut self, value: f64) -> Name {
        self.constant(DOUBLE, &[], value.to_le_bytes().to_vec())
    }

    pub fn floats(&mut self, dims: &[i64], values: &[f32]) -> Name {
        let bytes = values.iter().flat_map(|value| value.to_le_bytes());
        self.constant(FLOAT, dims, bytes.collect())
    }

    pub fn ints(&mut self, values: &[i64]) -> Name {
        let bytes = values.iter().flat_map(|value| value.to_le_bytes());
        self.constant(INT64, &[values.len() as i64], bytes.collect())
    }

    pub fn booleans(&mut self, dims: &[i64], values: &[bool]) -> Name {
        let bytes = values.iter().map(|value| u8::from(*value));
        self.constant(BOOL, dims, bytes.collect())
    }

    pub fn has(&self, weight: &str) -> bool {
        self.weights.tensor(weight).is_ok()
    }

    /// Length of a side of a weight; 0 if there is none.
    pub fn side(&self, weight: &str, side: usize) -> i64 {
        let tensor = self.weights.tensor(weight);
        tensor.map_or(0, |tensor| {
            tensor.shape().get(side).map_or(0, |length| *length as i64)
        })
    }

    /// Adds a tensor of the model, optionally with another shape.
    pub fn weight(&mut self, weight: &str, dims: Option<&[i64]>) -> Result<Name, String> {
        let tensor = self
            .weights
            .tensor(weight)
            .map_err(|_| format!("the weights have no {weight}"))?;
        let shape: Vec<i64> = tensor.shape().iter().map(|side| *side as i64).collect();
        let data = tensor.data().to_vec();
        Ok(self.constant(FLOAT, dims.unwrap_or(&shape), data))
    }

    pub fn reshape(&mut self, x: &str, shape: &[i64]) -> Name {
        let shape = self.ints(shape);
        self.op("Reshape", &[x, &shape], &[])
    }

    /// Multiplies `x` with a layer's weights and adds its bias.
    pub fn linear(&mut self, x: &str, layer: &str) -> Result<Name, String> {
        let weight = self.weight(&format!("{layer}.weight"), None)?;
        let product = self.op("MatMul", &[x, &weight], &[]);
        let bias = self.weight(&format!("{layer}.bias"), None)?;
        Ok(self.op("Add", &[&product, &bias], &[]))
    }

    pub fn layer_norm(&mut self, x: &str, layer: &str) -> Result<Name, String> {
        let gamma = self.weight(&format!("{layer}.gamma"), None)?;
        let beta = self.weight(&format!("{layer}.beta"), None)?;
        let attributes = [
            Attribute::int("axis", -1),
            Attribute::float("epsilon", 1e-5),
        ];
        Ok(self.op("LayerNormalization", &[x, &gamma, &beta], &attributes))
    }
}
