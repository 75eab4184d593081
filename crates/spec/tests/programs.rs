//! Specs with users' programs.
#![allow(clippy::unwrap_used)]

use bonfire_spec::search::{Goal, SchedulerKind};
use bonfire_spec::spec::{PrintedMetrics, Spec, SpecText, check, render_problems};

#[track_caller]
fn read(text: &[u8]) -> Spec {
    check(text, &[])
        .unwrap_or_else(|problems| panic!("{}", render_problems(&problems, "good.yaml", text)))
}

#[track_caller]
fn check_round_trip(spec: &Spec) {
    let yaml = spec.resolved_yaml();
    assert_eq!(&read(yaml.as_bytes()), spec, "{yaml}");
    let canonical = spec.canonical();
    assert_eq!(
        &Spec::from_canonical(&canonical).unwrap(),
        spec,
        "{canonical}"
    );
}

const PROGRAM: &str = "kind: sweep\nversion: 1\nname: own\ncommand: [python3, a.py, '--lr={lr}', 3]\nenv: { A: 1 }\nsetup: make\n\
    secrets: [KEY]\nsearch:\n  objective: { metric: valid.loss }\n  scheduler: { kind: asha, max: 27, unit: step }\n  \
    limit: { trials: 9 }\n  parameters: { lr: { min: 1e-4, max: 1e-1 }, depth: { values: [18, 34] } }\n";

#[test]
fn only_a_number_of_checkpoints_in_the_spec_limits_checkpoint_files() {
    for (keep, is_limited) in [
        ("", false),
        ("checkpoint.keep.trials: 2", false),
        ("checkpoint.keep.last: 1", true),
        ("checkpoint: { keep: { best: 2 } }", true),
        ("checkpoint.keep.every: 5", true),
    ] {
        let spec = read(format!("{PROGRAM}{keep}").as_bytes());
        assert_eq!(spec.limits_checkpoint_files(), is_limited, "{keep}");
        check_round_trip(&spec);

        let edit = spec.edit(&[("resources.priority".to_owned(), "3".to_owned())]);
        assert_eq!(edit.unwrap().spec.checkpoint, spec.checkpoint, "{keep}");
    }
}

#[test]
fn specs_with_programs_can_be_written_and_read_again() {
    let spec = read(PROGRAM.as_bytes());
    check_round_trip(&spec);
    let program = spec.program.as_ref().unwrap();
    assert_eq!(program.command, ["python3", "a.py", "--lr={lr}", "3"]);
    assert_eq!(program.files, ["."]);
    assert_eq!(spec.objective.goal, Goal::Minimize);
    for (kind, can_pause) in [
        ("hyperband", true),
        ("pbt", true),
        ("asha", true),
        ("auto", true),
        ("median", false),
    ] {
        let scheduler = match (kind, can_pause) {
            ("pbt", _) => "kind: pbt, population: 4, pause: true".to_owned(),
            (kind, true) => format!("kind: {kind}, max: 27, pause: true"),
            (kind, false) => format!("kind: {kind}"),
        };
        let text = PROGRAM.replace("kind: asha, max: 27, unit: step", &scheduler);
        check_round_trip(&read(text.as_bytes()));
    }
    check_round_trip(&read(
        b"kind: sweep\nversion: 1\nname: own\ncommand: [a]\nfiles: []\n",
    ));
}

#[test]
fn auto_stops_programs_that_cannot_pause() {
    let min = 1;
    let max = 27;
    for (pause, expected) in [
        ("", SchedulerKind::AutoStopping { min, max }),
        (", pause: true", SchedulerKind::Auto { min, max }),
    ] {
        let text = PROGRAM.replace("asha, max: 27", &format!("auto, max: 27{pause}"));
        let spec = read(text.as_bytes());
        check_round_trip(&spec);
        assert_eq!(spec.search.unwrap().scheduler, expected);
    }
    let search = "limit: { trials: 3 }\n  scheduler: { kind: auto }";
    for trials in ["command: [a]", "trials: external"] {
        let refused = with_scheduler(trials, search, &[]).unwrap_err();
        assert!(refused.contains("search.scheduler.max"), "{refused}");
    }
}

/// Compares the beginning of each problem of a program that has a search.
#[track_caller]
fn check_command(command: &str, resources: &str, expected: &[&str]) {
    let text = format!(
        "kind: sweep\nversion: 1\nname: own\ncommand: [{command}]\nresources: {{ {resources} }}\nsearch:\n  objective: {{ metric: loss }}\n  \
         limit: {{ trials: 2 }}\n  parameters: {{ learning rate: {{ values: [1, 2] }} }}\n"
    );
    let problems = check(text.as_bytes(), &[]).err().unwrap_or_default();
    let found: Vec<String> = problems.iter().map(ToString::to_string).collect();
    assert_eq!(found.len(), expected.len(), "{command}: {found:?}");
    for (found, expected) in found.iter().zip(expected) {
        assert!(found.contains(expected), "{command}: {found}");
    }
}

