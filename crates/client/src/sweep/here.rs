//! What a program in place takes from this shell, and when a program in a copy would better run in
//! place.

use std::collections::{BTreeMap, BTreeSet};

use bonfire_domain::Digest;
use bonfire_domain::model::secrets::secrets_in;
use bonfire_domain::spec::Here;
use bonfire_domain::view::FleetDocument;
use bonfire_proto::client::Fleet;
use bonfire_web::Url;

use super::spec_file::SpecFile;
use crate::{Error, documents};

const MLFLOW_URI: &str = "MLFLOW_TRACKING_URI";

pub(super) fn shell_variables() -> BTreeMap<String, String> {
    std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .collect()
}

/// Leaves out bonfire's own variables, and any others that have the token.
pub(super) async fn take_shell(here: &mut Here, fleet: &Fleet) -> Result<(), Error> {
    let token = fleet.token().expose();
    here.shell = shell_variables();
    // The trial gets an address of its own, through which the fleet sees its metrics.
    if logs_through(fleet, &here.shell).await? {
        here.shell.remove(MLFLOW_URI);
    }
    here.shell
        .retain(|name, value| !name.starts_with("BONFIRE_") && !value.contains(token));
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    here.umask = status
        .lines()
        .find_map(|line| u32::from_str_radix(line.strip_prefix("Umask:")?.trim(), 8).ok());
    Ok(())
}

/// Whether MLflow's client is set up for this fleet, or for the server to which the fleet sends.
async fn logs_through(fleet: &Fleet, shell: &BTreeMap<String, String>) -> Result<bool, Error> {
    let Some(uri) = shell.get(MLFLOW_URI) else {
        return Ok(false);
    };
    let token = shell.get("MLFLOW_TRACKING_TOKEN");
    if token.is_some_and(|token| token.contains(fleet.token().expose())) {
        return Ok(true);
    }

    let document: FleetDocument = documents::get(fleet, documents::FLEET).await?;
    let origin = |address: &str| Url::parse(address).ok().map(|url| url.origin());
    Ok(document
        .mlflow
        .is_some_and(|server| origin(&server) == origin(uri)))
}

/// The variables that a program in place would get now, as a query for earlier sweeps has them.
pub(super) async fn shell_digests(fleet: &Fleet) -> Result<BTreeMap<String, Digest>, Error> {
    let mut here = Here::default();
    take_shell(&mut here, fleet).await?;
    let variables = here.shell.into_iter();
    Ok(variables
        .filter(|(name, value)| secrets_in(name, value).is_empty())
        .map(|(name, value)| (name, Digest::of(value.as_bytes())))
        .collect())
}

/// Adds what lets a worker check that it has the same folder, and this shell's limit of open files.
pub(super) fn take_files_and_limit(here: &mut Here, command: &[String]) {
    here.submitted = Some(documents::now());
    here.files = super::named_files::find(here.folder.as_ref(), command);
    here.open_files = bonfire_store::open_files::limit_at_start();
}

/// `has_own_workers`: whether this command starts the workers, which then have its environment.
pub fn advice(file: &SpecFile, has_own_workers: bool) -> Vec<String> {
    let Some(program) = file.copied_program().filter(|one| one.image.is_none()) else {
        return Vec::new();
    };

    let mut advice = Vec::new();
    let names_own = program.setup.is_some()
        || program.env_names.iter().any(|name| name == "PATH")
        || program
            .command
            .first()
            .is_some_and(|word| word.starts_with('/'));

    if let Some(active) = ["VIRTUAL_ENV", "CONDA_PREFIX"]
        .iter()
        .find_map(|name| std::env::var(name).ok())
        .filter(|_| !has_own_workers && !names_own)
    {
        advice.push(format!("the command gets the worker's Python, and not your active environment {active}; on a shared disk, --here uses yours"));
    }

    let files = file.program_files().unwrap_or_default();
    // A link to a folder that is still empty has no files.
    let top = std::fs::read_dir(files.root())
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.file_name().into());
    let mut paths: BTreeSet<std::path::PathBuf> = top
        .filter(|name: &std::path::PathBuf| files.is_listed(name))
        .collect();
    paths.extend(
        files
            .iter()
            .flat_map(|(path, ..)| path.ancestors())
            .map(Into::into),
    );

    let mut links = paths
        .iter()
        .map(|path| (path, files.root().join(path)))
        .filter(|(_, full)| full.is_symlink() && !super::files::is_excluded(full))
        .filter_map(|(path, full)| Some((path, full.canonicalize().ok()?)));
    if let Some((path, target)) =
        links.find(|(path, target)| !target.starts_with(files.root()) && !files.has_data(path))
    {
        advice.push(format!("{} is a link, but the command runs in a copy, so nothing that it writes reaches {}; with --here, it runs in this folder", path.display(), target.display()));
    }

    advice
}
