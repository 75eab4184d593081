//! Finds the files that a program needs.

mod archive;
mod credentials;
mod ignore_rules;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Component, Path, PathBuf};
use std::sync::{Arc, OnceLock, mpsc};

use bonfire_domain::admission::leftover_checkpoints::LeftoverFilter;
use bonfire_domain::dataset::BlobRef;
use bonfire_domain::spec::Program;
use bonfire_store::credentials::{Filter, is_credentials, is_data_directory};
use bonfire_store::program_archive::{BYTES_MAX, ENVIRONMENT_MARKS, EXCLUDED, FILES_MAX};
use itertools::Itertools;
use parking_lot::Mutex;

pub use self::ignore_rules::entries_of;
use crate::text;

/// Number of large folders that the error names if there is too much to upload.
const FOLDERS_MAX: usize = 3;
pub const IGNORE_FILE: &str = ".bonfireignore";

/// The files of a program.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Files {
    /// The folder that becomes the working directory of the program.
    root: PathBuf,
    /// The paths of the spec's entries in the archive.
    listed: Vec<PathBuf>,
    /// Files by their path in the archive, with their path on disk and size.
    all: BTreeMap<PathBuf, (PathBuf, u64)>,
    /// The path of `build.product` in the archive.
    product: Option<PathBuf>,
    left_over: LeftoverFilter,
    /// The paths on disk of the sources in `data.files`.
    data: Vec<PathBuf>,
    /// The files and folders that were left out because they may have credentials, by their paths
    /// in the archive.
    private: BTreeSet<PathBuf>,
    pub(super) contents: Arc<Contents>,
}

/// What follows from reading all files. The steps of a pipeline share it.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Contents {
    blob: OnceLock<BlobRef>,
    /// The archive in the fleet.
    pub uploaded: OnceLock<BlobRef>,
    /// The paths that the files name, each with the first file that does.
    pub named: OnceLock<BTreeMap<PathBuf, PathBuf>>,
}

/// The folder that becomes the working directory of a program: that of the spec, or the highest one
/// above it in `files`, such as `..`.
///
/// Earlier releases put such a folder below the working directory. That stays for programs that
/// name it, as in `project/train.py`.
pub fn root_of(folder: &Path, program: &Program) -> PathBuf {
    let folder = canonical(folder);
    let words: Vec<&str> = program
        .command
        .iter()
        .chain(&program.serve)
        .chain(&program.setup)
        .chain(program.env.values())
        .flat_map(|text| text.split([' ', '=', ':', ';', '"', '\'']))
        .collect();
    let is_named = |above: &Path| {
        let name = above.file_name().unwrap_or_default();
        let starts_with_name =
            |word: &&str| Path::new(word.trim_start_matches("./")).starts_with(name);
        !above.join(name).exists() && words.iter().any(starts_with_name)
    };
    let listed = program
        .files
        .iter()
        .map(|entry| canonical(&folder.join(entry)));
    let above = listed.filter(|path| folder.starts_with(path) && !is_named(path));
    let highest = above.min_by_key(|path| path.components().count());
    highest.unwrap_or(folder)
}

/// The path of `build.product` in the archive.
pub fn product_of(folder: &Path, program: &Program) -> Option<PathBuf> {
    let product = &program.build.as_ref()?.product;
    Some(target_of(
        &root_of(folder, program),
        &canonical(folder),
        product,
    ))
}

/// The absolute path without links, if it exists.
fn canonical(path: &Path) -> PathBuf {
    let path = Path::new(".").join(path);
    path.canonicalize().unwrap_or(path)
}

impl Files {
    pub(super) fn leave_out(&mut self, file: &Path) {
        let is_other = |source: &Path| {
            source.file_name() != file.file_name() || canonical(source) != canonical(file)
        };
        self.all.retain(|_, (source, _)| is_other(source));
        self.private.retain(|path| is_other(&self.root.join(path)));
    }