#[test]
fn typos_in_names_with_spaces_are_refused() {
    check_command("a, '--lr={learning rate}', '{print $1}'", "", &[]);
    let problem = "command[1]: {learning rat} is not a parameter of this search";
    check_command("a, '--lr={learning rat}'", "", &[problem]);
}

#[test]
fn placeholders_that_cannot_be_filled_in_are_refused() {
    check_command("a, [-r, '{resume}'], '{resume?--go}', '--{*}'", "", &[]);
    for (arguments, problem) in [
        ("[--lr, '{lr}']", "command[1][1]: {lr} is not a parameter"),
        ("'{epochs}'", "set train.epochs"),
        ("'b --resume {resume}'", "is left out as a whole"),
        ("'{amp?--amp}'", "amp is not a parameter"),
        ("'{learning rate?--fast}'", "values: [true, false]"),
        ("[b, [c]]", "command[1][1]: expected"),
    ] {
        check_command(&format!("a, {arguments}"), "", &[problem]);
    }
}

#[test]
fn workdir_needs_a_command() {
    let text = "kind: sweep\nversion: 1\nname: a\nmodel: { kind: noop }\nworkdir: shared\n";
    let problems = check(text.as_bytes(), &[]).unwrap_err();
    let paths: Vec<&str> = problems.iter().map(|problem| &*problem.path).collect();
    assert_eq!(paths, ["workdir"]);
}

#[test]
fn groups_and_checkpoint_files_can_be_written_and_read_again() {
    let text = |files: &str| {
        format!(
            "kind: sweep\nversion: 1\nname: own\ncommand: [a, [-r, '{{resume}}'], [], [b]]\ncheckpoint: {{ files: {files} }}\n"
        )
    };
    for (files, count) in [("out/last.pt", 1), ("[last.pt, '**/best*']", 2)] {
        let spec = read(text(files).as_bytes());
        check_round_trip(&spec);
        let program = spec.program.unwrap();
        assert_eq!(program.items(), [0..1, 1..3, 3..4]);
        assert_eq!(program.checkpoint_files.len(), count);
    }
    for files in ["/tmp/a", "[a, ../b]", "./", "'out/**'", "'{lr}.pt'"] {
        let problems = check(text(files).as_bytes(), &[]).unwrap_err();
        assert!(
            problems[0].to_string().contains("checkpoint.files"),
            "{files}"
        );
    }
}

#[test]
fn options_of_torchrun_must_fit_the_spec() {
    for (options, resources, expected) in [
        ("--nproc-per-node=2", "workers: 2", None),
        ("--nnodes=2, --master-port=29500", "workers: 2", None),
        ("--standalone, --nnodes=1, --node-rank=0", "", None),
        (
            "--rdzv-backend=c10d, '--rdzv-endpoint=localhost:0'",
            "",
            None,
        ),
        ("--nproc-per-node=2", "gpu: 2", None),
        (
            "--nnodes, 2",
            "",
            Some("command[1]: torchrun's --nnodes differs from resources.workers, which is 1"),
        ),
        ("'--nnodes=1:2'", "workers: 2", Some("--nnodes differs")),
        ("'--nnodes=1:2'", "workers: { min: 1, max: 2 }", None),
        (
            "--nnodes=2",
            "workers: { min: 1, max: 2 }",
            Some("which is 1 to 2"),
        ),
        (
            "--standalone",
            "workers: 2",
            Some("--standalone would train a separate model"),
        ),
        (
            "--node_rank=0",
            "workers: 2",
            Some("--node-rank is set by bonfire"),
        ),
        (
            "--master_addr=localhost",
            "workers: 2",
            Some("--master-addr cannot be used"),
        ),
        (
            "--rdzv-backend=c10d",
            "workers: 2",
            Some("--rdzv-backend cannot be used"),
        ),
        (
            "--rdzv-backend=c10d",
            "",
            Some("gives all trials the same port"),
        ),
        (
            "'--rdzv-endpoint=localhost:29400'",
            "",
            Some("gives all trials the same port"),
        ),
        (
            "--nproc-per-node=4",
            "gpu: 2",
            Some("needs a GPU for each process, but resources.gpu is 2"),
        ),
        (
            "--nproc-per-node=gpu",
            "",
            Some("needs a GPU for each process"),
        ),
    ] {
        check_command(
            &format!("torchrun, {options}, a.py, --nnodes=7"),
            resources,
            expected.as_slice(),
        );
    }

    let shell = |options: &str| format!("sh, -c, 'torchrun {options} a.py'");
    check_command(
        &shell("--nnodes=$WORLD_SIZE --node-rank=$RANK"),
        "workers: 2",
        &[],
    );
    check_command(
        &shell("--master-port 29500"),
        "",
        &["gives all trials the same port"],
    );
}

