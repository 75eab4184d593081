//! Suggests our commands for a command that stands in the wrong place, such as `bonfire resume`, or
//! that has the name of another tool's command, such as `sbatch`.

use std::ffi::OsString;

use clap::Command;
use clap::error::{ContextKind, ContextValue};

/// The names in Slurm, Ray, Determined, MLflow, W&B, Docker and kubectl, and our names. Both are
/// separated by spaces.
const NAMES: &[(&str, &str)] = &[
    ("train tune fit srun launch", "run"),
    ("sbatch", "submit"),
    ("squeue sacct jobs", "queue"),
    ("sinfo nodes", "status"),
    ("scancel kill stop", "cancel stop"),
    ("ls ps", "list"),
    ("rm remove", "delete"),
    ("describe get info results best", "show"),
    ("continue restore", "resume"),
    ("suspend", "pause"),
    ("cordon", "close"),
    ("download", "export"),
    ("ui dashboard", "open"),
    ("start", "up"),
    ("head master", "coordinator"),
    ("agent", "worker"),
    ("experiment study job", "sweep"),
];

/// Replaces clap's suggestions, which only know the spelling, if there are better ones.
pub(super) fn with_suggestions(
    mut error: clap::Error,
    root: &Command,
    arguments: impl Iterator<Item = OsString>,
) -> clap::Error {
    let Some(ContextValue::String(word)) = error.get(ContextKind::InvalidSubcommand) else {
        return error;
    };

    let mut earlier = arguments.skip(1).take_while(|one| one != word.as_str());
    let parent = earlier.find_map(|one| root.find_subcommand(one));
    let suggestions = commands_for(word, parent.unwrap_or(root));
    if !suggestions.is_empty() {
        let suggestions = ContextValue::Strings(suggestions);
        error.insert(ContextKind::SuggestedSubcommand, suggestions);
    }
    error
}

/// The commands directly below `parent` that `word` may mean, or else those one level deeper.
fn commands_for(word: &str, parent: &Command) -> Vec<String> {
    let has_word = |(theirs, _): &&(&str, &str)| theirs.split(' ').any(|name| name == word);
    let ours = NAMES.iter().find(has_word).map_or(word, |(_, ours)| ours);
    let meant_in = |group: &Command| -> Vec<String> {
        let names = ours.split(' ');
        let found = names.filter(|name| group.find_subcommand(name).is_some());
        found.map(str::to_owned).collect()
    };

    let direct = meant_in(parent);
    if !direct.is_empty() {
        return direct;
    }

    let mut deeper = Vec::new();
    for group in parent.get_subcommands() {
        let names = meant_in(group).into_iter();
        deeper.extend(names.map(|name| format!("{} {name}", group.get_name())));
    }
    deeper
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use clap::CommandFactory;

    use super::*;
    use crate::args::Cli;

    #[test]
    fn each_rivals_name_leads_to_a_command() {
        let root = Cli::command();
        for word in NAMES.iter().flat_map(|(theirs, _)| theirs.split(' ')) {
            assert!(!commands_for(word, &root).is_empty(), "{word}");
        }
    }

    #[test]
    fn the_error_names_our_command() {
        for (line, expected) in [
            ("bonfire resume", "'sweep resume'"),
            ("bonfire --quiet sbatch job.sh", "exists: 'sweep submit'"),
            ("bonfire sweep stop last", "exists: 'cancel'"),
            ("bonfire sweep results last", "exists: 'show'"),
            ("bonfire trial kill last/0", "exists: 'stop'"),
            ("bonfire swep list", "'sweep'"),
        ] {
            let error = Cli::command().try_get_matches_from(line.split(' '));
            let arguments = line.split(' ').map(OsString::from);
            let text = with_suggestions(error.unwrap_err(), &Cli::command(), arguments).to_string();
            assert!(text.contains(expected), "{line}: {text}");
        }
    }
}
