//! Converts trees into the operator `TreeEnsembleRegressor`, with one target for each output.

use bonfire_spec::dataset::{InputShape, OutputShape};

use super::format::Attribute;
use super::graph::{Builder, ML, Name};
use crate::numbers::shapes::width;
use crate::trees::forest::{Forest, Node};

/// Adds the trees. Returns their logits or their standardised value.
///
/// - `x`: the model's input.
pub fn add(
    builder: &mut Builder<'_>,
    x: &str,
    weights: &[u8],
    input: &InputShape,
    output: &OutputShape,
) -> Result<Name, String> {
    let outputs = match output {
        OutputShape::Classes { names, .. } => names.len(),
        _ => 1,
    };
    let forest = Forest::decode(weights, width(input), outputs).map_err(|e| e.to_string())?;
    let mut features = vec![x.to_owned()];
    for code in &forest.codes {
        let (start, length) = (code.first_input as i64, code.values.len() as i64);
        let [start, end, axis] = [start, start + length, 1].map(|value| builder.ints(&[value]));
        let one_hot = builder.op("Slice", &[x, &start, &end, &axis], &[]);
        let values = builder.floats(&[length, 1], &code.values);
        features.push(builder.op("MatMul", &[&one_hot, &values], &[]));
    }
    let features: Vec<&str> = features.iter().map(String::as_str).collect();
    let features = builder.op("Concat", &features, &[Attribute::int("axis", 1)]);

    let mut nodes = Vec::new();
    for (tree, of_tree) in (0..).zip(&forest.trees) {
        let output = of_tree.output as i64;
        nodes.extend((0..).zip(of_tree.nodes.iter()).map(|(index, node)| Placed {
            tree,
            output,
            index,
            node: *node,
        }));
    }
    let leaves: Vec<Placed> = nodes.iter().filter(|n| n.node.left == 0).copied().collect();
    let ints = |name: &str, of: &[Placed], value: fn(&Placed) -> i64| {
        Attribute::ints(name, &of.iter().map(value).collect::<Vec<_>>())
    };
    let values = |name: &str, of: &[Placed]| {
        Attribute::floats(name, &of.iter().map(|n| n.node.value).collect::<Vec<_>>())
    };
    let mode = |n: &Placed| {
        if n.node.left == 0 {
            "LEAF"
        } else {
            "BRANCH_LT"
        }
        .to_owned()
    };
    let attributes = [
        Attribute::int("n_targets", outputs as i64),
        ints("nodes_treeids", &nodes, |n| n.tree),
        ints("nodes_nodeids", &nodes, |n| n.index),
        ints("nodes_featureids", &nodes, |n| n.node.feature.into()),
        Attribute::strings("nodes_modes", &nodes.iter().map(mode).collect::<Vec<_>>()),
        values("nodes_values", &nodes),
        ints("nodes_truenodeids", &nodes, |n| n.node.left.into()),
        ints("nodes_falsenodeids", &nodes, |n| {
            i64::from(n.node.left) + i64::from(n.node.left != 0)
        }),
        ints("nodes_missing_value_tracks_true", &nodes, |n| {
            n.node.missing_goes_left.into()
        }),
        ints("target_treeids", &leaves, |n| n.tree),
        ints("target_nodeids", &leaves, |n| n.index),
        ints("target_ids", &leaves, |n| n.output),
        values("target_weights", &leaves),
    ];
    let leaves = builder.op_of(ML, "TreeEnsembleRegressor", &[&features], &attributes);
    // ONNX Runtime ignores the attribute `base_values` for a target without trees, such as the first of two classes.
    let base = builder.floats(&[outputs as i64], &forest.base);
    Ok(builder.op("Add", &[&leaves, &base], &[]))
}

/// A node with its place in the forest.
#[derive(Clone, Copy)]
struct Placed {
    tree: i64,
    output: i64,
    index: i64,
    node: Node,
}
