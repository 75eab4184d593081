use super::*;

/// A completed sweep that equals its step, and has come after these pairs of a key and a sweep.
fn run(sweep: &str, predecessors: &[(&str, &str)]) -> Run {
    let pairs = predecessors.iter();
    Run {
        sweep: sweep.to_owned(),
        is_completed: true,
        has_started: true,
        has_inputs: true,
        predecessors: pairs
            .map(|(key, sweep)| ((*key).into(), (*sweep).into()))
            .collect(),
        ..Run::default()
    }
}

fn edited(run: Run) -> Run {
    Run {
        difference: Some("edited".to_owned()),
        ..run
    }
}

/// A step in a copy. `predecessors`: pairs of a key and a step.
fn step(name: &str, predecessors: &[(&str, &str)], runs: Vec<Run>) -> Step {
    let edge = |(key, from): &(&str, &str)| Edge {
        key: (*key).to_owned(),
        from: (*from).to_owned(),
        input: (*key != "after").then(String::new),
        is_only_bytes: *key != "after",
    };
    Step {
        name: name.to_owned(),
        predecessors: predecessors.iter().map(edge).collect(),
        runs_in_copy: true,
        runs,
        ..Step::default()
    }
}

fn in_place(step: Step) -> Step {
    Step {
        runs_in_copy: false,
        ..step
    }
}

/// `a`, then `b` with an input, then `c` in `after`. Each has completed once.
fn chain() -> Vec<Step> {
    vec![
        step("a", &[], vec![run("a1", &[])]),
        step(
            "b",
            &[("inputs.x", "a")],
            vec![run("b1", &[("inputs.x", "a1")])],
        ),
        step("c", &[("after", "b")], vec![run("c1", &[("after", "b1")])]),
    ]
}

fn decided(steps: &[Step]) -> Vec<String> {
    let text = |decision: Decision| match decision {
        Decision::Stays(sweep) => format!("{sweep} stays"),
        Decision::Continues(sweep) => format!("{sweep} continues"),
        Decision::RunsIfInputsDiffer { candidates, .. } => format!("{}?", candidates.join(" ")),
        Decision::Runs { why } => why,
    };
    plan(steps).into_values().map(text).collect()
}

fn needed(steps: &[Step]) -> Vec<String> {
    let needs = needs(steps, &plan(steps)).into_iter();
    needs.map(|need| need.sweep).collect()
}

#[test]
fn unchanged_steps_stay_and_need_nothing() {
    assert_eq!(decided(&chain()), ["a1 stays", "b1 stays", "c1 stays"]);
    assert!(needed(&chain()).is_empty());
}

#[test]
fn only_bytes_from_a_copy_can_spare_a_follower() {
    let mut steps = chain();
    steps[0].is_forced = true;
    assert_eq!(decided(&steps), ["--rerun names it", "b1?", "c1?"]);

    steps[0] = in_place(steps[0].clone());
    assert_eq!(
        decided(&steps)[1..],
        ["a in inputs.x runs anew", "b in after runs anew"]
    );
}

#[test]
fn a_reversal_finds_the_earlier_sweeps() {
    let mut steps = chain();
    steps[0].runs.insert(0, edited(run("a2", &[])));
    steps[1].runs.insert(0, run("b2", &[("inputs.x", "a2")]));
    assert_eq!(decided(&steps), ["a1 stays", "b1 stays", "c1 stays"]);

    // In place, the first sweep of `b` is overwritten.
    steps[1].runs[1] = edited(steps[1].runs[1].clone());
    assert_eq!(
        decided(&steps),
        ["a1 stays", "b2?", "b in after may run anew"]
    );
}

#[test]
fn a_follower_of_a_continued_step_waits_on_unless_it_has_taken_results() {
    let mut steps = chain();
    steps[1].runs[0].gets_work = true;
    assert_eq!(
        decided(&steps)[1..],
        ["b1 continues", "b in after continues"]
    );

    let waiting = &mut steps[2].runs[0];
    waiting.is_completed = false;
    waiting.has_started = false;
    waiting.has_inputs = false;
    assert_eq!(decided(&steps)[1..], ["b1 continues", "c1 continues"]);
}

#[test]
fn results_are_needed_only_by_a_step_that_may_run_on_them() {
    let mut steps = chain();
    steps[1].runs[0] = edited(steps[1].runs[0].clone());
    assert_eq!(needed(&steps), ["a1"]);

    let mut steps = chain();
    steps[0].is_forced = true;
    steps[2] = step(
        "c",
        &[("inputs.y", "b")],
        vec![run("c1", &[("inputs.y", "b1")])],
    );
    assert!(needed(&steps).is_empty());
    steps[2].is_forced = true;
    assert_eq!(needed(&steps), ["b1"]);
}