    /// Finds the files that a program lists, without ignored ones, credentials, its image, its
    /// `data.files`, and checkpoints of earlier runs.
    ///
    /// - `folder`: the folder of the spec. The entries of `files` are relative to it.
    /// - `without_hidden`: hidden files count as credentials, which are left out unless an entry
    ///   names them.
    ///
    /// # Errors
    /// The number of the invalid entry and the reason. `None` instead of a number if a file
    /// has a secret, or all files together are too large.
    pub fn find(
        folder: &Path,
        program: &Program,
        filter: &Filter,
        without_hidden: bool,
    ) -> Result<Files, (Option<usize>, String)> {
        let mut files = Files::without_files(folder, program);
        let folder = &canonical(folder);
        for (i, entry) in program.files.iter().enumerate() {
            files
                .add(
                    &folder.join(entry),
                    i,
                    without_hidden,
                    program.build.is_some(),
                )
                .map_err(|text| (Some(i), text))?;
        }

        if let Some(image) = program.local_image() {
            files.all.remove(&target_of(&files.root, folder, image));
        }

        files.all.retain(|path, _| files.left_over.keeps(path));
        // The product need not exist before the build.
        if let Some((build, sent)) = program.build.as_ref().zip(files.product.clone()) {
            let source = folder.join(&build.product);
            if let Some(found) = fs::metadata(&source).ok().filter(fs::Metadata::is_file) {
                files.all.insert(sent, (source, found.len()));
            }
        }

        files
            .remove_credentials(filter)
            .and_then(|()| files.check_size())
            .map_err(|text| (None, text))?;
        Ok(files)
    }

    /// Like [`Files::find`]. The steps of a pipeline mostly have the same files, so each search
    /// happens once for a command.
    pub(super) fn find_once(
        folder: &Path,
        program: &Program,
        filter: &Filter,
        without_hidden: bool,
    ) -> Result<Files, (Option<usize>, String)> {
        type Search = (Files, Filter, Option<String>, bool);
        static FOUND: Mutex<Vec<(Search, Files)>> = Mutex::new(Vec::new());

        let mut empty = Files::without_files(folder, program);
        // Without patterns, the filter keeps all files, whatever the command names.
        if program.checkpoint_files.is_empty() {
            empty.left_over = LeftoverFilter::default();
        }
        let search = (empty, filter.clone(), program.image.clone(), without_hidden);
        let mut found = FOUND.lock();
        if let Some((_, files)) = found.iter().find(|(earlier, _)| *earlier == search) {
            return Ok(files.clone());
        }
        let files = Files::find(folder, program, filter, without_hidden)?;
        found.push((search, files.clone()));
        Ok(files)
    }

    fn without_files(folder: &Path, program: &Program) -> Files {
        let root = root_of(folder, program);
        let folder = canonical(folder);
        let listed: Vec<PathBuf> = program
            .files
            .iter()
            .map(|entry| target_of(&root, &folder, entry))
            .collect();
        let data = program
            .file_sources()
            .map(|source| canonical(&folder.join(source.text)));
        Files {
            data: data.collect(),
            left_over: LeftoverFilter::new(program, listed.clone()),
            listed,
            root,
            product: product_of(&folder, program),
            ..Files::default()
        }
    }

    /// Adds the entry with this number. `top`: its path on disk. `without_caches`: leaves out
    /// folders such as Cargo's `target`.
    fn add(
        &mut self,
        top: &Path,
        number: usize,
        without_hidden: bool,
        without_caches: bool,
    ) -> Result<(), String> {
        if !top.exists() {
            return Err("there is no such file or folder".to_owned());
        }

        let target = self.listed[number].clone();
        if let Some(name) = target.file_name().and_then(|name| name.to_str())
            && EXCLUDED.contains(&name)
        {
            return Err(format!("{name} is never uploaded: remove this entry"));
        }

        // Such an entry would add nothing else, so it stands for ignored files.
        let mut others = self.listed.iter().enumerate();
        let is_inside_another = others.any(|(i, other)| i != number && target.starts_with(other));
        let data = self.data.clone();
        let is_data = move |path: &Path| !data.is_empty() && data.contains(&canonical(path));
        let (found_private, private) = mpsc::channel();

        let is_private = move |path: &Path| {
            let is_hidden = path
                .file_name()
                .is_some_and(|name| name.as_encoded_bytes().starts_with(b"."));
            // Links are followed, so a link counts as what it leads to.
            let is_private = is_credentials(path)
                || (path.is_symlink() && is_credentials(&canonical(path)))
                || (without_hidden && is_hidden);
            is_private && found_private.send(path.to_owned()).is_ok()
        };

        let entries = entries_of(top, !is_inside_another, move |entry| {
            entry.depth() == 0
                || !(is_excluded(entry.path())
                    || (without_caches && entry.path().join("CACHEDIR.TAG").exists())
                    || is_data(entry.path())
                    || is_private(entry.path()))
        });

        for file in entries {
            let (metadata, file) = match file.and_then(|file| Ok((file.metadata()?, file))) {
                Ok(found) => found,
                // Links to a folder above them and invalid lines in ignore files are skipped.
                Err(error) if !error.is_io() || is_broken_link(&error) => continue,
                // An editor or a running training has deleted a temporary file during the listing.
                Err(error) if error.io_error().is_some_and(is_not_found) && top.exists() => {
                    continue;
                }
                Err(error) => return Err(format!("cannot read the files: {error}")),
            };
            if !metadata.is_file() {
                continue;
            }
            let inner = file.path().strip_prefix(top).unwrap_or(file.path());
            let inner = inner.strip_prefix("./").unwrap_or(inner);
            let path = if inner.as_os_str().is_empty() {
                target.clone()
            } else {
                target.join(inner)
            };
            self.all
                .insert(path, (file.path().to_owned(), metadata.len()));
        }

        let private = private
            .try_iter()
            .filter_map(|path| Some(target.join(path.strip_prefix(top).ok()?)));
        self.private
            .extend(private.filter(|path| !self.listed.contains(path)));
        Ok(())
    }

