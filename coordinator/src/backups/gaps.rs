//! Describes what a backup or a restored fleet lacks, with the names that users know.

use std::collections::BTreeSet;

use bonfire_domain::Digest;
use serde::Serialize;

use crate::blobs::backup::Replayed;
use crate::blobs::references::References;
use crate::blobs::store::Area;
use crate::config::error::StartError;

/// Maximum number of names that are shown for one list of files.
const NAMES_MAX: usize = 100;

/// What a backup or a restored fleet lacks. Empty if nothing is lacking.
#[derive(Debug, Default, Serialize)]
pub struct Gaps {
    /// Number of files that are gone or damaged.
    pub missing: usize,
    /// What is lacking, such as `checkpoint digits-k2f/7@120`.
    pub lacks: Vec<String>,
}

impl Gaps {
    /// Adds the names of the datasets, checkpoints and so on to which these files belong. `remark`
    /// is appended to each name.
    pub(super) fn add_files(
        &mut self,
        state: &Replayed,
        files: &References,
        remark: &str,
    ) -> Result<(), StartError> {
        if files.count() == 0 {
            return Ok(());
        }
        self.missing += files.count();
        let names = names(state, files)?;
        let shown = names.iter().take(NAMES_MAX);
        self.lacks
            .extend(shown.map(|name| format!("{name}{remark}")));
        if names.len() > NAMES_MAX {
            let more = names.len() - NAMES_MAX;
            self.lacks.push(format!("{more} more{remark}"));
        }
        Ok(())
    }

    /// Notes that the backed-up coordinator could not catch up with the other coordinators.
    pub(super) fn add_missed_changes(&mut self, reason: &str) {
        self.lacks.push(format!(
            "the latest changes of the other coordinators, if there are any: at the backup, {reason}"
        ));
    }
}

/// The names of the models, datasets, checkpoints and so on to which `files` belong.
fn names(state: &Replayed, files: &References) -> Result<Vec<String>, StartError> {
    let cluster = &state.cluster;
    let library = state.cluster.library();
    let mut names = Vec::new();
    let mut unnamed = files.blobs.clone();

    // Registered models come first, because they cannot be trained again from what is left.
    let paths = bonfire_records::file_paths(&state.db).map_err(StartError::Runs)?;
    for (digest, path) in paths {
        if Digest::parse(&digest).is_some_and(|digest| files.has(Area::Files, &digest)) {
            names.push(format!("file {path}"));
        }
    }
    names.sort_by_key(|name| !name.starts_with("file registered/"));

    let mut name_if_lacking = |digests: Vec<Digest>, name: &dyn Fn() -> String| {
        let lacking: BTreeSet<&Digest> =
            digests.iter().filter(|d| files.blobs.contains(d)).collect();
        if !lacking.is_empty() {
            names.push(name());
        }
        for digest in lacking {
            unnamed.remove(digest);
        }
    };

    for (name, versions) in library.datasets() {
        for manifest in versions.iter().filter_map(|v| library.version(*v)) {
            let digests = manifest.files.iter().map(|file| file.blob.digest).collect();
            name_if_lacking(digests, &|| {
                format!("dataset {name}@{}", manifest.version.short())
            });
        }
    }

    for sweep in cluster.sweeps() {
        name_if_lacking(sweep.spec.blobs(), &|| {
            format!("files of the spec of {}", sweep.name)
        });
        for trial in sweep.trials() {
            let label = || sweep.label_of(trial.number);
            for checkpoint in &trial.checkpoints {
                let digests = checkpoint.blobs().map(|blob| blob.digest).collect();
                name_if_lacking(digests, &|| {
                    format!("checkpoint {}@{}", label(), checkpoint.step)
                });
            }
            for set in sweep.outputs(trial.number) {
                for (name, blob) in &set.files.entries {
                    name_if_lacking(vec![blob.digest], &|| {
                        format!("artifact {name} of {}", label())
                    });
                }
                let packed = set.files.blobs().skip(set.files.entries.len());
                name_if_lacking(packed.map(|blob| blob.digest).collect(), &|| {
                    format!("artifacts of {}", label())
                });
            }
            let artifacts = library.artifacts(sweep.id_of(trial.number));
            for (name, artifact) in artifacts.into_iter().flatten() {
                name_if_lacking(vec![artifact.blob.digest], &|| {
                    format!("artifact {name} of {}", label())
                });
            }
        }
    }

    if !unnamed.is_empty() {
        names.push("prepared rows, or the files of a deployment's retraining".to_owned());
    }
    if !files.segments.is_empty() {
        names.push("metrics and log lines of trials".to_owned());
    }

    Ok(names)
}
