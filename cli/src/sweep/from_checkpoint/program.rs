//! `--from-checkpoint` for a program: packs a file or folder as the worker would have stored it.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use bonfire_client::sweep::spec_file::SpecFile;
use bonfire_client::{Client, Error};
use bonfire_domain::dataset::BlobRef;
use bonfire_domain::model::checkpoint::{
    CHECKPOINT_FORMAT, CheckpointManifest, ORIGIN_FILE, chunk_bytes,
};
use bonfire_domain::spec::{ImportedCheckpoint, Problem, Program, SearchSpec, Spec};
use bonfire_domain::{Digest, glob};
use bonfire_runtime::protocol::draft::add_parts;
use bonfire_serving::model::portable::PortableCheckpoint;
use bonfire_store::credentials::{
    Filter, Verdict, is_credentials, is_data_directory, left_out_note,
};
use serde_json::json;

use crate::output::note;

/// Where the files of a checkpoint are, and where the program gets them.
struct Restoration {
    /// The file or folder from which the program continues.
    saved: PathBuf,
    /// For `checkpoint.files`: the path of `saved` in the working directory.
    place: Option<PathBuf>,
    /// The files and folders that go into the working directory beside `saved`.
    beside: Vec<PathBuf>,
}

/// # Errors
/// The spec has several trials or runs in place, or the path is no checkpoint of a program.
pub(super) fn check(file: &SpecFile, path: &Path) -> Result<(), Error> {
    let Some(program) = &file.spec.program else {
        return Ok(());
    };
    if program.here.is_some() {
        let failure = Error::invalid(
            "--from-checkpoint is not for a job in place, which reads your folder as it is",
        );
        return Err(failure.hint("put the checkpoint where the program looks for it"));
    }
    if program.never_resumes {
        let message = "is false, so the program would not get the checkpoint of --from-checkpoint: remove one of the two";
        return Err(file.problems(vec![Problem::at_path("checkpoint.resume", message)]));
    }
    if !file.spec.search.as_ref().is_none_or(has_one_known_trial) {
        let message = "a program's checkpoint does not say with which parameters it was trained: name them with \
                       --set 'search.start=[{ NAME: VALUE }]' --set search.limit.trials=1";
        return Err(file.problems(vec![Problem::at_path("search", message)]));
    }
    Restoration::of(program, path).map(drop)
}

fn has_one_known_trial(search: &SearchSpec) -> bool {
    let mut parameters = search.space.parameters().iter();
    let has_one_point =
        parameters.all(|one| one.range.values().is_some_and(|values| values.len() == 1));
    has_one_point || (search.limit.trials == Some(1) && !search.start.is_empty())
}

