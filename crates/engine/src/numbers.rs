//! Flat vectors, shapes and random numbers, without tensors.

pub(crate) mod blocks;
pub(crate) mod flat;
pub(crate) mod random;
pub(crate) mod shapes;
