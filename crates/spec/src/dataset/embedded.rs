//! How the features of a text or an image become inputs beside the other columns of a table.

use serde::{Deserialize, Serialize};

use super::Encoding;

/// The standard deviation of the inputs of trees, which are whole numbers.
const STD_FOR_TREES: f64 = 64.0;

/// The inputs are `(feature - centre) * scale` for each feature, and then a 0. An empty cell has
/// zeros, and then a 1.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Embedded {
    pub column: String,
    /// How the column becomes the input of the network.
    pub input: Box<Encoding>,
    /// The mean of each feature in the training rows.
    pub centre: Vec<f64>,
    pub scale: f64,
    /// Whether the inputs are rounded. The last digits of a feature depend on the rows beside which
    /// it is computed, and trees must not tell equal texts apart by them.
    pub rounded: bool,
    /// The share of the training rows in which the cell is empty.
    pub empty: f64,
}

impl Embedded {
    /// - `variance`: the mean over all features.
    pub fn new(
        input: Encoding,
        centre: Vec<f64>,
        variance: f64,
        empty: f64,
        for_trees: bool,
    ) -> Embedded {
        // With a deviation of 1 each, hundreds of features would be overfitted before the other
        // columns are learnt. So together they get the variance of one standardised number. One
        // factor for all of them keeps the distances between rows.
        let std = if for_trees {
            STD_FOR_TREES
        } else {
            (centre.len() as f64).sqrt().recip()
        };
        let square = centre.iter().map(|x| x * x).sum::<f64>() / centre.len() as f64;
        let is_constant = variance <= 1e-10 * square;
        Embedded {
            column: input.column().to_owned(),
            input: Box::new(input),
            centre,
            scale: if is_constant {
                0.0
            } else {
                std / variance.sqrt()
            },
            rounded: for_trees,
            empty,
        }
    }

    pub fn width(&self) -> usize {
        self.centre.len() + 1
    }

    /// The inputs for the features of a cell. `None` is an empty one.
    pub fn inputs<'a>(&'a self, features: Option<&'a [f32]>) -> impl Iterator<Item = f32> + 'a {
        let input = move |(at, centre): (usize, &f64)| {
            let feature = features.and_then(|features| features.get(at));
            let x = feature.map_or(0.0, |x| (f64::from(*x) - centre) * self.scale);
            // Adding 0 leaves no negative zero.
            (if self.rounded { x.round() } else { x }) as f32 + 0.0
        };
        // If no training row was empty, the weights of the last input are still random.
        let is_empty = features.is_none() && self.empty > 0.0;
        let inputs = self.centre.iter().enumerate().map(input);
        inputs.chain([f32::from(is_empty)])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn inputs(variance: f64, empty: f64, for_trees: bool, features: Option<&[f32]>) -> Vec<f32> {
        let column = "a".to_owned();
        let embedded = Embedded::new(
            Encoding::Bytes { column },
            vec![1.0],
            variance,
            empty,
            for_trees,
        );
        embedded.inputs(features).collect()
    }

    #[test]
    fn an_empty_cell_is_marked_if_the_model_has_seen_one() {
        assert_eq!(inputs(4.0, 0.1, false, Some(&[5.0])), [2.0, 0.0]);
        assert_eq!(inputs(4.0, 0.1, false, None), [0.0, 1.0]);
        assert_eq!(inputs(4.0, 0.0, false, None), [0.0, 0.0]);
    }

    #[test]
    fn rounding_errors_are_not_learnt() {
        assert_eq!(inputs(4.0, 0.0, true, Some(&[5.000_01])), [128.0, 0.0]);
        assert_eq!(inputs(1e-14, 0.0, false, Some(&[5.0])), [0.0, 0.0]);
    }
}
