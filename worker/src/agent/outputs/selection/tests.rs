//! Only a permission leads to `OutputDecision::Delete` (I23).

use bonfire_domain::model::outputs::WriterStatus;

use super::*;

/// The inputs of the rules that a test can change.
struct SelectionCase {
    record: OutputRecord,
    facts: AttemptFacts,
    policy: OutputPolicy,
    is_temporary: bool,
}

/// `files`: names and megabytes, the oldest first. In `expected`, `+` marks a large file, `-` a
/// deleted file, `!` a file that is left on the worker, and `?` a file that waits.
#[track_caller]
fn check(change: impl Fn(&mut SelectionCase), files: &[(&str, u64)], expected: &str) {
    let policy = OutputPolicy {
        standing: WriterStatus::Unknown,
        bytes_max: 100_000 * MB,
        room_bytes: u64::MAX,
        blob_bytes_max: u64::MAX,
        keep_seconds: None,
    };

    let facts = AttemptFacts {
        stored_steps: vec![2],
        newest_step: Some(2),
        ..AttemptFacts::default()
    };
    let mut case = SelectionCase {
        record: OutputRecord::default(),
        facts,
        policy,
        is_temporary: false,
    };
    change(&mut case);

    let files = (0..).zip(files).map(|(modified, (name, size))| OutputFile {
        name: (*name).to_owned(),
        path: name.into(),
        bytes: size * MB,
        modified,
        is_numbered: name.ends_with("-1.pt"),
        role: match name.split_once('/').unwrap_or((name, "")) {
            ("saved", step) => OutputRole::Saved(step[..1].parse().unwrap()),
            ("shared", _) => OutputRole::Shared,
            ("unsaved", _) => OutputRole::Unsaved,
            (".cache", _) => OutputRole::Cache,
            (".netrc", _) => OutputRole::Credentials,
            _ => OutputRole::Other,
        },
    });

    let rules = SelectionRules {
        record: &case.record,
        policy: &case.policy,
        facts: &case.facts,
        prefix: "",
        is_temporary: case.is_temporary,
    };

    let show = |(file, decision): (OutputFile, OutputDecision)| match decision {
        OutputDecision::Store { is_large: false } => file.name,
        OutputDecision::Store { is_large: true } => format!("+{}", file.name),
        OutputDecision::Delete(_) => format!("-{}", file.name),
        OutputDecision::Leave(_) => format!("!{}", file.name),
        OutputDecision::Wait => format!("?{}", file.name),
    };

    assert_eq!(
        rules
            .choose(files.collect())
            .0
            .into_iter()
            .map(show)
            .collect::<Vec<_>>()
            .join(" "),
        expected
    );
}

fn keep(patterns: &[&str]) -> impl Fn(&mut SelectionCase) {
    |case| case.record.keep = Some(patterns.iter().map(|&pattern| pattern.to_owned()).collect())
}

const FILES: &[(&str, u64)] = &[
    ("out/1.pt", 60),
    ("out/2.pt", 60),
    ("huge.pt", 200_000),
    ("runs/log", 1),
    (".hydra/a", 1),
    (".cache/b", 1),
];

#[test]
fn a_job_stores_weights_first_and_leaves_what_does_not_fit() {
    check(
        |_| {},
        FILES,
        "!huge.pt out/2.pt out/1.pt runs/log -.cache/b .hydra/a",
    );
    let small = "!huge.pt out/2.pt !out/1.pt runs/log -.cache/b !.hydra/a";
    check(|case| case.policy.room_bytes = 61 * MB, FILES, small);
    check(|case| case.facts.stored_bytes = 99_939 * MB, FILES, small);
    check(
        |case| case.facts.stored_files = FILES_MAX - 1,
        &FILES[..2],
        "out/2.pt !out/1.pt",
    );
    check(|case| case.is_temporary = true, &FILES[2..3], "huge.pt");
    check(|_| {}, &[("a\nb", 0)], "!a\nb");
}

