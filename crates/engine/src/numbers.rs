//! Flat vectors, shapes, random numbers and threads, without tensors.

pub(crate) mod blocks;
pub(crate) mod flat;
pub(crate) mod packing;
pub(crate) mod random;
pub(crate) mod shapes;
pub(crate) mod threads;
