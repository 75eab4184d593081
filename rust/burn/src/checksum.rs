//! Checksums of weights and of other values. They are only compared between processes of one
//! build, and never saved.

use burn::module::{Module, ModuleVisitor, Param};
use burn::tensor::{Bool, Int, Tensor, TensorData};

use crate::fingerprint::mix;

pub fn of_bytes(bytes: &[u8]) -> u64 {
    let (words, rest) = bytes.as_chunks();
    let words = words.iter().copied().map(u64::from_le_bytes);
    words
        .chain(rest.iter().copied().map(u64::from))
        .fold(0, mix)
}

/// Of the bits of all tensors, with the running statistics. The ids of the tensors do not count,
/// because each process draws its own.
pub fn of_module(module: &impl Module) -> u64 {
    let mut checksum = TensorChecksum(0);
    module.visit(&mut checksum);
    checksum.0
}

struct TensorChecksum(u64);

impl TensorChecksum {
    fn add(&mut self, data: &TensorData) {
        self.0 = mix(self.0, of_bytes(data.as_bytes()));
    }
}

impl ModuleVisitor for TensorChecksum {
    fn visit_float<const D: usize>(&mut self, param: &Param<Tensor<D>>) {
        self.add(&param.val().into_data());
    }

    fn visit_int<const D: usize>(&mut self, param: &Param<Tensor<D, Int>>) {
        self.add(&param.val().into_data());
    }

    fn visit_bool<const D: usize>(&mut self, param: &Param<Tensor<D, Bool>>) {
        self.add(&param.val().into_data());
    }
}
