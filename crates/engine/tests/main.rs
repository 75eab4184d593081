//! The tests of this folder. They are one binary, because each binary would compile and link the
//! same generic code again.

mod autocast;
mod exact;
mod fused;
mod half;
mod learning;
mod local;
mod predictor;
mod refusals;
mod support;
mod threads;
mod trees;
