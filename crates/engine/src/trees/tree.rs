//! One trained tree, and the codes of categories that it may ask for.

use std::sync::Arc;

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Tree {
    /// The output to which its leaves are added.
    pub output: usize,
    /// The root is first, and children come after their parent.
    pub nodes: Arc<[Node]>,
    /// The categories that go left, for one node after the other. Those of a node are in ascending
    /// order.
    pub categories: Arc<[f32]>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Node {
    pub feature: u32,
    /// The value of a leaf, or the threshold: smaller values go left.
    pub value: f32,
    /// Index of the left child, which the right child follows. 0 for a leaf.
    pub left: u32,
    pub missing_goes_left: bool,
    /// Its part of [`Tree::categories`]. If it has categories, it has no threshold.
    pub first_category: u32,
    pub category_count: u8,
}

/// Converts a column with many categories into one number. An unknown category gets 0.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Code {
    pub first_input: usize,
    /// Whether each category has an input. Otherwise there is one, with the index of the category.
    pub is_one_hot: bool,
    /// For each category.
    pub values: Vec<f32>,
}

impl Tree {
    /// The value of the leaf that a row reaches. `feature` returns NaN for a missing value.
    pub fn leaf(&self, feature: impl Fn(usize) -> f32) -> f32 {
        let mut node = &self.nodes[0];
        while node.left != 0 {
            let x = feature(node.feature as usize);
            let goes_left = if node.category_count == 0 {
                (x < node.value) | (x.is_nan() & node.missing_goes_left)
            } else {
                let categories = self.categories_of(node);
                categories.binary_search_by(|one| one.total_cmp(&x)).is_ok()
            };
            node = &self.nodes[node.left as usize + usize::from(!goes_left)];
        }
        node.value
    }

    pub fn categories_of(&self, node: &Node) -> &[f32] {
        &self.categories[node.first_category as usize..][..node.category_count.into()]
    }
}

impl Code {
    /// - `row`: all inputs.
    pub fn of(&self, row: &[f32]) -> f32 {
        let inputs = &row[self.first_input..];
        if self.is_one_hot {
            let products = inputs.iter().zip(&self.values);
            return products.map(|(x, value)| x * value).sum();
        }
        let found = self.values.get(inputs[0] as usize);
        found.filter(|_| inputs[0] >= 0.0).copied().unwrap_or(0.0)
    }

    /// The number of inputs that it reads.
    pub fn inputs(&self) -> usize {
        if self.is_one_hot {
            self.values.len()
        } else {
            1
        }
    }
}
