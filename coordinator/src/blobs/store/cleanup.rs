//! Deletes objects. The order is always the same: list, confirm that this coordinator still leads, delete the listed names. So a deletion
//! that is delayed, even beyond a change of the leader, cannot hit a later upload.

use std::collections::BTreeMap;
use std::time::Duration;

use bonfire_domain::Digest;

use super::objects::Copies;
use super::{Area, FOUND_VALID, LISTINGS_MAX, Store, StoreFault, in_parallel};
use crate::blobs::references::{BlobUsers, References};

impl Store {
    /// Deletes all copies of those blobs that are condemned. Those that a backup keeps stay, and become orphans.
    pub(crate) async fn delete_condemned(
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
        let condemned = users.app.read(move |view| {
            let blobs = view.cluster.library().blobs();
            listed.retain(|(digest, _)| blobs.is_condemned(digest));
            listed
        });
        let condemned = condemned.await.map_err(StoreFault::unavailable)?;
        let mut names = Vec::new();
        let kept = self.kept(users).await?;
        for (digest, copies) in condemned {
            if !kept.has(Area::Blobs, &digest) {
                names.extend(copies.into_names());
            }
        }
        self.delete(Area::Blobs, digests, names).await
    }

    /// Deletes duplicates, abandoned uploads and unused files of runs that are older than `age`. Returns the unused blobs of that age,
    /// which must be condemned before they are deleted.
    pub(crate) async fn clean_up(
        &self,
        users: &BlobUsers,
        now_ms: i64,
        age: Duration,
    ) -> Result<Vec<Digest>, StoreFault> {
        self.known().blobs.retain(|_, blob| {
            blob.wanted.is_some_and(|at| at.elapsed() < age)
                || blob.found.is_some_and(|(_, at)| at.elapsed() < FOUND_VALID)
        });
        let age_ms = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
        let old = now_ms.saturating_sub_unsigned(age_ms);

        let files = self.list(Area::Files).await?;
        let blobs = self.list(Area::Blobs).await?;
        let cluster = users.app.snapshot().await;
        let cluster = cluster.map_err(StoreFault::unavailable)?;
        let used = References::read(cluster.clone(), &users.runs).await;
        let used = used.map_err(StoreFault::unavailable)?;
        let kept = self.kept(users).await?;
        let is_needed = |area, digest: &Digest| used.has(area, digest) || kept.has(area, digest);
        let (mut digests, mut names) = (Vec::new(), Vec::new());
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
        let (mut digests, mut names, mut orphans) = (Vec::new(), Vec::new(), Vec::new());
        for (digest, copies) in blobs {
            let before = names.len();
            if is_needed(Area::Blobs, &digest) {
                names.extend(copies.into_surplus(Area::Blobs, old));
            } else if copies.is_older(old)
                && !references.is_condemned(&digest)
                && !references.garbage().contains(&digest)
            {
                orphans.push(digest);
            }
            digests.extend((names.len() > before).then_some(digest));
        }
        names.extend(kept.expired);
        self.delete(Area::Blobs, &digests, names).await?;
        orphans.retain(|digest| !self.is_wanted(Area::Blobs, *digest, age));
        Ok(orphans)
    }

    pub(super) async fn list(&self, area: Area) -> Result<BTreeMap<Digest, Copies>, StoreFault> {
        let objects = self.client().await?.list(area.folder()).await?;
        Ok(Copies::by_digest(area, objects))
    }

    fn is_wanted(&self, area: Area, digest: Digest, age: Duration) -> bool {
        let wanted = self.known().blobs.get(&(area, digest)).map(|b| b.wanted);
        wanted.flatten().is_some_and(|at| at.elapsed() < age)
    }

    /// Deletes listed objects, which belong to these blobs.
    pub(super) async fn delete(
        &self,
        area: Area,
        digests: &[Digest],
        names: Vec<String>,
    ) -> Result<(), StoreFault> {
        let mut deleted = Ok(());
        // A command that only reads leaves them to the owner, which finds them as orphans.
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
