//! Decides which folders of images are classes, and which only divide the images into sets, such as
//! `train` and `seg_test`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

/// What a set is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Purpose {
    Training,
    Validation,
    Test,
    Other,
}

const WORDS: [(Purpose, &[&str]); 4] = [
    (Purpose::Training, &["train", "training", "trainval"]),
    (
        Purpose::Validation,
        &[
            "val",
            "valid",
            "validation",
            "validate",
            "dev",
            "eval",
            "evaluation",
        ],
    ),
    (Purpose::Test, &["test", "testing", "holdout"]),
    (
        Purpose::Other,
        &[
            "pred",
            "predict",
            "prediction",
            "unlabeled",
            "unlabelled",
            "fold",
        ],
    ),
];
/// Words that say nothing about the images in a folder.
const FILLERS: [&str; 12] = [
    "set", "data", "dataset", "split", "image", "images", "img", "imgs", "photos", "pictures",
    "files", "all",
];

#[derive(Debug, Default)]
pub(super) struct ImageFolderLayout {
    /// For each image its class, if it has one.
    pub classes: Vec<Option<Arc<str>>>,
    /// The outermost folders that are sets.
    pub sets: BTreeMap<PathBuf, Purpose>,
    /// Classes that are named like sets, such as `train` beside `bus`.
    pub doubtful: BTreeSet<PathBuf>,
    /// The folders within classes.
    pub inner: BTreeSet<PathBuf>,
}

/// The images in a folder, and its folders.
#[derive(Default)]
struct ImageFolder {
    images: Vec<usize>,
    folders: BTreeMap<String, ImageFolder>,
}

impl ImageFolderLayout {
    /// - `names`: the paths of the images below the folder that the user has named.
    pub fn of(names: &[PathBuf]) -> ImageFolderLayout {
        let mut root = ImageFolder::default();
        for (index, name) in names.iter().enumerate() {
            let parts = name.parent().into_iter().flatten();
            let folder = parts.fold(&mut root, |folder, part| {
                let name = part.to_string_lossy().into_owned();
                folder.folders.entry(name).or_default()
            });
            folder.images.push(index);
        }
        let mut layout = ImageFolderLayout {
            classes: vec![None; names.len()],
            ..ImageFolderLayout::default()
        };
        layout.add_folders(&root, PathBuf::new(), false);
        layout
    }

    fn add_folders(&mut self, parent: &ImageFolder, at: PathBuf, is_in_set: bool) {
        for (name, folder) in &parent.folders {
            let path = at.join(name);
            let is_only = parent.folders.len() == 1;
            // Unpacking an archive often leaves `train/train` or `test/images`.
            let repeats_set =
                is_in_set && is_only && (at.ends_with(name) || words(name).is_empty());
            let purpose = parent
                .purpose_of(name)
                .filter(|_| !is_in_set || folder.shares_folders_within(parent));
            if let Some(purpose) = purpose.filter(|_| !is_in_set) {
                self.sets.insert(path.clone(), purpose);
            }
            if purpose.is_some() || repeats_set {
                self.add_folders(folder, path, true);
            } else if is_only && folder.has_sets_with_classes() {
                self.add_folders(folder, path, is_in_set);
            } else {
                if !is_in_set && parse(name).is_some_and(|(_, rest)| rest.is_empty()) {
                    self.doubtful.insert(path.clone());
                }
                self.inner
                    .extend(folder.folders.keys().map(|inner| path.join(inner)));
                self.set_class(folder, &Arc::from(name.as_str()));
            }
        }
    }

    fn set_class(&mut self, folder: &ImageFolder, class: &Arc<str>) {
        for index in &folder.images {
            self.classes[*index] = Some(Arc::clone(class));
        }
        for inner in folder.folders.values() {
            self.set_class(inner, class);
        }
    }
}

impl ImageFolder {
    /// The purpose of one of its folders, if that is a set. A name alone does not decide: `train`,
    /// `valid` and `test_tube` are classes, too.
    fn purpose_of(&self, name: &str) -> Option<Purpose> {
        let folder = &self.folders[name];
        let Some((purpose, rest)) = parse(name) else {
            return self.has_set_like(folder).then_some(Purpose::Other);
        };
        let mut others = self.folders.keys().filter_map(|other| parse(other));
        let has_partner = others.any(|other| other.0 != purpose && other.1 == rest);
        let is_only = self.folders.len() == 1;
        let is_set = match (rest.is_empty(), folder.folders.is_empty()) {
            (true, false) => true,
            // Beside two classes, as in `cat`, `dog` and `test`.
            (true, true) => {
                let is_adjective = name.eq_ignore_ascii_case("valid");
                purpose != Purpose::Training && !is_adjective && self.folders.len() > 2
            }
            (false, false) => is_only || folder.shares_folders_within(self),
            (false, true) => false,
        };
        (has_partner || is_set).then_some(purpose)
    }

