//! Fields for programs.

use super::super::field::{Field, get};
use super::super::field_type::FieldType;

const TENSORBOARD: &str = "tensorboard";
const WANDB: &str = "wandb";

const TEXTS: FieldType = FieldType::List {
    of: &FieldType::Text,
    min: 0,
    max: 1_000,
};

pub(in super::super) const FIELDS: &[Field] = &[
    Field::custom(
        "command",
        FieldType::List {
            of: &FieldType::OneOrList(&FieldType::AnyScalarAsText),
            min: 1,
            max: 1_000,
        },
        "your own program, which each trial runs, with its arguments; {name} is replaced by the value of that parameter, and {resume} by the checkpoint from which the trial continues. Arguments in an inner list are left out together",
        |s| Some(s.program.as_ref()?.command_json()),
        |s, v| {
            if let Some(program) = &mut s.program {
                program.set_command(&v);
            }
        },
    ),
    Field::new(
        "files",
        TEXTS,
        "files and folders that the program needs, relative to this file; default: the folder of this file",
        accessors!(program?.files),
    ),
    Field::custom(
        "build.command",
        FieldType::Text,
        "shell command that builds the program, such as cargo build --release; runs once in the folder of this file, on the machine that submits it",
        |s| get(&s.build()?.command),
        |s, v| {
            if let (Some(program), Some(text)) = (&mut s.program, v.as_str()) {
                program.build.get_or_insert_default().command = text.to_owned();
            }
        },
    ),
    Field::custom(
        "build.product",
        FieldType::Text,
        "the file that build.command makes, such as target/release/train; is sent to the workers, also if .gitignore excludes it",
        |s| get(&s.build()?.product),
        |s, v| {
            if let (Some(program), Some(text)) = (&mut s.program, v.as_str()) {
                program.build.get_or_insert_default().product = text.to_owned();
            }
        },
    ),
    Field::new(
        "setup",
        FieldType::Text,
        "shell command that prepares a worker, such as pip install -r requirements.txt; runs once on each worker for each version of the files and variables",
        accessors!(program?.setup),
    ),
    Field::custom(
        "env",
        FieldType::MapOrList {
            values: &FieldType::AnyScalarAsText,
            list: &TEXTS,
        },
        "environment variables of the program. In a list, NAME=value sets one, and NAME passes it on from the shell that submits the spec",
        |s| Some(s.program.as_ref()?.env_json()),
        |s, v| {
            if let Some(program) = &mut s.program {
                program.set_env(v);
            }
        },
    ),
    Field::new(
        "secrets",
        TEXTS,
        "names of environment variables that the program gets from the worker; their values are neither stored nor shown",
        accessors!(program?.secrets),
    ),
    Field::new(
        "keep",
        TEXTS,
        "files that the program writes and that become artifacts of the trial, as patterns like those in .gitignore; its other files are deleted. Default: all files; a trial that the search has beaten keeps 100 MB",
        accessors!(program?.keep),
    ),
    Field::custom(
        "metrics",
        FieldType::ScalarOrMap {
            scalar: &FieldType::choice(&[TENSORBOARD, WANDB]),
            map: &FieldType::Map {
                of: &FieldType::Text,
            },
        },
        "tensorboard: the scalars in the program's event files are its metrics. wandb: the numbers that it logs to W&B. A map: metrics that the program prints; for each name, a regular expression with parentheses around the number",
        |s| match s.program.as_ref()? {
            program if program.tensorboard => get(&TENSORBOARD),
            program if program.wandb => get(&WANDB),
            program => get(&program.metrics),
        },
        |s, v| {
            if let Some(program) = &mut s.program {
                program.tensorboard = v == TENSORBOARD;
                program.wandb = v == WANDB;
                program.metrics = serde_json::from_value(v).unwrap_or_default();
            }
        },
    ),
    Field::custom(
        "parameter_file",
        FieldType::Text,
        "a YAML or JSON file of the project. In the copy of each trial, a parameter such as optimizer.lr replaces the value with that dotted key",
        |s| get(s.program.as_ref()?.parameter_file.as_ref()?),
        accessors!(program?.parameter_file).1,
    ),
    Field::custom(
        "workdir",
        FieldType::choice(&["separate", "shared", "here"]),
        "shared: the processes of a trial on one machine have the same working directory, as under torchrun. here: trials run in the project's own folder, with the variables of the shell. Default: shared if the processes seem to read each other's files, otherwise separate",
        |s| get(&s.program.as_ref()?.workdir?),
        accessors!(program?.workdir).1,
    ),
    Field::new(
        "image",
        FieldType::Text,
        "container image in which the program runs: a name such as ghcr.io/owner/train:1, or a file that ends in .sif, .tar or .tar.gz",
        accessors!(program?.image),
    ),
    Field::custom(
        "serve.command",
        TEXTS,
        "program that bonfire serve starts for a model that your own program saved; see serving.md",
        |s| get(&s.program.as_ref().filter(|p| !p.serve.is_empty())?.serve),
        accessors!(program?.serve).1,
    ),
];
