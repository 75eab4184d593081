//! Finds the files of a source: one file, a folder or a pattern. They must have one format and are
//! sorted by path. Other files, such as a readme or the extra files that Spark writes, are listed
//! with the reason why they are not read.

use std::fs;
use std::path::{Component, Path, PathBuf};

use bonfire_spec::glob::is_pattern;
use itertools::Itertools;
use percent_encoding::percent_decode_str;

use super::images::{DECODED, OTHERS};
use super::unread::Unread;
use crate::error::DataError;
use crate::import::Progress;
use crate::options::Reading;

/// Maximum depth of nested folders.
const DEPTH_MAX: u32 = 16;
/// Maximum number of files of a source. Their paths are kept in memory.
pub const FILES_MAX: usize = 4_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Format {
    Csv,
    Parquet,
    Json,
    Text,
    Workbook,
    Images,
}

/// File extensions that can be read.
pub const EXTENSIONS: [&str; 15] = [
    "csv", "tsv", "tab", "parquet", "parq", "pq", "json", "jsonl", "ndjson", "txt", "xlsx", "xlsm",
    "xlsb", "xls", "ods",
];
/// Extensions of compressed text files, after the extension of the format.
pub const COMPRESSED: [&str; 4] = ["gz", "gzip", "zst", "zstd"];

const HIDDEN: &str = "names that begin with . or _ are skipped; rename those that have data";
const DESCRIPTION: &str = "taken for a description of the data";

const READABLE: &str = "files that can be read: .csv, .tsv, .parquet, .json, .jsonl, .xlsx, .ods and .txt, text also compressed as .gz or .zst, and the images .jpg, .png and .webp";

impl Format {
    pub fn of(path: &Path) -> Option<Format> {
        match extension(path)?.as_str() {
            "csv" | "tsv" | "tab" | "data" | "dat" => Some(Format::Csv),
            "parquet" | "parq" | "pq" => Some(Format::Parquet),
            "json" | "jsonl" | "ndjson" => Some(Format::Json),
            "txt" => Some(Format::Text),
            "xlsx" | "xlsm" | "xlsb" | "xls" | "ods" => Some(Format::Workbook),
            other if DECODED.contains(&other) || OTHERS.contains(&other) => Some(Format::Images),
            _ => None,
        }
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Format::Csv => "CSV",
            Format::Parquet => "Parquet",
            Format::Json => "JSON",
            Format::Text => "text",
            Format::Workbook => "a workbook",
            Format::Images => "an image",
        }
    }
}

/// The extension that shows the format, in lower case: `csv` for `a.csv.gz`.
pub(super) fn extension(path: &Path) -> Option<String> {
    let lower = |path: &Path| Some(path.extension()?.to_str()?.to_ascii_lowercase());
    let last = lower(path)?;
    if COMPRESSED.contains(&last.as_str()) {
        lower(Path::new(path.file_stem()?))
    } else {
        Some(last)
    }
}

/// Files that begin with these words describe the data.
const NOTES: [&str; 8] = [
    "readme",
    "license",
    "licence",
    "copying",
    "notice",
    "authors",
    "changelog",
    "citation",
];

/// The files of a source.
pub(crate) struct Files {
    pub format: Format,
    /// Sorted. There is at least one.
    pub paths: Vec<PathBuf>,
    /// The images in a folder that also has a table. Its rows may name them.
    pub other_images: Vec<PathBuf>,
    /// The remaining files.
    pub unread: Unread,
}

