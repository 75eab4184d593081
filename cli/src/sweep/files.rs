//! Finds the files that a program needs, and packs them into an archive.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Seek, Write};
use std::path::{Component, Path, PathBuf};

use bonfire_domain::dataset::BlobRef;
use ignore::{DirEntry, WalkBuilder};

use crate::output::text;

/// Maximum total size of the files.
const BYTES_MAX: u64 = 512 << 20;
const FILES_MAX: usize = 100_000;
/// Number of large folders that the error names if there is too much to upload.
const FOLDERS_MAX: usize = 3;
/// Names of files and folders that are never included.
const EXCLUDED: [&str; 3] = [".git", "__pycache__", ".env"];
const IGNORE_FILE: &str = ".bonfireignore";
/// All files get this time (the year 2000), so that equal files give equal archives. Zip files cannot store times before 1980.
const MODIFIED: u64 = 946_684_800;
const COMPRESSION: i32 = 3;

/// Files by their path in the archive, with their path on disk and size.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Files(BTreeMap<PathBuf, (PathBuf, u64)>);

impl Files {
    /// Finds the files that a spec lists, without ignored ones.
    ///
    /// - `folder`: the folder of the spec. `entries` are relative to it.
    ///
    /// # Errors
    /// The number of the invalid entry and the reason. `None` instead of a number if all files together are too large.
    pub fn find(folder: &Path, entries: &[String]) -> Result<Files, (Option<usize>, String)> {
        let mut files = Files::default();
        for (i, entry) in entries.iter().enumerate() {
            files.add(folder, entry).map_err(|text| (Some(i), text))?;
        }
        files.check_size().map_err(|text| (None, text))?;
        Ok(files)
    }

    fn add(&mut self, folder: &Path, entry: &str) -> Result<(), String> {
        let root = folder.join(entry);
        if !root.exists() {
            return Err("there is no such file or folder".to_owned());
        }
        // Paths inside the folder are kept. Others are reduced to their last part.
        let is_within = Path::new(entry)
            .components()
            .all(|c| matches!(c, Component::Normal(_) | Component::CurDir));
        let target: PathBuf = match is_within {
            true => Path::new(entry)
                .components()
                .filter(|c| *c != Component::CurDir)
                .collect(),
            false => {
                let full = root.canonicalize().unwrap_or_default();
                full.file_name().map(PathBuf::from).unwrap_or_default()
            }
        };
        if let Some(name) = target.file_name().and_then(|name| name.to_str())
            && EXCLUDED.contains(&name)
        {
            return Err(format!(
                "{name} is never uploaded; list environment variables in secrets: instead"
            ));
        }
        let top = if root.as_os_str().is_empty() {
            Path::new(".")
        } else {
            &root
        };
        let full = top.canonicalize().unwrap_or_default();
        let is_in_repository = full.ancestors().any(|folder| folder.join(".git").exists());
        let mut walk = WalkBuilder::new(top);
        walk.hidden(false)
            .ignore(false)
            .git_global(false)
            .git_exclude(false)
            // In a repository, `.gitignore` files above it do not count, such as one of a home folder that excludes everything.
            .require_git(is_in_repository)
            .add_custom_ignore_filename(IGNORE_FILE)
            .follow_links(true)
            .filter_entry(|entry| entry.depth() == 0 || !is_excluded(entry));
        for file in walk.build() {
            let file = match file {
                Ok(file) => file,
                // Links to a folder above them and invalid lines in ignore files are skipped.
                Err(error) if !error.is_io() || is_broken_link(&error) => continue,
                Err(error) => return Err(format!("cannot read the files: {error}")),
            };
            if !file.file_type().is_some_and(|kind| kind.is_file()) {
                continue;
            }
            let metadata = file
                .metadata()
                .map_err(|e| format!("cannot read the files: {e}"))?;
            let inner = file.path().strip_prefix(&root).unwrap_or(file.path());
            let inner = inner.strip_prefix("./").unwrap_or(inner);
            let path = match inner.as_os_str().is_empty() {
                true => target.clone(),
                false => target.join(inner),
            };
            self.0
                .insert(path, (file.path().to_owned(), metadata.len()));
        }
        Ok(())
    }

    fn check_size(&self) -> Result<(), String> {
        let bytes: u64 = self.0.values().map(|(_, bytes)| bytes).sum();
        if bytes <= BYTES_MAX && self.0.len() <= FILES_MAX {
            return Ok(());
        }
        let excess = match bytes > BYTES_MAX {
            true => format!(
                "{}, but at most {} can be uploaded",
                text::bytes(bytes),
                text::bytes(BYTES_MAX)
            ),
            false => format!(
                "{} files, but at most {FILES_MAX} can be uploaded",
                self.0.len()
            ),
        };
        let largest: Vec<String> = self
            .largest()
            .into_iter()
            .map(|(path, bytes)| format!("{} ({})", path.display(), text::bytes(bytes)))
            .collect();
        Err(format!(
            "there are {excess}; the largest: {}. List what the command does not need in {IGNORE_FILE}, or add data as a dataset",
            largest.join(", ")
        ))
    }

