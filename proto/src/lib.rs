//! The network protocol: `.proto` files, generated code, conversions between messages and domain
//! types, and typed clients.
//!
//! `TryFrom` validates received messages; a [`WireError`] names the invalid field. Generated types
//! are never stored on disk.

pub mod address;
pub mod backoff;
pub mod blobs;
pub mod bodies;
pub mod client;
pub mod forwarded_for;
pub mod tls;
use tonic_prost as _; // only the generated code uses it

mod token;
pub mod wire;

/// Generated messages, clients and servers. Only this crate, the coordinator's `grpc/` and the
/// worker's `link.rs` may use them.
#[allow(clippy::all, clippy::pedantic, missing_docs, rust_2018_idioms)]
pub mod pb {
    include!(concat!(env!("OUT_DIR"), "/bonfire.v1.rs"));
    /// The encoded `.proto` descriptors, for the gRPC reflection service.
    pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/bonfire.bin"));
}

/// Generated code for the Open Inference Protocol, which `bonfire serve` offers.
#[allow(clippy::all, clippy::pedantic, missing_docs, rust_2018_idioms)]
pub mod inference {
    include!(concat!(env!("OUT_DIR"), "/inference.rs"));
}

pub use token::{Token, TokenError};
pub use wire::{FromWorker, ToWorker, Welcome, WireError};
