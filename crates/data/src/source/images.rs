//! Image files as rows: each has the image, its class, and the name of its file. The class is the
//! folder of the file.

mod layout;
mod sets;

use std::fs::File;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use bonfire_spec::glob::is_pattern;
use bonfire_spec::id::Digest;
use bonfire_spec::spec::ColumnKind;

use self::layout::ImageFolderLayout;
pub use self::sets::{ImageSets, image_sets};
use super::files::report_files;
use super::import_log::ImportLog;
use super::unread::{counted, listed};
use super::{Heading, RawChunk, RawColumn, RawRows, RowReader};
use crate::arrow::array::LargeStringArray;
use crate::error::DataError;
use crate::import::Progress;
use crate::notice::Notice;
use crate::options::Reading;

/// Extensions of the formats that can be decoded.
pub(super) const DECODED: [&str; 5] = ["jpg", "jpeg", "jfif", "png", "webp"];
/// Files in these formats count as images, so that they are listed as unreadable and not left out
/// in silence.
pub(super) const OTHERS: [&str; 8] = ["avif", "bmp", "gif", "heic", "heif", "jxl", "tif", "tiff"];

/// Whether a text ends like the name of a JPEG, PNG or WebP file.
pub(crate) fn is_image_name(text: &str) -> bool {
    let extension = text.trim_end().rsplit_once('.').map_or("", |(_, end)| end);
    DECODED
        .iter()
        .any(|known| known.eq_ignore_ascii_case(extension))
}

/// The images of a source. There may be millions, so clones share their names.
#[derive(Clone)]
pub(crate) struct ImageFiles {
    /// The folder that the user has named.
    root: Arc<Path>,
    /// The paths below it.
    names: Arc<Vec<PathBuf>>,
}

pub(super) struct ImageRows {
    root: Arc<Path>,
    names: Arc<Vec<PathBuf>>,
    classes: Vec<Option<Arc<str>>>,
    rows_read: usize,
    /// The image, the class if any file has one, and the name.
    headings: Vec<Heading>,
    log: ImportLog,
}

impl ImageRows {
    pub fn new(files: ImageFiles, reading: &Reading, log: ImportLog) -> ImageRows {
        let ImageFiles { root, names } = files;
        let image = reading.image.as_deref().unwrap_or("image");
        let label = reading.label.as_deref().unwrap_or("label");
        let mut free = ["file", "file_name"].into_iter();
        let file = free.find(|name| ![image, label].contains(name));
        let mut headings = vec![Heading::new(image, Some(ColumnKind::Image))];
        let layout = ImageFolderLayout::of(&names);
        if layout.classes.iter().any(Option::is_some) {
            headings.push(Heading::new(label, Some(ColumnKind::Categorical)));
        }
        headings.push(Heading::new(file.unwrap_or("path"), Some(ColumnKind::Text)));
        if !reading.ignores_classes {
            for text in notes(&layout, &root, &names) {
                log.note(Notice::source(text));
            }
        }
        ImageRows {
            root,
            names,
            classes: layout.classes,
            rows_read: 0,
            headings,
            log,
        }
    }
}

impl RowReader for ImageRows {
    fn headings(&self) -> Option<&[Heading]> {
        Some(&self.headings)
    }

    fn read(&mut self, rows: usize) -> Result<Option<RawChunk>, DataError> {
        let rows_before = self.rows_read;
        self.rows_read = self.names.len().min(rows_before + rows);
        let names = &self.names[rows_before..self.rows_read];
        let sizes = names.iter().map(|name| self.root.join(name).metadata());
        self.log
            .add_bytes(sizes.flatten().map(|file| file.len()).sum());
        let column = |texts: LargeStringArray| RawColumn::Array(Arc::new(texts));
        let file = || {
            column(
                names
                    .iter()
                    .map(|name| Some(name.to_string_lossy()))
                    .collect(),
            )
        };
        let classes = self.classes[rows_before..self.rows_read].iter();
        let class =
            (self.headings.len() == 3).then(|| column(classes.map(Option::as_deref).collect()));
        let columns = [Some(file()), class, Some(file())];
        Ok((!names.is_empty()).then(|| RawChunk {
            file: self.root.clone(),
            rows_before: rows_before as u64,
            positions: Vec::new(),
            rows: names.len(),
            content: RawRows::Columns(columns.into_iter().flatten().collect()),
        }))
    }
}

impl ImageFiles {
    /// - `source`: the path or pattern in which the files were found.
    pub fn new(source: &Path, mut files: Vec<PathBuf>) -> ImageFiles {
        // The matches of a pattern lack a `./` at its beginning.
        fn parts(path: &Path) -> impl Iterator<Item = Component<'_>> {
            path.components().filter(|part| *part != Component::CurDir)
        }
        let mut root: Vec<Component<'_>> = parts(source).collect();
        if source.is_file() {
            root.pop();
        } else if !source.is_dir() {
            let pattern = root
                .iter()
                .position(|part| is_pattern(&part.as_os_str().to_string_lossy()));
            root.truncate(pattern.unwrap_or(root.len()));
        }
        for file in &mut files {
            let mut name: PathBuf = parts(file).skip(root.len()).collect();
            name.shrink_to_fit();
            *file = name;
        }
        let root: PathBuf = if root.is_empty() {
            ".".into()
        } else {
            root.into_iter().collect()
        };
        ImageFiles {
            root: root.into(),
            names: Arc::new(files),
        }
    }

    /// The digest of the names and the content. Files that cannot be read count as empty.
    pub fn digest(&self, progress: &mut dyn FnMut(Progress) -> bool) -> Result<Digest, DataError> {
        let mut all = blake3::Hasher::new();
        for (done, name) in self.names.iter().enumerate() {
            report_files(done, Some(self.names.len()), progress)?;
            let path = self.root.join(name);
            let mut content = blake3::Hasher::new();
            if path.is_file() {
                let _ = File::open(path).and_then(|file| content.update_reader(file).map(drop));
            }
            all.update(content.finalize().as_bytes());
            all.update(name.as_os_str().as_encoded_bytes()).update(&[0]);
        }
        Ok(Digest(*all.finalize().as_bytes()))
    }
}

/// What was assumed about the folders.
fn notes(layout: &ImageFolderLayout, root: &Path, names: &[PathBuf]) -> Vec<String> {
    let mut notes = Vec::new();
    if layout.sets.len() > 1 {
        notes.push(format!(
            "the images in the folders {} are read together; to keep them apart, name one folder in data.dataset and one in data.valid",
            listed(layout.sets.keys())
        ));
    }

    let without_class: Vec<PathBuf> = names
        .iter()
        .zip(&layout.classes)
        .filter(|(_, class)| class.is_none())
        .map(|(name, _)| root.join(name))
        .collect();
    if !without_class.is_empty() && (without_class.len() < names.len() || !layout.sets.is_empty()) {
        notes.push(format!(
            "no label for {} ({}): not in the folder of a class. Folders such as train and test are no classes",
            counted(without_class.len(), "image"),
            listed(without_class.iter())
        ));
    }

    for folder in &layout.doubtful {
        notes.push(format!(
            "the folder {} is read as a class; if it is a set of images from all classes, move it elsewhere",
            root.join(folder).display()
        ));
    }

    if !layout.inner.is_empty() {
        notes.push(format!(
            "folders within a class are no classes ({}); if they should be, name the folder that contains them",
            listed(layout.inner.iter().map(|folder| root.join(folder)))
        ));
    }

    notes
}
