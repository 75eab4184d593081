//! `after` and `inputs`: a sweep as a step of a pipeline. Also splits a file with several specs,
//! and orders its steps.

mod placeholders;

use std::collections::{BTreeMap, BTreeSet};

use itertools::Itertools;
use serde::{Deserialize, Serialize};

pub use self::placeholders::{INPUT_TRIAL, fill_inputs};
use super::problem::{Problem, Sink};
use super::tree::Node;
use super::{Spec, suggest};
use crate::id::Digest;

/// The most specs in one file, and the most entries of `after` and of `inputs`.
pub const STEPS_MAX: usize = 1_000;
/// How the name of a placeholder for an input begins.
pub const INPUTS: &str = "inputs.";

/// What a sweep needs of other sweeps. After submission, all names of sweeps are complete.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Step {
    pub after: Vec<String>,
    /// `SWEEP` or `SWEEP/PATH`, by the name of the input.
    pub inputs: BTreeMap<String, String>,
    /// `data.dataset` and `data.valid` as they were written, if they are inputs.
    pub rows: Vec<String>,
    /// The sweep whose inputs this sweep takes over instead of waiting, as a repeat does.
    pub inputs_of: Option<String>,
    /// Whether this is the job that imports rows or exports models for the sweep `inputs_of`. Only
    /// the coordinator sets it.
    pub hands_over: bool,
    /// The same for all steps that were submitted from one path.
    pub file: Option<Digest>,
}

/// An entry of `inputs`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InputSource<'a> {
    pub name: &'a str,
    pub sweep: &'a str,
    /// A file or folder among what the sweep hands over. Empty for all of that.
    pub path: &'a str,
}

impl InputSource<'_> {
    pub fn key(&self) -> String {
        format!("{INPUTS}{}", self.name)
    }

    /// Where the input is, below the folder of all inputs.
    pub fn place(&self) -> String {
        format!("{}/{}", self.name, self.path)
            .trim_end_matches('/')
            .to_owned()
    }
}

impl Step {
    pub fn sources(&self) -> impl Iterator<Item = InputSource<'_>> {
        self.inputs.iter().map(|(name, text)| {
            let (sweep, path) = text.split_once('/').unwrap_or((text, ""));
            InputSource { name, sweep, path }
        })
    }

    /// The sweeps that must succeed first, each after the key that names it.
    pub fn predecessors(&self) -> Vec<(String, &str)> {
        if self.inputs_of.is_some() {
            return Vec::new();
        }
        let after = self
            .after
            .iter()
            .map(|sweep| ("after".to_owned(), sweep.as_str()));
        after
            .chain(self.sources().map(|source| (source.key(), source.sweep)))
            .collect()
    }

    /// Replaces those names of predecessors that are keys of `names`.
    pub fn rename(&mut self, names: &BTreeMap<String, String>) {
        for text in self.after.iter_mut().chain(self.inputs.values_mut()) {
            let end = text.find('/').unwrap_or(text.len());
            if let Some(name) = names.get(&text[..end]) {
                text.replace_range(..end, name);
            }
        }
    }

    /// Where a path such as `{inputs.rows}/train.csv` is, below the folder of all inputs.
    pub fn place_of(&self, path: &str) -> Option<String> {
        self.sources().find_map(|source| {
            Some(source.place() + path.strip_prefix(&format!("{{{}}}", source.key()))?)
        })
    }

    /// Whether such a path stays within an input.
    fn has_path(&self, path: &str) -> bool {
        self.place_of(path)
            .is_some_and(|place| place.split('/').all(|part| part != ".."))
    }

    /// Like [`Step::unknown_input`], for a path that begins with a placeholder.
    fn unknown_input_of(&self, path: &str) -> Option<String> {
        self.unknown_input(path.split(['{', '}']).nth(1)?)
    }

    /// Why `{inputs.NAME}` cannot be filled in. `key`: the text between the braces.
    pub(super) fn unknown_input(&self, key: &str) -> Option<String> {
        let name = key
            .strip_prefix(INPUTS)
            .filter(|name| !self.inputs.contains_key(*name))?;
        Some(format!(
            "inputs has no entry {name}{}",
            suggest::hint(name, self.inputs.keys().map(String::as_str))
        ))
    }
}

impl Spec {
    /// Whether the rows of a built-in model are an input that has not been imported yet.
    pub fn awaits_rows(&self) -> bool {
        self.data.iter().any(|data| is_input(&data.dataset))
    }

    /// Why the sweep of this spec cannot give `follower` what it needs of its input `key`.
    pub fn why_no_input_for(&self, follower: &Spec, key: &str) -> Option<String> {
        let no_files = self.why_no_files_for(follower, key).map(str::to_owned);
        no_files.or_else(|| self.why_no_values_for(follower, key))
    }