    fn check_size(&self) -> Result<(), String> {
        let bytes: u64 = self.all.values().map(|(_, bytes)| bytes).sum();
        if bytes <= BYTES_MAX && self.all.len() <= FILES_MAX {
            return Ok(());
        }
        let excess = if bytes > BYTES_MAX {
            format!(
                "{}, but at most {} can be uploaded",
                text::bytes(bytes),
                text::bytes(BYTES_MAX)
            )
        } else {
            format!(
                "{} files, but at most {FILES_MAX} can be uploaded",
                self.all.len()
            )
        };
        let largest = self
            .largest()
            .into_iter()
            .map(|(path, bytes)| format!("{} ({})", path.display(), text::bytes(bytes)))
            .join(", ");
        Err(format!(
            "there are {excess}; the largest: {largest}. List what the command does not need in {IGNORE_FILE}, or add data as a dataset"
        ))
    }

    /// The largest folders. If one subfolder has nearly everything, it is named instead.
    fn largest(&self) -> Vec<(PathBuf, u64)> {
        let mut sizes: BTreeMap<&Path, u64> = BTreeMap::new();
        for (path, (_, bytes)) in &self.all {
            for folder in path.ancestors() {
                *sizes.entry(folder).or_default() += bytes;
            }
        }
        let subfolders = |folder: &Path| {
            sizes
                .iter()
                .filter(|(path, _)| path.parent() == Some(folder))
                .map(|(path, bytes)| (path.to_path_buf(), *bytes))
                .sorted_by_key(|(_, bytes)| std::cmp::Reverse(*bytes))
        };
        let mut largest: Vec<_> = subfolders(Path::new("")).take(FOLDERS_MAX).collect();
        for (path, bytes) in &mut largest {
            while let Some((inner, inner_bytes)) = subfolders(path).next()
                && inner_bytes * 10 > *bytes * 9
            {
                *path = inner;
                *bytes = inner_bytes;
            }
        }
        largest
    }

    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// The folder on disk that becomes the working directory of the program.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Whether a path in the archive is an entry of `files`, or inside one.
    pub fn is_listed(&self, path: &Path) -> bool {
        self.listed.iter().any(|entry| path.starts_with(entry))
    }

    /// Whether a path below the root is inside a source of `data.files`, or is a folder with one.
    pub fn has_data(&self, path: &Path) -> bool {
        let path = canonical(&self.root.join(path));
        let mut sources = self.data.iter();
        sources.any(|source| path.starts_with(source) || source.starts_with(&path))
    }

    /// What was left out because it may have credentials.
    pub fn private(&self) -> &BTreeSet<PathBuf> {
        &self.private
    }

    /// The checkpoints that were found among the files.
    pub fn left_over(&self) -> &LeftoverFilter {
        &self.left_over
    }

    pub fn contains(&self, path: &Path) -> bool {
        self.all.contains_key(path)
    }

    /// For each file its path in the archive, its path on disk, and its size.
    pub fn iter(&self) -> impl Iterator<Item = (&Path, &Path, u64)> {
        let all = self.all.iter();
        all.map(|(path, (source, bytes))| (path.as_path(), source.as_path(), *bytes))
    }
}

