//! A spec as it is written: its file, the files that this `extends`, and its `variants`. They
//! become one tree, whose positions still tell the file.

mod overlay;

use std::path::{Path, PathBuf};

use super::field_type::FieldType;
use super::fields::SWEEP;
use super::problem::{Pos, Problem, Sink};
use super::tree::{Content, Entry, Node, Scalar, TEXT_BYTES_MAX};
use super::{STEPS_MAX, Spec, SpecText, check, dots, locate, overrides};

pub(super) const EXTENDS: &str = "extends";
pub(super) const VARIANTS: &str = "variants";
/// The most files that a spec extends, directly or not.
const BASES_MAX: usize = 32;
/// In the tree, the lines of each file begin at a multiple of this.
const LINES_OF_FILE: u32 = 2 * TEXT_BYTES_MAX as u32;
/// The settings whose texts may be paths.
const PATHS: [&str; 10] = [
    "data.dataset",
    "data.valid",
    "data.test",
    "data.files",
    "data.embed",
    "model.name",
    "model.tokenizer",
    "model.from",
    "files",
    "image",
];

/// A file of a spec.
#[derive(Clone, Debug)]
pub struct SpecSource {
    pub path: PathBuf,
    /// The same for all paths of the file.
    pub identity: PathBuf,
    pub text: Vec<u8>,
}

#[derive(Clone, Debug)]
pub struct Written {
    /// The spec's own file comes first.
    files: Vec<SpecSource>,
    root: Node,
    /// What each file says about each variant. A later file changes what an earlier one has made.
    changes_of_variants: Vec<Entry>,
    variant: Option<(String, Pos)>,
    /// What is wrong with the files themselves.
    problems: Vec<Problem>,
}

type Open<'a> = &'a dyn Fn(&Path) -> Result<SpecSource, String>;

impl Written {
    /// Problems are kept for [`Written::check`].
    ///
    /// - `open`: reads a file that is extended.
    pub fn read(file: SpecSource, open: Open<'_>) -> Written {
        let mut written = Written {
            files: vec![file],
            root: Node::map(Pos::default()),
            changes_of_variants: Vec::new(),
            variant: None,
            problems: Vec::new(),
        };
        let mut layers = Vec::new();
        if let Err(problems) = written.add_layers(&mut vec![0], &mut layers, open) {
            written.problems = problems;
            return written;
        }

        for variants in layers.iter().filter_map(|layer| layer.find(VARIANTS)) {
            let is_removed = |name: &str| {
                variants.is_null() || variants.get(name).is_some_and(|own| own.value.is_null())
            };
            let all = &mut written.changes_of_variants;
            all.retain(|earlier| !is_removed(&earlier.key));
            all.extend_from_slice(variants.entries());
        }
        let root = layers.into_iter().reduce(overlay::merged);
        written.root = root.unwrap_or(written.root);
        written
    }

    /// Adds the trees of the last file's bases, and then its own. A file that is there already is
    /// not added again, since it would undo the changes of those that extend it.
    ///
    /// - `chain`: the indices of the files that lead to this file, and its own.
    fn add_layers(
        &mut self,
        chain: &mut Vec<usize>,
        layers: &mut Vec<Node>,
        open: Open<'_>,
    ) -> Result<(), Vec<Problem>> {
        let index = self.files.len() - 1;
        let mut root = self.parse(index)?;
        let Some(extends) = root.remove(EXTENDS) else {
            layers.push(root);
            return Ok(());
        };

        let names = match extends.value.content {
            Content::List(items) => items,
            _ => vec![extends.value],
        };
        for name in names {
            let refusal = |message: String| vec![Problem::new(name.at, EXTENDS, message)];
            let Content::Scalar(Scalar::Text(text), _) = &name.content else {
                return Err(refusal(format!(
                    "expected a file or a list of files, found {}",
                    name.describe()
                )));
            };
            let base = open(&folder_of(&self.files[index]).join(text)).map_err(refusal)?;
            match self
                .files
                .iter()
                .position(|file| file.identity == base.identity)
            {
                Some(known) if chain.contains(&known) => {
                    return Err(refusal(format!(
                        "{text} leads back to this file; remove one extends"
                    )));
                }
                Some(_) => continue,
                None if self.files.len() > BASES_MAX => {
                    return Err(refusal(format!(
                        "a spec can extend at most {BASES_MAX} files"
                    )));
                }
                None => self.files.push(base),
            }
            chain.push(self.files.len() - 1);
            self.add_layers(chain, layers, open)?;
            chain.pop();
        }
        layers.push(root);
        Ok(())
    }

    fn parse(&self, index: usize) -> Result<Node, Vec<Problem>> {
        let offset = index as u32 * LINES_OF_FILE;
        let mut root = check::parse(&self.files[index].text).map_err(|mut problems| {
            problems
                .iter_mut()
                .for_each(|problem| problem.line += offset);
            problems
        })?;
        root.change_positions(&|at| at.line += offset);
        Ok(root)
    }

    pub fn files(&self) -> &[SpecSource] {
        &self.files
    }

    pub fn variant(&self) -> Option<&str> {
        self.variant.as_ref().map(|(name, _)| name.as_str())
    }

