//! The environment variables of a program: some of the worker's, those in the spec, and secrets
//! that the spec names.

mod inherited;

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use bonfire_domain::spec::Program;

use self::inherited::{affects_setup, inherited};
use crate::python::python_dir;

pub use self::inherited::is_of_network;

/// Environment variable with the path of the metrics file. All processes of a program have it, so
/// they can be found by it.
pub const METRICS: &str = "BONFIRE_METRICS";
/// Lists to which bonfire may add an entry.
const LISTS: [&str; 3] = ["PATH", "PYTHONPATH", "no_proxy"];
/// These set the number of threads or processes of libraries. MKL, OpenBLAS and numexpr follow the
/// first one.
const THREADS: [&str; 5] = [
    "OMP_NUM_THREADS",
    "LOKY_MAX_CPU_COUNT",
    "PYTHON_CPU_COUNT",
    "RAYON_NUM_THREADS",
    "POLARS_MAX_THREADS",
];

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Variables(pub BTreeMap<String, String>);

/// The environment variables of this process.
pub fn worker_variables() -> BTreeMap<String, String> {
    let variables = std::env::vars_os();
    let texts = variables
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    texts.collect()
}

/// Whether a variable of a shell describes the GPUs, ranks or threads of the shell's own machine or
/// job.
fn is_of_other_job(name: &str) -> bool {
    const NAMES: &str = "RANK LOCAL_RANK NODE_RANK GROUP_RANK WORLD_SIZE LOCAL_WORLD_SIZE MASTER_ADDR MASTER_PORT CUDA_DEVICE_ORDER HOSTNAME";
    NAMES.split(' ').any(|known| known == name)
        || ["SLURM_", "PET_", "TORCHELASTIC_", "OMPI_COMM_", "PMI_"]
            .iter()
            .any(|start| name.starts_with(start))
        || ["_VISIBLE_DEVICES", "_NUM_THREADS"]
            .iter()
            .any(|end| name.ends_with(end))
}

fn is_named(program: &Program, name: &String) -> bool {
    program.env.contains_key(name)
        || program.env_names.contains(name)
        || program.secrets.contains(name)
}

impl Variables {
    /// The variables for a program.
    ///
    /// - `worker`: the environment variables of the worker; `threads`: number of threads for the
    ///   program.
    ///
    /// # Errors
    /// The name of a secret or other variable that the worker does not have.
    pub fn new(
        program: &Program,
        worker: &BTreeMap<String, String>,
        threads: usize,
    ) -> Result<Variables, String> {
        let mut all = inherited(worker, program.image.is_some());
        if let Some(here) = &program.here {
            // The worker's own environment for Python would mix with the user's.
            all.retain(|name, _| is_of_network(name));
            all.extend(
                here.shell
                    .clone()
                    .into_iter()
                    .filter(|(name, _)| !is_of_other_job(name)),
            );
            all.insert("PWD".to_owned(), here.folder.clone());
        }
        all.extend(THREADS.map(|name| (name.to_owned(), threads.to_string())));
        // Otherwise Python buffers its output.
        all.insert("PYTHONUNBUFFERED".to_owned(), "1".to_owned());
        all.extend(program.env.clone());
        // Only the command line adds the values of these.
        let without_value = program
            .env_names
            .iter()
            .filter(|name| !program.env.contains_key(*name));
        for name in program.secrets.iter().chain(without_value) {
            let value = worker.get(name).ok_or(name)?;
            all.insert(name.clone(), value.clone());
        }
        Ok(Variables(all))
    }

    /// Tells `bonfire_threads.py` the number of threads, and the variables with that number which
    /// the spec has not set.
    pub fn let_ranks_divide(&mut self, program: &Program, threads: usize) {
        let mut names = THREADS.map(str::to_owned).to_vec();
        names.retain(|name| !is_named(program, name));
        if threads > 1 {
            self.0.insert(
                "BONFIRE_THREADS".to_owned(),
                format!("{threads} {}", names.join(" ")),
            );
        }
    }

    /// The variables on which the result of `setup` may depend.
    pub fn affecting_setup(&self, program: &Program) -> Variables {
        let mut variables = self.clone();
        variables
            .0
            .retain(|name, _| is_named(program, name) || affects_setup(name));
        variables
    }

    /// Those that the spec names.
    pub fn named(&self, program: &Program) -> Variables {
        let mut variables = self.clone();
        variables.0.retain(|name, _| is_named(program, name));
        variables
    }

    /// Sets a variable, unless the spec has it, or the worker's operator has chosen it for the
    /// network.
    pub fn set_default(&mut self, program: &Program, name: &str, value: String) {
        let name = name.to_owned();
        let is_chosen = is_of_network(&name) && self.0.get(&name).is_some_and(|it| !it.is_empty());
        if !is_chosen && !is_named(program, &name) {
            self.0.insert(name, value);
        }
    }

