use super::*;

/// `script` has the words `[FOLDER:]TAG[=VALUE]@STEP`, and `;` for a pause. A word that begins with
/// `+` is from a second process.
fn run(mut lines: ScalarGrouper, script: &str) -> Vec<MetricsLine> {
    let mut now = Instant::now();
    let mut found = Vec::new();
    for (index, word) in script.split(' ').chain([";"]).enumerate() {
        let Some((source, step)) = word.trim_start_matches('+').split_once('@') else {
            now += EPOCH_WAIT;
            found.extend(lines.take(now, false));
            continue;
        };
        let (folder, tag) = source.split_once(':').unwrap_or(("runs/a", source));
        let (tag, value) = tag.split_once('=').unwrap_or((tag, "0.5"));
        let scalar = EventScalar {
            folder: folder.into(),
            file: (usize::from(word.starts_with('+')), Duration::ZERO),
            tag: tag.to_owned(),
            step: step.parse().unwrap(),
            value: value.parse().unwrap(),
            time: Duration::from_secs(index as u64 + 1),
        };
        lines.add(scalar, now);
    }
    found
}

fn new(objective: &str) -> ScalarGrouper {
    ScalarGrouper::new(objective, &BTreeSet::new(), FirstEpoch::Unknown, None)
}

/// `STEP:EPOCH` of each value of the objective.
fn positions(lines: ScalarGrouper, script: &str) -> String {
    let lines = run(lines, script).into_iter();
    let values = lines.filter(|line| !line.is_beside && line.note.is_none());
    let shown = values.map(|line| format!("{}:{}", line.step.unwrap(), line.epoch.unwrap()));
    shown.collect::<Vec<_>>().join(" ")
}

#[test]
fn values_get_their_epochs() {
    for (script, expected) in [
        ("v@0 v@1 v@2", "0:1 1:2 2:3"),
        ("v@1 v@2 v@2", "1:1 2:2 2:2"),
        ("v@0 v@0", "0:1 0:2"),
        ("t@0 t@1 v@391 t@392 v@782", "391:1 782:2"),
        ("t@1 t@2 v@1 t@3 t@4 v@2", "1:1 2:2"),
        ("v@0 v@1 +v@0 +v@1 +v@2 v@2", "0:1 1:2 2:3"),
        // Lightning, and transformers with an evaluation at the start.
        ("v@15 epoch=0@15 v@31 epoch=1@31", "15:1 31:2"),
        (
            "v@0 eval/samples_per_second@0 train/epoch=0@0 v@8 train/epoch=1@8",
            "0:0 8:1",
        ),
        ("v@4 train/epoch=0.5@4 v@8 train/epoch=1@8", "4:0.5 8:1"),
        // The epoch has a step of its own, before or after the value.
        ("epoch=0@0 ; v@9 ; epoch=4@40 ; v@49", "9:1 49:5"),
        ("v@9 ; epoch=1@1 ; v@19 ; epoch=2@2", "9:1 19:2"),
    ] {
        assert_eq!(positions(new("v"), script), expected, "{script}");
    }
    let keras = "l/train:epoch_v@1 l/validation:epoch_v@1 l/train:epoch_v@2 l/validation:epoch_v@3";
    assert_eq!(positions(new("validation/epoch_v"), keras), "1:2 3:4");
}

#[test]
fn epochs_go_on_after_a_checkpoint() {
    let resumed = |first_epoch| ScalarGrouper {
        counting: EpochNumbering::new(first_epoch),
        last_value: Some((Some(31), 2.0)),
        ..new("v")
    };
    assert_eq!(
        positions(resumed(FirstEpoch::One), "v@31 v@47"),
        "31:2 47:3"
    );
    assert_eq!(
        positions(resumed(FirstEpoch::Zero), "v@47 epoch=2@47"),
        "47:3"
    );
}

#[test]
fn folders_with_the_same_tag_give_different_names() {
    for (objective, script, expected) in [
        ("x", "l/train:v@0 l/validation:v@0", "train/v validation/v"),
        ("x", "r/a_b_val:a/b@0 r/c/val:c@0", "a/b/val c/val"),
        ("x", "r/one:v@0 r/two:v@0 s/two:v@0", "v two/v s/two/v"),
        ("one/v", "r/one:v@0 r/two:v@0", "one/v v"),
        ("v", "logs/train:v@0 logs/train:v@1", "v v"),
        ("v", "l/train:v@0 l/val:v@0", "warning v val/v"),
    ] {
        let mut names = Vec::new();
        for line in run(new(objective), script) {
            if let Some(ProgramNote::Warning(..)) = line.note {
                names.push("warning".to_owned());
            }
            names.extend(line.metrics.into_iter().map(|(name, _)| name));
        }
        assert_eq!(names.join(" "), expected, "{script}");
    }
}