    /// Whether one of its folders is named like a set, and has all the classes of `folder`, as
    /// `train/cat` has beside `extra/cat`.
    fn has_set_like(&self, folder: &ImageFolder) -> bool {
        let has_classes = |set: &ImageFolder| {
            folder
                .folders
                .keys()
                .all(|class| set.folders.contains_key(class))
        };
        let mut sets = self
            .folders
            .iter()
            .filter(|(name, _)| parse(name).is_some_and(|(_, rest)| rest.is_empty()));
        folder.images.is_empty() && sets.any(|(_, set)| has_classes(set))
    }

    /// Whether it shares the name of one of its folders with another folder of `parent`, as sets
    /// with the same classes do.
    fn shares_folders_within(&self, parent: &ImageFolder) -> bool {
        self.folders.keys().any(|name| {
            let all = parent.folders.values();
            all.filter(|other| other.folders.contains_key(name)).count() > 1
        })
    }

    fn has_sets_with_classes(&self) -> bool {
        self.folders.iter().any(|(name, folder)| {
            (!folder.folders.is_empty() && self.purpose_of(name).is_some())
                || (self.folders.len() == 1 && folder.has_sets_with_classes())
        })
    }
}

/// The purpose that a name suggests, and its other words.
fn parse(name: &str) -> Option<(Purpose, Vec<String>)> {
    let mut words = words(name);
    let purpose = |word: &str| {
        let has = |word: &str| WORDS.iter().find(|(_, words)| words.contains(&word));
        let mut stems = FILLERS.iter().filter_map(|end| word.strip_suffix(end));
        has(word)
            .or_else(|| stems.find_map(has))
            .map(|found| found.0)
    };
    let (at, purpose) = words
        .iter()
        .enumerate()
        .find_map(|(at, word)| Some((at, purpose(word)?)))?;
    words.remove(at);
    Some((purpose, words))
}

/// The words of a name in lower case, without fillers. A name without letters is one word.
fn words(name: &str) -> Vec<String> {
    if !name.contains(char::is_alphabetic) {
        return vec![name.to_owned()];
    }
    let words = name
        .split(|c: char| !c.is_alphabetic())
        .map(str::to_lowercase);
    words
        .filter(|word| !word.is_empty() && !FILLERS.contains(&word.as_str()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn folders_that_are_sets_are_no_classes() {
        // The folders, each with one image, and the classes of these images.
        for (folders, expected) in [
            (". cat cat/2024", "- cat cat"),
            ("Train/cat", "cat"),
            ("bus car train", "bus car train"),
            ("invalid unclear valid", "invalid unclear valid"),
            ("control test", "control test"),
            ("bullet_train test_tube cat", "bullet_train test_tube cat"),
            ("train/bus train/train val/train", "bus train train"),
            ("train/0 train/1 test/1", "0 1 1"),
            ("train test", "- -"),
            ("cat dog test", "cat dog -"),
            ("train/cat train/dog test", "cat dog -"),
            ("train/cat test1/test1 val/images", "cat - -"),
            ("seg_train/cat seg_test/cat seg_pred", "cat cat -"),
            ("seg_train/seg_train/cat seg_test/seg_test/cat", "cat cat"),
            ("training_set/cat TestSet/dog val2017/cat", "cat dog cat"),
            ("train/cat train_extra/cat", "cat cat"),
            ("train/cat train/dog valid/cat extra/cat", "cat dog cat cat"),
            ("archive/pets/train/cat archive/pets/test/dog", "cat dog"),
            (
                "fold1/train/cat fold1/val/cat fold2/train/dog fold2/val/dog",
                "cat cat dog dog",
            ),
            ("cat/train cat/test dog/train", "cat cat dog"),
        ] {
            let name = |folder: &str| PathBuf::from(folder.trim_matches('.')).join("a.jpg");
            let names: Vec<PathBuf> = folders.split(' ').map(name).collect();
            let classes = ImageFolderLayout::of(&names).classes;
            let found: Vec<&str> = classes
                .iter()
                .map(|c| c.as_deref().unwrap_or("-"))
                .collect();
            assert_eq!(found.join(" "), expected, "{folders}");
        }
    }
}
