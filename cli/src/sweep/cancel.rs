//! `sweep cancel --user`: cancels all sweeps of a user that have not ended.

use bonfire_client::{Error, documents};
use bonfire_domain::messages::command::SweepAction;
use serde_json::json;

use crate::args::Global;
use crate::connect::{IfMissing, Link};
use crate::output::errors::Outcome;
use crate::output::print_result;

/// # Errors
/// The user has no sweeps at all, which is usually a typing error, or the fleet refuses one.
pub async fn of_user(global: &Global, user: &str, save: bool) -> Outcome {
    let link = Link::open(global, IfMissing::Fail).await?;
    let mut rows = documents::sweeps(&link.fleet).await?;
    rows.retain(|row| row.owner.as_deref() == Some(user));
    if rows.is_empty() {
        let failure = Error::not_found(format!("no sweep belongs to {user}"));
        return Err(failure.hint_command("see bonfire sweep list"));
    }

    rows.retain(|row| row.state.is_open());
    // Those that wait come first. Else they would start on the GPUs of the others.
    rows.sort_by_key(|row| !row.waiting);
    let mut names = Vec::new();
    for row in rows {
        match documents::control(&link.fleet, &row.sweep, SweepAction::Cancel { save }).await {
            Ok(name) => names.push(name),
            // It has ended by itself in the meantime.
            Err(_)
                if !documents::find_sweep(&link.fleet, &row.sweep)
                    .await?
                    .state
                    .is_open() => {}
            Err(error) => return Err(Error::from(error).context(&row.sweep)),
        }
    }

    let lines = names.iter().map(|name| format!("{name} is cancelled\n"));
    print_result(&json!({ "cancelled": names }), || {
        if names.is_empty() {
            format!("all sweeps of {user} have ended")
        } else {
            lines.clone().collect()
        }
    })
}
