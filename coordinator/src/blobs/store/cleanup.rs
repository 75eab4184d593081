//! Deletes objects from the object store. The order is always the same: list, confirm that this
//! coordinator still leads, delete the listed names. A later upload uses new names. So a delayed
//! deletion cannot hit it, even after a change of the leader.

use std::collections::BTreeMap;
use std::time::Duration;

use bonfire_domain::Digest;

use super::client::Client;
use super::objects::Copies;
use super::{Area, LISTINGS_MAX, Store, StoreFault, in_parallel};
use crate::access::tokens::system_time;
use crate::app::View;
use crate::blobs::janitor::age_of_orphans;
use crate::blobs::references::{BlobUsers, References};

impl Client {
    /// Lists all blobs of an area. 200 TB are 12 million objects, so only the names of one page are
    /// in memory at a time.
    pub(super) async fn list_copies(
        &self,
        area: Area,
    ) -> Result<BTreeMap<Digest, Copies>, StoreFault> {
        let mut by_digest = BTreeMap::new();
        let mut page_token = None;
        loop {
            let mut objects = Vec::new();
            page_token = self
                .list_page(area.folder(), page_token, &mut objects)
                .await?;
            Copies::add(&mut by_digest, area, objects);
            if page_token.is_none() {
                return Ok(by_digest);
            }
        }
    }
}

impl Store {
    /// Deletes all copies of the blobs that are marked for deletion. Blobs that a backup retains
    /// stay, and become orphans.
    pub(crate) async fn delete_marked(
        &self,
        users: &BlobUsers,
        digests: &[Digest],
    ) -> Result<(), StoreFault> {
        let list = |digest: Digest| {
            let store = self.clone();
            async move { Ok((digest, store.copies(Area::Blobs, digest).await?)) }
        };
        let mut listed: Vec<(Digest, Copies)> = Vec::new();
        in_parallel(digests.to_vec(), LISTINGS_MAX, list, |l| listed.push(l)).await?;

        let marked_blobs = users
            .app
            .read(move |view| {
                let blobs = view.cluster.library().blobs();
                listed.retain(|(digest, _)| blobs.is_marked_for_deletion(digest));
                listed
            })
            .await?;

        let mut names = Vec::new();
        let retained = self.retained(users).await?;
        for (digest, copies) in marked_blobs {
            if !retained.has(Area::Blobs, &digest) {
                names.extend(copies.into_names());
            }
        }
        self.delete(Area::Blobs, digests, names).await
    }

    /// Deletes duplicates, abandoned uploads and unused files of runs that are older than `age`.
    /// Returns the orphaned blobs, which must be marked for deletion before they are deleted.
    pub(crate) async fn clean_up(
        &self,
        users: &BlobUsers,
        now_ms: i64,
        age: Duration,
    ) -> Result<Vec<Digest>, StoreFault> {
        let read = move |view: &View<'_>| age_of_orphans(view.cluster, system_time(), age);
        let orphan_age = users.app.read(read).await?;
        self.0.cache.lock().blobs.retain(|_, blob| {
            blob.last_requested
                .is_some_and(|time| time.elapsed() < orphan_age)
                || blob.listed.is_some_and(|listed| listed.is_fresh())
        });
        let [cutoff_ms, orphan_cutoff_ms] = [age, orphan_age].map(|age| {
            now_ms.saturating_sub_unsigned(u64::try_from(age.as_millis()).unwrap_or(u64::MAX))
        });

        let files = self.list(Area::Files).await?;
        let blobs = self.list(Area::Blobs).await?;
        let cluster = users.app.snapshot().await?;
        let used = References::read(cluster.clone(), &users.runs).await?;
        let retained = self.retained(users).await?;
        let is_needed =
            |area, digest: &Digest| used.has(area, digest) || retained.has(area, digest);

        let mut digests = Vec::new();
        let mut names = Vec::new();
        for (digest, copies) in files {
            let count_before = names.len();
            if is_needed(Area::Files, &digest) {
                names.extend(copies.into_surplus(Area::Files, cutoff_ms));
            } else if copies.is_older(cutoff_ms)
                && !self.was_requested_within(Area::Files, digest, age)
            {
                // Unlike a blob, a file needs no mark for deletion in the log: each upload of a
                // file writes a new copy, which this deletion cannot hit.
                names.extend(copies.into_names());
            }
            if names.len() > count_before {
                digests.push(digest);
            }
        }
        self.delete(Area::Files, &digests, names).await?;

        let references = cluster.library().blobs();
        let mut digests = Vec::new();
        let mut names = Vec::new();
        let mut orphans = Vec::new();
        for (digest, copies) in blobs {
            let count_before = names.len();
            if is_needed(Area::Blobs, &digest) {
                names.extend(copies.into_surplus(Area::Blobs, cutoff_ms));
            } else if copies.is_older(orphan_cutoff_ms)
                && !references.is_marked_for_deletion(&digest)
                && !references.garbage().contains(&digest)
            {
                orphans.push(digest);
            }
            if names.len() > count_before {
                digests.push(digest);
            }
        }
        names.extend(retained.expired);
        self.delete(Area::Blobs, &digests, names).await?;

        orphans.retain(|digest| !self.was_requested_within(Area::Blobs, *digest, orphan_age));
        Ok(orphans)
    }

    pub(super) async fn list(&self, area: Area) -> Result<BTreeMap<Digest, Copies>, StoreFault> {
        self.client().await?.list_copies(area).await
    }

    fn was_requested_within(&self, area: Area, digest: Digest, age: Duration) -> bool {
        let last_requested = self
            .0
            .cache
            .lock()
            .blobs
            .get(&(area, digest))
            .and_then(|blob| blob.last_requested);
        last_requested.is_some_and(|time| time.elapsed() < age)
    }

    /// Deletes the objects `names`, which come from a listing and belong to the blobs `digests`.
    pub(super) async fn delete(
        &self,
        area: Area,
        digests: &[Digest],
        names: Vec<String>,
    ) -> Result<(), StoreFault> {
        let mut deleted = Ok(());
        // The coordinator of a read-only CLI command deletes nothing. A later leader finds the
        // objects as orphans.
        if let Some(lease) = self.lease()
            && !lease.only_reads()
            && !names.is_empty()
        {
            let client = lease.client().await?;
            lease.confirm(client).await?;
            deleted = client.delete(names).await;
        }
        if !digests.is_empty() {
            self.invalidate(area, digests);
        }
        deleted
    }
}
