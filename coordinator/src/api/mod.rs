//! The handlers of gRPC and HTTP requests.

pub(crate) mod asks;
pub(crate) mod auth;
pub(crate) mod changes;
pub(crate) mod commands;
pub(crate) mod context;
pub(crate) mod cordons;
pub(crate) mod deletion_guard;
pub(crate) mod documents;
pub(crate) mod grants;
pub(crate) mod grpc;
pub(crate) mod hidden_addresses;
pub(crate) mod http;
pub(crate) mod inputs;
mod old_cookies;
pub(crate) mod owners;
mod personal_sweeps;
mod repeats;
mod request_span;
pub(crate) mod resumed_steps;
pub(crate) mod stacks;
pub(crate) mod steps;