    fn why_no_files_for(&self, follower: &Spec, key: &str) -> Option<&'static str> {
        let is_source = follower
            .continuation
            .from
            .starts_with(&format!("{{{key}}}"));
        match &self.program {
            None if is_source && self.trains_network() => None,
            None if is_source => Some("trains no network, and so has no weights for model.from"),
            None if follower.program.is_none() => Some("runs no command, and so writes no rows"),
            Some(program)
                if program.here.is_some()
                    && program.keep.is_none()
                    && program.checkpoint_files.is_empty()
                    && !self.has_objective() =>
            {
                Some(
                    "runs in place, and hands over only what its keep names: add keep there, or use after",
                )
            }
            _ => None,
        }
    }
}

pub(super) fn is_input(path: &str) -> bool {
    path.starts_with("{inputs.")
}

/// Reports invalid names and combinations.
pub(super) fn complete(root: &Node, spec: &mut Spec, sink: &mut Sink) {
    placeholders::check(root, spec, sink);
    let mut refuse = |key: &str, message: &str| sink.refuse(root, key, message);
    if spec.step.inputs.len() > STEPS_MAX {
        refuse("inputs", &format!("may have at most {STEPS_MAX} entries"));
    }

    for source in spec.step.sources() {
        if source.name.is_empty()
            || !source
                .name
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || "-_".contains(c))
        {
            refuse(
                "inputs",
                &format!("{:?} is no name: use letters, digits, - and _", source.name),
            );
        } else if source.sweep.is_empty()
            || source
                .place()
                .split('/')
                .any(|part| ["", ".", ".."].contains(&part) || part.contains('*'))
        {
            refuse(
                &source.key(),
                "expected a sweep, or SWEEP/PATH for one of its files or folders",
            );
        }
    }

    if spec.file_sources().any(|source| is_input(source.text)) {
        refuse("data.files", FOR_PROGRAMS);
    }
    let Some(data) = &spec.data else {
        return;
    };

    if data
        .test
        .as_deref()
        .is_some_and(|test| is_input(test) || spec.awaits_rows())
    {
        refuse(
            "data.test",
            "cannot be combined with rows from an input; use data.split.test",
        );
    }

    let from = &spec.continuation.from;
    if spec.awaits_source() && !spec.step.has_path(from) {
        let unknown = spec.step.unknown_input_of(from);
        refuse(
            super::MODEL_FROM,
            unknown.as_deref().unwrap_or("must be within its input"),
        );
    }

    if spec.awaits_source() && !data.join.is_empty() {
        refuse("data.join", "cannot be combined with a model from an input");
    }

    if !spec.awaits_rows() && !data.valid.as_deref().is_some_and(is_input) {
        // After the import, the spec has a version of a dataset.
        let reads_inputs = spec.program.is_some() || is_input(from) || data.dataset.contains('@');
        if !reads_inputs && !spec.step.inputs.is_empty() {
            refuse(
                "inputs",
                "a built-in model reads an input only as its data or as model.from: write data.dataset: \"{inputs.NAME}\", or use after",
            );
        }
        return;
    }

    if spec.program.is_some() {
        return refuse("data.dataset", FOR_PROGRAMS);
    }
    if !data.join.is_empty() {
        refuse("data.join", "cannot be combined with rows from an input");
    }

    spec.step.rows = std::iter::once(&data.dataset)
        .chain(&data.valid)
        .cloned()
        .collect();
    for (key, path) in ["data.dataset", "data.valid"]
        .into_iter()
        .zip(&spec.step.rows)
    {
        if !spec.step.has_path(path) {
            let unknown = spec.step.unknown_input_of(path);
            refuse(
                key,
                unknown.as_deref().unwrap_or(
                    "data.dataset and data.valid must both be within inputs, or neither",
                ),
            );
        }
    }
}

const FOR_PROGRAMS: &str = "a program gets an input as a path: put {inputs.NAME} into its command";

/// The YAML documents of a text. Empty lines stand for the earlier documents, so that positions are
/// those in the whole text. Documents with only comments are left out.
pub fn split_documents(text: &[u8]) -> Vec<Vec<u8>> {
    let mut documents = Vec::new();
    let mut current = Vec::new();
    let mut has_content = false;
    let mut separators = 0;
    let is_content = |line: &[u8]| !matches!(line.trim_ascii(), [] | [b'#' | b'%', ..] | b"...");
    let unmarked = text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(text);
    for (number, line) in unmarked.split_inclusive(|byte| *byte == b'\n').enumerate() {
        match line
            .strip_prefix(b"---")
            .filter(|rest| rest.first().is_none_or(u8::is_ascii_whitespace))
        {
            Some(_) if documents.len() > STEPS_MAX => break,
            Some(rest) => {
                separators += 1;
                if has_content {
                    documents.push(std::mem::replace(&mut current, vec![b'\n'; number]));
                }
                current.extend(b"   ".iter().chain(rest));
                has_content = is_content(rest);
            }
            None => {
                current.extend(line);
                has_content |= is_content(line);
            }
        }
    }
    // A single `---` before the only spec marks its start, and separates nothing.
    let is_one_document = documents.is_empty() && separators <= 1;
    documents.extend(has_content.then_some(current));
    if is_one_document || documents.is_empty() {
        return vec![text.to_vec()];
    }
    documents
}

