//! Commands that start PyTorch's launcher `torchrun`: finds its options, and reports those that do
//! not fit the spec.
//!
//! Each worker of a trial is one node of torchrun. The worker supplies the address, the number of
//! nodes and the rank.

use std::ops::Range;

use super::Spec;
use super::problem::Sink;
use super::program::places;
use super::tree::Node;

/// The program, and the Python modules that do the same.
const LAUNCHERS: [&str; 3] = [
    "torchrun",
    "torch.distributed.run",
    "torch.distributed.launch",
];
const SHELLS: [&str; 4] = ["sh", "bash", "dash", "zsh"];
/// Options without a value.
const FLAGS: [&str; 7] = [
    "standalone",
    "m",
    "module",
    "no-python",
    "run-path",
    "use-env",
    "virtual-local-rank",
];

/// The options of torchrun in a command.
#[derive(Debug)]
pub struct Torchrun<'a> {
    options: Vec<LaunchOption<'a>>,
    /// Whether torchrun is in the text of `sh -c`. An option is then only a part of an argument.
    is_in_shell: bool,
}

#[derive(Debug)]
struct LaunchOption<'a> {
    /// Without the dashes in front, and with `-` for `_`. It may be abbreviated.
    name: String,
    value: &'a str,
    /// The arguments of the command that contain it.
    arguments: Range<usize>,
}

impl LaunchOption<'_> {
    /// Whether the value does not depend on a parameter or on a variable of the shell.
    fn is_fixed(&self) -> bool {
        !self.value.contains(['$', '{', '`'])
    }
}

impl<'a> Torchrun<'a> {
    /// `None` if the command does not show that it starts torchrun.
    pub fn find(command: &'a [String]) -> Option<Torchrun<'a>> {
        let file_name = |word: &'a str| word.rsplit('/').next().unwrap_or(word);
        let shell = command
            .iter()
            .position(|word| SHELLS.contains(&file_name(word)));
        let shell_text = shell.and_then(|shell| {
            let mut flags = command[shell + 1..]
                .iter()
                .take_while(|word| word.starts_with('-'));
            Some(
                shell
                    + 2
                    + flags.position(|flag| !flag.starts_with("--") && flag.ends_with('c'))?,
            )
        });

        let words: Vec<(usize, &str)> = match shell_text {
            Some(at) => {
                let words = command
                    .get(at)?
                    .split_whitespace()
                    .filter(|word| *word != "\\");
                words.map(|word| (at, word)).collect()
            }
            None => command.iter().map(String::as_str).enumerate().collect(),
        };

        let launcher = words
            .iter()
            .position(|(_, word)| LAUNCHERS.contains(&file_name(word)))?;
        // What follows a script are its own arguments.
        let is_script = |(_, word): &(usize, &str)| word.ends_with(".py") || word.ends_with(".sh");
        if shell_text.is_none() && words[..launcher].iter().any(is_script) {
            return None;
        }

        Some(Torchrun {
            options: read_options(&words[launcher + 1..]),
            is_in_shell: shell_text.is_some(),
        })
    }

    /// The number of processes on each node. `None` if torchrun counts the GPUs or cores, or the
    /// number is not known yet.
    pub fn processes(&self) -> Option<u32> {
        self.option("nproc-per-node")
            .map_or(Some(1), |option| option.value.parse().ok())
    }

    /// The arguments that set `--master-port`. The worker leaves them out, because each trial needs
    /// a port of its own.
    pub fn port_arguments(&self) -> Range<usize> {
        let port = self.option("master-port").filter(|_| !self.is_in_shell);
        port.map_or(0..0, |port| port.arguments.clone())
    }

    /// The arguments that set `--nnodes`. The worker leaves them out if the number of workers
    /// varies.
    pub fn nodes_arguments(&self) -> Range<usize> {
        let nodes = self.option("nnodes").filter(|_| !self.is_in_shell);
        nodes.map_or(0..0, |nodes| nodes.arguments.clone())
    }

    fn option(&self, name: &str) -> Option<&LaunchOption<'a>> {
        let mut options = self.options.iter().rev();
        options.find(|option| option.name.len() > 3 && name.starts_with(&option.name))
    }