const HEAD: &str = "kind: sweep\nversion: 1\nname: own\ncommand: [a]\n";

#[test]
fn further_keys_can_be_written_and_read_again() {
    let text = format!(
        "{HEAD}env: [DATA_DIR, MODE=a=b, EMPTY=]\nkeep: []\nmetrics: {{ loss: 'loss (\\S+)' }}\nimage: ghcr.io/a/b:1\n\
         resources: {{ workers: {{ min: 1, max: 4 }} }}\n"
    );
    let spec = read(text.as_bytes());
    check_round_trip(&spec);
    assert_eq!(spec.resources.min_workers(), 1);
    let program = spec.program.unwrap();
    assert_eq!(program.env_names, ["DATA_DIR"]);
    assert_eq!((&*program.env["MODE"], &*program.env["EMPTY"]), ("a=b", ""));
    assert_eq!(
        (program.local_image(), &program.keep),
        (None, &Some(vec![]))
    );
}

/// Checkpoints contain the digest of the canonical text.
#[test]
fn keys_that_are_not_set_are_not_in_the_canonical_text() {
    let program = r#""program":{"command":["a"],"files":["."],"archive":null,"setup":null,"env":{},"secrets":[],"serve":[],"by_steps":false,"pauses":false}"#;
    let canonical = read(HEAD.as_bytes()).canonical();
    assert!(canonical.contains(program), "{canonical}");
}

#[test]
fn invalid_keys_of_programs_are_refused() {
    for (keys, expected) in [
        ("env: [A, A=1]", "env.A: is listed twice"),
        ("env: [BONFIRE_STOP]", "is set by bonfire"),
        ("env: [=1]", "cannot be the name"),
        ("env: A", "or a list"),
        ("keep: [../runs]", "outside the working directory"),
        ("keep: [/tmp/runs]", "outside the working directory"),
        (
            "metrics: { a: 'a: [0-9]+' }",
            "metrics.a: needs parentheses",
        ),
        ("metrics: { a: '(a' }", "regular expression: unclosed group"),
        ("metrics: { a: '(\\w{999}){999}' }", "size limit"),
        ("metrics: { checkpoint: '(a)' }", "cannot be the name"),
        ("image: docker://a", "without docker://"),
        ("image: --privileged", "must be a name"),
        ("image: a.sif\nsetup: make", "setup: cannot be combined"),
    ] {
        let problems = check(format!("{HEAD}{keys}\n").as_bytes(), &[]).unwrap_err();
        let found: Vec<String> = problems.iter().map(ToString::to_string).collect();
        assert!(found.len() == 1 && found[0].contains(expected), "{found:?}");
    }
}

#[test]
fn printed_metrics_are_the_last_match_of_each_expression() {
    let text = format!("{HEAD}metrics: {{ a: 'a=(\\d+)', b: 'b (\\d+)|(\\d+) b', c: '(c)' }}\n");
    let program = read(text.as_bytes()).program.unwrap();
    let metrics = PrintedMetrics::new(&program.metrics).unwrap();
    let found: Vec<_> = metrics.find("a=1, 7 b, a=2").collect();
    assert_eq!(found, [("a", "2"), ("b", "7")]);
}

#[test]
fn a_sweep_continues_with_its_own_variables_and_image() {
    let text = format!("{HEAD}env: [DATA_DIR]\nimage: train:1\n");
    let spec = read(text.as_bytes());
    let mut stored = spec.clone();
    let program = stored.program.as_mut().unwrap();
    program.env.insert("DATA_DIR".into(), "/data".into());
    program.image_digest = Some("sha256:1f".into());
    let written = SpecText::of(text.as_bytes(), &[]).unwrap();
    assert!(written.continues(&stored.canonical(), &spec).is_some());
}

fn with_scheduler(trials: &str, search: &str, set: &[(&str, &str)]) -> Result<Spec, String> {
    let text = format!(
        "kind: sweep\nversion: 1\nname: own\n{trials}\nsearch:\n  objective: {{ metric: valid.loss }}\n  {search}\n  \
         parameters: {{ optimizer.lr: {{ min: 0.1, max: 0.2 }} }}\n"
    );
    let path = |key: &str| format!("search.scheduler.{key}");
    let set: Vec<_> = set.iter().map(|(k, v)| (path(k), v.to_string())).collect();
    check(text.as_bytes(), &set).map_err(|problems| problems[0].to_string())
}