/// The path of an entry of `files` in the archive. Paths inside the root are kept. Others are
/// reduced to their last part.
fn target_of(root: &Path, folder: &Path, entry: &str) -> PathBuf {
    let mut path = folder.to_owned();
    for part in Path::new(entry).components() {
        match part {
            Component::ParentDir => _ = path.pop(),
            part => path.push(part),
        }
    }
    let is_plain = |part| matches!(part, Component::Normal(_) | Component::CurDir);
    let keeps_path = root != folder || Path::new(entry).components().all(is_plain);
    match path.strip_prefix(root) {
        Ok(inner) if keeps_path => inner.components().collect(),
        _ => PathBuf::from(
            canonical(&folder.join(entry))
                .file_name()
                .unwrap_or_default(),
        ),
    }
}

fn is_not_found(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::NotFound
}

fn is_executable(file: &Path) -> io::Result<bool> {
    use std::os::unix::fs::PermissionsExt;
    Ok(fs::metadata(file)?.permissions().mode() & 0o111 != 0)
}

/// Whether a path is a repository, a cache, a virtual environment or a results folder.
pub fn is_excluded(path: &Path) -> bool {
    let name = path.file_name().and_then(|name| name.to_str());
    let is_listed = name.is_some_and(|name| EXCLUDED.contains(&name));
    is_listed || (path.is_dir() && (is_environment(path) || is_data_directory(path)))
}

/// Whether a folder is a virtual environment of Python or conda.
pub fn is_environment(folder: &Path) -> bool {
    ENVIRONMENT_MARKS
        .iter()
        .any(|mark| folder.join(mark).exists())
}

/// Whether the error comes from a link to a missing file. Some editors create such links next to
/// open files.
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
        assert_eq!(find(&project, &["src"], "python"), "src/a.py");
    }

    #[test]
    fn a_file_deleted_after_the_listing_is_left_out_unless_the_spec_names_the_file() {
        let project = tempfile::tempdir().unwrap();
        for name in ["a.py", "named.txt", "save.tmp"] {
            fs::write(project.path().join(name), name).unwrap();
        }
        let program = Program {
            files: vec![".".to_owned(), "named.txt".to_owned()],
            ..Program::default()
        };
        let list = || Files::find(project.path(), &program, &Filter::default(), false).unwrap();
        let pack = |files: &Files| files.pack(tempfile::tempfile().unwrap());
        let files = list();

        fs::remove_file(project.path().join("save.tmp")).unwrap();
        assert_eq!(pack(&files).unwrap(), [Path::new("save.tmp")]);
        assert_eq!(files.blob().unwrap(), list().blob().unwrap());

        fs::remove_file(project.path().join("named.txt")).unwrap();
        assert!(pack(&files).unwrap_err().to_string().contains("named.txt"));
    }

    /// The paths in the archive.
    fn find(folder: &Path, entries: &[&str], command: &str) -> String {
        let program = Program {
            files: entries.iter().map(|entry| (*entry).to_owned()).collect(),
            command: command.split(' ').map(str::to_owned).collect(),
            ..Program::default()
        };
        let files = Files::find(folder, &program, &Filter::default(), false).unwrap();
        let paths = files.iter().map(|(path, ..)| path.to_str().unwrap());
        paths.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn a_folder_above_the_spec_is_the_root_and_listing_again_includes_ignored_files() {
        let home = tempfile::tempdir().unwrap();
        let project = home.path().join("shop");
        for (path, text) in [
            (".gitignore", "*.csv\n"),
            ("configs/a.yaml", ""),
            ("data/raw/x.csv", ""),
            ("src/a.py", ""),
        ] {
            fs::create_dir_all(project.join(path).parent().unwrap()).unwrap();
            fs::write(project.join(path), text).unwrap();
        }
        let find = |entries: &[&str], command| find(&project.join("configs"), entries, command);
        assert_eq!(find(&[".", "../src"], "python"), "a.yaml src/a.py");
        assert_eq!(
            find(&[".."], "python src/a.py"),
            ".gitignore configs/a.yaml src/a.py"
        );
        assert_eq!(
            find(&["..", "../data/raw"], "python"),
            ".gitignore configs/a.yaml data/raw/x.csv src/a.py"
        );
        assert_eq!(
            find(&[".."], "python shop/src/a.py"),
            "shop/.gitignore shop/configs/a.yaml shop/src/a.py"
        );
    }
}