    /// The options that do not fit a spec, each with the reason.
    fn conflicts(&self, spec: &Spec) -> Vec<(&LaunchOption<'a>, String)> {
        let workers = spec.resources.workers;
        let gpus = spec.resources.gpu;
        let mut found = Vec::new();
        let mut refuse = |name: &str, is_wrong: &dyn Fn(&str) -> bool, why: &str| {
            let option = self
                .option(name)
                .filter(|option| option.is_fixed() && is_wrong(option.value));
            found.extend(option.map(|option| (option, format!("torchrun's --{name} {why}"))));
        };

        let min = spec.resources.min_workers();
        let is_not_workers = |nodes: &str| {
            let (from, to) = nodes.split_once(':').unwrap_or((nodes, nodes));
            (from.parse(), to.parse()) != (Ok(min), Ok(workers))
        };
        let range = if min == workers {
            workers.to_string()
        } else {
            format!("{min} to {workers}")
        };
        let why = format!(
            "differs from resources.workers, which is {range}: remove it, and set the number of nodes in resources.workers"
        );
        refuse("nnodes", &is_not_workers, &why);

        let why = "is set by bonfire for each start of the program; remove it";
        let cannot_be_left_out = self.is_in_shell && min < workers;
        refuse(
            "nnodes",
            &|nodes| cannot_be_left_out && !is_not_workers(nodes),
            why,
        );
        let why = "is set by bonfire for each worker; remove it";
        refuse("node-rank", &|rank| workers > 1 || rank != "0", why);

        if workers > 1 {
            let why = format!(
                "would train a separate model on each of the {workers} workers; remove it, or remove resources.workers"
            );
            refuse("standalone", &|_| true, &why);
            let why = "cannot be used with resources.workers, since bonfire tells the workers where to meet; remove it";
            refuse("master-addr", &|_| true, why);
            refuse("rdzv-endpoint", &|_| true, why);
            refuse("rdzv-backend", &|backend| backend != "static", why);
        }

        if spec.has_several_trials() && self.option("standalone").is_none() {
            let why = "gives all trials the same port; remove it, and bonfire chooses a port for each trial";
            refuse("master-port", &|_| self.is_in_shell, why);
            if workers == 1 {
                // With port 0, torchrun chooses a free one.
                refuse("rdzv-endpoint", &|address| !address.ends_with(":0"), why);
                let has_endpoint = self.option("rdzv-endpoint").is_some();
                refuse(
                    "rdzv-backend",
                    &|backend| backend != "static" && !has_endpoint,
                    why,
                );
            }
        }

        let lacks_gpus = |processes: &str| match processes.parse::<u32>() {
            Ok(count) => gpus > 0.0 && f64::from(count) > gpus.ceil(),
            Err(_) => processes == "gpu" && gpus <= 0.0,
        };
        let why = format!(
            "needs a GPU for each process, but resources.gpu is {gpus}: set it to the number of processes on each worker"
        );
        refuse("nproc-per-node", &lacks_gpus, &why);
        found
    }
}

/// Reports options of torchrun that do not fit the rest of the spec.
pub(super) fn check(root: &Node, spec: &Spec, sink: &mut Sink) {
    let torchrun = spec
        .program
        .as_ref()
        .and_then(|program| Torchrun::find(&program.command));
    let Some(torchrun) = torchrun else {
        return;
    };
    // Invalid fields have their default values here.
    if sink.has_problem("resources.workers") || sink.has_problem("resources.gpu") {
        return;
    }
    for (option, message) in torchrun.conflicts(spec) {
        if let Some((at, path)) = places(root).into_iter().nth(option.arguments.start) {
            sink.push(at, path, message);
        }
    }
}

/// The options before the script. Each word comes with the index of its argument.
fn read_options<'a>(words: &[(usize, &'a str)]) -> Vec<LaunchOption<'a>> {
    let mut options = Vec::new();
    let mut words = words.iter().copied();
    while let Some((first, word)) = words.next().filter(|(_, word)| word.starts_with('-')) {
        let (name, value) = word
            .split_once('=')
            .map_or((word, None), |(name, value)| (name, Some(value)));
        let name = name.trim_start_matches('-').replace('_', "-");
        let (last, value) = match value {
            Some(value) => (first, value),
            None if FLAGS.contains(&name.as_str()) => (first, ""),
            None => words.next().unwrap_or((first, "")),
        };
        options.push(LaunchOption {
            name,
            value: value.trim_matches(['"', '\'']),
            arguments: first..last + 1,
        });
    }
    options
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Compares the number of processes and the arguments with the port. Arguments are divided by
    /// commas.
    #[track_caller]
    fn check(command: &str, expected: Option<(Option<u32>, Range<usize>)>) {
        let command: Vec<String> = command.split(',').map(str::to_owned).collect();
        let found = Torchrun::find(&command);
        assert_eq!(
            found.map(|found| (found.processes(), found.port_arguments())),
            expected
        );
    }

    #[test]
    fn options_before_the_script_are_found() {
        check("torchrun,a.py,--nproc-per-node=2", Some((Some(1), 0..0)));
        check(
            "/env/bin/torchrun,--standalone,--nproc_per_node,2,a.py",
            Some((Some(2), 0..0)),
        );
        check(
            "uv,run,torchrun,--master_port,1,--nproc=gpu,a.py",
            Some((None, 3..5)),
        );
        check(
            "python3,-m,torch.distributed.run,--master-port=1,-m,a,--nproc=2",
            Some((Some(1), 3..4)),
        );
        check(
            "bash,-ec,python3 a.py && torchrun \\\n --master-port 1 --nproc-per-node '4' b.py",
            Some((Some(4), 0..0)),
        );
        check("python3,a.py,--launcher,torchrun", None);
        check("bash,run.sh", None);
        check("sh,-c", None);
    }
}
