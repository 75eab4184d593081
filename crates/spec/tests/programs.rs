//! Specs with users' programs.
#![allow(clippy::unwrap_used)]

use bonfire_spec::search::Goal;
use bonfire_spec::spec::{Spec, check, render_problems};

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
