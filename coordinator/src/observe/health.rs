//! The current problems of the coordinator. The coordinator is ready if it has no problems.
//! `/readyz` shows the problems.
//!
//! Notices are conditions that may delay trials, although the coordinator is ready.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::RwLock;

/// A notice is shown for this long after it was last set.
const NOTICE_LIFETIME: Duration = Duration::from_secs(30);

/// A part of the coordinator that can have a problem.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Component {
    /// The Raft log.
    Log,
    Leadership,
    /// The storage of metrics.
    Tracker,
    Shutdown,
}

/// A kind of notice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Notice {
    /// Connections are refused, because there are too many.
    Connections,
    /// The object store is unreachable, throttles, or refuses requests.
    Store,
}

#[derive(Debug)]
struct NoticeRecord {
    last_set: Instant,
    text: String,
}

/// The current problem of each component, and the recent notices. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct Health {
    problems: Arc<RwLock<BTreeMap<Component, String>>>,
    notices: Arc<RwLock<BTreeMap<Notice, NoticeRecord>>>,
    /// How often [`Notice::Store`] was set.
    store_failures: Arc<AtomicU64>,
    /// Whether a blob upload hit a full disk within the last minute, and no later upload has
    /// succeeded.
    pub(crate) is_full: Arc<AtomicBool>,
}

impl Health {
    /// Records the problem of a component. Returns true if the component had no problem before, so
    /// that the caller logs only new problems.
    pub(crate) fn set_problem(&self, component: Component, problem: impl Into<String>) -> bool {
        self.problems
            .write()
            .insert(component, problem.into())
            .is_none()
    }

    /// Removes the problem of a component. Returns true if there was one.
    pub(crate) fn clear_problem(&self, component: Component) -> bool {
        // Usually there is no problem, and a shared lock is enough.
        self.problems.read().contains_key(&component)
            && self.problems.write().remove(&component).is_some()
    }

    pub(crate) fn is_ready(&self) -> bool {
        self.problems.read().is_empty()
    }

    /// The problems, one per line; `None` if there are none.
    pub(crate) fn problems(&self) -> Option<String> {
        let problems: Vec<String> = self.problems.read().values().cloned().collect();
        (!problems.is_empty()).then(|| problems.join("\n"))
    }

    /// What cannot be written because the disk is full, with the remedy.
    pub(crate) fn full_disk(&self) -> Option<String> {
        let problems = self.problems.read();
        let problem = problems
            .get(&Component::Log)
            .or(problems.get(&Component::Tracker));
        let text = "the coordinator's disk is full: free some space, and it continues by itself";
        let of_uploads = || {
            self.is_full
                .load(Ordering::Relaxed)
                .then(|| text.to_owned())
        };
        problem.cloned().or_else(of_uploads)
    }

    /// Records a notice with the cause and remedy of a condition. Returns true if the notice is not
    /// shown already, so that the caller logs it once.
    pub(crate) fn set_notice(&self, notice: Notice, text: impl Into<String>) -> bool {
        if notice == Notice::Store {
            self.store_failures.fetch_add(1, Ordering::Relaxed);
        }

        let mut notices = self.notices.write();
        let record = NoticeRecord {
            last_set: Instant::now(),
            text: text.into(),
        };
        notices
            .insert(notice, record)
            .is_none_or(|previous| previous.last_set.elapsed() >= NOTICE_LIFETIME)
    }

    /// Whether a notice is shown now.
    pub(crate) fn has_notice(&self, notice: Notice) -> bool {
        let notices = self.notices.read();
        notices
            .get(&notice)
            .is_some_and(|record| record.last_set.elapsed() < NOTICE_LIFETIME)
    }

    pub(crate) fn store_failures(&self) -> u64 {
        self.store_failures.load(Ordering::Relaxed)
    }

    /// The notices that are shown at this time.
    pub(crate) fn notices(&self, now: Instant) -> Vec<String> {
        let notices = self.notices.read();
        notices
            .values()
            .filter(|record| now.duration_since(record.last_set) < NOTICE_LIFETIME)
            .map(|record| record.text.clone())
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_notice_expires_and_leaves_the_coordinator_ready() {
        let health = Health::default();
        let before = Instant::now();
        assert!(health.set_notice(Notice::Connections, "too many"));
        assert!(health.is_ready());
        assert_eq!(health.notices(before), ["too many"]);
        assert!(health.notices(Instant::now() + NOTICE_LIFETIME).is_empty());
    }

    #[test]
    fn ready_without_problems() {
        let health = Health::default();
        assert_eq!(health.problems(), None);
        assert!(health.set_problem(Component::Log, "no space"));
        assert!(
            !health.set_problem(Component::Log, "no space"),
            "not a new problem"
        );
        health.set_problem(Component::Tracker, "no space either");
        assert_eq!(
            health.problems().as_deref(),
            Some("no space\nno space either")
        );
        health.clear_problem(Component::Log);
        health.clear_problem(Component::Tracker);
        assert_eq!(health.problems(), None);
    }
}
