use bonfire_runtime::executor::trial::Position;

use super::super::listing::FileFingerprint;
use super::super::pairing::PairedPosition;
use super::*;

const SCAN_INTERVAL: Duration = Duration::from_millis(25);

/// Runs a story, and compares its complete checkpoints: the path, the sizes of its files, and its
/// place.
///
/// `a=5` writes the file `a` anew, `a+5` appends to it, `a!` empties it but leaves its times,
/// `value` is an evaluation, `again` its next running mean, `epoch` a printed epoch, a number waits
/// for so many milliseconds, `blind` lets a second pass without a scan, `signal` is SIGTERM, and
/// `exit` an end with exit code 0, `crash` another one. `start` is the start of the program,
/// `hurry` the order to stop, and `late` a value from 150 ms ago. `best` is an extra file.
/// `restored` makes the files so far the checkpoint from which the program continues. `open` and
/// `closed` say whether a file is open for writing. `stale` lists the files now for the next scan.
#[track_caller]
pub(super) fn check(story: &str, expected: &[&str]) -> SaveTracker {
    let timeline = || {
        let mut timeline = TrainingTimeline::default();
        timeline.has_objective = true;
        timeline.read_until = Duration::MAX;
        timeline
    };

    let mut progress =
        SaveTracker::new(FingerprintsByPath::new(), None, timeline()).with_processes(2);
    let mut files = FingerprintsByPath::new();
    let mut now = Duration::from_secs(1_000);
    let mut step = 0;
    let mut epoch = 0;
    let mut appended = false;
    let mut is_open = false;
    let mut stale = None;
    let mut copy = Vec::new();
    let mut found = Vec::new();
    let mut waiting = Vec::new();
    let mut show =
        |progress: &mut SaveTracker, complete: Option<CompletedSave>, copy: &[u64], now| {
            waiting.extend(complete.map(|complete| {
                (
                    complete.timing,
                    format!("{} {copy:?}", complete.path.display()),
                )
            }));
            while let Some((timing, pair)) = progress.take_pair(now) {
                let position = pair.map(|pair| match pair.position {
                    PairedPosition::At(at) => format!("at {}", at.position.step),
                    PairedPosition::After(step) => format!("after {}", step.unwrap_or(0)),
                    PairedPosition::Start => "untrained".to_owned(),
                });
                let own = waiting.iter().find(|own| own.0 == timing);
                found.extend(
                    own.zip(position)
                        .map(|(own, position)| format!("{} {position}", own.1)),
                );
            }
        };

    for word in story.split_whitespace() {
        now += Duration::from_millis(1);
        if let Some((name, bytes)) = word.split_once(['=', '+']) {
            appended = word.contains('+');
            let old = files.get(Path::new(name)).filter(|_| appended);
            let fingerprint = FileFingerprint {
                inode: 1,
                bytes: old.map_or(0, |old| old.bytes) + bytes.parse::<u64>().unwrap(),
                modified: now,
                changed: now,
                age: Duration::ZERO,
            };
            files.insert(name.into(), fingerprint);
        } else if let Some((name, ms)) = word.split_once('<') {
            let fingerprint = files.get_mut(Path::new(name)).unwrap();
            fingerprint.inode = step + 1;
            fingerprint.age = Duration::from_millis(ms.parse().unwrap());
        } else if let Some(name) = word.strip_suffix('!') {
            files.get_mut(Path::new(name)).unwrap().bytes = 0;
        } else if ["value", "again", "late"].contains(&word) {
            let time = now.saturating_sub(Duration::from_millis(150) * u32::from(word == "late"));
            step += 1;
            epoch += u64::from(word != "again");
            progress.add_evaluation(ReportedEvaluation {
                time,
                position: Position {
                    step,
                    epoch,
                    epoch_ends: true,
                    last: false,
                },
                value: Some(0.5),
                is_repeat: word == "again",
                is_at_rung: false,
                is_after_rung: false,
                may_be_late: true,
            });
        } else if word == "epoch" {
            progress.timeline.add_heading(now);
        } else if word == "blind" {
            now += Duration::from_secs(1);
        } else if word == "signal" {
            progress.interrupt();
        } else if word == "start" {
            progress.timeline.started = now;
        } else if word == "restored" {
            let parts: Vec<PathBuf> = files.keys().cloned().collect();
            progress = SaveTracker::new(files.clone(), Some((&parts[0], &parts)), timeline())
                .with_processes(2)
                .with_delays(progress.delays());
        } else if word == "open" || word == "closed" {
            is_open = word == "open";
        } else if word == "stale" {
            stale = Some(files.clone());
        } else if word == "hurry" {
            progress.hurry();
        } else if word == "exit" || word == "crash" {
            let complete = progress.finish(word == "exit");
            show(&mut progress, complete, &copy, Duration::MAX);
        } else {
            let tops = files
                .keys()
                .filter(|path| !path.ends_with("best"))
                .map(|path| path.iter().take(1).collect());
            let listing = CheckpointListing {
                checkpoints: tops.collect(),
                files: stale.take().unwrap_or_else(|| files.clone()),
                lacks_further: story.contains("best=") && !files.contains_key(Path::new("best")),
                ..CheckpointListing::default()
            };
            let end = now + Duration::from_millis(word.parse().unwrap());
            while now < end {
                let complete = progress.scan(&listing, now, |_| appended, true);
                show(&mut progress, complete, &copy, now);
                if let Some(path) = progress.to_copy().filter(|_| !is_open) {
                    let files = files.iter().filter(|(file, _)| file.starts_with(path));
                    copy = files.map(|(_, fingerprint)| fingerprint.bytes).collect();
                    progress.set_copied();
                }
                now += SCAN_INTERVAL;
            }
        }
    }

    show(&mut progress, None, &copy, Duration::MAX);
    assert_eq!(found, expected, "{story}");
    progress
}

