//! Networks in burn: what a trainer needs from them, their flat vectors, and the built-in ones.

pub(crate) mod model;
pub(crate) mod module;
pub(crate) mod net;