/// Finds the files of a source.
///
/// - `needs_images`: whether text and JSON files in a folder that has more images are taken for
///   notes.
///
/// # Errors
/// Nothing is found, an extension is unknown, there is more than one format, a folder cannot be
/// listed, or `progress` cancels.
pub(crate) fn find_files(
    source: &Path,
    needs_images: bool,
    progress: &mut dyn FnMut(Progress) -> bool,
) -> Result<Files, DataError> {
    let is_image = |file: &PathBuf| Format::of(file) == Some(Format::Images);
    let mut other_images = Vec::new();
    let mut unread = Unread::default();
    let text = source.to_string_lossy();
    let mut files = if source.is_file() {
        // A file that the user names is read if its content is a table.
        let reading = Reading::default();
        let of_content = || match super::content::of_file(Format::Text, source, &reading).ok()? {
            Format::Text => super::csv::is_table(source, &reading).then_some(Format::Csv),
            Format::Workbook => extension(source).is_none().then_some(Format::Workbook),
            format => Some(format),
        };
        let format = Format::of(source)
            .or_else(of_content)
            .ok_or_else(|| unknown_extension(source))?;
        let paths = vec![source.to_owned()];
        return Ok(Files {
            format,
            paths,
            other_images,
            unread,
        });
    } else if source.is_dir() {
        let mut found;
        (found, unread) = all_files(source, progress)?;
        unread.retain(
            &mut found,
            "not the extension of a table or an image",
            |f| Format::of(f).is_some(),
        );
        let mut images = found;
        let mut found: Vec<_> = images.extract_if(.., |file| !is_image(file)).collect();
        let is_text = |f: &PathBuf| matches!(extension(f).as_deref(), Some("txt" | "json"));
        let prefers_images = needs_images && images.len() >= found.len();

        if !images.is_empty()
            && found
                .iter()
                .all(|f| is_note(f) || (prefers_images && is_text(f)))
        {
            unread.retain(&mut found, "taken for a description of the images", |_| {
                false
            });
            found = images;
        } else {
            other_images = images;
        }

        // Beside files of a clear format, these may be anything.
        let is_unclear = |f: &PathBuf| matches!(extension(f).as_deref(), Some("data" | "dat"));
        if !found.iter().all(|f| is_unclear(f) || is_note(f)) {
            unread.retain(
                &mut found,
                "beside other tables, .data and .dat files may have any format",
                |f| !is_unclear(f),
            );
        }

        found
    } else if source.exists() {
        let problem = "neither a file nor a folder: a pipe or a device cannot be read twice";
        return Err(DataError::source(source, problem));
    } else if is_pattern(&text) {
        let mut found = expand_pattern(source, &text, &mut unread, progress)?;
        if most_common(&found) == Some(Format::Images) {
            unread.retain(
                &mut found,
                "the pattern mostly matches images, so only images are read",
                is_image,
            );
        }
        found
    } else {
        let error = std::io::Error::new(std::io::ErrorKind::NotFound, "no such file or directory");
        return Err(DataError::read(source, error));
    };
    files.sort_unstable();

    remove_notes(&mut files, &mut unread);
    let Some(first) = files.first() else {
        let reasons: String = unread
            .notices()
            .map(|notice| format!(". {notice}"))
            .collect();
        let problem = format!("no data files; {READABLE}{reasons}");
        return Err(DataError::source(source, problem));
    };

    let Some(format) = most_common(&files) else {
        let unreadable = files.iter().find(|f| Format::of(f).is_none());
        return Err(unknown_extension(unreadable.unwrap_or(first)));
    };

    if let Some(other) = files.iter().find(|f| Format::of(f) != Some(format)) {
        let example = files.iter().find(|f| Format::of(f) == Some(format));
        let problem = format!(
            "not {} like {}: all files of a dataset must have the same format",
            format.name(),
            example.unwrap_or(first).display()
        );
        return Err(DataError::source(other, problem));
    }

    let paths = files;
    Ok(Files {
        format,
        paths,
        other_images,
        unread,
    })
}

fn unknown_extension(file: &Path) -> DataError {
    const ARCHIVES: [&str; 8] = ["zip", "tar", "tgz", "7z", "rar", "bz2", "xz", "lz4"];
    let problem = match extension(file) {
        Some(archive) if ARCHIVES.contains(&archive.as_str()) => {
            format!("unpack it first: .{archive} is not read; {READABLE}")
        }
        _ => format!("unknown extension; {READABLE}"),
    };
    DataError::source(file, problem)
}

