use super::*;
use crate::id::LogIndex;
use crate::messages::command::{Command, SweepEnding};
use crate::model::origin::Origin;

const AT: WallMs = WallMs(1);

fn apply(cluster: &mut Cluster, command: Command) -> bool {
    let effects = cluster.apply(LogIndex(cluster.applied().0 + 1), command);
    !matches!(effects[..], [Effect::Refused(_)])
}

fn submit(cluster: &mut Cluster, request: u64, replaced: &[SweepId]) -> SweepId {
    let text = b"{ kind: sweep, version: 1, name: a, command: [go] }";
    let step = NewStep {
        request,
        name: format!("a-{request}"),
        spec: crate::spec::check(text, &[]).unwrap().canonical(),
        dataset: None,
        origin: Origin::default(),
        hand_over: None,
    };
    let origin = StepOrigin {
        replaced: replaced.to_vec(),
        ..StepOrigin::default()
    };
    let command = Command::SubmitSteps {
        steps: vec![(step, origin)],
        cancelled: replaced.to_vec(),
        at: AT,
    };
    assert!(apply(cluster, command));
    cluster.sweep_requested(request).unwrap().id
}

/// I29.
#[test]
fn a_step_starts_only_after_the_sweep_that_it_replaces_has_ended() {
    let mut cluster = Cluster::new();
    let old = submit(&mut cluster, 1, &[]);
    let new = submit(&mut cluster, 2, &[old]);
    let release = Command::ControlStep {
        sweep: new,
        action: StepAction::Release,
        at: AT,
    };
    assert_eq!(cluster.ending_holds(), []);
    assert!(!apply(&mut cluster, release.clone()));
    assert!(cluster.sweep(new).unwrap().awaits_steps());

    let finish = Command::Finish {
        sweep: old,
        ending: SweepEnding::Cancelled,
        reason: String::new(),
        at: AT,
    };
    assert!(apply(&mut cluster, finish));
    assert_eq!(cluster.ending_holds(), [(new, HoldEnd::Release)]);
    assert!(apply(&mut cluster, release));
    assert!(!cluster.sweep(new).unwrap().awaits_steps());
}
