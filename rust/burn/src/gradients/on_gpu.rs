//! Sums of virtual shards that stay on a GPU. Only [`DeviceSum::download`] waits for the GPU.

use std::ops::Range;

use bonfire_trial::sums::{Part, ReduceError, overlap};
use burn::module::{Module, ModuleVisitor, Param};
use burn::optim::GradientsParams;
use burn::tensor::{DType, Device, Tensor};

use super::flat::{concatenate, flatten, move_to, part_like, upload};
use super::read;

/// The flat vector of `mean.rs`.
pub(super) struct DeviceSum {
    /// The gradients, followed by the changes of the statistics.
    values: Tensor<1>,
    flags: Vec<f32>,
}

impl DeviceSum {
    pub fn pack(
        model: &impl Module,
        gradients: GradientsParams,
        changes: Option<Tensor<1>>,
        weight: f32,
        device: &Device,
    ) -> DeviceSum {
        let mut packer = GradientPacker {
            gradients,
            device,
            parts: Vec::new(),
            flags: Vec::new(),
        };
        model.visit(&mut packer);
        packer.parts.extend(changes);
        let values = concatenate(packer.parts).expect("only a trained tensor chooses a GPU");
        DeviceSum {
            values: values.mul_scalar(weight),
            flags: packer.flags,
        }
    }

    pub fn download(&self, chunk: Range<usize>) -> Vec<f32> {
        let length = self.length();
        let on_device = overlap(&chunk, 0, length);
        let mut values = if on_device.is_empty() {
            Vec::new()
        } else {
            read(self.values.clone().slice(on_device))
        };
        values.extend(&self.flags[overlap(&chunk, length, self.flags.len())]);
        values
    }

    pub fn upload(mut values: Vec<f32>, flag_count: usize, device: &Device) -> DeviceSum {
        let flags = values.split_off(values.len() - flag_count);
        DeviceSum {
            values: upload(values, device),
            flags,
        }
    }

    /// The gradients, and the changes of the statistics.
    pub fn unpack(self, model: &impl Module) -> (GradientsParams, Option<Tensor<1>>) {
        let mut unpacker = GradientUnpacker {
            gradients: GradientsParams::new(),
            values: &self.values,
            flags: self.flags.iter(),
            start: 0,
        };
        model.visit(&mut unpacker);
        let rest = unpacker.start..self.length();
        let changes = (!rest.is_empty()).then(|| self.values.clone().slice(rest));
        (unpacker.gradients, changes)
    }

    fn length(&self) -> usize {
        self.values.dims()[0]
    }
}

impl Part for DeviceSum {
    fn absorb(&mut self, right: DeviceSum) -> Result<(), ReduceError> {
        if self.length() != right.length() {
            return Err(ReduceError::Length {
                left: self.length(),
                right: right.length(),
            });
        }
        self.values.inplace(|values| values + right.values);
        self.flags.absorb(right.flags)
    }
}

struct GradientPacker<'a> {
    gradients: GradientsParams,
    device: &'a Device,
    parts: Vec<Tensor<1>>,
    flags: Vec<f32>,
}

impl ModuleVisitor for GradientPacker<'_> {
    fn visit_float<const D: usize>(&mut self, param: &Param<Tensor<D>>) {
        if !param.is_require_grad() {
            return;
        }
        let gradient = self.gradients.remove::<D>(param.id);
        self.flags.push(f32::from(gradient.is_some()));
        self.parts.push(match gradient {
            Some(gradient) => move_to(flatten(gradient), self.device),
            None => Tensor::zeros(
                [param.lazy_shape().num_elements()],
                (self.device, DType::F32),
            ),
        });
    }
}

struct GradientUnpacker<'a> {
    gradients: GradientsParams,
    values: &'a Tensor<1>,
    flags: std::slice::Iter<'a, f32>,
    /// The position of the next tensor in `values`.
    start: usize,
}

impl ModuleVisitor for GradientUnpacker<'_> {
    fn visit_float<const D: usize>(&mut self, param: &Param<Tensor<D>>) {
        if !param.is_require_grad() {
            return;
        }
        if self.flags.next().is_some_and(|flag| *flag != 0.0) {
            let gradient = part_like(&param.val(), self.values, self.start);
            self.gradients.register(param.id, gradient);
        }
        self.start += param.lazy_shape().num_elements();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The operations are the same on each device.
    #[test]
    fn a_sum_keeps_its_tensors_its_statistics_and_the_lack_of_a_gradient() {
        let device = Device::default();
        let matrix = |values: [f32; 2]| Tensor::<2>::from_floats([values], &device);
        let model: Vec<_> = (0..3)
            .map(|_| Param::from_tensor(matrix([0.0; 2]).autodiff()))
            .collect();
        let shard = |tensors: &[usize], change: f32, weight: f32| {
            let mut gradients = GradientsParams::new();
            for tensor in tensors {
                gradients.register(model[*tensor].id, matrix([4.0, 8.0 + *tensor as f32]));
            }
            let changes = upload(vec![change], &device);
            DeviceSum::pack(&model, gradients, Some(changes), weight, &device)
        };
        let mut sum = shard(&[0], 4.0, 0.25);
        assert_eq!(sum.absorb(shard(&[0, 2], 8.0, 0.75)), Ok(()));

        // The second chunk has values and a flag, and the third has only flags.
        let values = [0..3, 3..8, 8..10]
            .map(|chunk| sum.download(chunk))
            .concat();
        assert_eq!(values, [4.0, 8.0, 0.0, 0.0, 3.0, 7.5, 7.0, 2.0, 0.0, 1.0]);

        let (mut gradients, changes) = DeviceSum::upload(values, 3, &device).unpack(&model);
        let found: Vec<_> = model
            .iter()
            .map(|param| gradients.remove::<2>(param.id).map(read))
            .collect();
        assert_eq!(found, [Some(vec![4.0, 8.0]), None, Some(vec![3.0, 7.5])]);
        assert_eq!(changes.map(read), Some(vec![7.0]));
    }
}
