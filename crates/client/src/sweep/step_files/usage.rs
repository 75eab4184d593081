//! Finds out which code and settings of a project a step can have used, by following names from its
//! command through the files that it names.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use bonfire_store::listing::is_code;

/// With these words, Python code may load modules and settings that it does not name.
const LOADERS: [&str; 7] = [
    "import_module",
    "__import__",
    "hydra",
    "runpy",
    "exec(",
    "spec_from_file",
    "iter_modules",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Usage {
    /// The command names the file, or a used file imports or names it.
    Used,
    /// A used file computes names that may mean this file.
    Possible,
    Unused,
}

/// - `files`: the paths of the project's code and settings.
/// - `named`: the paths that the command names.
/// - `read`: gives the text of a file.
pub fn of_files(
    files: &[String],
    named: &BTreeSet<String>,
    read: impl Fn(&str) -> String,
) -> BTreeMap<String, Usage> {
    let used = used_files(files, named, &read);
    // A command such as `make` or `cargo run` may run anything.
    let may_load_anything = !files
        .iter()
        .any(|file| named.contains(file) && is_code(file))
        || used
            .values()
            .any(|text| LOADERS.iter().any(|word| text.contains(word)));
    let computed: BTreeSet<&str> = used
        .values()
        .flat_map(|text| computed_extensions(text))
        .collect();

    let mut usages: BTreeMap<_, _> = used
        .keys()
        .map(|file| (file.clone(), Usage::Used))
        .collect();
    for file in files.iter().filter(|file| !used.contains_key(*file)) {
        let extension = file.rsplit('.').next().unwrap_or_default();
        let is_possible =
            computed.contains(extension) || (may_load_anything && extension != "ipynb");
        let usage = if is_possible && !is_of_bonfire(&read(file)) {
            Usage::Possible
        } else {
            Usage::Unused
        };
        usages.insert(file.clone(), usage);
    }
    usages
}

/// The texts of the files that are [`Usage::Used`], by path. The arguments are as for [`of_files`].
pub fn used_files(
    files: &[String],
    named: &BTreeSet<String>,
    read: impl Fn(&str) -> String,
) -> BTreeMap<String, String> {
    let (mut open, mut others): (Vec<&String>, Vec<&String>) =
        files.iter().partition(|file| named.contains(*file));
    let mut used = BTreeMap::new();
    while let Some(file) = open.pop() {
        let text = read(file);
        let mentions = Mentions::of(&text);
        open.extend(others.extract_if(.., |other| mentions.names(other)));
        used.insert(file.clone(), text);
    }
    used
}

/// The words of a text that may be the names of imported modules.
pub fn imports(text: &str) -> BTreeSet<&str> {
    Mentions::of(text).modules
}

/// Whether a text may read a variable of its environment, as in `environ["LR"]` or `$LR`.
pub fn reads_variable(text: &str, name: &str) -> bool {
    text.match_indices(name).any(|(at, _)| {
        let before = &text[..at];
        let after = &text[at + name.len()..];
        let is_quoted = before.ends_with(['"', '\'']) && after.starts_with(['"', '\'']);
        let is_expanded = ["$", "${", "env:"]
            .iter()
            .any(|mark| before.ends_with(mark));
        is_quoted || (is_expanded && !after.starts_with(is_in_name))
    })
}

/// Whether a text has a pattern such as `"*.csv"` that matches a name at the top of the project.
pub fn has_pattern_for(text: &str, name: &str) -> bool {
    let mut words = text.split(|c: char| c.is_whitespace() || "\"'=(".contains(c));
    words.any(|word| {
        word.contains("*.") && bonfire_domain::glob::matches(word.trim_start_matches("./"), name)
    })
}

fn is_in_name(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

/// What a text says of other files.
struct Mentions<'a> {
    /// Words such as `model.py`.
    file_names: BTreeSet<&'a str>,
    /// The parts of the module names in Python's `import` and `-m`.
    modules: BTreeSet<&'a str>,
}

impl<'a> Mentions<'a> {
    fn of(text: &'a str) -> Mentions<'a> {
        let mut modules = BTreeSet::new();
        let mut is_in_brackets = false;
        for line in text.lines() {
            let words = || line.split(|c| !is_in_name(c));
            if is_in_brackets || words().any(|word| word == "import") || line.contains(" -m ") {
                modules.extend(words());
                is_in_brackets = (is_in_brackets || line.contains('(')) && !line.contains(')');
            }
        }
        let file_names = text.split(|c: char| !is_in_name(c) && !".-".contains(c));
        Mentions {
            file_names: file_names.collect(),
            modules,
        }
    }

    fn names(&self, file: &str) -> bool {
        let name_of = |path: &'_ Path| path.file_name()?.to_str().map(str::to_owned);
        let path = Path::new(file);
        let name = name_of(path).unwrap_or_default();
        let module = match name.strip_suffix(".py") {
            Some("__init__" | "__main__") => path.parent().and_then(name_of),
            stem => stem.map(str::to_owned),
        };
        self.file_names.contains(name.as_str())
            || module.is_some_and(|module| self.modules.contains(module.as_str()))
    }
}

/// The extensions in texts such as `f"{name}.yaml"`, `name + ".json"`, `*.sql` and `$step.sh`.
fn computed_extensions(text: &str) -> impl Iterator<Item = &str> {
    text.match_indices('.').filter_map(move |(at, _)| {
        let before = &text[..at];
        let is_computed = before.ends_with(['}', '*', '"', '\''])
            || before.trim_end_matches(is_in_name).ends_with('$');
        if !is_computed {
            return None;
        }
        text[at + 1..].split(|c| !is_in_name(c)).next()
    })
}

/// Whether a file is a spec or the description of a model.
fn is_of_bonfire(text: &str) -> bool {
    let marks = ["kind: sweep", "\"kind\": \"sweep\"", "\"spec_digest\""];
    marks.iter().any(|mark| text.contains(mark))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The names of the used files, and with a question mark those of the possible ones.
    fn usages(train: &str) -> String {
        let texts = BTreeMap::from([
            ("a.yaml", ""),
            ("evaluate.py", "import model"),
            ("model.py", "from net import (\n    layers,\n)"),
            ("net/__init__.py", ""),
            ("net/layers.py", ""),
            ("plots.ipynb", ""),
            ("spec.yaml", "kind: sweep"),
            ("train.py", train),
        ]);
        let files: Vec<String> = texts.keys().map(|name| (*name).to_owned()).collect();
        let named = BTreeSet::from(["train.py".to_owned()]);
        let found = of_files(&files, &named, |name| texts[name].to_owned());
        let shown = found.into_iter().filter_map(|(name, usage)| match usage {
            Usage::Used => Some(name),
            Usage::Possible => Some(name + "?"),
            Usage::Unused => None,
        });
        shown.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn imports_and_names_are_followed() {
        assert_eq!(usages("evaluate(model)"), "train.py");
        assert_eq!(usages("open('conf/a.yaml')"), "a.yaml train.py");
        let modules = "model.py net/__init__.py net/layers.py train.py";
        assert_eq!(usages("import os, model"), modules);
    }

    #[test]
    fn a_variable_is_read_by_its_whole_name() {
        for text in [
            "environ['LR']",
            "getenv(\"LR\", 1)",
            "--lr=$LR",
            "${LR:-1}",
            "${oc.env:LR}",
        ] {
            assert!(reads_variable(text, "LR"), "{text}");
        }
        for text in ["LR = 1", "$LR_MAX", "environ['MAX_LR']"] {
            assert!(!reads_variable(text, "LR"), "{text}");
        }
    }

    #[test]
    fn a_computed_name_may_mean_any_file_of_its_kind() {
        assert_eq!(usages("open(f'{name}.yaml')"), "a.yaml? train.py");
        assert!(usages("import_module(name)").starts_with("a.yaml? evaluate.py? model.py?"));
    }
}
