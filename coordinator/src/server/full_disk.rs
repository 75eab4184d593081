//! Hands over leadership when the disk is full, because another coordinator may have free space.
//! Any other problem that makes this coordinator unready has the same effect.

use std::time::Duration;

use crate::api::context::Context;
use crate::app::Input;

/// Time between two checks. If all disks are full, the leader changes this often.
const PAUSE: Duration = Duration::from_secs(5);

pub(super) async fn hand_over_when_full(context: Context) {
    if context.replicator.is_none() {
        return; // there is no other coordinator
    }
    loop {
        tokio::select! {
            () = context.stop.cancelled() => return,
            () = tokio::time::sleep(PAUSE) => {}
        }
        if let Some(reason) = context.problem() {
            tracing::warn!(reason, "handing over the lead to another coordinator");
            // Sending fails only while this coordinator shuts down.
            let _ = context.app.send(Input::HandOver).await;
        }
    }
}