impl Restoration {
    fn of(program: &Program, path: &Path) -> Result<Restoration, Error> {
        let shown = path.display();
        let unreadable = |e: io::Error| Error::invalid(format!("cannot read {shown}: {e}"));
        let path = std::path::absolute(path).map_err(unreadable)?;
        let entries = entries_of(&path).map_err(unreadable)?;
        if entries.is_empty()
            && (path.is_dir() || fs::metadata(&path).map_err(unreadable)?.len() == 0)
        {
            return Err(Error::invalid(format!("{shown} is empty")));
        }
        if PortableCheckpoint::is_one(&path) {
            let text = format!(
                "{shown} is a checkpoint of a built-in model, and this spec runs a program"
            );
            return Err(Error::invalid(text));
        }

        let Some((pattern, further)) = program.checkpoint_files.split_first() else {
            return Ok(Restoration {
                saved: path,
                place: None,
                beside: Vec::new(),
            });
        };

        // `checkpoint export --all` writes a folder with the checkpoint and the further files.
        let (folder, name_pattern) = pattern
            .trim_end_matches('/')
            .rsplit_once('/')
            .unwrap_or(("", pattern.trim_end_matches('/')));
        let has_right_name = |path: &PathBuf| glob::matches(name_pattern, &name_of(path));
        let (inner, others): (Vec<PathBuf>, Vec<PathBuf>) =
            entries.into_iter().partition(has_right_name);
        let (saved, beside) = match &inner[..] {
            [inner] if !has_right_name(&path) && (!further.is_empty() || others.is_empty()) => {
                (inner.clone(), others)
            }
            _ => (path, Vec::new()),
        };

        let is_fixed = |text: &str| !glob::is_pattern(text) && !text.contains('{');
        let name = if is_fixed(name_pattern) {
            name_pattern.to_owned()
        } else {
            name_of(&saved)
        };
        let place = if is_fixed(folder) && glob::matches(name_pattern, &name) {
            Path::new(folder).join(name)
        } else if glob::matches(
            pattern,
            shown
                .to_string()
                .trim_start_matches("./")
                .trim_end_matches('/'),
        ) {
            shown.to_string().into()
        } else if let Some(folder) = matching_folder(folder, &saved)
            && glob::matches(name_pattern, &name)
        {
            folder.join(name)
        } else {
            let text = format!(
                "{shown} does not match {pattern} of checkpoint.files, so the program would not find it"
            );
            return Err(Error::invalid(text).hint("give it a path that matches"));
        };
        let place = place
            .components()
            .filter(|part| *part != std::path::Component::CurDir)
            .collect();
        Ok(Restoration {
            saved,
            place: Some(place),
            beside,
        })
    }

    /// Writes the two parts of the checkpoint into a folder, and returns their paths.
    fn pack(&self, folder: &Path) -> io::Result<[PathBuf; 2]> {
        let parts = ["saved.tar", "beside.tar"].map(|name| folder.join(name));
        let mut saved = tar::Builder::new(File::create(&parts[0])?);
        append(
            &mut saved,
            &self.saved,
            &name_of(self.place.as_ref().unwrap_or(&self.saved)),
            true,
        )?;
        saved.finish()?;

        let beside = File::create(&parts[1])?;
        if let Some(place) = &self.place {
            let mut beside = tar::Builder::new(beside);
            for path in &self.beside {
                append(&mut beside, path, &name_of(path), false)?;
            }
            let origin = folder.join(ORIGIN_FILE);
            fs::write(&origin, json!({ "path": place }).to_string())?;
            append(&mut beside, &origin, ORIGIN_FILE, true)?;
            beside.finish()?;
        }
        Ok(parts)
    }
}

/// A folder that matches a pattern such as `outputs/*/checkpoints`: the one in which the export has
/// the further files, or else one with zeros, which sorts before those with dates.
fn matching_folder(pattern: &str, saved: &Path) -> Option<PathBuf> {
    let export = saved.parent()?;
    let mut folder = PathBuf::new();
    for part in pattern.split('/') {
        let entries = entries_of(&export.join(&folder)).unwrap_or_default();
        let folders = entries
            .iter()
            .filter(|entry| entry.is_dir())
            .map(|entry| name_of(entry));
        let existing = folders.filter(|name| glob::matches(part, name)).max();
        folder.push(existing.unwrap_or_else(|| part.replace("**", "*").replace(['*', '?'], "0")));
    }
    glob::matches(pattern, folder.to_str()?).then_some(folder)
}

/// The entries of a folder. Empty for a file.
fn entries_of(path: &Path) -> io::Result<Vec<PathBuf>> {
    if !fs::metadata(path)?.is_dir() {
        return Ok(Vec::new());
    }
    fs::read_dir(path)?.map(|entry| Ok(entry?.path())).collect()
}

fn name_of(path: &Path) -> String {
    path.file_name()
        .unwrap_or_default()
        .to_string_lossy()
        .into_owned()
}

