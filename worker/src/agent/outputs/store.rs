//! Stores the outputs of one folder under the fleet's policy, and tells the coordinator about the
//! files that were not stored. The message with the uploaded files and these notes is called a
//! *delivery*.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bonfire_domain::cluster::{NOT_KEPT_NOTES_MAX, list_names, not_kept_note};
use bonfire_domain::model::outputs::{
    AttemptFacts, Delivery, FileDetails, FileSet, Links, OutputPolicy, Writer, link_target,
};
use bonfire_launch::secrets::secrets_of;
use bonfire_runtime::machine::clock;

use super::calls::{deliver, request_policy};
use super::folder::AttemptFolders;
use super::list::OutputFile;
use super::permission::{DeletionPermits, Permission};
use super::selection::{OutputDecision, SelectionRules};
use super::upload::{OutputUploader, RefusedFile};
use super::{OutputStorage, blocking, digest_of_secrets, unstored_checkpoints};
use crate::agent::blobs::fetcher::FetchError;

/// Smaller uploads need no reserved space on the coordinator's disk.
const RESERVED_BYTES_MIN: u64 = 1 << 20;
/// At most this many files of a set get an entry in the replicated state. The remaining files share
/// a manifest.
const ENTRIES_MAX: usize = 100;
/// A long upload is delivered in parts, because the coordinator deletes blobs that nothing has
/// referred to for an hour.
const PARTIAL_DELIVERY_INTERVAL: Duration = Duration::from_secs(600);

/// The files to upload, for the two file sets of a [`Delivery`].
#[derive(Default)]
struct FilesToUpload {
    /// The fleet keeps these files permanently.
    usual: Vec<OutputFile>,
    /// The fleet keeps these files until a better trial beats this trial.
    large: Vec<OutputFile>,
    /// The names of the files that the program has written, and that are deleted without a copy.
    dropped: Vec<String>,
}

/// Stores the outputs of one folder, and collects the permits to delete the local files.
pub(super) struct FolderStoreTask<'a> {
    pub outputs: &'a OutputStorage,
    pub folder: &'a mut AttemptFolders,
    pub writer: Writer,
    /// The permits stay valid after an error.
    pub permits: DeletionPermits,
    /// Lines for the trial's log.
    pub messages: Vec<String>,
    /// Whether the coordinator has been told that more files will follow.
    pub has_delivered_part: bool,
}

