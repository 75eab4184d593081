//! Converts trees into the operator `TreeEnsembleRegressor`, with one target for each output.

use bonfire_spec::dataset::{InputShape, OutputShape};

use super::format::{Attribute, INT64};
use super::graph::{Builder, ML, Name};
use crate::numbers::shapes::width;
use crate::trees::forest::Forest;
use crate::trees::tree::{Code, Node, Tree};

const EQUAL: &str = "BRANCH_EQ";
/// Is added to the indices of categories. ONNX Runtime treats tests for the numbers up to 32 in a
/// way of its own.
const CATEGORY_SHIFT: f32 = 64.0;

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
    let mut shifts = vec![0.0; forest.inputs + forest.codes.len()];
    let mut nodes: Vec<Placed> = Vec::new();
    for (number, tree) in (0..).zip(&forest.trees) {
        nodes.extend(place(number, tree));
    }
    for placed in nodes.iter().filter(|n| n.mode == EQUAL) {
        shifts[placed.node.feature as usize] = CATEGORY_SHIFT;
    }
    let mut features = vec![x.to_owned()];
    features.extend(forest.codes.iter().map(|code| add_code(builder, x, code)));
    let features: Vec<&str> = features.iter().map(String::as_str).collect();
    let features = builder.op("Concat", &features, &[Attribute::int("axis", 1)]);
    let shifts = builder.floats(&[shifts.len() as i64], &shifts);
    let features = builder.op("Add", &[&features, &shifts], &[]);

    let leaves: Vec<Placed> = nodes.iter().filter(|n| n.node.left == 0).copied().collect();
    let ints = |name: &str, of: &[Placed], value: fn(&Placed) -> i64| {
        Attribute::ints(name, &of.iter().map(value).collect::<Vec<_>>())
    };
    let values = |name: &str, of: &[Placed]| {
        Attribute::floats(name, &of.iter().map(|n| n.node.value).collect::<Vec<_>>())
    };
    let mode = |n: &Placed| n.mode.to_owned();
    let attributes = [
        Attribute::int("n_targets", outputs as i64),
        ints("nodes_treeids", &nodes, |n| n.tree),
        ints("nodes_nodeids", &nodes, |n| n.index),
        ints("nodes_featureids", &nodes, |n| n.node.feature.into()),
        Attribute::strings("nodes_modes", &nodes.iter().map(mode).collect::<Vec<_>>()),
        values("nodes_values", &nodes),
        ints("nodes_truenodeids", &nodes, |n| n.node.left.into()),
        ints("nodes_falsenodeids", &nodes, |n| n.otherwise),
        ints("nodes_missing_value_tracks_true", &nodes, |n| {
            n.node.missing_goes_left.into()
        }),
        ints("target_treeids", &leaves, |n| n.tree),
        ints("target_nodeids", &leaves, |n| n.index),
        ints("target_ids", &leaves, |n| n.output),
        values("target_weights", &leaves),
    ];
    let leaves = builder.op_of(ML, "TreeEnsembleRegressor", &[&features], &attributes);
    // ONNX Runtime ignores the attribute `base_values` for a target without trees, such as the
    // first of two classes.
    let base = builder.floats(&[outputs as i64], &forest.base);
    Ok(builder.op("Add", &[&leaves, &base], &[]))
}

/// A node with its place in the forest.
#[derive(Clone, Copy)]
struct Placed {
    tree: i64,
    output: i64,
    index: i64,
    mode: &'static str,
    node: Node,
    /// The index of the next node if the test fails.
    otherwise: i64,
}

/// The nodes of a tree. A set of categories becomes a chain of tests, which all lead to the same
/// left child.
fn place(number: i64, tree: &Tree) -> Vec<Placed> {
    let placed = |(index, node): (i64, &Node)| Placed {
        tree: number,
        output: tree.output as i64,
        index,
        mode: if node.left == 0 { "LEAF" } else { "BRANCH_LT" },
        node: *node,
        otherwise: i64::from(node.left) + i64::from(node.left != 0),
    };
    let mut all: Vec<Placed> = (0..).zip(tree.nodes.iter()).map(placed).collect();
    let branches = tree
        .nodes
        .iter()
        .enumerate()
        .filter(|(_, node)| node.left != 0);
    for (mut last, node) in branches {
        for (i, category) in tree.categories_of(node).iter().enumerate() {
            if i > 0 {
                let index = all.len() as i64;
                all.push(Placed { index, ..all[last] });
                all[last].otherwise = index;
                last = index as usize;
            }
            all[last].mode = EQUAL;
            all[last].node.value = category + CATEGORY_SHIFT;
        }
    }
    all
}

fn add_code(builder: &mut Builder<'_>, x: &str, code: &Code) -> Name {
    let start = code.first_input as i64;
    let length = code.values.len() as i64;
    let [start, end, axis] =
        [start, start + code.inputs() as i64, 1].map(|value| builder.ints(&[value]));
    let inputs = builder.op("Slice", &[x, &start, &end, &axis], &[]);
    if code.is_one_hot {
        let values = builder.floats(&[length, 1], &code.values);
        return builder.op("MatMul", &[&inputs, &values], &[]);
    }
    // An unknown category has the index -1, which stands for the last value.
    let values = builder.floats(&[length + 1], &[&code.values[..], &[0.0]].concat());
    let index = super::cast(builder, &inputs, INT64);
    builder.op("Gather", &[&values, &index], &[])
}
