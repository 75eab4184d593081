//! What `last` and `best` mean for one user of a shared fleet.

use super::{SelectError, in_sweep, is_users_work};
use crate::cluster::{Cluster, Sweep};

/// The user who gives a selector, and whether the request only reads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Requester {
    /// The user's name, which is compared with [`Sweep::owner`].
    pub user: Option<String>,
    /// Whether the request only reads. If so, a user without a sweep gets the fleet's newest sweep.
    pub only_reads: bool,
}

impl Requester {
    /// Replaces `last` by the name of the sweep. Other selectors stay as they are.
    ///
    /// # Errors
    /// There is no such sweep.
    pub fn sweep(&self, cluster: &Cluster, text: &str) -> Result<String, SelectError> {
        match text {
            "last" => Ok(self.newest(cluster)?.name.clone()),
            _ => Ok(text.to_owned()),
        }
    }

    /// Resolves `last` and `best` in the selector of a trial or checkpoint, such as `best`,
    /// `last/3` or `last@1200`.
    ///
    /// # Errors
    /// There is no such sweep or trial.
    pub fn trial(&self, cluster: &Cluster, text: &str) -> Result<String, SelectError> {
        if !depends_on_user(text) {
            return Ok(text.to_owned());
        }
        let (word, rest) = split(text);
        let sweep = self.newest(cluster)?;
        let start = if rest.starts_with('/') {
            sweep.name.clone()
        } else {
            let kept = sweep.kept_step().and_then(|id| cluster.sweep(id));
            let sweep = kept.unwrap_or(sweep);
            sweep.label_of(in_sweep(cluster, sweep.id, word)?.number)
        };
        Ok(start + rest)
    }

    fn newest<'a>(&self, cluster: &'a Cluster) -> Result<&'a Sweep, SelectError> {
        let newest_first = || cluster.sweeps().rev().filter(|sweep| is_users_work(sweep));
        let own = newest_first().find(|sweep| sweep.owner() == self.user.as_deref());
        match (own, newest_first().next()) {
            (Some(own), _) => Ok(own),
            (None, Some(any)) if self.only_reads => Ok(any),
            (None, Some(any)) => Err(SelectError::NoneOwn {
                newest: any.name.clone(),
            }),
            (None, None) => Err(SelectError::none("sweep", "last")),
        }
    }
}

/// Whether a selector begins with `last` or `best`. In `best/3`, however, `best` is the name of a
/// sweep, and does not count.
pub fn depends_on_user(text: &str) -> bool {
    let (word, rest) = split(text);
    word == "last" || (word == "best" && !rest.starts_with('/'))
}

fn split(text: &str) -> (&str, &str) {
    text.split_at(text.find(['/', '@']).unwrap_or(text.len()))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::id::{LogIndex, SweepId, WallMs};
    use crate::messages::command::{Command, SweepAction};

    fn apply(cluster: &mut Cluster, who: Option<&str>, command: Command) {
        let command = match who {
            Some(who) => Command::By {
                who: who.to_owned(),
                command: Box::new(command),
            },
            None => command,
        };
        cluster.apply(LogIndex(cluster.applied().0 + 1), command);
    }

    fn submit(cluster: &mut Cluster, who: Option<&str>, name: &str, request: u64) {
        let text = b"kind: sweep\nversion: 1\nname: a\nmodel: { kind: noop }\n";
        let command = Command::SubmitSweep {
            request,
            name: name.to_owned(),
            spec: crate::spec::check(text, &[]).unwrap().canonical(),
            dataset: None,
            origin: crate::model::origin::Origin::default(),
            at: WallMs(request),
        };
        apply(cluster, who, command);
    }

    #[test]
    fn last_is_only_a_colleagues_sweep_for_readers_without_one() {
        let mut cluster = Cluster::new();
        submit(&mut cluster, None, "fleet", 1);
        submit(&mut cluster, Some("ann"), "anns", 2);
        submit(&mut cluster, Some("bob"), "bobs", 3);
        for (user, only_reads, expected) in [
            (Some("ann"), true, Some("anns/3@5")),
            (Some("ann"), false, Some("anns/3@5")),
            (None, false, Some("fleet/3@5")),
            (Some("eve"), true, Some("bobs/3@5")),
            (Some("eve"), false, None),
        ] {
            let user = user.map(str::to_owned);
            let asker = Requester { user, only_reads };
            let found = asker.trial(&cluster, "last/3@5").ok();
            assert_eq!(found.as_deref(), expected, "{asker:?}");
            assert_eq!(asker.trial(&cluster, "best/3").unwrap(), "best/3");
        }
    }

    #[test]
    fn owners_outlast_repeated_requests_long_histories_and_snapshots() {
        let mut cluster = Cluster::new();
        submit(&mut cluster, Some("ann"), "anns", 1);
        submit(&mut cluster, None, "fleet", 2);
        submit(&mut cluster, Some("bob"), "again", 2);
        for at in 10..200 {
            let action = [SweepAction::Pause, SweepAction::Resume][at % 2].clone();
            let sweep = SweepId(0);
            let at = WallMs(at as u64);
            apply(
                &mut cluster,
                Some("bob"),
                Command::ControlSweep { sweep, action, at },
            );
        }
        let decoded = Cluster::decode(&cluster.encode()).unwrap();
        assert_eq!(decoded, cluster);
        let owners: Vec<_> = decoded.sweeps().map(Sweep::owner).collect();
        assert_eq!(owners, [Some("ann"), None]);
    }
}