/// The indices of the steps of a file, each after its predecessors, and otherwise in the order of
/// the file.
///
/// # Errors
/// The index of a step, and its problem.
pub fn order_steps(specs: &[&Spec]) -> Result<Vec<usize>, (usize, Problem)> {
    let mut indices = BTreeMap::new();
    for (index, spec) in specs.iter().enumerate() {
        if indices.insert(spec.name.as_str(), index).is_some() {
            let message = format!("an earlier step is also named {}", spec.name);
            return Err((index, Problem::at_path("name", message)));
        }
    }

    let mut needs = Vec::new();
    for (index, spec) in specs.iter().enumerate() {
        needs.push(steps_before(spec, specs, &indices).map_err(|problem| (index, problem))?);
    }

    let mut left: BTreeSet<usize> = (0..specs.len()).collect();
    let mut order = Vec::new();
    while let Some(&first) = left.first() {
        let mut path = vec![first];
        let mut last = first;
        while let Some((key, next)) = needs[last].iter().find(|(_, needed)| left.contains(needed)) {
            if let Some(start) = path.iter().position(|index| index == next) {
                let names = path[start..]
                    .iter()
                    .chain([next])
                    .map(|index| specs[*index].name.as_str())
                    .join(" waits for ");
                let message = format!("the steps form a cycle: {names}");
                return Err((last, Problem::at_path(key, message)));
            }
            last = *next;
            path.push(last);
        }
        left.remove(&last);
        order.push(last);
    }

    Ok(order)
}

/// The predecessors that are in the same file, each after the key that names it.
fn steps_before(
    spec: &Spec,
    specs: &[&Spec],
    indices: &BTreeMap<&str, usize>,
) -> Result<Vec<(String, usize)>, Problem> {
    // As the name of a sweep, the name would find that step of an earlier run.
    let source = &spec.continuation.from;
    if indices.contains_key(source.as_str()) {
        let message = format!(
            "names a step of this file: add inputs: {{ base: {source} }}, and write \"{{inputs.base}}\" here"
        );
        return Err(Problem::at_path(super::MODEL_FROM, message));
    }

    let mut found = Vec::new();
    for (key, name) in spec.step.predecessors() {
        if let Some(&index) = indices.get(name) {
            if let Some(why) = specs[index]
                .why_no_input_for(spec, &key)
                .filter(|_| key.starts_with(INPUTS))
            {
                return Err(Problem::at_path(key, format!("{name} {why}")));
            }
            found.push((key, index));
        } else if let Some(step) = indices.keys().find(|step| step.starts_with(name)) {
            // As a prefix, the name would find that step of an earlier run.
            return Err(Problem::at_path(
                key,
                format!("no step is named {name} (did you mean {step}?)"),
            ));
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::check;

    fn order(steps: &[&str]) -> Result<Vec<usize>, String> {
        let spec = |step: &&str| {
            check(
                format!("{{ kind: sweep, version: 1, command: [go], {step} }}").as_bytes(),
                &[],
            )
            .unwrap()
        };
        let specs: Vec<Spec> = steps.iter().map(spec).collect();
        order_steps(&specs.iter().collect::<Vec<_>>())
            .map_err(|(index, problem)| format!("{index} {}: {}", problem.path, problem.message))
    }

    #[test]
    fn steps_come_after_their_predecessors() {
        assert_eq!(
            order(&[
                "name: c, after: [b, older]",
                "name: a",
                "name: b, inputs: { x: a/rows }"
            ]),
            Ok(vec![1, 2, 0])
        );
        for (steps, expected) in [
            (
                ["name: a, after: b", "name: b, inputs: { x: a }"],
                "1 inputs.x: the steps form a cycle: a waits for b waits for a",
            ),
            (
                ["name: a, after: b", "name: b, after: b"],
                "1 after: the steps form a cycle: b waits for b",
            ),
            (
                ["name: a", "name: a"],
                "1 name: an earlier step is also named a",
            ),
            (
                ["name: prepare", "name: b, after: prep"],
                "1 after: no step is named prep (did you mean prepare?)",
            ),
        ] {
            assert_eq!(order(&steps).unwrap_err(), expected);
        }
    }

    #[test]
    fn documents_keep_their_line_numbers() {
        let text = "\u{feff}# title\r\n---\r\na: |\r\n  ---\r\n--- # next\r\nb: 1\r\n---\r\n";
        let expected = [
            "# title\r\n   \r\na: |\r\n  ---\r\n",
            "\n\n\n\n    # next\r\nb: 1\r\n",
        ];
        assert_eq!(
            split_documents(text.as_bytes()),
            expected.map(str::as_bytes)
        );
        assert_eq!(split_documents(b"---\na: 1\n"), [b"---\na: 1\n"]);
        assert_eq!(split_documents(b"a: 1\n---\n# b: 1\n"), [b"a: 1\n"]);
    }
}