/// Removes files that describe the data, such as a README.txt beside CSV files, if their format
/// differs from that of the other files. If all files have one format, all are data.
fn remove_notes(files: &mut Vec<PathBuf>, unread: &mut Unread) {
    let data = files
        .iter()
        .find(|f| !is_note(f) && Format::of(f).is_some());
    if let Some(format) = data.and_then(|f| Format::of(f)) {
        unread.retain(files, DESCRIPTION, |f| {
            !is_note(f) || Format::of(f) == Some(format)
        });
    }
}

/// Whether a file name begins with one of the words in [`NOTES`].
fn is_note(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let name = name.to_ascii_lowercase();
    let word = name.split(|c: char| !c.is_ascii_alphanumeric()).next();
    word.is_some_and(|word| NOTES.contains(&word))
}

/// The format of most files, or the first one if there is a tie. `None` if most files have no known
/// format.
fn most_common(files: &[PathBuf]) -> Option<Format> {
    let mut formats = files.iter().map(|file| Format::of(file));
    let counts = formats.clone().counts();
    let most = counts.values().max()?;
    formats.find(|format| counts[format] == *most)?
}

/// Whether a file or folder is not data: it is hidden, or belongs to Spark, such as `_SUCCESS` and
/// `_delta_log`.
fn is_hidden(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    name.starts_with('.') || (name.starts_with('_') && !name.contains('='))
}

/// All files in a folder and its subfolders, and apart from them the hidden ones.
pub(super) fn all_files(
    folder: &Path,
    progress: &mut dyn FnMut(Progress) -> bool,
) -> Result<(Vec<PathBuf>, Unread), DataError> {
    let mut found = Vec::new();
    let mut unread = Unread::default();
    list_folder(folder, DEPTH_MAX, &mut found, &mut unread, progress)?;
    check_count(folder, &found)?;
    Ok((found, unread))
}

fn list_folder(
    folder: &Path,
    depth: u32,
    found: &mut Vec<PathBuf>,
    unread: &mut Unread,
    progress: &mut dyn FnMut(Progress) -> bool,
) -> Result<(), DataError> {
    for entry in fs::read_dir(folder).map_err(|e| DataError::read(folder, e))? {
        if found.len() > FILES_MAX {
            break;
        }
        report_files(found.len(), None, progress)?;
        let entry = entry.map_err(|e| DataError::read(folder, e))?;
        // The copy has no spare capacity.
        let path = entry.path().as_path().to_owned();
        if is_hidden(&path) {
            unread.add(path, HIDDEN);
        } else if entry.file_type().is_ok_and(|kind| kind.is_file()) || !path.is_dir() {
            found.push(path);
        } else if depth > 0 {
            list_folder(&path, depth - 1, found, unread, progress)?;
        } else {
            unread.add(path, &format!("more than {DEPTH_MAX} folders deep"));
        }
    }
    Ok(())
}

/// Reports a pass over the files of a source, which takes minutes if there are millions. While they
/// are listed, there is no total.
pub(crate) fn report_files(
    done: usize,
    total: Option<usize>,
    progress: &mut dyn FnMut(Progress) -> bool,
) -> Result<(), DataError> {
    let done = done as u64;
    let total = total.map(|total| total as u64);
    Progress::Rows { done, total }.report(progress)
}

fn check_count(source: &Path, found: &[PathBuf]) -> Result<(), DataError> {
    if found.len() <= FILES_MAX {
        return Ok(());
    }
    let problem = format!(
        "more than {FILES_MAX} files: use fewer, or put their rows into Parquet files; for your own program, use data.files"
    );
    Err(DataError::source(source, problem))
}