#[test]
fn only_a_beaten_trial_deletes_what_is_beyond_the_usual_limit() {
    let beaten = |case: &mut SelectionCase| {
        case.facts.competes = true;
        case.facts.is_beaten = true;
    };
    check(
        |case| case.facts.competes = true,
        &FILES[..4],
        "!huge.pt out/2.pt +out/1.pt runs/log",
    );
    check(beaten, &FILES[..4], "-huge.pt out/2.pt -out/1.pt runs/log");
    let many = [&[("old.pt", 1)][..], &[("a", 0); 150]].concat();
    check(beaten, &many, &format!("old.pt{}", " a".repeat(150)));
}

#[test]
fn the_file_of_a_replaced_checkpoint_goes_only_if_the_spec_says_so() {
    let files = &[("saved/1", 1), ("saved/2", 1)];
    check(|_| {}, files, "-saved/2 saved/1");
    check(keep(&["*.png"]), files, "-saved/2 -saved/1");
    check(
        |case| case.record.limits_checkpoint_files = true,
        files,
        "-saved/2 -saved/1",
    );

    // The fleet has the checkpoint before the newest only while the trial runs.
    check(
        |case| case.facts.stored_steps = vec![1, 2],
        files,
        "-saved/2 saved/1",
    );
    let best = |case: &mut SelectionCase| {
        case.facts.stored_steps = vec![1, 2];
        case.facts.best_step = Some(1);
    };
    check(best, files, "-saved/2 -saved/1");
}

#[test]
fn a_numbered_checkpoint_is_also_an_output_if_a_restart_may_replace_it() {
    let files = &[("shared/epoch-1.pt", 1), ("saved/2/epoch-1.pt", 1)];
    check(|_| {}, files, "saved/2/epoch-1.pt shared/epoch-1.pt");
    check(
        |case| case.facts.is_only_attempt = true,
        files,
        "-saved/2/epoch-1.pt -shared/epoch-1.pt",
    );
}

#[test]
fn the_file_of_a_checkpoint_goes_only_if_the_fleet_has_had_that_checkpoint() {
    let files = &[
        ("unsaved", 1),
        ("shared", 1),
        ("saved/3", 1),
        ("saved/2", 1),
        ("saved/1", 1),
    ];
    check(|_| {}, files, "saved/1 -saved/2 saved/3 -shared unsaved");
    check(
        |case| case.facts.is_running = true,
        files,
        "saved/1 -saved/2 saved/3 ?shared unsaved",
    );
    let lost = |case: &mut SelectionCase| {
        case.record.is_discarded = true;
        case.facts.is_broken = true;
        case.facts.is_cancelled = true;
    };
    check(lost, files, "saved/1 -saved/2 saved/3 shared unsaved");
    let cancelled = |case: &mut SelectionCase| {
        case.record.is_discarded = true;
        case.facts.is_cancelled = true;
    };
    check(
        cancelled,
        files,
        "saved/1 -saved/2 -saved/3 -shared -unsaved",
    );
}

#[test]
fn an_unsaved_checkpoint_of_a_failed_program_is_kept_whatever_its_size() {
    let files = &[("log", 1), ("unsaved", 200_000)];
    check(|case| case.record.has_failed = true, files, "unsaved log");
    check(keep(&["*.png"]), files, "unsaved -log");
    check(keep(&[]), files, "-unsaved -log");
}

#[test]
fn an_empty_keep_gives_up_no_checkpoint_of_a_lost_worker() {
    let lost = |case: &mut SelectionCase| {
        case.record.keep = Some(vec![]);
        case.record.is_cut_short = true;
    };
    check(
        lost,
        &[("log", 1), ("unsaved", 1), ("saved/3", 1)],
        "saved/3 unsaved -log",
    );
}

#[test]
fn patterns_are_like_those_of_git() {
    check(
        keep(&["runs/**", "*.pt"]),
        FILES,
        "huge.pt out/2.pt out/1.pt runs/log -.cache/b -.hydra/a",
    );
    check(
        keep(&["./out", "!1.pt"]),
        &FILES[..3],
        "-huge.pt out/2.pt -out/1.pt",
    );
    check(
        keep(&["saved/", ".cache"]),
        &[(".cache/b", 1), ("saved/2", 1)],
        "saved/2 .cache/b",
    );
    check(keep(&["**"]), &[(".netrc", 1)], "-.netrc");
    check(keep(&[".netrc"]), &[(".netrc", 1)], ".netrc");
    check(keep(&["*.{pt"]), &FILES[..1], "out/1.pt");
}
