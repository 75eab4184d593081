//! Deletes objects. The order is always the same: list, confirm that this coordinator still leads,
//! delete the listed names. So a deletion that is delayed, even beyond a change of the leader,
//! cannot hit a later upload.

use std::collections::BTreeMap;
use std::time::Duration;

use bonfire_domain::Digest;

use super::client::Client;
use super::objects::Copies;
use super::{Area, FOUND_VALID, LISTINGS_MAX, Store, StoreFault, in_parallel};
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
        let mut all = BTreeMap::new();
        let mut page_token = None;
        loop {
            let mut objects = Vec::new();
            page_token = self
                .list_page(area.folder(), page_token, &mut objects)
                .await?;
            Copies::add(&mut all, area, objects);
            if page_token.is_none() {
                return Ok(all);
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
            .await
            .map_err(StoreFault::unavailable)?;

        let mut names = Vec::new();
        let kept = self.kept(users).await?;
        for (digest, copies) in marked_blobs {
            if !kept.has(Area::Blobs, &digest) {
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
        let orphan_age = users
            .app
            .read(read)
            .await
            .map_err(StoreFault::unavailable)?;
        self.known().blobs.retain(|_, blob| {
            blob.wanted.is_some_and(|at| at.elapsed() < orphan_age)
                || blob.found.is_some_and(|(_, at)| at.elapsed() < FOUND_VALID)
        });
        let [old, orphaned] = [age, orphan_age].map(|age| {
            now_ms.saturating_sub_unsigned(u64::try_from(age.as_millis()).unwrap_or(u64::MAX))
        });

        let files = self.list(Area::Files).await?;
        let blobs = self.list(Area::Blobs).await?;
        let cluster = users
            .app
            .snapshot()
            .await
            .map_err(StoreFault::unavailable)?;
        let used = References::read(cluster.clone(), &users.runs)
            .await
            .map_err(StoreFault::unavailable)?;
        let kept = self.kept(users).await?;
        let is_needed = |area, digest: &Digest| used.has(area, digest) || kept.has(area, digest);

        let mut digests = Vec::new();
        let mut names = Vec::new();
        for (digest, copies) in files {
            let before = names.len();
            if is_needed(Area::Files, &digest) {
                names.extend(copies.into_surplus(Area::Files, old));
            } else if copies.is_older(old) && !self.is_wanted(Area::Files, digest, age) {
                // No log entry is needed, because each upload of a file writes a new copy.
                names.extend(copies.into_names());
            }
            digests.extend((names.len() > before).then_some(digest));
        }
        self.delete(Area::Files, &digests, names).await?;

        let references = cluster.library().blobs();
        let mut digests = Vec::new();
        let mut names = Vec::new();
        let mut orphans = Vec::new();
        for (digest, copies) in blobs {
            let before = names.len();
            if is_needed(Area::Blobs, &digest) {
                names.extend(copies.into_surplus(Area::Blobs, old));
            } else if copies.is_older(orphaned)
                && !references.is_marked_for_deletion(&digest)
                && !references.garbage().contains(&digest)
            {
                orphans.push(digest);
            }
            digests.extend((names.len() > before).then_some(digest));
        }
        names.extend(kept.expired);
        self.delete(Area::Blobs, &digests, names).await?;

        orphans.retain(|digest| !self.is_wanted(Area::Blobs, *digest, orphan_age));
        Ok(orphans)
    }

    pub(super) async fn list(&self, area: Area) -> Result<BTreeMap<Digest, Copies>, StoreFault> {
        self.client().await?.list_copies(area).await
    }

    fn is_wanted(&self, area: Area, digest: Digest, age: Duration) -> bool {
        let wanted = self.known().blobs.get(&(area, digest)).map(|b| b.wanted);
        wanted.flatten().is_some_and(|at| at.elapsed() < age)
    }

    /// Deletes the objects `names`, which come from a listing and belong to the blobs `digests`.
    pub(super) async fn delete(
        &self,
        area: Area,
        digests: &[Digest],
        names: Vec<String>,
    ) -> Result<(), StoreFault> {
        let mut deleted = Ok(());
        // A read-only command leaves the objects to the owner of the prefix, which finds them as
        // orphans.
        let lease = self.lease().filter(|lease| !lease.only_reads());
        if let Some(lease) = lease.filter(|_| !names.is_empty()) {
            let client = lease.client().await?;
            lease.confirm(client).await?;
            deleted = client.delete(names).await;
        }
        if !digests.is_empty() {
            self.forget(area, digests);
        }
        deleted
    }
}