/// The files that match a pattern: `*` and `?` within a name, `**` for folders at any depth. Hidden
/// files and folders match only if the pattern contains their names.
fn expand_pattern(
    pattern: &Path,
    text: &str,
    unread: &mut Unread,
    progress: &mut dyn FnMut(Progress) -> bool,
) -> Result<Vec<PathBuf>, DataError> {
    let options = glob::MatchOptions {
        require_literal_leading_dot: true,
        require_literal_separator: true,
        ..Default::default()
    };
    let paths = glob::glob_with(text, options)
        .map_err(|e| DataError::source(pattern, format!("invalid pattern: {e}")))?;
    let is_left_out =
        |part: Component<'_>| is_hidden(part.as_ref()) && pattern.components().all(|p| p != part);
    let mut found = Vec::new();
    for path in paths {
        let path = path.map_err(|e| {
            let at = e.path().to_owned();
            DataError::read(&at, e.into())
        })?;
        match (path.is_file(), path.components().any(is_left_out)) {
            (true, false) => found.push(path),
            (true, true) => unread.add(path, HIDDEN),
            (false, _) => {}
        }
        check_count(pattern, &found)?;
        report_files(found.len(), None, progress)?;
    }
    Ok(found)
}

/// Columns encoded in folder names, as Hive and Spark write them: `label=cat/part-0.parquet`.
///
/// - `source`: the path that the user gave. Folders above it are not columns.
pub(super) fn partitions(source: &Path, file: &Path) -> Vec<(String, Option<String>)> {
    // The matches of a pattern lack a `./` at its beginning.
    let [source, file] = [source, file].map(|path| path.strip_prefix(".").unwrap_or(path));
    let components_before_pattern = source
        .components()
        .take_while(|c| !is_pattern(&c.as_os_str().to_string_lossy()))
        .count();
    let folders = file.parent().into_iter().flat_map(Path::components);
    let text = |text: &str| {
        let text = percent_decode_str(text);
        text.decode_utf8_lossy().into_owned()
    };
    let pair = |component: Component<'_>| {
        let name = component.as_os_str().to_string_lossy().into_owned();
        let (key, value) = name.split_once('=')?;
        let value = (value != "__HIVE_DEFAULT_PARTITION__").then(|| text(value));
        (!key.is_empty()).then(|| (text(key), value))
    };
    folders
        .skip(components_before_pattern)
        .filter_map(pair)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(source: &str, file: &str, expected: &[(&str, Option<&str>)]) {
        let found = partitions(Path::new(source), Path::new(file));
        let found: Vec<_> = found
            .iter()
            .map(|(k, v)| (k.as_str(), v.as_deref()))
            .collect();
        assert_eq!(found, expected, "{file}");
    }

    #[test]
    fn folder_names_become_columns() {
        check("d", "d/label=cat/a.parquet", &[("label", Some("cat"))]);
        check("d/*/*.csv", "d/year=2024/a.csv", &[("year", Some("2024"))]);
        check("./d/**/*.csv", "d/a=1/b.csv", &[("a", Some("1"))]);
        check("./d", "./d/a=1/b.csv", &[("a", Some("1"))]);
        let both = [("a", Some("x y")), ("b", None)];
        check("d", "d/a=x%20y/b=__HIVE_DEFAULT_PARTITION__/p.csv", &both);
        check("d/label=cat", "d/label=cat/a.parquet", &[]);
        check("d/a=1.csv", "d/a=1.csv", &[]);
    }

    #[test]
    fn extension_decides_the_format() {
        let of = |name: &str| Format::of(Path::new(name));
        assert_eq!(of("a.CSV"), Some(Format::Csv));
        assert_eq!(of("a.csv.gz"), Some(Format::Csv));
        assert_eq!(of("a.jsonl.zst"), Some(Format::Json));
        assert_eq!(of("a.gz"), None);
        assert_eq!(of("a.doc"), None);
    }
}
