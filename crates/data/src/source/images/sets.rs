//! Chooses the folders for training and for validation in a folder of images that is divided into
//! sets.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use super::ImageFiles;
use super::layout::{ImageFolderLayout, Purpose};
use crate::notice::Notice;
use crate::source::files::{Format, all_files};

pub struct ImageSets {
    pub training: PathBuf,
    pub validation: Option<PathBuf>,
    /// About the files outside these two folders.
    pub notices: Vec<Notice>,
}

/// `None` if the folder should be read as a whole: it has no training set with classes, or no
/// validation set but other labelled data.
pub fn image_sets(folder: &Path) -> Option<ImageSets> {
    let (files, mut unread) = all_files(folder, &mut |_| true).ok()?;
    let is_image = |file: &PathBuf| Format::of(file) == Some(Format::Images);
    let (images, others): (Vec<_>, Vec<_>) = files.into_iter().partition(is_image);
    let names = ImageFiles::new(folder, images.clone()).names;
    let layout = ImageFolderLayout::of(&names);

    let labelled = || {
        names
            .iter()
            .zip(&layout.classes)
            .filter_map(|(name, class)| Some((name, class.as_deref()?)))
    };

    let classes = |set: &Path| -> BTreeSet<&str> {
        let inside = labelled().filter(|(name, _)| name.starts_with(set));
        inside.map(|(_, class)| class).collect()
    };
    let mut sets: Vec<(&PathBuf, &Purpose)> = layout.sets.iter().collect();
    sets.sort_by_key(|(set, purpose)| (**purpose, set.as_os_str().len()));
    let (training, _) = sets
        .iter()
        .find(|(set, purpose)| **purpose == Purpose::Training && !classes(set).is_empty())?;
    let known = classes(training);
    let validation = sets.iter().find(|(set, purpose)| {
        matches!(purpose, Purpose::Validation | Purpose::Test) && !classes(set).is_disjoint(&known)
    });

    let is_table =
        |file: &PathBuf| !matches!(Format::of(file), None | Some(Format::Text | Format::Json));
    let is_elsewhere = |(name, class): (&PathBuf, &str)| {
        !name.starts_with(training)
            && (known.contains(class) || !layout.sets.keys().any(|set| name.starts_with(set)))
    };
    if validation.is_none() && (others.iter().any(is_table) || labelled().any(is_elsewhere)) {
        return None;
    }

    let training = folder.join(training);
    let validation = validation.map(|(set, _)| folder.join(set));
    let is_in_set = |image: &Path| {
        let mut sets = std::iter::once(&training).chain(&validation);
        sets.any(|set| image.starts_with(set))
    };
    let outside = images.into_iter().zip(&layout.classes);
    for (image, class) in outside.filter(|(image, _)| !is_in_set(image)) {
        unread.add(image, match class {
            Some(_) => "outside the folders for training and validation; bonfire evaluate can use such a folder",
            None => "not in the folder of a class; bonfire predict can use such images",
        });
    }

    for file in others {
        unread.add(file, "outside the folders for training and validation");
    }

    for set in std::iter::once(&training).chain(&validation) {
        unread.forget(set);
    }

    Some(ImageSets {
        notices: unread.notices().collect(),
        training,
        validation,
    })
}
