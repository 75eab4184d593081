//! Brings the sources in `data.files` of a spec into the fleet.

use std::collections::BTreeMap;

use bonfire_client::dataset::name::derived_name;
use bonfire_client::sweep::data_files::{find, is_registered};
use bonfire_client::sweep::spec_file::SpecFile;
use bonfire_client::{Client, Error};
use bonfire_domain::spec::FileSource;

use crate::tree;

/// Imports folders and prefixes. Returns `data.files` as it is submitted, with a version for each
/// source.
///
/// # Errors
/// A source cannot be found or read, the fleet cannot store it, Ctrl-C.
pub async fn upload(client: &Client, file: &SpecFile) -> Result<BTreeMap<String, String>, Error> {
    let sources = file.spec.file_sources();
    let (registered, others): (Vec<_>, Vec<_>) =
        sources.partition(|source| is_registered(*source, file.folder()));
    let mut versions = BTreeMap::new();

    // These come first, because an import may take hours.
    for source in registered {
        let version = find(&client.fleet, file, source).await?;
        versions.insert(source.folder.to_owned(), version);
    }

    let is_in_place = file
        .spec
        .program
        .as_ref()
        .is_some_and(|program| program.reads_in_place);
    let name_of = |source: &FileSource<'_>| tree::name_of(source.text, file.folder());

    for source in &others {
        // Sources such as train/images and valid/images must not become versions of one dataset.
        let namesakes = others
            .iter()
            .filter(|other| name_of(other) == name_of(source));
        let shared = name_of(source).filter(|_| namesakes.count() > 1);
        let name = match shared.map(|name| derived_name(source.folder, &format!("-{name:.32}"))) {
            Some(name) => Some(bonfire_client::dataset::usable_name(client, name).await?),
            None => None,
        };
        let imported = tree::import(
            client,
            source.text,
            file.folder(),
            name.as_deref(),
            is_in_place,
        )
        .await;
        let (name, manifest) = imported.map_err(|error| error.context(source.key()))?;
        let version = format!("{name}@{}", manifest.version.hex());
        versions.insert(source.folder.to_owned(), version);
    }

    Ok(versions)
}
