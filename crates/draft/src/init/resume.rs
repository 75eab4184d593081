//! Finds out whether and how a script continues, by starting the script again with a checkpoint,
//! and writes `checkpoint`.

use std::fs::{self, File, FileTimes};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::SystemTime;

use itertools::Itertools;

use super::compare;
use super::observe::{Observed, Observer};
use super::options::{Arguments, FirstRun, item_yaml};
use super::page::{Page, list};
use crate::survey::checkpoints::{Series, likeliest, pattern_of, patterns};
use crate::survey::contents::Content;
use crate::survey::names::{has_word, position_in};
use crate::survey::restart::{NAME_THE_STATE, SAVE_THE_POSITION, Verdict};
use crate::survey::{Setting, Survey, Way};

const NAMES: &str = "resumefromcheckpoint resumefrom resumecheckpoint resumeckpt resumepath resume ckptpath loadcheckpoint restore restorefrom continuefrom autoresume checkpoint ckpt load";
const WORDS: &str = "resume resuming continue restore";
const OPTIONS_MAX: usize = 3;
const OTHERS_MAX: usize = 5;

/// An option that may resume, and its arguments in a spec.
type ResumeOption<'a> = (&'a Setting, Vec<String>);

#[derive(Default)]
pub(super) struct Restart<'a> {
    option: Option<ResumeOption<'a>>,
    /// The checkpoint that a restart has read, and patterns for the other written files that it has
    /// read.
    read: Option<&'a Series>,
    further: Vec<String>,
    /// The command of the restart that has read the checkpoint, and the optimiser steps behind that
    /// checkpoint.
    command: Vec<String>,
    restored: Option<u64>,
    /// A comment for each option that has not worked.
    tried: Vec<String>,
    /// Whether all restarts were tried, and none has loaded the checkpoint.
    loads_nothing: bool,
    /// How a restart compares with an undisturbed training, or why that is unknown.
    verdict: Option<Result<Verdict, String>>,
}

/// Finds the option with which the script reads its checkpoint. [`Restart::compare`] must follow.
pub(super) async fn check<'a>(
    observer: &mut Observer,
    first: &FirstRun<'a>,
    saved: &'a [Series],
) -> Restart<'a> {
    let mut restart = Restart::default();
    let Some(series) = likeliest(saved).filter(|one| !one.pattern.starts_with('/')) else {
        return restart;
    };

    // A start without an option comes last, since a script that begins anew may delete its
    // checkpoints.
    for option in options(first).into_iter().map(Some).chain([None]) {
        let Some(path) = checkpoint_to_try(series, first.survey) else {
            return restart;
        };

        let mut arguments = Arguments::new(first.command);
        let shown = option
            .as_ref()
            .map_or_else(|| "no option".to_owned(), |(_, item)| item_yaml(item));
        if let Some((setting, item)) = &option {
            let filled = |word: &String| {
                word.strip_prefix("{resume?").map_or_else(
                    || word.replace("{resume}", &path),
                    |flag| flag.trim_end_matches('}').to_owned(),
                )
            };
            arguments.add(setting, item.iter().map(filled).collect());
        }

        if observer.check_time().is_ok() {
            observer.reporter.note(&format!(
                "checking whether the script continues with {shown}"
            ));
        }

        let started = start(observer, first, &arguments.words())
            .await
            .and_then(|second| {
                let mut read = saved.iter().filter(|one| {
                    one.rivals(series) && second.survey.read.iter().any(|path| one.has(path))
                });
                let read = read.next().ok_or_else(|| {
                    second
                        .failure()
                        .unwrap_or_else(|| "the script has not read its checkpoint".to_owned())
                })?;
                match second.failure() {
                    Some(_) if second.survey.has_refused_pickle() => Err("torch.load refuses the checkpoint. If you trust all files that the script loads, export TORCH_FORCE_NO_WEIGHTS_ONLY_LOAD=1, and run init again".to_owned()),
Some(failure) => Err(format!("after reading {}, {failure}", read.pattern)),
                    None => Ok((read, second.survey)),
                }
            });
        match started {
            Ok((read, second)) => {
                if let Err(error) = observer.set_aside() {
                    restart.verdict = Some(Err(error.to_string()));
                }
                return Restart {
                    option,
                    read: Some(read),
                    further: further_patterns(read, first.survey, &second),
                    command: arguments.words(),
                    restored: steps_behind(read, first.survey, &second),
                    ..restart
                };
            }
            Err(problem) => restart.tried.push(format!("{shown}: {problem}")),
        }
    }
    restart.loads_nothing = observer.check_time().is_ok();
    restart
}

/// The optimiser steps behind the checkpoint that `second` has read. `None` if a restart has read
/// several checkpoints, or the time of the save is unknown.
fn steps_behind(checkpoint: &Series, first: &Survey, second: &Survey) -> Option<u64> {
    let read = first.written.iter().filter(|(path, file)| {
        file.is_announced && checkpoint.has(path) && second.read.contains(*path)
    });
    let mut steps = read.filter_map(|(_, file)| file.steps.last().copied());
    let behind = steps.next()?;
    (behind > 0 && steps.all(|other| other == behind)).then_some(behind)
}

