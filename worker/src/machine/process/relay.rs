//! Finds the process through which others send their output, as `grep` in `python train.py | grep loss`.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::details::name_of;
use super::tree::parent;

/// These pass on at once what they read.
pub(super) const PROMPT: [&str; 4] = ["tee", "cat", "mpirun", "mpiexec"];
pub(super) const SHELLS: [&str; 3] = ["sh", "bash", "dash"];

/// The name of one of `processes` that reads the output of `sources`, directly or not, and may delay it.
pub fn find(sources: &[u32], processes: &[u32]) -> Option<String> {
    let mut chain = sources.to_vec();
    let inputs = inputs_of(processes);
    let mut index = 0;
    while let Some(source) = chain.get(index).copied() {
        index += 1;
        let outputs =
            [1, 2].map(|number| fs::read_link(format!("/proc/{source}/fd/{number}")).ok());
        let is_output = |input: &Path| outputs.iter().flatten().any(|output| output == input);
        for (reader, _) in inputs
            .iter()
            .filter(|(pid, input)| *pid != source && is_output(input))
        {
            let Some(name) = name_of(*reader) else {
                continue;
            };
            let name = name.as_str();
            // A shell reads from its own child for `$(...)`.
            if SHELLS.contains(&name) && parent(source) == Some(*reader) {
                continue;
            }
            if !PROMPT.contains(&name) {
                return Some(name.to_owned());
            }
            if !chain.contains(reader) {
                chain.push(*reader);
            }
        }
    }
    None
}

/// The pipes and files that each process has open for reading. Not devices: nobody reads what is written to `/dev/null`.
fn inputs_of(processes: &[u32]) -> Vec<(u32, PathBuf)> {
    let of_process = |pid: &u32| {
        let (pid, links) = (*pid, fs::read_dir(format!("/proc/{pid}/fd")));
        // The mode of such a link is that in which its file was opened.
        let read = (links.into_iter().flatten().flatten()).filter(|link| {
            link.metadata()
                .is_ok_and(|link| link.mode() & 0o600 == 0o400)
        });
        let targets = read.filter_map(|link| fs::read_link(link.path()).ok());
        targets
            .filter(|target| !target.starts_with("/dev"))
            .map(move |target| (pid, target))
    };
    processes.iter().flat_map(of_process).collect()
}
