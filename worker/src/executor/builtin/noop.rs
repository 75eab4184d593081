//! A trial without training, for tests and benchmarks: it sleeps, and reports values from a
//! formula.

use std::time::Duration;

use bonfire_domain::model::fault::AttemptEnd;
use bonfire_domain::model::metric::Point;
use bonfire_domain::spec::Millis;
use bonfire_runtime::executor::trial::{Position, Trial};
use bonfire_runtime::machine::clock;
use bonfire_runtime::protocol::frames::{Content, ExecutorMessage, WrittenCheckpoint};

/// Runs the epochs after the checkpoint, up to the target epoch, with one step each.
///
/// After epoch e, `valid.loss` is `(x - 0.3)^2 + 1/e`.
pub fn run(trial: &Trial<'_>, x: f64, sleep: Millis) -> AttemptEnd {
    let order = &trial.begin.order;
    let start_epoch = order.from.as_ref().map_or(0, |checkpoint| checkpoint.epoch);
    trial.report_started(start_epoch);
    let mut saved_epoch = start_epoch;
    let mut value = None;

    for epoch in start_epoch + 1..=order.target_epoch {
        if sleep.0 > 0 {
            trial.outbox.flush();
        }

        let sleep = Duration::from_millis(sleep.0);
        if let Some(save) = trial.inbox.wait_end(sleep) {
            if save && saved_epoch < epoch - 1 {
                report_checkpoint(trial, epoch - 1, value);
            }
            return AttemptEnd::on_order(save);
        }

        let last = epoch == order.target_epoch;
        let position = Position {
            step: epoch,
            epoch,
            epoch_ends: true,
            last,
        };

        value = None;
        if trial.evaluates_at(position) {
            let loss = (x - 0.3) * (x - 0.3) + 1.0 / epoch as f64;
            let key = "valid.loss".to_owned();
            let time = clock::wall();
            trial.report_points(vec![Point {
                key,
                step: epoch,
                epoch: epoch as f64,
                value: loss,
                time,
            }]);
            if trial.spec.objective.metric == "valid.loss" {
                trial.report_evaluation(position, loss, vec![("valid.loss".to_owned(), loss)]);
                value = Some(loss);
            }
        }

        if position.completes(trial.spec.checkpoint.every) || (last && trial.ends_at_rung()) {
            report_checkpoint(trial, epoch, value);
            saved_epoch = epoch;
        }
    }

    AttemptEnd::Reached
}

/// Reports a checkpoint without files, whose only state is the epoch.
fn report_checkpoint(trial: &Trial<'_>, epoch: u64, value: Option<f64>) {
    if !trial.is_reporter() {
        return;
    }
    trial
        .outbox
        .queue(&ExecutorMessage::Checkpoint(Box::new(WrittenCheckpoint {
            id: trial.id(),
            step: epoch,
            epoch,
            value,
            dir: trial.begin.spool.clone(),
            manifest: None,
            chunks: Vec::new(),
            content: Content::Chunks,
        })));
}
