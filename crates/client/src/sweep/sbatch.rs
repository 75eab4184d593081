//! bonfire does not read the `#SBATCH` lines of a script. This module names bonfire's options for
//! these lines.

use std::path::Path;

use super::named_files;
use crate::text;

/// A note for each script of the command that has such lines.
pub(super) fn notes(folder: &Path, command: &[String]) -> Vec<String> {
    let of_script = |name: String| {
        let bytes = std::fs::read(folder.join(&name)).ok()?;
        let advice = advice(&String::from_utf8_lossy(&bytes));
        (!advice.is_empty()).then(|| {
            format!(
                "the #SBATCH lines of {name} have no effect: {}",
                advice.join("; ")
            )
        })
    };
    named_files::find(folder, command)
        .into_keys()
        .filter_map(of_script)
        .collect()
}

fn advice(script: &str) -> Vec<String> {
    let mut flags = Vec::new();
    let mut others = Vec::new();
    let mut unknown = Vec::new();
    for (option, value) in script
        .lines()
        .filter_map(|line| line.strip_prefix("#SBATCH"))
        .flat_map(options)
    {
        match (flag(option, value), option) {
            (Some(flag), _) => flags.push(flag),
            (_, "--array" | "-a") => others.push("an array is a spec with a grid in search"),
            (_, "--dependency" | "-d") => others.push("--after SWEEP waits for another job"),
            (_, "--partition" | "-p" | "--constraint" | "-C") => {
                others.push("resources.labels chooses machines")
            }
            (_, "--output" | "-o") => others.push("bonfire trial logs prints the output"),
            (_, "--mail-user") => others.push("notify.url sends a message"),
            _ => unknown.push(option),
        }
    }

    let flags =
        (!flags.is_empty()).then(|| format!("bonfire's options for them are {}", flags.join(" ")));
    let unknown =
        (!unknown.is_empty()).then(|| format!("there is no option for {}", unknown.join(", ")));
    let others = others.into_iter().map(str::to_owned);
    flags.into_iter().chain(others).chain(unknown).collect()
}

/// Reads `--time=5`, `--time 5`, `-t 5` and `-t5`.
fn options(line: &str) -> Vec<(&str, &str)> {
    let mut words = line
        .split_whitespace()
        .take_while(|word| !word.starts_with('#'))
        .peekable();
    let mut found = Vec::new();
    while let Some(word) = words.find(|word| word.starts_with('-')) {
        let joined = if word.starts_with("--") {
            word.split_once('=')
        } else {
            word.split_at_checked(2).filter(|_| word.len() > 2)
        };
        let (option, value) = joined.unwrap_or_else(|| {
            (
                word,
                words
                    .next_if(|next| !next.starts_with('-'))
                    .unwrap_or_default(),
            )
        });
        found.push((option, value.trim_matches(['"', '\''])));
    }
    found
}

fn flag(option: &str, value: &str) -> Option<String> {
    let count = value.rsplit(':').next()?.parse::<u32>().ok();
    Some(match option {
        "--gres" if value.starts_with("gpu") => format!("--gpu {}", count.unwrap_or(1)),
        "--gpus" | "-G" | "--gpus-per-node" | "--gpus-per-task" => format!("--gpu {}", count?),
        "--time" | "-t" => format!("--time {}", duration(value)?),
        "--job-name" | "-J" => format!("--name {}", text::quoted(value)),
        "--nodes" | "-N" => format!("--set resources.workers={}", count?),
        "--cpus-per-task" | "-c" => format!("--set resources.slots={}", count?),
        "--mem" => {
            let digits = value.trim_end_matches(char::is_alphabetic);
            let unit = value[digits.len()..]
                .chars()
                .next()
                .unwrap_or('M')
                .to_ascii_uppercase();
            format!(
                "--set resources.memory={}{unit}iB",
                digits.parse::<std::num::NonZeroU64>().ok()?
            )
        }
        _ => return None,
    })
}

/// Converts a time of Slurm, such as `90` for minutes, `2:00:00` or `1-12`, into a duration of a
/// spec.
pub fn duration(slurm: &str) -> Option<String> {
    let numbers: Vec<u64> = slurm
        .split(['-', ':'])
        .map(|part| part.parse::<u32>().ok().map(u64::from))
        .collect::<Option<_>>()?;
    let units: &[u64] = match (slurm.contains('-'), numbers.len()) {
        (true, ..=4) => &[86_400, 3_600, 60, 1],
        (false, 3) => &[3_600, 60, 1],
        (false, ..=2) => &[60, 1],
        _ => return None,
    };
    let seconds: u64 = numbers
        .iter()
        .zip(units)
        .map(|(number, unit)| number * unit)
        .sum();
    (seconds > 0).then(|| bonfire_domain::spec::Millis(seconds * 1_000).to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_become_options() {
        let script = "#!/bin/bash\r\n#SBATCH --gres=gpu:a100:2 -t1-12 # -N 9\r\n##SBATCH -N 4\n#SBATCH --mem 64gb --exclusive -J 'big'\n#SBATCH -o log\n";
        assert_eq!(
            advice(script),
            [
                "bonfire's options for them are --gpu 2 --time 36h --set resources.memory=64GiB --name big",
                "bonfire trial logs prints the output",
                "there is no option for --exclusive"
            ]
        );
        assert!(advice("echo '#SBATCH -t 5'").is_empty());
        let times = ["90", "1:30", "2:00:00", "2-0:00:00", "2h", "0"]
            .map(|time| duration(time).unwrap_or_default());
        assert_eq!(times, ["90m", "90s", "2h", "2d", "", ""]);
    }
}
