//! Converts the weights of built-in models for other frameworks.

pub mod onnx;
pub mod pytorch;
