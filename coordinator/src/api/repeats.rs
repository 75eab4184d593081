//! The numbers by which repeated requests are recognised.
//!
//! A client chooses a number, and two clients may choose the same. So the stored number also
//! depends on the caller and on the content of the request.

use bonfire_domain::Digest;
use bonfire_proto::wire::Submit;
use serde_json::json;

use crate::access::caller::caller;
use crate::api::commands::{CommandError, no_random_bytes};

/// The number to store for a client's `key`. Without a key, no request is a repeat.
pub(crate) fn stored_number(key: Option<&str>, content: &str) -> Result<u64, CommandError> {
    let Some(key) = key else {
        return getrandom::u64().map_err(no_random_bytes);
    };
    let identity = json!([key, caller(), content]).to_string();
    let digest = Digest::of(identity.as_bytes());
    Ok(u64::from_le_bytes(std::array::from_fn(|i| digest.0[i])))
}

/// A client's number, unless it is 0, which gRPC sends for a number that is not set.
pub(crate) fn if_set(number: u64) -> Option<u64> {
    (number != 0).then_some(number)
}

/// The number to store for the submission of a completed spec.
pub(crate) fn sweep_number(request: &Submit) -> Result<u64, CommandError> {
    let dataset = request.dataset.map(|digest| digest.hex());
    let content = json!([request.name, request.fixed_name, request.spec, dataset]);
    request_number(if_set(request.request_id), &content.to_string())
}

/// The number to store for a request with a client's `number`.
pub(crate) fn request_number(number: Option<u64>, content: &str) -> Result<u64, CommandError> {
    let key = number.map(|number| number.to_string());
    stored_number(key.as_deref(), content)
}