#[test]
fn a_checkpoint_belongs_to_the_evaluation_before_or_after_it() {
    let expected = ["a [5] at 1", "a [5] at 2"];
    check("value a=5 500 value a=5 500 value a=2 100", &expected);
    check("a=5 value 500 a=5 value 500 a=2 100", &expected);
    check("a=5 200 value 900 a=5 200 value 900 a=2 100", &expected);
    check("value 200 a=5 900 value 200 a=5 900 value 100", &expected);
}

#[test]
fn a_checkpoint_has_a_later_value_only_if_the_program_saves_first() {
    let twice = |epoch: &str| format!("{epoch} {epoch} 100 exit");
    let expected = ["a [5] at 1", "a [5] at 2"];
    check(&twice("400 value 7000 a=5"), &["a [5] at 1", "a [5] at 2"]);
    check(&twice("epoch 400 value 7000 a=5"), &expected);
    check(&twice("7000 a=5 400 value"), &expected);
    // It evaluates before it trains, too.
    let expected = ["a [5] at 2", "a [5] at 3"];
    check(&format!("value {}", twice("7000 a=5 value")), &expected);
    check(
        &format!("value {}", twice("epoch 7000 a=5 400 value")),
        &expected,
    );
    check(
        "value a=5 3000 a=5 400 value 900 exit",
        &["a [5] at 1", "a [5] after 1"],
    );
}

#[test]
fn a_checkpoint_before_a_running_mean_has_its_last_value() {
    for delay in [1, 400] {
        let epoch = format!("2000 a=5 {delay} value 300 again 300 again ");
        let story = format!("{}100 exit", epoch.repeat(2));
        check(&story, &["a [5] at 3", "a [5] at 6"]);
    }
    // The mean is one of the training.
    let story = "value 900 again 900 again 200 a=5 100 value 900 again 100 exit";
    check(story, &["a [5] at 3"]);
    check(&format!("a=5 100 {story}"), &["a [5] at 3", "a [5] at 5"]);
}

