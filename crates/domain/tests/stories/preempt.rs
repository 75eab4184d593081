//! Sweeps with `resources.preempt` interrupt trials with a lower priority.

use bonfire_domain::SweepId;
use bonfire_domain::messages::order::WorkerEvent;
use bonfire_domain::model::fault::AttemptEnd;
use bonfire_domain::view::selector;

use super::noop;
use super::programs::{join, program};
use super::story::Story;

const URGENT: &str = "resources: { priority: 5, preempt: true }\n";

fn grid(values: &str) -> String {
    format!(
        "search:\n  sampler: {{ kind: grid }}\n  parameters: {{ model.x: {{ values: [{values}] }} }}\n"
    )
}

fn submit(story: &mut Story, name: &str, spec: &str) {
    story.submit(&spec.replace("name: story", &format!("name: {name}")));
}

fn start(slots: usize, spec: &str) -> Story {
    let mut story = Story::new();
    join(&mut story, 1, slots);
    story.submit(spec);
    story
}

/// The trials that have slots. Those that were told to stop have a star.
fn running(story: &Story) -> String {
    let mut labels = Vec::new();
    for sweep in story.cluster.sweeps() {
        for number in sweep.running() {
            let star = sweep
                .trial(*number)
                .unwrap()
                .stop_request
                .as_ref()
                .map_or("", |_| "*");
            labels.push(format!("{}{star}", sweep.label_of(*number)));
        }
    }
    labels.join(" ")
}

fn end(story: &mut Story, label: &str, end: AttemptEnd) {
    let trial = selector::trial(&story.cluster, label).unwrap();
    let sweep = story.cluster.sweep(trial.sweep).unwrap();
    let id = sweep.attempt_of(&sweep.trial(trial.number).unwrap());
    story.report(1, "an attempt ends", WorkerEvent::Ended { id, end });
}

#[test]
fn no_more_trials_are_interrupted_than_the_urgent_sweep_has() {
    let mut story = start(3, &noop(&grid("0.1, 0.2, 0.3")));
    submit(&mut story, "patient", &noop("resources: { priority: 1 }"));
    submit(&mut story, "equal", &noop("resources: { preempt: true }"));
    assert_eq!(running(&story), "story/0 story/1 story/2");
    submit(&mut story, "urgent", &noop(&(grid("0.1, 0.2") + URGENT)));
    story.pass(100);
    assert_eq!(running(&story), "story/0 story/1* story/2*");
    end(&mut story, "story/2", AttemptEnd::Yielded);
    end(&mut story, "story/1", AttemptEnd::Yielded);
    assert_eq!(running(&story), "story/0 urgent/0 urgent/1");
    let why = story
        .leader
        .why_trial(story.time(), &story.cluster, story.current(2).trial);
    assert_eq!(
        why[0],
        "interrupted for urgent, which has a higher priority"
    );
}

#[test]
fn a_trial_that_waits_behind_an_interrupted_one_does_not_get_its_slot() {
    let mut story = start(1, &noop(&grid("0.1, 0.2")));
    submit(&mut story, "urgent", &noop(URGENT));
    assert_eq!(running(&story), "story/0* story/1*");
    end(&mut story, "story/1", AttemptEnd::Yielded);
    end(&mut story, "story/0", AttemptEnd::Yielded);
    assert_eq!(running(&story), "urgent/0");
}

#[test]
fn an_urgent_sweep_keeps_its_slot_between_two_trials() {
    let mut story = start(1, &noop(""));
    let limited = grid("0.1, 0.2") + "  limit: { parallel: 1 }\n" + URGENT;
    submit(&mut story, "urgent", &noop(&limited));
    end(&mut story, "story/0", AttemptEnd::Yielded);
    end(&mut story, "urgent/0", AttemptEnd::Reached);
    assert_eq!(running(&story), "urgent/1");
}

#[test]
fn an_interrupted_trial_gets_further_before_it_is_interrupted_again() {
    let mut story = start(1, &noop(""));
    submit(&mut story, "first", &noop(URGENT));
    end(&mut story, "story/0", AttemptEnd::Yielded);
    end(&mut story, "first/0", AttemptEnd::Reached);
    submit(&mut story, "second", &noop(URGENT));
    assert_eq!(running(&story), "story/0");
    story.save(1, 0, 1, 0.5);
    assert_eq!(running(&story), "story/0*");
}

#[test]
fn a_program_is_only_interrupted_if_it_has_saved_or_its_spec_allows_it() {
    for (preemptible, before, after) in [
        ("auto", "story/0", "story/0*"),
        ("true", "story/0*", "story/0*"),
        ("false", "story/0", "story/0"),
    ] {
        let mut story = start(
            1,
            &program(&format!("resources: {{ preemptible: {preemptible} }}")),
        );
        submit(&mut story, "urgent", &noop(URGENT));
        assert_eq!(running(&story), before, "{preemptible}");
        story.save_with(1, 0, 1, None);
        assert_eq!(running(&story), after, "{preemptible}");
    }
}

#[test]
fn the_trial_with_the_fewest_slots_and_the_least_work_to_lose_is_interrupted() {
    let spec = |slots| {
        program(&format!(
            "resources: {{ slots: {slots}, preemptible: true }}"
        ))
    };
    let mut story = start(4, &spec(1));
    submit(&mut story, "unsaved", &spec(1));
    story.pass(2_000);
    story.save_with(1, 0, 1, None);
    story.pass(1_000);
    submit(&mut story, "large", &spec(2));
    submit(&mut story, "urgent", &noop(URGENT));
    assert_eq!(running(&story), "story/0* unsaved/0 large/0");
}

#[test]
fn a_large_trial_interrupts_only_if_it_can_start_and_keeps_the_slots_that_become_free() {
    let mut story = start(3, &noop(&grid("0.1, 0.2, 0.3")));
    let spec = |slots| {
        program(&format!(
            "resources: {{ slots: {slots}, priority: 5, preempt: true }}"
        ))
    };
    submit(&mut story, "huge", &spec(4));
    assert_eq!(running(&story), "story/0 story/1 story/2");
    submit(&mut story, "large", &spec(2));
    assert_eq!(running(&story), "story/0 story/1* story/2*");
    end(&mut story, "story/2", AttemptEnd::Yielded);
    assert_eq!(running(&story), "story/0 story/1*");
    end(&mut story, "story/1", AttemptEnd::Yielded);
    assert_eq!(running(&story), "story/0 large/0");
    assert_eq!(story.cluster.sweep(SweepId(0)).unwrap().waiting().len(), 2);
}
