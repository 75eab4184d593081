//! Guesses which settings of a script are worth a search and which one resumes, and puts their placeholders into the command. No I/O.

use bonfire_client::sweep::job::escape;
use serde_json::{Value, json};

use super::page::{list, quoted};
use super::survey::{Setting, Survey, Way};

/// The last parts of the usual names, without separators. An earlier name wins.
const RATE: &str = "lr learningrate lr0 baselr initlr maxlr";
const USUAL: [&str; 5] = [
    RATE,
    "weightdecay wd",
    "dropout drop droprate dropoutrate",
    "momentum",
    "batchsize batch trainbatchsize perdevicetrainbatchsize",
];
const RESUME: &str = "resumefromcheckpoint resumefrom resumecheckpoint resumeckpt resumepath resume ckptpath loadcheckpoint restore restorefrom continuefrom autoresume checkpoint ckpt load";

pub(super) struct Parameter {
    pub name: String,
    /// As YAML.
    pub range: String,
    pub value: Value,
    pub evidence: String,
}

pub(super) struct Options {
    words: Vec<String>,
    /// The arguments that only a trial with a checkpoint gets.
    pub resume: Vec<String>,
    pub parameters: Vec<Parameter>,
    pub file: Option<String>,
}

impl Options {
    /// `source`: the text of the script.
    pub fn guess(command: &[String], survey: &Survey, source: &str) -> Options {
        let mut options = Options {
            words: command.iter().map(|word| escape(word)).collect(),
            resume: Vec::new(),
            parameters: Vec::new(),
            file: None,
        };
        let mut settings = survey.settings.clone();
        if settings.iter().any(|one| {
            matches!(one.way, Way::Option | Way::Assignment)
                && one
                    .flags
                    .iter()
                    .any(|flag| options.place_of(flag).is_some())
        }) {
            // The command has a parser that was seen, and that parser would refuse other names.
            settings.retain(|one| one.way != Way::Found);
        }
        settings.extend(written_in(command));
        // If only a file has the rate that the optimiser got, that file overrides the options.
        let rate_in = |is_file| {
            find(&settings, RATE, |one| {
                (one.way == Way::File) == is_file
                    && survey.rate.is_some()
                    && one.value.as_f64() == survey.rate
            })
        };
        let file_wins = rate_in(true).is_some() && rate_in(false).is_none();
        for names in USUAL {
            let in_file = find(&settings, names, |one| file_wins && one.way == Way::File);
            if let Some(setting) = in_file.or(find(&settings, names, |one| {
                one.way != Way::Switch
                    && (one.value.is_number() || (names == RATE && one.way == Way::Option))
            })) {
                options.add(setting, names, survey.rate);
            }
        }
        // A script without options may take its rate as a plain argument.
        let plain = options
            .words
            .iter()
            .position(|word| survey.rate.is_some() && word.parse().ok() == survey.rate);
        if let Some((at, rate)) = plain
            .zip(survey.rate)
            .filter(|_| find(&settings, RATE, |_| true).is_none())
        {
            "{lr}".clone_into(&mut options.words[at]);
            let evidence = "this argument was the learning rate of the optimiser".to_owned();
            options.parameters.push(Parameter {
                name: "lr".to_owned(),
                range: around(rate),
                value: json!(rate),
                evidence,
            });
        }
        options.resume = options.find_resume(&settings, source).unwrap_or_default();
        options
    }

    fn add(&mut self, setting: &Setting, names: &str, rate: Option<f64>) {
        let value = setting
            .value
            .as_f64()
            .or_else(|| setting.value.as_str()?.parse().ok())
            .or(rate);
        let Some(value) = value.filter(|value| *value > 0.0) else {
            return;
        };
        let is_given = setting
            .flags
            .iter()
            .any(|flag| self.place_of(flag).is_some());
        let (range, start) = match names.split(' ').next() {
            Some("lr" | "weightdecay") => (around(value), json!(value)),
            Some("dropout") if value < 1.0 => (
                format!(
                    "{{ min: 0.0, max: {:?} }}",
                    (2.0 * value).min(0.6).max(value)
                ),
                json!(value),
            ),
            // Many scripts have this option, and an optimiser without it.
            Some("momentum") if is_given && value < 1.0 => (
                format!(
                    "{{ min: {:?}, max: {:?} }}",
                    value.min(0.8),
                    value.max(0.99)
                ),
                json!(value),
            ),
            // A larger batch may not fit into the memory.
            Some("batchsize") if value >= 4.0 => (
                format!("{{ values: [{}, {value}] }}", (value / 2.0).ceil()),
                json!(value as u64),
            ),
            _ => return,
        };
        let name = setting.name.clone();
        let flag = &setting.flags[0];
        let evidence = match setting.way {
            Way::Configure => format!("the program has given {name} = {value} to configure"),
            Way::Wandb => format!("the script has read wandb.config.{name}"),
            Way::File if self.file.get_or_insert_with(|| flag.clone()) != flag => return,
            Way::File => format!("in {flag}, which the script has read"),
            _ => {
                match setting
                    .flags
                    .iter()
                    .find_map(|flag| Some((flag, self.place_of(flag)?)))
                {
                    Some((given, at)) if self.words[at] != *given => {
                        self.words[at] = format!("{given}={{{name}}}")
                    }
                    Some((_, at)) if at + 1 < self.words.len() => {
                        self.words[at + 1] = format!("{{{name}}}")
                    }
                    _ => self.words.push(format!("{flag}={{{name}}}")),
                }
                format!("{flag} was {value}")
            }
        };
        self.parameters.push(Parameter {
            name,
            range,
            value: start,
            evidence,
        });
    }

