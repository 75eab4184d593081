//! Tells the leader whether the group has an older coordinator, which would stop at a log entry
//! that the leader writes without being asked.

use std::collections::BTreeMap;
use std::time::Duration;

use bonfire_domain::leader;
use bonfire_domain::model::settings::REINSTATED_ATTEMPTS;

use crate::api::context::Context;
use crate::app::Input;
use crate::replication::settings::who_knows;

const CHECK_PAUSE: Duration = Duration::from_secs(10);

/// A coordinator that does not respond counts with its last response.
pub(super) async fn watch_versions(context: Context) {
    let Some(replicator) = &context.replicator else {
        return;
    };

    let watch = async {
        let mut is_upgraded = BTreeMap::new();
        let mut interval = tokio::time::interval(CHECK_PAUSE);
        let mut exists = true; // until the first answers
        loop {
            let input = Input::Leader(leader::Input::OlderCoordinator { exists });
            if context.app.send(input).await.is_err() {
                return;
            }

            interval.tick().await;
            is_upgraded.extend(who_knows(replicator, REINSTATED_ATTEMPTS).await);
            exists = is_upgraded.values().any(|is_upgraded| !is_upgraded);
        }
    };
    context.stop.run_until_cancelled(watch).await;
}
