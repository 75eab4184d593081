//! Keeps trials from sharing an absolute folder.

use std::path::Path;
use std::{env, fs};

use crate::{Error, Result, Trial};

/// The folder that this run uses in place of an absolute folder, which all trials of a machine
/// would share. In a trial, `/tmp/guide` becomes the new folder `tmp/guide`, whose files are
/// outputs of the trial.
///
/// The folder stays as it is by hand, in a job with `workdir: here`, and if its path is relative or
/// has the name of the sweep.
///
/// ```no_run
/// let artifact_dir = &bonfire_trial::own_folder("/tmp/guide")?;
/// std::fs::write(format!("{artifact_dir}/notes.txt"), "of this trial")?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub fn own_folder(folder: impl AsRef<Path>) -> Result<String> {
    let trial = Trial::current()?;
    let folder = folder.as_ref();
    let text = folder
        .to_str()
        .ok_or_else(|| Error::cannot("use", folder.display(), "the path is not UTF-8"))?;
    // The spec may have put `{trial}` into the path.
    let sweep = trial
        .label
        .as_ref()
        .and_then(|label| label.split('/').next());
    let is_own = folder.is_relative()
        || env::current_dir().is_ok_and(|work| folder.starts_with(work))
        || sweep.is_some_and(|sweep| text.contains(sweep));
    if trial.is_by_hand() || trial.is_in_place || is_own {
        return Ok(text.to_owned());
    }
    let own = format!(".{text}");
    fs::create_dir_all(&own).map_err(|e| Error::cannot("create", &own, e))?;
    Ok(own)
}