    fn find_resume(&self, settings: &[Setting], source: &str) -> Option<Vec<String>> {
        // An option that already has a path may say where to save, or which pretrained weights to take.
        let is_free = |one: &Setting| {
            one.way <= Way::Found
                && (one.name.contains("resume") || one.value.as_str().is_none_or(str::is_empty))
                // A variable named `checkpoint` holds what the script has loaded.
                && (one.way != Way::Found || one.name.contains("resume") || one.name.contains('_'))
                && !one.value.is_number()
        };
        if let Some(Setting {
            flags, way, value, ..
        }) = find(settings, RESUME, is_free)
        {
            let flag = &flags[0];
            return Some(match way {
                Way::Switch => vec![format!("{{resume?{flag}}}")],
                _ if value.is_boolean() && flag.starts_with("--") => {
                    vec![format!("{{resume?{flag}=True}}")]
                }
                Way::Option => vec![flag.clone(), "{resume}".to_owned()],
                // Hydra needs quotes around a name such as `epoch=3.ckpt`.
                Way::Assignment => vec![format!("{flag}='{{resume}}'")],
                _ => vec![format!("{flag}={{resume}}")],
            });
        }
        let source = source.replace(' ', "").replace('"', "'");
        let mode = settings.iter().find(|one| {
            one.way <= Way::Found
                && one.value.is_string()
                && source.contains(&format!("{}=='resume'", one.name))
        })?;
        Some(vec![format!("{{resume?{}=resume}}", mode.flags[0])])
    }

    fn place_of(&self, flag: &str) -> Option<usize> {
        self.words.iter().rposition(|word| {
            (word == flag && flag.starts_with('-'))
                || word
                    .strip_prefix(flag)
                    .is_some_and(|rest| rest.starts_with('='))
        })
    }

    /// As YAML.
    pub fn command(&self) -> String {
        let resume = match &self.resume[..] {
            [] => None,
            [word] => Some(quoted(word)),
            group => Some(list(group)),
        };
        format!(
            "[{}]",
            self.words
                .iter()
                .map(|word| quoted(word))
                .chain(resume)
                .collect::<Vec<_>>()
                .join(", ")
        )
    }
}

fn find<'a>(
    settings: &'a [Setting],
    names: &str,
    is_usable: impl Fn(&Setting) -> bool,
) -> Option<&'a Setting> {
    let ranked = settings
        .iter()
        .filter(|one| is_usable(one) && !one.name.starts_with("hydra."))
        .filter_map(|one| {
            let last = one
                .name
                .rsplit('.')
                .next()?
                .to_lowercase()
                .replace(['_', '-'], "");
            // Among a script's variables, `lr` is often the present rate of a schedule that begins with `learning_rate`.
            let rank = if one.way == Way::Found && last == "lr" && names == RATE {
                usize::MAX
            } else {
                names.split(' ').position(|name| name == last)?
            };
            // An option without a value leaves the choice to a file.
            Some((
                (
                    names == RATE && one.value.is_null(),
                    one.way.max(Way::Switch),
                    rank,
                    one.name.len(),
                ),
                one,
            ))
        });
    ranked.min_by_key(|(rank, _)| *rank).map(|(_, one)| one)
}

/// The numbers that the command itself names, for programs whose parser is not seen.
fn written_in(command: &[String]) -> impl Iterator<Item = Setting> {
    command.iter().enumerate().filter_map(|(at, word)| {
        let apart = || {
            Some((
                word.as_str(),
                command
                    .get(at + 1)
                    .filter(|_| word.starts_with("--"))?
                    .as_str(),
            ))
        };
        let (flag, value) = word.split_once('=').or_else(apart)?;
        let name = flag.trim_start_matches(['-', '+']).to_owned();
        let value = json!(value.parse::<f64>().ok()?);
        Some(Setting {
            name,
            value,
            way: Way::Assignment,
            flags: vec![flag.to_owned()],
        })
    })
}

fn around(value: f64) -> String {
    format!(
        "{{ min: {:.1e}, max: {:.1e}, log: true }}",
        value / 10.0,
        (value * 10.0).min(1.0).max(value * 2.0)
    )
}
