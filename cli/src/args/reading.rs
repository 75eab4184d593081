//! Which commands only read a fleet. These leave a store to its owner, and may ignore `--data`.
//! Each other command counts as a change.

use super::{
    ArtifactCommand, CheckpointCommand as Checkpoint, Command, DatasetCommand as Dataset,
    DeploymentCommand as Deployment, FeatureCommand as Feature, FleetCommand as Fleet,
    ModelCommand as Model, RolloutCommand, SweepCommand as Sweep, TrialCommand as Trial,
};

#[rustfmt::skip]
pub(super) fn only_reads(command: &Command) -> bool {
    use Command::{Evaluate, Explain, Generate, Open, Package, Predict, Queue, Serve, Validate};
    match command {
        Predict(_) | Generate(_) | Evaluate(_) | Explain(_) | Serve(_) | Package(_) | Open(_) | Validate(_) | Queue(_) | Command::Top => true,
        Command::Gc(gc) => gc.dry_run,
        Command::Sweep(verb) => matches!(verb,
            Sweep::Preview(_) | Sweep::List(_) | Sweep::Show(_) | Sweep::Watch(_) | Sweep::Top(_) | Sweep::Suggest(_)
            | Sweep::Importance(_) | Sweep::Export(_) | Sweep::Plot(_)),
        Command::Trial(verb) => matches!(verb,
            Trial::List(_) | Trial::Show(_) | Trial::Logs(_) | Trial::Metrics(_) | Trial::Plot(_) | Trial::Export(_) | Trial::Audit(_)
            | Trial::Why(_) | Trial::Stacks(_) | Trial::Artifact(ArtifactCommand::List(_) | ArtifactCommand::Get(_))),
        Command::Checkpoint(verb) => matches!(verb,
            Checkpoint::List { .. } | Checkpoint::Show(_) | Checkpoint::Verify(_) | Checkpoint::Export(_) | Checkpoint::Diff { .. }),
        Command::Dataset(verb) => matches!(verb,
            Dataset::List(_) | Dataset::Show(_) | Dataset::Verify(_) | Dataset::Export { .. } | Dataset::Diff(_)),
        Command::Model(verb) => matches!(verb,
            Model::List | Model::Show { .. } | Model::History { .. } | Model::Card { .. } | Model::Monitor(_)),
        Command::Feature(verb) => matches!(verb, Feature::List | Feature::Show { .. } | Feature::Get { .. } | Feature::Drift { .. }),
        Command::Deployment(verb) => matches!(verb, Deployment::List | Deployment::Show { .. }),
        Command::Rollout(verb) => matches!(verb, RolloutCommand::Status { .. }),
        Command::Fleet(verb) => matches!(verb, Fleet::Status | Fleet::List | Fleet::Ca { .. }),
        _ => false,
    }
}