#[test]
fn a_pause_only_ends_a_running_mean_that_is_as_long_as_the_one_before() {
    let first = "a=5 100 value 100 again 900";
    let expected = ["a [5] at 2", "a [5] at 4"];
    check(&format!("{first} 6000"), &[]);
    check(&format!("{first} a=5 100 value 9000"), &expected[..1]);
    check(&format!("{first} a=5 100 value 9000 again 6000"), &expected);
    // The weights count however the program ends. By then it is known whether the value does.
    check(
        &format!("{first} a=5 100 value 9000 signal 100 crash"),
        &["a [5] at 2", "a [5] at 3"],
    );
}

#[test]
fn a_checkpoint_from_before_the_training_does_not_shift_the_values() {
    let epochs = "400 value 7000 a=5 400 value 7000 a=5 100 exit";
    check(
        &format!("start 100 a=5 {epochs}"),
        &["a [5] untrained", "a [5] at 1", "a [5] at 2"],
    );
    check(
        "start 9000 a=5 500 epoch 900 value a=5 100 exit",
        &["a [5] untrained", "a [5] at 1"],
    );
    check(
        "start 100 a=5 2000 a=5 400 value 2000 a=5 400 value 100 exit",
        &["a [5] untrained", "a [5] at 1", "a [5] at 2"],
    );
}

#[test]
fn a_further_file_of_the_next_save_does_not_cost_a_checkpoint() {
    for pause in [1, 30, 200] {
        let epoch = format!("800 best=5 {pause} a=5 100 value ");
        let story = format!("{}100 exit", epoch.repeat(2));
        check(&story, &["a [5] at 1", "a [5] at 2"]);
    }
    // The copy has a half of it.
    check("a=5 100 value 800 best=1 1 best+4 a=5 100", &[]);
}

#[test]
fn an_overwritten_folder_counts_when_a_value_from_before_that_arrives() {
    let story = "value a/x=1 a/y=2 500 a/x=1 100";
    check(&format!("{story} late"), &["a [1, 2] at 1"]);
    check(&format!("{story} value"), &[]);
}

#[test]
fn a_program_that_must_stop_has_saved_before_its_next_epoch_ends() {
    let expected = ["a [5] at 1", "a [5] at 2"];
    check("value a=5 1200 value a=5 1000", &expected[..1]);
    check("value a=5 1200 value a=5 hurry 1000", &expected);
    check("value a=5 1200 value a=3 hurry 1000", &expected[..1]);
}

#[test]
fn a_limit_does_not_cost_a_checkpoint_that_was_closed_and_like_the_one_before() {
    let expected = ["a [5] at 1", "a [5] at 2"];
    check("value a=5 900 value a=5 100 hurry crash", &expected);
    check("value a=5 900 value a=3 100 hurry crash", &expected[..1]);
    check("value a=5 900 value a=5 100 crash", &expected[..1]);
    check("value a=5 100 hurry crash", &[]);
    check("a=5 100 value 900 a=5 100 hurry crash", &expected[..1]);
}

#[test]
fn a_value_that_comes_while_other_processes_still_save_belongs_to_that_checkpoint() {
    let story = "2000 a/x=1 400 value 1000 a/y=1 ".repeat(2) + "100 exit";
    check(&story, &["a [1, 1] at 1", "a [1, 1] at 2"]);
    check("a=1 900 value 900 a+1 100 exit", &["a [2] at 1"]);
}

#[test]
fn a_validation_may_take_longer_than_the_training() {
    let story = format!("start {}100 exit", "700 a=5 1500 value ".repeat(3));
    check(&story, &["a [5] at 1", "a [5] at 2", "a [5] at 3"]);
    check("start 700 a=5 9000 value 9000 exit", &["a [5] at 1"]);
}