#[test]
fn the_scheduler_can_be_turned_off_whatever_its_settings_are() {
    let off = [("kind", "none")];
    let asha = "limit: { trials: 3 }\n  scheduler: { kind: asha, min: 2, max: 27, eta: 4 }";
    for trials in ["command: [a]", "model: { kind: noop }"] {
        let spec = with_scheduler(trials, asha, &off).unwrap();
        assert_eq!(spec.train.epochs, 27);
        assert_eq!(spec.search.unwrap().scheduler, SchedulerKind::None);
    }
    with_scheduler("trials: external", asha, &off).unwrap();
    for (settings, trials) in [(", population: 4, unit: step", 4), ("", 16)] {
        let pbt = format!("scheduler: {{ kind: pbt, pause: true{settings} }}");
        let spec = with_scheduler("command: [a]", &pbt, &off).unwrap();
        assert_eq!(spec.search.unwrap().limit.trials, Some(trials));
    }
    let median = with_scheduler("command: [a]", asha, &[("kind", "median")]).unwrap();
    assert_eq!(median.search.unwrap().scheduler.min(), Some(2));
    // What is set on the command line is never dropped.
    let refused = with_scheduler("command: [a]", asha, &[("kind", "none"), ("eta", "2")]);
    assert!(refused.unwrap_err().contains("eta: is only for"));
}

fn with_data(data: &str) -> String {
    format!("kind: sweep\nversion: 1\nname: own\ncommand: [a]\ndata: {{ {data} }}\n")
}

#[test]
fn data_files_are_one_source_or_several() {
    for (data, keys) in [
        ("files: s3://b/pets", "data.files"),
        (
            "files: { a: ./x, b: y@12 }, stream: true",
            "data.files.a data.files.b",
        ),
    ] {
        let spec = read(with_data(data).as_bytes());
        check_round_trip(&spec);
        let found: Vec<_> = spec.file_sources().map(|source| source.key()).collect();
        assert_eq!(found.join(" "), keys);
        assert_eq!(spec.data, None);
    }
}

#[test]
fn invalid_data_files_are_refused() {
    let built_in = "kind: sweep\nversion: 1\nname: a\ntask: regression\nmodel: { kind: linear }\ndata: { dataset: d, label: y, files: x }";
    for (text, expected) in [
        (
            with_data("stream: true, dataset: d"),
            "data.stream: only works with data.files",
        ),
        (
            with_data("files: x, dataset: d"),
            "cannot be combined with data.dataset",
        ),
        (with_data("files: {}"), "expected 1 to 64 sources, found 0"),
        (with_data("files: [x]"), "expected text, or a map"),
        (with_data("files: { ../a: x }"), "the name of a subfolder"),
        (with_data("files: { '': x }"), "the name of a subfolder"),
        (
            built_in.to_owned(),
            "data.files: is only for your own programs",
        ),
    ] {
        let problems = check(text.as_bytes(), &[]).unwrap_err();
        assert_eq!(problems.len(), 1, "{problems:?}");
        assert!(problems[0].to_string().contains(expected), "{problems:?}");
    }
}

#[test]
fn a_sweep_continues_only_if_it_reads_its_files_in_the_same_way() {
    let text = with_data("files: { a: ./x }");
    let spec = read(text.as_bytes());
    let written = SpecText::of(text.as_bytes(), &[]).unwrap();
    for (stored, is_same) in [
        (with_data("files: { a: x@12 }"), true),
        (with_data("files: { a: x@12 }, stream: true"), false),
        (with_data("files: x@12"), false),
        (
            "kind: sweep\nversion: 1\nname: own\ncommand: [a]".to_owned(),
            false,
        ),
    ] {
        let found = written.continues(&read(stored.as_bytes()).canonical(), &spec);
        assert_eq!(found.is_some(), is_same, "{stored}");
    }
}

#[test]
fn a_pattern_cannot_cut_off_an_exponent() {
    let patterns = [("loss".to_owned(), "loss ([0-9.]+)".to_owned())];
    let metrics = PrintedMetrics::new(&patterns.into()).unwrap();
    for (printed, number) in [
        ("9e-06", "9e-06"),
        ("1.5E+3, acc 1", "1.5E+3"),
        ("1.5e3é", "1.5e3"),
        ("0.5epoch 2", "0.5"),
        ("0.5e-", "0.5"),
        ("3e12", "3"),
        ("0.5 e-3", "0.5"),
    ] {
        let line = format!("loss {printed}");
        assert_eq!(metrics.find(&line).collect::<Vec<_>>(), [("loss", number)]);
    }
}
