//! Hands over leadership if another coordinator reaches the object store, and this coordinator does
//! not.

use std::time::Duration;

use crate::api::context::Context;
use crate::app::Input;
use crate::blobs::store::Attachment;
use crate::observe::health::Notice;

/// Time between two checks. A check sends requests only while the object store fails.
const PAUSE: Duration = Duration::from_secs(1);

pub(super) async fn hand_over_without_store(context: Context, store: Option<Attachment>) {
    let (Some(store), Some(replicator)) = (store, &context.replicator) else {
        return;
    };
    let checks = async {
        loop {
            tokio::time::sleep(PAUSE).await;
            // The notice of a failure may come from a worker, so test this coordinator's own
            // access too.
            if context.health.has_notice(Notice::Store)
                && !store.is_reachable().await
                && let Some(node) = replicator.peer_with_store().await
                // Check again: the store may just have come back for all coordinators.
                && !store.is_reachable().await
            {
                tracing::warn!("handing over the lead to a coordinator that reaches the store");
                // Sending fails only while this coordinator shuts down.
                let _ = context.app.send(Input::HandOverTo(node)).await;
            }
        }
    };
    context.stop.run_until_cancelled(checks).await;
}