#[test]
fn a_process_that_goes_on_alone_after_a_signal_makes_no_checkpoint() {
    check(
        "value rank0=1 rank1=1 6000 signal rank1=1 2000 rank1=1 2000 rank1=1 100 exit",
        &["rank0 [1] at 1"],
    );
}

#[test]
fn the_first_save_after_a_restore_needs_the_parts_of_all_processes() {
    let story = "rank0=5 rank1=5 restored 900 value rank0=5 RANK1 hurry 6000 signal 100 exit";
    check(&story.replace("RANK1", ""), &[]);
    check(&story.replace("RANK1", "rank1=5"), &["rank0 [5] at 1"]);
}

#[test]
fn an_open_file_whose_size_stays_does_not_split_the_save_of_several_processes() {
    let first = "open rank1=5 rank0=3 50 rank0+0 50 rank0+2 closed 100 value";
    let second = "open rank1=5 50 rank0=5 closed 100 value";
    let story = format!("start 900 {first} 900 {second} 100 exit");
    check(&story, &["rank0 [5] at 1", "rank0 [5] at 2"]);
}

#[test]
fn the_first_part_of_the_first_save_waits_for_the_other_processes() {
    assert!(check("value rank0=5 7000", &[]).expects_more());
    let whole = check("value rank0=5 7000 rank1=5 6000", &["rank0 [5] at 1"]);
    assert_eq!(whole.last_parts().len(), 2);
    check("value rank0=5 61000", &["rank0 [5] at 1"]);
}

#[test]
fn a_busy_machine_does_not_cost_a_copied_checkpoint() {
    let first = "value best=5 a/x=5 900";
    let all = ["a [5] at 1", "a [5] at 2"];
    let opened = format!("{first} value best=5 a/x=5 900 value best! 50 best=5 a/x=2 50");
    check(&opened, &all);
    check(
        &format!("{first} value a/x=5 100 blind value a/x=2 50"),
        &all,
    );
}

#[test]
fn writing_a_further_file_is_a_part_of_the_save() {
    let epoch = format!("300 a=5 50 best=1 {}value ", "100 best+1 ".repeat(20));
    let story = format!("start {}100 exit", epoch.repeat(2));
    check(&story, &["a [5] at 1", "a [5] at 2"]);
}

#[test]
fn a_stall_does_not_cost_a_copied_checkpoint_whose_files_are_still_there() {
    check("value a=5 100 blind b=5 100", &["a [5] at 1"]);
}

/// `a<3000`: the file was written under another name, for so many milliseconds.
#[test]
fn a_renamed_file_belongs_to_the_evaluation_before_its_writing() {
    let story = "value 3000 a=5 a<3000 500 value 3000 a=5 a<3000 100 exit";
    check(story, &["a [5] at 1", "a [5] at 2"]);
}

#[test]
fn a_file_that_is_emptied_before_its_time_changes_belongs_to_the_next_evaluation() {
    check(
        "a=5 100 value 2000 a! 100 a+5 100 value 100 exit",
        &["a [5] at 1", "a [5] at 2"],
    );
}

#[test]
fn an_emptied_file_that_is_seen_late_does_not_belong_to_the_next_epoch() {
    let epoch = "epoch 800 value 1200";
    check(
        &format!("{epoch} a=5 50 {epoch} a! stale a+5 epoch 1 800 value 1200 a=5 100 exit"),
        &["a [5] at 1", "a [5] at 2", "a [5] at 3"],
    );
}

#[test]
fn a_smaller_checkpoint_of_a_short_epoch_counts_before_the_next_value_has_come() {
    let start = "value a=9 500 value a=5";
    check(
        &format!("{start} 500 a=4 100"),
        &["a [9] at 1", "a [5] at 2"],
    );
    check(&format!("{start} 100 a=4 100"), &["a [9] at 1"]);
}

