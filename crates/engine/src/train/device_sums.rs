//! Sums of virtual shards that stay on a GPU.

use std::ops::Range;

use burn::tensor::Tensor;

use crate::device::read::read_floats;
use crate::error::TrainError;

/// What [`super::trainer::ShardGradient::sum`] and [`super::trainer::ShardGradient::statistics`]
/// are on the CPU.
#[derive(Clone, Debug)]
pub struct DeviceSums {
    /// `parameters` values, followed by zeros.
    pub(crate) gradient: Tensor<1>,
    pub(crate) parameters: usize,
    /// `None` if the model has no batch normalisation.
    pub(crate) statistics: Option<Tensor<1>>,
    /// The first values of the gradient, if they have already been read.
    pub(crate) first_chunk: Vec<f32>,
}

impl DeviceSums {
    pub(crate) fn add(&mut self, right: DeviceSums) {
        self.gradient = self.gradient.clone() + right.gradient;
        let both = self.statistics.take().zip(right.statistics);
        self.statistics = both.map(|(left, right)| left + right);
        self.first_chunk.clear();
    }

    /// Copies a piece of the values to main memory. The values are the gradient, followed by the
    /// statistics.
    ///
    /// # Errors
    /// The device cannot be read.
    pub fn read(&self, piece: Range<usize>) -> Result<Vec<f32>, TrainError> {
        let read = |tensor: &Tensor<1>, start, end| {
            if start < end {
                read_floats(tensor.clone().narrow(0, start, end - start))
            } else {
                Ok(Vec::new())
            }
        };
        let end = piece.end.min(self.parameters);
        let mut values = match self.first_chunk.get(piece.start..end) {
            Some(values) => values.to_vec(),
            None => read(&self.gradient, piece.start, end)?,
        };
        if let Some(statistics) = &self.statistics {
            let [start, end] = [piece.start, piece.end].map(|i| i.saturating_sub(self.parameters));
            values.append(&mut read(statistics, start, end)?);
        }
        Ok(values)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use burn::tensor::Device;

    use super::*;

    #[test]
    fn pieces_skip_the_zeros_between_gradient_and_statistics() {
        let device = Device::flex();
        let mut sums = DeviceSums {
            gradient: Tensor::from_floats([1.0, 2.0, 3.0, 0.0], &device),
            parameters: 3,
            statistics: Some(Tensor::from_floats([4.0, 5.0], &device)),
            first_chunk: Vec::new(),
        };
        sums.add(sums.clone());
        assert_eq!(sums.read(0..2).unwrap(), [2.0, 4.0]);
        assert_eq!(sums.read(2..4).unwrap(), [6.0, 8.0]);
        assert_eq!(sums.read(4..5).unwrap(), [10.0]);
    }
}
