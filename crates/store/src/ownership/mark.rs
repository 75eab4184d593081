//! The mark by which the owner of a folder shows that it runs, and what another process concludes
//! from that mark.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

const FORMAT: &str = "bonfire-owner-1";
/// A mark that is not renewed for this time is stale.
pub(super) const STALE: Duration = Duration::from_secs(30);
/// The clocks of two machines may differ. So even a mark that looks old is watched for several
/// renewals.
pub(super) const WATCH_MIN: Duration = Duration::from_secs(4);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Mark {
    /// Only for messages, since a container has a name of its own.
    pub host: String,
    /// The same for all processes of a machine until the machine restarts.
    pub boot: String,
    /// The namespace in which `pid` is valid.
    namespace: u64,
    pid: u32,
    /// Tells the process from a later one with the same id.
    started_ticks: u64,
    /// The device and the inode of the lock file.
    pub lock: (u64, u64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Free,
    InUse,
    /// Only renewals can show whether the owner runs.
    Unknown,
}

impl Mark {
    pub fn of_this_process(lock: (u64, u64)) -> Mark {
        let pid = std::process::id();
        Mark {
            host: kernel_word("hostname"),
            boot: this_boot(),
            namespace: fs::metadata("/proc/self/ns/pid").map_or(0, |file| file.ino()),
            pid,
            started_ticks: started_ticks(pid).unwrap_or(0),
            lock,
        }
    }

    /// All renewals have the same length, so that they need no further space on a full disk.
    pub fn text(&self, renewal: u64) -> String {
        let Mark {
            host,
            boot,
            namespace,
            pid,
            started_ticks,
            lock: (device, inode),
        } = self;
        format!(
            "{FORMAT} {host} {boot} {namespace} {pid} {started_ticks} {device} {inode} {renewal:016x}\n"
        )
    }

    pub fn parse(text: &[u8]) -> Option<Mark> {
        let mut words = str::from_utf8(text)
            .ok()?
            .strip_prefix(FORMAT)?
            .split_whitespace();
        Some(Mark {
            host: words.next()?.to_owned(),
            boot: words.next()?.to_owned(),
            namespace: words.next()?.parse().ok()?,
            pid: words.next()?.parse().ok()?,
            started_ticks: words.next()?.parse().ok()?,
            lock: (words.next()?.parse().ok()?, words.next()?.parse().ok()?),
        })
    }

    /// Only valid on the machine and in the namespace of the mark.
    pub fn is_running(&self) -> bool {
        started_ticks(self.pid) == Some(self.started_ticks)
    }
}

/// Decides whether the process that has left the mark `found` still owns the folder. The process
/// `own` has been granted the lock.
pub(super) fn decide(found: &Mark, own: &Mark, is_running: bool) -> Verdict {
    // Another machine, or this one before its restart.
    if found.boot != own.boot {
        return Verdict::Unknown;
    }
    let is_visible = found.namespace == own.namespace;
    let is_copy = found.lock.1 != own.lock.1;
    // This process finds its own mark if it could not delete the mark when it last left the folder.
    if is_copy || found == own || (is_visible && !is_running) {
        return Verdict::Free;
    }
    match (found.lock == own.lock, is_visible) {
        // A second mount with locks of its own, or a snapshot.
        (false, _) => Verdict::Unknown,
        // The file system grants every lock.
        (true, true) => Verdict::InUse,
        // Another container. Within a machine, the lock is proof.
        (true, false) => Verdict::Free,
    }
}

pub(super) fn this_boot() -> String {
    kernel_word("random/boot_id")
}

fn kernel_word(name: &str) -> String {
    let text = fs::read_to_string(format!("/proc/sys/kernel/{name}")).unwrap_or_default();
    text.split_whitespace()
        .next()
        .unwrap_or("unknown")
        .to_owned()
}

/// `None` if the process has ended, or is ending.
fn started_ticks(pid: u32) -> Option<u64> {
    const PF_EXITING: u64 = 4;
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The name, in parentheses, may contain anything.
    let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
    let [flags, started] = [6, 19].map(|at| fields.get(at)?.parse::<u64>().ok());
    (flags? & PF_EXITING == 0).then_some(started?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_another_machine_or_mount_needs_waiting() {
        let own = Mark::of_this_process((1, 1));
        assert!(own.is_running());
        assert_eq!(Mark::parse(own.text(7).as_bytes()), Some(own.clone()));
        assert_eq!(decide(&own, &own, true), Verdict::Free);
        let here = &*own.boot;
        let namespace = own.namespace;
        for (case, boot, namespace, lock, is_running, expected) in [
            ("crash", here, namespace, (1, 1), false, Verdict::Free),
            ("container", here, 1, (1, 1), true, Verdict::Free),
            ("copy", here, namespace, (1, 2), true, Verdict::Free),
            ("no locks", here, namespace, (1, 1), true, Verdict::InUse),
            ("mount", here, namespace, (2, 1), true, Verdict::Unknown),
            ("machine", "b", namespace, (1, 1), false, Verdict::Unknown),
            (
                "its inodes",
                "b",
                namespace,
                (1, 2),
                false,
                Verdict::Unknown,
            ),
        ] {
            let boot = boot.to_owned();
            let found = Mark {
                boot,
                namespace,
                lock,
                pid: 0,
                ..own.clone()
            };
            assert_eq!(decide(&found, &own, is_running), expected, "{case}");
        }
    }
}