/// The newest checkpoint may be cut short, or leave nothing to train. So the one before is taken.
fn checkpoint_to_try(series: &Series, survey: &Survey) -> Option<String> {
    let paths = series.paths.iter().map(|path| survey.folder.join(path));
    let found: Vec<_> = paths
        .filter_map(|path| Some((path.metadata().ok()?.modified().ok()?, path)))
        .sorted()
        .collect();
    Some(
        found
            .get(found.len().saturating_sub(2))?
            .1
            .display()
            .to_string(),
    )
}

/// Runs up to the first step or value.
async fn start(
    observer: &mut Observer,
    first: &FirstRun<'_>,
    command: &[String],
) -> Result<Observed, String> {
    let work = &first.survey.folder;
    // The time of access shows reads outside Python.
    let own = first.survey.written.keys().filter(|path| {
        !path.starts_with('/')
            && work
                .join(path)
                .symlink_metadata()
                .is_ok_and(|file| file.is_file())
    });

    let marked: Vec<_> = own
        .filter_map(|path| {
            let file = File::open(work.join(path)).ok()?;
            file.set_times(FileTimes::new().set_accessed(SystemTime::UNIX_EPOCH))
                .ok()?;
            Some((path, file.metadata().ok()?.modified().ok()))
        })
        .collect();

    let has_value = |survey: &Survey| {
        first.survey.first_step.is_none()
            && first
                .objective
                .is_some_and(|one| !one.in_run(survey).readings.is_empty())
    };
    let mut second = observer.check(command, true, has_value).await?;

    for (path, modified) in marked {
        if work
            .join(path)
            .metadata()
            .is_ok_and(|file| file.atime() > 0 && file.modified().ok() == modified)
        {
            second.survey.read.insert(path.clone());
        }
    }

    Ok(second)
}

/// Downloads and caches are also read again, but they are written once, before the training, and
/// away from the checkpoints.
fn further_patterns(checkpoint: &Series, first: &Survey, second: &Survey) -> Vec<String> {
    let is_beside = |path: &str| {
        path.rsplit_once('/').is_some_and(|(folder, _)| {
            checkpoint
                .paths
                .iter()
                .any(|one| Path::new(one).starts_with(folder))
        })
    };
    let needed = first.written.iter().filter(|(path, file)| {
        let is_of_training = if first.first_step.is_some() {
            file.is_announced && file.steps.last() > Some(&0)
        } else {
            file.steps.len() > 1
        };
        second.read.contains(*path) && !checkpoint.has(path) && (is_of_training || is_beside(path))
    });
    needed.map(|(path, _)| pattern_of(path)).collect()
}

/// The likeliest first.
fn options<'a>(first: &FirstRun<'a>) -> Vec<ResumeOption<'a>> {
    let scripts = first.command.iter().filter(|word| word.ends_with(".py"));
    let source = scripts
        .filter_map(|path| fs::read_to_string(path).ok())
        .collect::<String>()
        .replace(' ', "")
        .replace('"', "'");

    let option = |setting: &'a Setting| {
        let Setting {
            name,
            value,
            way,
            help,
            ..
        } = setting;
        let flag = &setting.flags[0];
        if value.is_string() && source.contains(&format!("{name}=='resume'")) {
            return Some((0, (setting, vec![format!("{{resume?{flag}=resume}}")])));
        }
        // An option that already has a path may say where to save. One that is on needs no
        // argument.
        let is_free = value.is_null()
            || value == false
            || value
                .as_str()
                .is_some_and(|text| text.is_empty() || has_word(name, WORDS));
        let by_words = [name, help]
            .iter()
            .position(|text| has_word(text, WORDS))
            .map(|rank| NAMES.len() + rank);
        let item = match way {
            Way::Switch => vec![format!("{{resume?{flag}}}")],
            _ if value.is_boolean() && flag.starts_with("--") => {
                vec![format!("{{resume?{flag}=True}}")]
            }
            Way::Option => vec![flag.clone(), "{resume}".to_owned()],
            // Hydra needs quotes around a name such as `epoch=3.ckpt`.
            Way::Assignment => vec![format!("{flag}='{{resume}}'")],
            _ => vec![format!("{flag}={{resume}}")],
        };
        Some((
            position_in(NAMES, name).or(by_words).filter(|_| is_free)?,
            (setting, item),
        ))
    };

    first
        .settings
        .iter()
        .filter(|one| one.way <= Way::Found)
        .filter_map(option)
        .sorted_by_key(|(rank, (setting, _))| (setting.way == Way::Found, *rank))
        .map(|(_, option)| option)
        .take(OPTIONS_MAX)
        .collect()
}