    /// A warning if some of the variables `named` have other values here. It shows no values, since
    /// they may be secrets.
    pub fn overwritten(&self, named: &Variables) -> Option<String> {
        let is_kept = |name: &str, wanted: &str| {
            let value = self.0.get(name);
            value.is_some_and(|value| {
                value == wanted || (LISTS.contains(&name) && value.contains(wanted))
            })
        };
        let lost = named.0.iter().filter(|(name, value)| !is_kept(name, value));
        let names: Vec<&str> = lost.map(|(name, _)| name.as_str()).collect();
        let advice = if names.iter().any(|name| name.ends_with("_VISIBLE_DEVICES")) {
            "; resources.gpu asks for GPUs, and resources.gpu_numbers: true for their numbers instead of UUIDs"
        } else {
            ""
        };
        (!names.is_empty()).then(|| {
            format!("the program does not get the spec's value of {}, which bonfire sets itself: remove it from the spec{advice}", names.join(", "))
        })
    }

    /// Lets the program connect to this machine although it uses a proxy for other addresses.
    pub fn exclude_from_proxy(&mut self) {
        let value = |name: &str| self.0.get(name).filter(|value| !value.is_empty());
        let excluded = value("no_proxy").or_else(|| value("NO_PROXY"));
        let excluded = match excluded.map(String::as_str) {
            Some("*") => return,
            Some(others) => format!("{others},127.0.0.1"),
            None => "127.0.0.1".to_owned(),
        };
        self.0.insert("no_proxy".to_owned(), excluded);
    }

    /// Lets the program import the module `bonfire`. A module of the program with the same name
    /// takes precedence.
    pub fn add_import_path(&mut self, worker_dir: &Path) {
        let added = python_dir(worker_dir).display().to_string();
        let path = match self.0.get("PYTHONPATH") {
            Some(before) if !before.is_empty() => format!("{before}:{added}"),
            _ => added,
        };
        self.0.insert("PYTHONPATH".to_owned(), path);
    }

    /// A command with only these variables.
    pub fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        command.env_clear().envs(&self.0);
        command
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proxies_are_not_used_for_this_machine() {
        for (name, before, expected) in [
            ("no_proxy", "", "127.0.0.1"),
            ("NO_PROXY", "a.org", "a.org,127.0.0.1"),
            ("no_proxy", "*", "*"),
        ] {
            let pair = (name.to_owned(), before.to_owned());
            let mut variables = Variables(BTreeMap::from([pair]));
            variables.exclude_from_proxy();
            assert_eq!(variables.0["no_proxy"], expected);
        }
    }

    #[test]
    fn a_value_of_the_spec_stays_or_is_warned_of() {
        for (name, wanted, given, warns) in [
            ("MODE", "fast", "fast", false),
            ("PYTHONPATH", "src", "src:/worker/python", false),
            ("CUDA_VISIBLE_DEVICES", "0", "GPU-0a", true),
            ("BONFIRE_DATA", "/hunter2", "/spool/data", true),
        ] {
            let with = |value: &str| Variables([(name.to_owned(), value.to_owned())].into());
            let warning = with(given).overwritten(&with(wanted));
            assert_eq!(warning.is_some(), warns, "{name}");
            assert!(warning.is_none_or(|text| text.contains(name) && !text.contains(wanted)));
        }
    }

    #[test]
    fn programs_inherit_only_known_variables_and_named_secrets() {
        let pairs = |pairs: &[(&str, &str)]| -> BTreeMap<String, String> {
            let owned = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
            pairs.iter().map(owned).collect()
        };
        let worker = pairs(&[
            ("PATH", "/bin"),
            ("AWS_SECRET", "x"),
            ("HF_TOKEN", "t"),
            ("LC_ALL", "C"),
            ("HTTPS_PROXY", "p"),
        ]);
        let mut program = Program {
            env: pairs(&[("A", "1")]),
            secrets: vec!["HF_TOKEN".to_owned()],
            ..Program::default()
        };
        let found = Variables::new(&program, &worker, 2);

        let expected = pairs(&[
            ("PATH", "/bin"),
            ("HF_TOKEN", "t"),
            ("LC_ALL", "C"),
            ("HTTPS_PROXY", "p"),
            ("A", "1"),
            ("OMP_NUM_THREADS", "2"),
            ("LOKY_MAX_CPU_COUNT", "2"),
            ("PYTHON_CPU_COUNT", "2"),
            ("RAYON_NUM_THREADS", "2"),
            ("POLARS_MAX_THREADS", "2"),
            ("PYTHONUNBUFFERED", "1"),
        ]);
        assert_eq!(found, Ok(Variables(expected)));

        program.image = Some("train:1".to_owned());
        program.env_names = vec!["A".to_owned(), "LC_ALL".to_owned()];
        let found = Variables::new(&program, &worker, 2).unwrap().0;
        let has = ["PATH", "LC_ALL", "HTTPS_PROXY"].map(|name| found.contains_key(name));
        assert_eq!((has, &*found["A"]), ([false, true, true], "1"));
        program.secrets.push("WANDB_KEY".to_owned());
        let missing = Variables::new(&program, &worker, 2);
        assert_eq!(missing, Err("WANDB_KEY".to_owned()));
    }
}