#[test]
fn an_emptied_file_is_no_checkpoint() {
    check(
        "value a=5 900 value a! 2000 a=0 2000 a+5 100 exit",
        &["a [5] at 1", "a [5] at 2"],
    );
    check("value a=0 2000 value a=0 2000 exit", &[]);
    check(
        "value a/x=1 a/y=1 900 value a/x=1 a/y=0 2000 exit",
        &["a [1, 1] at 1"],
    );
    check("value a/x=1 a/done=0 100 exit", &["a [0, 1] at 1"]);
}

#[test]
fn a_file_that_is_closed_between_its_pieces_is_incomplete() {
    check(
        "value a=1 300 a+1 300 a+1 100 value a=1 300 a+1 300",
        &["a [3] at 1"],
    );
    // The printed value arrives a little after the first piece.
    check("a=1 value 300 a+1 300", &[]);
}

#[test]
fn a_folder_is_incomplete_however_long_its_next_file_takes() {
    check("value a/x=1 60000 a/y=1 60000", &[]);
    check(
        "value a/x=1 60000 a/y=2 90000 value b/x=1 60000",
        &["a [1, 2] at 1"],
    );
    check(
        "value a/x=1 a/y=2 900 value a/x=1 60000",
        &["a [1, 2] at 1"],
    );
    check("value a/x=1 100 a/x=1 100", &[]);
    check("value a/x=1 100 blind a/y=1 value b/x=1 100", &[]);
}

#[test]
fn a_checkpoint_that_looks_finished_counts_after_a_pause() {
    check("value a=5 4000", &[]);
    check("value a=5 6000", &["a [5] at 1"]);
    check("value a=5 6000 value a=3 60000", &["a [5] at 1"]);
    check("value a=5 100 signal 6000", &[]);
    check(
        "value a/x=1 a/trainer_state.json=2 6000",
        &["a [2, 1] at 1"],
    );
    check(
        "value a/x=1 900 value b/x=1 6000",
        &["a [1] at 1", "b [1] at 2"],
    );
}

#[test]
fn a_good_exit_completes_a_checkpoint_unless_a_signal_has_caused_it() {
    check("value a/x=1 100 exit", &["a [1] at 1"]);
    check("value a=1 100 signal 100 exit", &[]);
    check("value a=5 6000 signal a=2 100 exit", &["a [5] at 1"]);
    check("value 9000 signal a=5 100 exit", &["a [5] at 1"]);
}

#[test]
fn checkpoints_between_evaluations_get_no_value() {
    check(
        "a=5 500 a=5 500 a=5 100",
        &["a [5] after 0", "a [5] after 0"],
    );
    check(
        "value a=5 900 a=5 500 a=5 100",
        &["a [5] at 1", "a [5] after 1"],
    );
    check("value a=0 900 value 900 a+2 100 exit", &["a [2] at 1"]);
}

#[test]
fn a_printed_epoch_separates_a_checkpoint_from_an_evaluation() {
    let expected = ["a [5] at 1", "a [5] at 2"];
    // The validation takes longer than the training.
    let epoch = "epoch 1000 a=5 2000 value ";
    check(&format!("{}epoch 1000 a=2 100", epoch.repeat(2)), &expected);
    for epoch in [
        "epoch 3000 value 1000 a=5 ",
        "3000 a=5 1000 epoch value ",
        "3000 epoch value 1000 a=5 ",
    ] {
        check(&format!("{}100 exit", epoch.repeat(2)), &expected);
    }
    // It saves in epochs without an evaluation.
    check(
        "epoch value 1000 epoch a=5 1000 epoch 1000 epoch value 100",
        &["a [5] after 1"],
    );
    check(
        "epoch value 1000 a=5 epoch 1000 epoch 1000 epoch value 100",
        &["a [5] at 1"],
    );
    check(
        "value 1000 epoch 1000 a=5 1000 epoch value 100 exit",
        &["a [5] after 1"],
    );
}