/// Adds a file or folder without the credentials in it. `is_named`: whether the user has named it.
fn append(
    archive: &mut tar::Builder<File>,
    path: &Path,
    name: &str,
    is_named: bool,
) -> io::Result<()> {
    let verdict = if !path.is_dir() {
        let filter = Filter::of_shell().for_data();
        filter.judge_file(path, fs::metadata(path)?.len(), is_named)?
    } else if !is_named && (is_credentials(path) || is_data_directory(path)) {
        Verdict::LeaveOut
    } else {
        Verdict::Send
    };

    match verdict {
        Verdict::Send => {
            archive.sparse(false);
            archive.append_path_with_name(path, name)?;
            for inner in entries_of(path)? {
                append(
                    archive,
                    &inner,
                    &format!("{name}/{}", name_of(&inner)),
                    false,
                )?;
            }
        }
        Verdict::LeaveOut => note(&left_out_note(&[path.display().to_string()])),
        Verdict::Refuse(why) => return Err(io::Error::other(format!("{} {why}", path.display()))),
    }
    Ok(())
}

/// The chunks of a file, each with its offset.
fn chunks_of(path: &Path) -> io::Result<Vec<(BlobRef, u64)>> {
    let mut file = File::open(path)?;
    let mut chunks = Vec::new();
    let mut offset = 0;
    loop {
        let mut content = Vec::new();
        let bytes = file
            .by_ref()
            .take(chunk_bytes(offset))
            .read_to_end(&mut content)? as u64;
        if bytes == 0 {
            return Ok(chunks);
        }
        let digest = Digest::of(&content);
        chunks.push((BlobRef { digest, bytes }, offset));
        offset += bytes;
    }
}

/// Uploads the files at `path` as the checkpoint from which the spec's trial starts.
///
/// # Errors
/// The files cannot be read, or the fleet's refusal.
pub(super) async fn add_to(client: &Client, path: &Path, spec: &mut Spec) -> Result<(), Error> {
    let Some(program) = &spec.program else {
        return Ok(());
    };
    let failed = |e: io::Error| Error::failed(format!("cannot pack {}: {e}", path.display()));
    let restoration = Restoration::of(program, path)?;
    let (folder, _lock) = client.scratch()?;
    let archives = restoration.pack(folder.path()).map_err(failed)?;

    let mut parts = [Vec::new(), Vec::new()];
    for (archive, part) in archives.iter().zip(&mut parts) {
        let chunks = chunks_of(archive).map_err(failed)?;
        super::upload(client, archive, &chunks).await?;
        part.extend(chunks.into_iter().map(|(chunk, _)| chunk));
    }

    // Only the program knows how far it had come, so the trial counts from what it reports.
    let mut manifest = CheckpointManifest {
        format: CHECKPOINT_FORMAT,
        step: 0,
        epoch: 0,
        best: None,
        spec: spec.digest(),
        prepared: None,
        numerics: String::new(),
        exact: true,
        threads: None,
        trained: None,
        metrics: Vec::new(),
        parts: Vec::new(),
    };
    add_parts(&mut manifest, parts);
    let json = serde_json::to_vec(&manifest).unwrap_or_default();
    let bytes = json.len() as u64;
    let digest = client.fleet.blobs().put(json.into()).await?;

    let name = name_of(&restoration.saved);
    let kind = if restoration.saved.is_dir() {
        "folder"
    } else {
        "file"
    };
    note(&match &restoration.place {
        Some(place) => format!("the program gets the {kind} {name} as {}", place.display()),
        None => {
            format!("the program gets the {kind} {name} as the checkpoint from which it resumes")
        }
    });
    if let ([_, further @ ..], []) = (&program.checkpoint_files[..], &restoration.beside[..])
        && !further.is_empty()
    {
        note(&format!(
            "the program starts without {} of checkpoint.files: to pass these too, name a folder that has all the files",
            further.join(", ")
        ));
    }

    spec.continuation.checkpoint = Some(ImportedCheckpoint {
        name,
        step: 0,
        epoch: 0,
        manifest: BlobRef { digest, bytes },
        chunks: manifest.chunks().into_iter().collect(),
        numerics: String::new(),
        exact: true,
    });
    Ok(())
}