impl FolderStoreTask<'_> {
    pub async fn store(
        &mut self,
        mut policy: OutputPolicy,
        facts: &AttemptFacts,
    ) -> Result<(), FetchError> {
        let fetcher = &self.outputs.fetcher;
        let record = &mut self.folder.record;
        record.is_cut_short |= facts.is_broken;
        // The files of other members have a prefix, and so are in no named folder.
        if !record.is_in_place && self.writer.id.attempt.member() == 0 {
            record.named_by_steps.clone_from(&facts.named_by_steps);
        }
        let is_cancelled = Permission::by_cancel(record.is_discarded, facts).is_some();
        if record.is_cut_short && !is_cancelled && !record.is_unpacked {
            record.is_unpacked = true;
            unstored_checkpoints::unpack_all(fetcher, self.folder, facts).await;
        }

        let mut decisions = self.choose(self.undecided().await, &policy, facts).await;
        if bytes_to_store(&decisions) >= RESERVED_BYTES_MIN {
            // Other workers may have used up the free space since the policy was first requested.
            policy.room_bytes = request_policy(fetcher, &self.writer, bytes_to_store(&decisions))
                .await?
                .room_bytes;
            let files = decisions.into_iter().map(|(file, _)| file).collect();
            decisions = self.choose(files, &policy, facts).await;
        }

        fetcher
            .left_bytes
            .store(bytes_to_store(&decisions), Ordering::Relaxed);

        let mut sets = FilesToUpload::default();
        let mut deleted = Vec::new();
        let mut refused = Vec::new();
        for (file, decision) in decisions {
            match decision {
                OutputDecision::Store { is_large: false } => sets.usual.push(file),
                OutputDecision::Store { is_large: true } => sets.large.push(file),
                OutputDecision::Delete(permission) => {
                    sets.dropped.push(file.name.clone());
                    deleted.push((file, permission));
                }
                OutputDecision::Leave(reason) => refused.push(RefusedFile { file, reason }),
                OutputDecision::Wait => {}
            }
        }

        let (mut delivery, uploaded) = self.upload(sets, &policy, facts, &mut refused).await?;

        let expired =
            self.folder.record.since.and_then(|since| {
                Permission::by_time_limit(since, clock::wall(), policy.keep_seconds)
            });
        if let Some(permission) = expired {
            deleted.extend(refused.drain(..).map(|refusal| (refusal.file, permission)));
        }

        let reasons = deleted
            .iter()
            .map(|(file, permission)| (file, permission.reason()));
        for (reason, files) in group_by_reason(reasons) {
            let names: Vec<_> = files.iter().map(|file| file.name.clone()).collect();
            let note = not_kept_note(reason, &names);

            // The delivery mentions only files that were deleted because the trial was beaten, or
            // because they expired. The spec has asked for the other deletions, so they appear only
            // in the trial's log.
            let is_loss = [Permission::beaten(facts), expired]
                .iter()
                .flatten()
                .any(|permission| permission.reason() == reason);
            if is_loss {
                delivery.deleted.push(note.clone());
            }
            self.messages.push(note);
        }

        delivery.left = self.notes_on(&refused);
        delivery.parts = self.folder.rank_parts().into_values().collect();
        // Even an empty delivery can be needed: it tells the coordinator that a lost worker had no
        // outputs, or that no files remain on the worker.
        if self.folder.is_aside()
            || facts.is_broken
            || self.has_delivered_part
            || delivery != Delivery::new(self.writer.clone())
        {
            self.deliver(&delivery, uploaded).await?;
        }

        for (file, permission) in &deleted {
            self.permits.add(file, *permission);
        }
        if !refused.is_empty() {
            self.folder.record.since.get_or_insert(clock::wall());
        }
        self.messages.extend(delivery.left);
        Ok(())
    }

    /// The outputs that have no deletion permit yet.
    pub async fn undecided(&self) -> Vec<OutputFile> {
        let folder = self.folder.clone();
        let mut files = blocking(move || folder.list()).await;
        files.retain(|file| !self.permits.cover(file));
        files
    }

    /// One note for each reason why files stay on the worker, with the machine and the path of
    /// those files.
    pub fn notes_on(&self, refused: &[RefusedFile]) -> Vec<String> {
        let reasons = refused
            .iter()
            .map(|refusal| (&refusal.file, refusal.reason.as_str()));
        group_by_reason(reasons)
            .into_iter()
            .take(NOT_KEPT_NOTES_MAX)
            .map(|(reason, files)| self.refusal_note(reason, &files))
            .collect()
    }

    fn refusal_note(&self, reason: &str, files: &[&OutputFile]) -> String {
        let paths: Vec<PathBuf> = files
            .iter()
            .map(|file| self.folder.path_aside(&file.path))
            .collect();
        let common = paths[0]
            .ancestors()
            .skip(1)
            .find(|ancestor| paths.iter().all(|path| path.starts_with(ancestor)))
            .unwrap_or(&self.folder.aside);
        let names: Vec<_> = paths
            .iter()
            .filter_map(|path| Some(path.strip_prefix(common).ok()?.display().to_string()))
            .collect();

        let machine = &self.outputs.machine;
        let common = common.display();
        let names = list_names(&names);
        let risk = if self.outputs.is_temporary {
            "; the disk of this temporary worker may go with it"
        } else {
            ""
        };
        format!("not stored ({reason}{risk}), but left in {machine}:{common}: {names}")
    }

    async fn choose(
        &mut self,
        files: Vec<OutputFile>,
        policy: &OutputPolicy,
        facts: &AttemptFacts,
    ) -> Vec<(OutputFile, OutputDecision)> {
        let record = self.folder.record.clone();
        let policy = policy.clone();
        let facts = facts.clone();
        let prefix = self.prefix();
        let is_temporary = self.outputs.is_temporary;
        let choose = move || {
            SelectionRules {
                record: &record,
                policy: &policy,
                facts: &facts,
                prefix: &prefix,
                is_temporary,
            }
            .choose(files)
        };

        let decisions;
        (decisions, self.messages) = blocking(choose).await;
        decisions
    }

    /// Uploads the usual and the large files. Returns the delivery that has not been sent yet, and
    /// the files in that delivery.
    async fn upload(
        &mut self,
        sets: FilesToUpload,
        policy: &OutputPolicy,
        facts: &AttemptFacts,
        refused: &mut Vec<RefusedFile>,
    ) -> Result<(Delivery, Vec<OutputFile>), FetchError> {
        let record = &self.folder.record;
        let uploader = OutputUploader {
            fetcher: self.outputs.fetcher.clone(),
            prefix: self.prefix(),
            secrets: (digest_of_secrets(&record.secrets) == record.secret_values).then(|| {
                [
                    secrets_of(&record.secrets),
                    record.submitted_secrets.clone(),
                ]
                .concat()
                .into()
            }),
            blob_bytes_max: policy.blob_bytes_max,
        };

        let mut delivery = Delivery::new(self.writer.clone());
        let mut uploaded = Vec::new();
        let mut last_delivery = Instant::now();
        let mut entries_left = facts.entries_left;
        let (mut links, mut of_folder) = self.links_and_folders(&sets, refused).await;

        for (is_large, mut files) in [(false, sets.usual), (true, sets.large)] {
            let single_blob_files: Vec<OutputFile> = files
                .extract_if(.., |file| file.bytes <= policy.blob_bytes_max)
                .take(ENTRIES_MAX.min(entries_left))
                .collect();
            entries_left -= single_blob_files.len();

            // The files of the set that is being built.
            let mut in_set = Vec::new();
            for file in single_blob_files {
                let set = file_set_of(&mut delivery, is_large);
                match uploader.upload_as_blob(&file, set).await? {
                    Ok(()) => {
                        in_set.push(file.clone());
                        uploaded.push(file);
                    }
                    Err(reason) => refused.push(RefusedFile { file, reason }),
                }

                if last_delivery.elapsed() > PARTIAL_DELIVERY_INTERVAL {
                    let details = self.details_of(std::mem::take(&mut in_set), facts).await;
                    uploader
                        .upload_packed(Vec::new(), Links::new(), details, set)
                        .await?;
                    let part = std::mem::replace(&mut delivery, Delivery::new(self.writer.clone()));
                    self.deliver_part(part, std::mem::take(&mut uploaded))
                        .await?;
                    last_delivery = Instant::now();
                }
            }

            in_set.extend(files.iter().cloned());
            let mut details = self.details_of(in_set, facts).await;
            details.empty_folders.append(&mut of_folder.empty_folders);
            details.omitted.append(&mut of_folder.omitted);
            let set = file_set_of(&mut delivery, is_large);
            let not_packed = uploader
                .upload_packed(files.clone(), std::mem::take(&mut links), details, set)
                .await?;
            let paths: BTreeSet<&PathBuf> = not_packed
                .iter()
                .map(|refusal| &refusal.file.path)
                .collect();
            uploaded.extend(files.into_iter().filter(|file| !paths.contains(&file.path)));
            refused.extend(not_packed);
        }

        Ok((delivery, uploaded))
    }

    /// The symbolic links, and the details that belong to no stored file.
    async fn links_and_folders(
        &mut self,
        sets: &FilesToUpload,
        refused: &[RefusedFile],
    ) -> (Links, FileDetails) {
        // A folder with refused files is processed repeatedly. This part is stored only once.
        if self.folder.record.since.is_some() {
            return Default::default();
        }

        let outputs = sets.usual.iter().chain(&sets.large);
        let stored: Vec<String> = outputs
            .chain(refused.iter().map(|refusal| &refusal.file))
            .map(|file| file.name.clone())
            .collect();
        let dropped = sets.dropped.clone();
        let folder = self.folder.clone();
        let (links, details) = blocking(move || {
            let details = FileDetails {
                empty_folders: folder.empty_folders(),
                omitted: folder.omitted(&stored, dropped),
                ..FileDetails::default()
            };
            (folder.links(), details)
        })
        .await;

        let outward_links: Vec<_> = links
            .iter()
            .filter(|(name, target)| link_target(name, target).is_none())
            .map(|(name, _)| name.clone())
            .collect();
        if !outward_links.is_empty() {
            self.messages.push(format!(
                "these links lead out of the outputs, so only their targets' names are stored: {}",
                list_names(&outward_links)
            ));
        }
        (links, details)
    }

    async fn details_of(&self, files: Vec<OutputFile>, facts: &AttemptFacts) -> FileDetails {
        if files.is_empty() {
            return FileDetails::default();
        }
        let folder = self.folder.clone();
        // After a crash, the worker may be back before the coordinator knows of the loss.
        let has_crashed = folder.record.is_cut_short && !self.writer.has_finished;
        let is_broken = facts.is_broken || folder.record.has_failed || has_crashed;
        blocking(move || folder.details_of(&files, is_broken)).await
    }

    /// Delivers the first files of a long upload.
    async fn deliver_part(
        &mut self,
        mut part: Delivery,
        files: Vec<OutputFile>,
    ) -> Result<(), FetchError> {
        // If the worker is lost now, later steps must not take this part for the whole.
        let machine = &self.outputs.machine;
        part.left = vec![format!("the upload from {machine} has not finished")];
        self.deliver(&part, files).await?;
        self.has_delivered_part = true;

        // The delivery has released the reserved disk space, so reserve it again.
        let fetcher = &self.outputs.fetcher;
        let bytes = fetcher.left_bytes.load(Ordering::Relaxed);
        request_policy(fetcher, &self.writer, bytes).await.map(drop)
    }

    async fn deliver(
        &mut self,
        delivery: &Delivery,
        files: Vec<OutputFile>,
    ) -> Result<(), FetchError> {
        let receipt = deliver(&self.outputs.fetcher, delivery).await?;
        for file in &files {
            self.permits.add(file, Permission::delivered(&receipt));
        }
        Ok(())
    }

    /// The prefix of this member's artifact names.
    fn prefix(&self) -> String {
        match self.writer.id.attempt.member() {
            0 => String::new(),
            member => format!("member-{member}/"),
        }
    }
}

fn file_set_of(delivery: &mut Delivery, is_large: bool) -> &mut FileSet {
    if is_large {
        &mut delivery.large
    } else {
        &mut delivery.usual
    }
}

fn bytes_to_store(decisions: &[(OutputFile, OutputDecision)]) -> u64 {
    decisions
        .iter()
        .filter(|(_, decision)| matches!(decision, OutputDecision::Store { .. }))
        .map(|(file, _)| file.bytes)
        .sum()
}

fn group_by_reason<'a>(
    files: impl Iterator<Item = (&'a OutputFile, &'a str)>,
) -> BTreeMap<&'a str, Vec<&'a OutputFile>> {
    let mut groups: BTreeMap<&str, Vec<&OutputFile>> = BTreeMap::new();
    for (file, reason) in files {
        groups.entry(reason).or_default().push(file);
    }
    groups
}
