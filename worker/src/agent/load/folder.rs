//! The folder with the working directory of a trial. The folder has the same path at each start,
//! because programs write absolute paths into their checkpoints. So only one attempt may use the
//! folder at a time.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use bonfire_domain::Digest;
use bonfire_domain::messages::order::StartOrder;
use bonfire_domain::model::outputs::Writer;
use bonfire_domain::model::secrets::{is_unusual, submitted_secrets};
use bonfire_domain::spec::{Program, Spec};
use parking_lot::Mutex;

use super::Loader;
use crate::agent::outputs::{AttemptFolders, LockedTrialFolder, OutputStorage, TRIAL_PREFIX};

/// A lock for each folder that an attempt holds or waits for.
pub(super) type FolderLocks = Arc<Mutex<BTreeMap<PathBuf, Arc<tokio::sync::Mutex<()>>>>>;

impl Loader {
    pub fn outputs(&self) -> OutputStorage {
        self.host.outputs.clone()
    }

    pub fn is_storing(&self) -> bool {
        self.host.outputs.is_busy()
    }

    /// How many members of an attempt on this worker have a lower rank than this member.
    pub(super) fn members_before(&self, order: &StartOrder) -> usize {
        order
            .members
            .iter()
            .filter(|member| member.slot.worker == self.host.worker)
            .filter(|member| member.number < order.id.attempt.member())
            .count()
    }

    /// Locks and prepares the trial's folder. Waits while an earlier attempt of the trial still
    /// runs here, or uploads its files.
    pub(super) async fn take_folder(
        &self,
        order: &StartOrder,
        program: &Program,
    ) -> io::Result<LockedTrialFolder> {
        // Members are numbered per worker, so that the first member here has the same path whatever
        // its rank is. The path uses the trial's name because, unlike the id, the name stays the
        // same when the fleet is restored.
        let trial = Digest::of(order.label.as_bytes()).short();
        let name = format!("{TRIAL_PREFIX}{trial}-{}", self.members_before(order));
        let path = self.host.spool.join(name);
        let lock = {
            let mut locks = self.folder_locks.lock();
            locks.retain(|_, lock| Arc::strong_count(lock) > 1);
            Arc::clone(locks.entry(path.clone()).or_default())
        };
        let lock = Some(lock.lock_owned().await);

        let writer = Writer {
            id: order.id,
            trial: Some(order.label.clone()),
            has_finished: false,
        };
        // A program that runs in place works outside the trial's folder. That folder only gets the
        // files of checkpoints, and copies of the files that `keep` names. So keep all of them.
        let keep = if program.here.is_some() {
            Some(vec!["**".to_owned()])
        } else {
            program.keep.clone()
        };
        let mut record =
            self.host
                .outputs
                .record(writer, &self.spool_of(order), keep, program.secrets.clone());
        if let Ok(spec) = Spec::from_canonical(&order.spec) {
            record.is_step = spec.step.file.is_some();
            record.limits_checkpoint_files = spec.limits_checkpoint_files();
        }
        record.is_in_place = program.here.is_some();
        record.submitted_secrets = submitted_secrets(program);
        record
            .submitted_secrets
            .extend(bonfire_launch::secrets::dotenv_secrets(program));
        record.submitted_secrets.retain(|secret| is_unusual(secret));
        let folder = AttemptFolders::new(&path, record);
        LockedTrialFolder { folder, lock }.prepare().await
    }
}
