//! Asks the fleet for the content of a step's input.

use bonfire_domain::cluster::input_folder::{InputContent, InputQuery};

use crate::{Client, Error};

/// # Errors
/// The fleet does not answer.
pub async fn content(client: &Client, query: &InputQuery) -> Result<InputContent, Error> {
    client.api().post("/v1/steps/content", query).await
}