impl Restart<'_> {
    /// Takes the time that the other checks have left.
    pub async fn compare(
        &mut self,
        observer: &mut Observer,
        first: &FirstRun<'_>,
        first_start: &Observed,
    ) {
        if !first.survey.checksums.is_empty() {
            self.verdict = Some(compare::burn_program(observer, first).await);
        } else if self.read.is_some() && self.verdict.is_none() {
            let compared =
                compare::script(observer, first, first_start, &self.command, self.restored);
            self.verdict = Some(compared.await);
        }
    }

    /// Whether a trial should rather begin from nothing than from its checkpoint.
    fn never_resumes(&self) -> bool {
        self.loads_nothing || matches!(self.verdict, Some(Ok(Verdict::BeginsAgain(_))))
    }

    fn shown_option(&self) -> Option<String> {
        self.option.as_ref().map(|(_, item)| item_yaml(item))
    }

    pub fn add_to(&self, arguments: &mut Arguments) {
        if let Some((setting, item)) = &self.option
            && !self.never_resumes()
        {
            arguments.add(setting, item.clone());
        }
    }

    /// `has_own_saves`: whether the program saves through bonfire, and so needs no `checkpoint`.
    pub fn describe(&self, saved: &[Series], has_own_saves: bool, page: &mut Page) {
        if !has_own_saves {
            self.describe_files(saved, page);
        }
        match &self.verdict {
            None | Some(Ok(Verdict::Continues(_))) => {}
            Some(Ok(Verdict::BeginsAgain(seen))) if !has_own_saves => {
                let option = self.shown_option().map(|shown| format!(", and add {shown} to command"));
                page.todo(format!(
                    "{seen}. So an interrupted trial begins from nothing, and no scheduler can pause it. To do better, {SAVE_THE_POSITION}. Then remove resume: false{}",
                    option.unwrap_or_default()
                ));
            }
            Some(Ok(Verdict::BeginsAgain(seen) | Verdict::OtherWeights(seen))) => {
                page.todo(format!("{seen}: {NAME_THE_STATE}"));
            }
            Some(Ok(Verdict::Unclear(seen))) => page.todo(seen),
            Some(Err(reason)) if has_own_saves => page.todo(format!(
                "a restart was not compared with an undisturbed training ({reason}): the rehearsal compares their weights"
            )),
            Some(Err(reason)) => page.todo(format!(
                "the script reads its checkpoint, but may then train its whole length again: a restart was not compared with an undisturbed training ({reason}). Rehearse with a short training, or add resume: false to checkpoint"
            )),
        }
    }

    fn describe_files(&self, saved: &[Series], page: &mut Page) {
        let resume = if self.never_resumes() {
            ", resume: false"
        } else {
            ""
        };
        let first = self.read.or(likeliest(saved));
        let mut chosen = first
            .map(|first| patterns(first, saved))
            .unwrap_or_default();
        for pattern in &self.further {
            if !chosen.contains(pattern) {
                chosen.push(pattern.clone());
            }
        }

        let is_certain = first.is_some_and(|first| first.content == Content::Weights);
        let is_other = |one: &&Series| {
            one.content > Content::Other
                && first.is_none_or(|first| one.pattern != first.pattern && one.rivals(first))
        };
        let others: Vec<_> = saved.iter().filter(is_other).take(OTHERS_MAX).collect();

        match first {
            None => page.todo("no file with weights was seen, so an interrupted trial begins again: let the script save, and set checkpoint.files"),
            Some(first) if first.pattern.starts_with('/') => return page.todo(format!("all trials would overwrite {}: let the script save to a relative path, and set checkpoint.files", first.pattern)),
            Some(first) => {
                // A restart confirms a file, unless it also reads a rival, such as the optimiser's
                // state.
                let is_open = match self.read {
                    Some(_) => others.iter().any(|one| self.further.contains(&one.pattern)),
                    None => first.content < Content::Tensors || !others.is_empty(),
                };
                if is_open && !is_certain { page.todo("choose the checkpoint: the run has not shown which file has the weights"); }
                page.seen(format!("checkpoint: {{ files: {}{resume} }}", list(&chosen)), &first.describe());
            }
        }

        for other in others {
            page.seen(
                format!(
                    "# checkpoint: {{ files: {}{resume} }}",
                    list(patterns(other, saved))
                ),
                &other.describe(),
            );
        }

        if first.is_some() && self.read.is_none() {
            let add = "add to command what makes the script continue, such as [--resume, \"{resume}\"], or write \"{resume}\" as a value in parameter_file";
            page.todo(if self.loads_nothing {
                format!("no restart has continued from the checkpoint. So an interrupted trial begins from nothing, and no scheduler can pause it. To do better, {add}. Then remove resume: false")
            } else {
                format!("no restart has continued from the checkpoint: {add}")
            });
            self.tried
                .iter()
                .for_each(|tried| page.comment("", &format!("with {tried}")));
        }
    }
}
