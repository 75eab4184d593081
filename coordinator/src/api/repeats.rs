//! The numbers by which repeated requests are recognised.
//!
//! A client chooses a number, and two clients may choose the same. So the stored number also
//! depends on the caller and on the content of the request.
//!
//! Older coordinators have stored a client's number as it was. Such a number stays in use, so that
//! a repeat is still recognised after an upgrade.

use bonfire_domain::{Digest, SweepId};
use bonfire_proto::wire::Submit;
use serde_json::json;

use crate::access::caller::{caller, user};
use crate::api::commands::{CommandError, no_random_bytes};
use crate::api::context::Context;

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
pub(crate) async fn sweep_number(context: &Context, request: &Submit) -> Result<u64, CommandError> {
    let Some(number) = if_set(request.request_id) else {
        return stored_number(None, "");
    };

    let owner = user();
    let name = request.name.clone();
    let is_stored_as_sent = context.app.read_local(move |view| {
        let sweep = view.cluster.sweep_requested(number);
        sweep.is_some_and(|one| one.owner() == owner.as_deref() && one.name.starts_with(&name))
    });
    if is_stored_as_sent.await? {
        return Ok(number);
    }

    let dataset = request.dataset.map(|digest| digest.hex());
    let content = json!([request.name, request.fixed_name, request.spec, dataset]);
    stored_number(Some(&number.to_string()), &content.to_string())
}

/// The number to store for a request that gets a trial of a sweep: an ask or a fork.
pub(crate) async fn trial_number(
    context: &Context,
    sweep: SweepId,
    number: Option<u64>,
    content: &str,
) -> Result<u64, CommandError> {
    let Some(number) = number else {
        return stored_number(None, content);
    };

    let is_stored_as_sent = context.app.read_local(move |view| {
        let sweep = view.cluster.sweep(sweep);
        sweep.is_some_and(|sweep| sweep.has_request(number))
    });
    if is_stored_as_sent.await? {
        return Ok(number);
    }
    stored_number(Some(&number.to_string()), content)
}