    /// A spec for each variant, or this one if it has none.
    pub fn into_variants(mut self) -> Vec<Written> {
        let Some(Entry { at, value, .. }) = self.root.remove(VARIANTS) else {
            return vec![self];
        };
        if !(1..=STEPS_MAX).contains(&value.entries().len()) {
            let message = format!(
                "expected a map of 1 to {STEPS_MAX} names, each with the settings that it changes"
            );
            self.problems.push(Problem::new(at, VARIANTS, message));
            return vec![self];
        }

        let all = std::mem::take(&mut self.changes_of_variants);
        let variant = |Entry { key, .. }: &Entry| {
            let own = all.iter().filter(|changes| changes.key == *key);
            own.fold(self.clone(), Written::with_variant)
        };
        value.entries().iter().map(variant).collect()
    }

    fn with_variant(mut self, Entry { key, at, value }: &Entry) -> Written {
        let path = format!("{VARIANTS}.{key}");
        let mut sink = Sink::default();
        FieldType::Name.read(&Node::text(*at, key), &path, &mut sink);
        if !value.is_null() && !matches!(value.content, Content::Map(_)) {
            sink.push(
                value.at,
                &path,
                format!("expected a map of settings, found {}", value.describe()),
            );
        }
        for entry in value.entries() {
            if [EXTENDS, VARIANTS, "name"].contains(&entry.key.as_str()) {
                sink.push(
                    entry.at,
                    &entry.key,
                    "is for the whole file, and not for a variant",
                );
            }
        }

        let mut changes = value.clone();
        dots::expand(SWEEP, &mut changes, &mut sink);
        self.root = overlay::merged(self.root, changes);
        self.variant = Some((key.clone(), *at));
        self.problems.extend(sink.into_problems());
        self
    }

    /// The folder to which all paths are relative after [`Written::change_paths`]: that of the
    /// file with the command, or else of the spec's own file.
    pub fn folder(&self) -> &Path {
        let command = self.root.get("command").map(|entry| entry.value.at);
        folder_of(&self.files[file_at(command.unwrap_or_default())])
    }

    /// Changes the texts that may be paths, and stand in a file of another folder.
    ///
    /// - `change`: gets the setting, the text, and the folder of its file.
    pub fn change_paths(&mut self, change: &dyn Fn(&str, &str, &Path) -> Option<String>) {
        let home = self.folder().to_owned();
        for key in PATHS {
            let keys: Vec<&str> = key.split('.').collect();
            let Some(node) = self.root.find_mut(&keys) else {
                continue;
            };
            node.for_each_scalar(&mut |node| {
                let folder = folder_of(&self.files[file_at(node.at)]);
                if let Content::Scalar(Scalar::Text(text), _) = &node.content
                    && folder != home
                    && let Some(path) = change(key, text, folder)
                {
                    *node = Node::text(node.at, &path);
                }
            });
        }
    }

    /// The tree with `--set path=value`, in order.
    fn with_overrides(&self, changes: &[(String, String)], sink: &mut Sink) -> Node {
        let mut root = self.root.clone();
        overrides::apply(&mut root, changes, sink);
        if let Some((variant, at)) = &self.variant
            && let Some(name) = root.word_at("name").map(str::to_owned)
        {
            // If `tracking` is no map, the check says so.
            if root.find("tracking.experiment").is_none() {
                let _ = overrides::set(&mut root, "tracking.experiment", Node::text(*at, &name));
            }
            let _ = overrides::set(
                &mut root,
                "name",
                Node::text(*at, &format!("{name}-{variant}")),
            );
        }
        root
    }

    /// Like [`check::check`].
    ///
    /// # Errors
    /// As there, each with its file.
    pub fn check(&self, overrides: &[(String, String)]) -> Result<Spec, Vec<Problem>> {
        let checked = if self.problems.is_empty() {
            let mut sink = Sink::default();
            check::read_tree(&self.with_overrides(overrides, &mut sink), sink)
        } else {
            Err(self.problems.clone())
        };
        checked.map_err(|mut problems| {
            problems
                .iter_mut()
                .for_each(|problem| self.name_file(problem));
            problems
        })
    }

    /// `None` if the overrides are invalid.
    pub fn text(&self, overrides: &[(String, String)]) -> Option<SpecText> {
        let mut sink = Sink::default();
        let root = self.with_overrides(overrides, &mut sink);
        sink.is_empty().then_some(SpecText { root })
    }

    /// Gives problems without a position that of their field, if it is written.
    pub fn place(&self, problems: &mut [Problem]) {
        for problem in problems.iter_mut().filter(|problem| problem.line == 0) {
            locate::place_in(&self.root, problem);
            self.name_file(problem);
        }
    }

    fn name_file(&self, problem: &mut Problem) {
        let index = (problem.line / LINES_OF_FILE) as usize;
        problem.line %= LINES_OF_FILE;
        problem.file = (index > 0).then(|| self.files[index].path.display().to_string());
    }

    /// The problem with the name of its file.
    pub fn render(&self, problem: &Problem, shows_line: bool) -> String {
        let name = |file: &SpecSource| file.path.display().to_string();
        let named = self
            .files
            .iter()
            .find(|file| Some(name(file)) == problem.file);
        let file = named.unwrap_or(&self.files[0]);
        let text = if shows_line { &file.text[..] } else { &[] };
        problem.render(&name(file), &String::from_utf8_lossy(text))
    }
}

fn file_at(at: Pos) -> usize {
    (at.line / LINES_OF_FILE) as usize
}

fn folder_of(file: &SpecSource) -> &Path {
    file.path.parent().unwrap_or(Path::new(""))
}
