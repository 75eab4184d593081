//! The sweeps of the token that a client uses.

use bonfire_domain::view::SweepRow;
use bonfire_domain::view::selector::depends_on_user;
use bonfire_proto::client::Fleet;

use crate::{Error, documents};

/// Oldest first.
///
/// # Errors
/// The fleet does not answer.
pub async fn sweeps(fleet: &Fleet) -> Result<Vec<SweepRow>, Error> {
    documents::get(fleet, &format!("{}?own", documents::SWEEPS)).await
}

/// For commands that look up a sweep, trial or checkpoint, and then change something. If the token
/// has no sweep, they would find that of a colleague under `last` or `best`.
///
/// # Errors
/// Not found in that case.
pub async fn check(fleet: &Fleet, selector: &str) -> Result<(), Error> {
    if depends_on_user(selector) {
        let found = fleet
            .get(&format!("{}?own", documents::summary_path("last")))
            .await;
        found.map_err(|error| Error::from(error).hint_command("see bonfire sweep list"))?;
    }
    Ok(())
}

/// Like [`documents::find_sweep`], for a sweep that is to be changed.
///
/// # Errors
/// There is none, or there are several.
pub async fn find_sweep(fleet: &Fleet, selector: &str) -> Result<SweepRow, Error> {
    // `best` may be the beginning of a sweep's name.
    if selector == "last" {
        check(fleet, selector).await?;
    }
    documents::find_sweep(fleet, selector).await
}
