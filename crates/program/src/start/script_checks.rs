//! Finds lines in a program's files that work under `torchrun`, but give wrong results with the
//! folders or variables of a trial.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use bonfire_domain::model::fault::{AttemptEnd, Failure, failed};
use bonfire_domain::spec::{Program, Workdir};
use bonfire_runtime::protocol::frames::LocalBlob;

/// Limits of the search: the number of files that are read, and the size of each.
const SOURCES_MAX: usize = 5_000;
const SOURCE_BYTES_MAX: u64 = 256 << 10;
const SOURCE_EXTENSIONS: [&str; 6] = ["py", "sh", "yaml", "yml", "json", "toml"];

/// Options and calls with which one process writes a file that all processes read.
const SHARED_FILE_SIGNS: [&str; 4] = [
    "load_best_model_at_end",
    "ckpt_path=\"best\"",
    "ckpt_path='best'",
    ".best_model_path",
];
/// Calls with which one process fills a cache. A process that misses the cache does the work again.
const CACHE_SIGNS: [&str; 2] = ["main_process_first(", "zero_first("];
/// A load within a few lines after a barrier also suggests that processes share a file.
const BARRIER_CALLS: [&str; 2] = ["barrier(", "wait_for_everyone("];
const LOAD_CALLS: [&str; 4] = ["load(", "load_state(", "load_file(", "from_pretrained("];
/// The modes with which `open` writes.
const WRITE_MODES: [&str; 6] = ["'w'", "\"w\"", "'wb'", "\"wb\"", "'a'", "\"a\""];
const LINES_AFTER_BARRIER: usize = 5;
const READS: &str = "processes seem to read what another one writes";

/// What the command and the uploaded scripts show. All members of a trial find the same.
#[derive(Default)]
pub struct ScriptFindings {
    /// Why processes seem to read what another one writes, such as
    /// `a load after a barrier in a.py`.
    shared_files: Option<String>,
    /// The same, without caches.
    shared_results: Option<String>,
    /// The script that hides the other workers from `accelerate launch`.
    hides_workers: Option<String>,
}

impl ScriptFindings {
    pub fn of(program: &Program, archive: Option<&LocalBlob>) -> ScriptFindings {
        let mut findings = ScriptFindings::default();
        let command = program.command.join(" ");
        findings.add("the command", &command, true);
        if let Some(archive) = archive {
            // An archive that cannot be read fails the attempt when it is unpacked.
            let _ = findings.add_archive(&archive.path, &command);
        }
        findings
    }

    /// Whether the processes on a machine get the same working directory.
    pub fn shares_workdir(&self, program: &Program) -> bool {
        match program.workdir {
            Some(Workdir::Shared | Workdir::Here) => true,
            Some(Workdir::Separate) => false,
            None => self.shared_files.is_some(),
        }
    }

    /// Must be called on the first member. `is_split`: whether the members are on several machines.
    ///
    /// # Errors
    /// Processes on the other machines would miss a file, or read an old one.
    pub fn check_workdir(&self, program: &Program, is_split: bool) -> Result<(), AttemptEnd> {
        let (None, Some(sign)) = (&program.workdir, &self.shared_files) else {
            return Ok(());
        };
        if !is_split {
            eprintln!("{READS} ({sign}), so they share their working directory");
            return Ok(());
        }
        let Some(sign) = &self.shared_results else {
            return Ok(());
        };
        let text = format!(
            "{READS} ({sign}), but each machine has its own working directory: choose one machine with resources.labels. \
             If the file is on a disk that all machines share, set workdir: shared"
        );
        Err(failed(Failure::Unusable, text))
    }

    /// # Errors
    /// Each member would train a model of its own.
    pub fn check(&self) -> Result<(), AttemptEnd> {
        let Some(name) = &self.hides_workers else {
            return Ok(());
        };
        let text = format!(
            "{name} replaces PYTHONPATH, so accelerate launch would train a separate model on each worker: add :$PYTHONPATH to the value"
        );
        Err(failed(Failure::Unusable, text))
    }

    fn add_archive(&mut self, path: &Path, command: &str) -> io::Result<()> {
        let mut archive = tar::Archive::new(zstd::Decoder::new(File::open(path)?)?);
        let sources = archive.entries()?.map_while(Result::ok).filter(|entry| {
            entry.size() <= SOURCE_BYTES_MAX && entry.path().is_ok_and(|path| is_source(&path))
        });
        for mut entry in sources.take(SOURCES_MAX) {
            let mut bytes = Vec::new();
            entry.read_to_end(&mut bytes)?;
            let name = entry.path()?.display().to_string();
            let is_started = command.contains(name.trim_start_matches("./"));
            self.add(&name, &String::from_utf8_lossy(&bytes), is_started);
        }
        Ok(())
    }

    /// `is_started`: whether the text is the command, or a script that the command names.
    fn add(&mut self, name: &str, text: &str, is_started: bool) {
        if self.shared_results.is_none() {
            let describe = |sign: &str| format!("{} in {name}", sign.trim_matches(['.', '(']));
            self.shared_results = reads_files_of_others(text).map(describe);

            let lines = code_lines(text);
            let mut caches = CACHE_SIGNS.into_iter();
            let cache = caches.find(|sign| lines.iter().any(|line| line.contains(sign)));
            let found = self.shared_results.clone().or(cache.map(describe));
            self.shared_files = self.shared_files.take().or(found);
        }
        if is_started && self.hides_workers.is_none() && hides_workers(text) {
            self.hides_workers = Some(name.to_owned());
        }
    }
}

/// Whether a file is a script or has settings, and is not hidden.
fn is_source(path: &Path) -> bool {
    let is_hidden = path
        .iter()
        .any(|name| name != "." && name.as_encoded_bytes().starts_with(b"."));
    let extension = path.extension().and_then(|extension| extension.to_str());
    !is_hidden && extension.is_some_and(|extension| SOURCE_EXTENSIONS.contains(&extension))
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
    fn several_machines_are_refused_for_results_but_not_for_caches() {
        let check = |text, workdir, is_split| {
            let mut findings = ScriptFindings::default();
            findings.add("a.py", text, false);
            let program = Program {
                workdir,
                ..Program::default()
            };
            assert!(findings.shares_workdir(&program));
            findings.check_workdir(&program, is_split).is_ok()
        };
        assert!(!check("load_best_model_at_end=True", None, true));
        assert!(check("load_best_model_at_end=True", None, false));
        assert!(check(
            "load_best_model_at_end=True",
            Some(Workdir::Shared),
            true
        ));
        assert!(check("with args.main_process_first():", None, true));
    }

    #[test]
    fn only_a_replaced_import_path_hides_the_workers() {
        assert!(hides_workers("PYTHONPATH=. accelerate launch a.py"));
        assert!(!hides_workers("PYTHONPATH=.:$PYTHONPATH accelerate launch"));
        assert!(!hides_workers("PYTHONPATH=. python3 a.py"));
    }
}
