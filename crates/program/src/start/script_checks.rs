//! Finds lines in a program's files that work under `torchrun`, but give wrong results with the
//! folders or variables of a trial.

use std::fs;
use std::path::Path;

use bonfire_domain::spec::{Program, Workdir};
use bonfire_runtime::executor::trial::Trial;

/// Limits of the search: the number of entries in the working directory, and the size of a file
/// that is read.
const ENTRIES_MAX: usize = 5_000;
const SOURCE_BYTES_MAX: u64 = 256 << 10;
const SOURCE_EXTENSIONS: [&str; 6] = ["py", "sh", "yaml", "yml", "json", "toml"];

/// Options and calls with which one process writes a file that all processes read.
const SHARED_FILE_SIGNS: [&str; 6] = [
    "load_best_model_at_end",
    "ckpt_path=\"best\"",
    "ckpt_path='best'",
    ".best_model_path",
    "main_process_first(",
    "zero_first(",
];
/// A load within a few lines after a barrier also suggests that processes share a file.
const BARRIER_CALLS: [&str; 2] = ["barrier(", "wait_for_everyone("];
const LOAD_CALLS: [&str; 4] = ["load(", "load_state(", "load_file(", "from_pretrained("];
/// The modes with which `open` writes.
const WRITE_MODES: [&str; 6] = ["'w'", "\"w\"", "'wb'", "\"wb\"", "'a'", "\"a\""];
const LINES_AFTER_BARRIER: usize = 5;

/// Must be called on the first of several members. `is_split`: whether the members are on several
/// machines.
pub fn warn(trial: &Trial<'_>, program: &Program, work: &Path, is_split: bool) {
    let command = ("the command".to_owned(), program.command.join(" "));
    let sources: Vec<(String, String)> = [command].into_iter().chain(sources(work)).collect();
    let mut signs = sources.iter();
    let sign = signs.find_map(|(name, text)| Some((name, reads_files_of_others(text)?)));
    let problem = match program.workdir {
        None => Some((
            "shared-workdir",
            "each has a working directory of its own: add workdir: shared to the spec, or workdir: separate if that is right",
        )),
        Some(Workdir::Shared) if is_split => Some((
            "split-workdir",
            "those on other machines have another working directory: choose one machine with resources.labels, or write to a disk that all share",
        )),
        Some(_) => None,
    };
    if let Some(((name, sign), (topic, problem))) = sign.zip(problem) {
        let text = format!(
            "processes seem to read what another one writes ({sign} in {name}), but {problem}"
        );
        trial.outbox.warn(topic, &text);
    }
    if let Some((name, _)) = sources.iter().find(|(_, text)| hides_workers(text)) {
        let text = format!(
            "{name} replaces PYTHONPATH, so accelerate launch may train a separate model on each worker: add :$PYTHONPATH to the value"
        );
        trial.outbox.warn("accelerate", &text);
    }
}

/// The names and texts of scripts and configuration files.
fn sources(work: &Path) -> impl Iterator<Item = (String, String)> {
    let mut walk = ignore::WalkBuilder::new(work);
    walk.standard_filters(false).hidden(true);
    walk.filter_entry(|entry| !entry.path().join("pyvenv.cfg").exists());
    let entries = walk.sort_by_file_name(Ord::cmp).build().flatten();
    entries.take(ENTRIES_MAX).filter_map(move |entry| {
        let path = entry.path();
        let is_source = SOURCE_EXTENSIONS.contains(&path.extension()?.to_str()?);
        let is_read = is_source && entry.metadata().ok()?.len() <= SOURCE_BYTES_MAX;
        let text = is_read.then(|| fs::read_to_string(path))?.ok()?;
        Some((path.strip_prefix(work).ok()?.display().to_string(), text))
    })
}

fn code_lines(text: &str) -> Vec<&str> {
    let lines = text.lines().map(str::trim);
    lines
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
        .collect()
}

/// The sign that processes read each other's files.
fn reads_files_of_others(text: &str) -> Option<&'static str> {
    let lines = code_lines(text);
    let is_enabled = |line: &str, sign: &str| {
        line.split_once(sign).is_some_and(|(_, value)| {
            let value = value.trim_start_matches(['"', '=', ':', ' ']);
            !value.to_ascii_lowercase().starts_with("false")
        })
    };
    let mut signs = SHARED_FILE_SIGNS.into_iter();
    let sign = signs.find(|sign| lines.iter().any(|line| is_enabled(line, sign)));
    let contains_any = |line: &str, words: &[&str]| words.iter().any(|word| line.contains(word));
    let loads = |line: &&str| {
        contains_any(line, &LOAD_CALLS)
            || (line.contains("open(") && !contains_any(line, &WRITE_MODES))
    };
    let loads_after_barrier = lines.iter().enumerate().any(|(at, line)| {
        let mut after = lines[at..].iter().take(1 + LINES_AFTER_BARRIER);
        contains_any(line, &BARRIER_CALLS) && after.any(loads)
    });
    let sign = sign.map(|sign| sign.trim_matches(['.', '(']));
    sign.or(loads_after_barrier.then_some("a load after a barrier"))
}

/// `accelerate launch` learns of the other workers through a module in `PYTHONPATH`.
fn hides_workers(text: &str) -> bool {
    let lines = code_lines(text);
    let replaces =
        |line: &&str| line.contains("PYTHONPATH=") && line.matches("PYTHONPATH").count() == 1;
    lines.iter().any(|line| line.contains("accelerate launch")) && lines.iter().any(replaces)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reading_the_files_of_another_process_is_found() {
        for (text, expected) in [
            ("Arguments(load_best_model_at_end=True)", true),
            ("train.py --load_best_model_at_end --lr 1", true),
            ("\"load_best_model_at_end\": false", false),
            ("# load_best_model_at_end=True", false),
            ("trainer.test(ckpt_path='best')", true),
            ("dist.barrier()\n\nstate = torch.load(path)", true),
            ("dist.barrier()\njson.dump(s, open(path, 'w'))", false),
            ("dist.barrier()\nw = json.load(open(path))['w']", true),
            ("state = torch.load(path)\ndist.barrier()", false),
        ] {
            assert_eq!(reads_files_of_others(text).is_some(), expected, "{text}");
        }
    }

    #[test]
    fn only_a_replaced_import_path_hides_the_workers() {
        assert!(hides_workers("PYTHONPATH=. accelerate launch a.py"));
        assert!(!hides_workers("PYTHONPATH=.:$PYTHONPATH accelerate launch"));
        assert!(!hides_workers("PYTHONPATH=. python3 a.py"));
    }
}