    /// The largest folders. If one subfolder has nearly everything, it is named instead.
    fn largest(&self) -> Vec<(PathBuf, u64)> {
        let mut sizes: BTreeMap<&Path, u64> = BTreeMap::new();
        for (path, (_, bytes)) in &self.0 {
            for folder in path.ancestors() {
                *sizes.entry(folder).or_default() += bytes;
            }
        }
        let subfolders = |folder: &Path| {
            let children = sizes
                .iter()
                .filter(|(path, _)| path.parent() == Some(folder));
            let mut children: Vec<(PathBuf, u64)> = children
                .map(|(path, bytes)| (path.to_path_buf(), *bytes))
                .collect();
            children.sort_by_key(|(_, bytes)| std::cmp::Reverse(*bytes));
            children
        };
        let mut largest = subfolders(Path::new(""));
        largest.truncate(FOLDERS_MAX);
        for (path, bytes) in &mut largest {
            while let Some((inner, inner_bytes)) = subfolders(path).into_iter().next()
                && inner_bytes * 10 > *bytes * 9
            {
                (*path, *bytes) = (inner, inner_bytes);
            }
        }
        largest
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Digest and size of the archive.
    pub fn blob(&self) -> io::Result<BlobRef> {
        let mut archive = tempfile::tempfile()?;
        self.pack(archive.try_clone()?)?;
        archive.rewind()?;
        bonfire_store::blob_of(archive)
    }

    /// Writes a compressed archive, which only depends on names, contents and permissions.
    pub fn pack(&self, into: File) -> io::Result<()> {
        let mut archive =
            tar::Builder::new(zstd::Encoder::new(io::BufWriter::new(into), COMPRESSION)?);
        for (path, (source, _)) in &self.0 {
            let named =
                |e: io::Error| io::Error::new(e.kind(), format!("{}: {e}", source.display()));
            let content = fs::read(source).map_err(named)?;
            let mut header = tar::Header::new_gnu();
            header.set_size(content.len() as u64);
            header.set_mtime(MODIFIED);
            header.set_mode(if is_executable(source)? { 0o755 } else { 0o644 });
            archive.append_data(&mut header, path, content.as_slice())?;
        }
        archive.into_inner()?.finish()?.flush()
    }
}

fn is_executable(file: &Path) -> io::Result<bool> {
    use std::os::unix::fs::PermissionsExt;
    Ok(fs::metadata(file)?.permissions().mode() & 0o111 != 0)
}

/// Whether an entry is a repository, a cache, a secret, a virtual environment or a results folder.
fn is_excluded(entry: &DirEntry) -> bool {
    let path = entry.path();
    let is_listed = entry
        .file_name()
        .to_str()
        .is_some_and(|name| EXCLUDED.contains(&name));
    let is_results =
        || fs::read(path.join("format")).is_ok_and(|text| text.starts_with(b"bonfire-data "));
    let is_environment = || path.join("pyvenv.cfg").exists() || path.join("conda-meta").is_dir();
    is_listed || (path.is_dir() && (is_environment() || is_results()))
}

/// Whether the error comes from a link to a missing file. Some editors create such links next to open files.
fn is_broken_link(error: &ignore::Error) -> bool {
    match error {
        ignore::Error::WithDepth { err, .. } => is_broken_link(err),
        ignore::Error::WithPath { path, .. } => path.is_symlink() && !path.exists(),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn circular_links_and_odd_ignore_files_do_no_harm() {
        let home = tempfile::tempdir().unwrap();
        let project = home.path().join("project");
        fs::create_dir_all(project.join(".git")).unwrap();
        fs::create_dir(project.join("src")).unwrap();
        fs::write(home.path().join(".gitignore"), "*\n").unwrap();
        fs::write(project.join(".gitignore"), "a[\n*.log\n").unwrap();
        fs::write(project.join("src/a.py"), "").unwrap();
        fs::write(project.join("src/a.log"), "").unwrap();
        std::os::unix::fs::symlink(project.join("src"), project.join("src/again")).unwrap();
        let files = Files::find(&project, &["src".to_owned()]).unwrap();
        let found: Vec<&Path> = files.0.keys().map(PathBuf::as_path).collect();
        assert_eq!(found, [Path::new("src/a.py")]);
    }
}
