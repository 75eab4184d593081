//! Limits the number of open connections. Clients beyond the limit are told the cause and the
//! remedy, which are also logged.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bonfire_proto::client::{Cause, TOO_MANY_CONNECTIONS};
use nix::sys::resource::{Resource, getrlimit};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::access::tls::Encryption;
use crate::config::Limits;
use crate::observe::health::{Health, Notice};
use crate::observe::metrics::Metrics;
use crate::server::accept::answer_once;

/// Maximum number of connections beyond the limit that are answered at the same time. Further
/// connections are closed at once.
const REFUSALS_MAX: usize = 32;
/// Connections may not use all open files. A quarter of the limit, but at most this many files, is
/// reserved for the log, blobs and other coordinators.
const RESERVED_FILES_MAX: usize = 2_048;
/// Pause after `accept` has failed. The connection stays in the kernel's backlog, so without a
/// pause the loop would fail again at once, and use a whole core.
const ERROR_PAUSE: Duration = Duration::from_millis(20);
/// An error is logged again only after this much time without errors.
const ERROR_LOG_GAP_MIN: Duration = Duration::from_secs(60);

/// Accepts the connections of one port.
pub(crate) struct Acceptor {
    pub(crate) limits: Limits,
    pub(crate) encryption: Option<Encryption>,
    metrics: Arc<Metrics>,
    health: Health,
    permits: Arc<Semaphore>,
    refusal_permits: Arc<Semaphore>,
    /// Why further connections are refused, and what to do.
    reason: Arc<str>,
    last_error: Option<Instant>,
}

impl Acceptor {
    /// `files_per_connection`: the number of file descriptors that a connection needs.
    pub(crate) fn new(
        limits: &Limits,
        files_per_connection: usize,
        encryption: Option<Encryption>,
        metrics: Arc<Metrics>,
        health: Health,
    ) -> Acceptor {
        let files = getrlimit(Resource::RLIMIT_NOFILE)
            .ok()
            .and_then(|(soft, _)| usize::try_from(soft).ok())
            .unwrap_or(usize::MAX)
            .min(Semaphore::MAX_PERMITS);
        let (allowed, reason) = decide_limit(limits.connections_max, files, files_per_connection);
        Acceptor {
            limits: limits.clone(),
            encryption,
            metrics,
            health,
            permits: Arc::new(Semaphore::new(allowed)),
            refusal_permits: Arc::new(Semaphore::new(REFUSALS_MAX)),
            reason: reason.into(),
            last_error: None,
        }
    }

    /// Accepts the next connection within the limit. The connection counts towards the limit until
    /// the permit is dropped. Cancelling this call loses no connection.
    pub(crate) async fn accept(
        &mut self,
        listener: &TcpListener,
    ) -> (TcpStream, OwnedSemaphorePermit) {
        loop {
            match listener.accept().await {
                Ok((stream, _)) => match self.permits.clone().try_acquire_owned() {
                    Ok(permit) => {
                        self.metrics.connections.inc();
                        let _ = stream.set_nodelay(true);
                        return (stream, permit);
                    }
                    Err(_) => self.refuse(stream),
                },
                Err(error) => {
                    let last_error = self.last_error.replace(Instant::now());
                    if last_error.is_none_or(|time| time.elapsed() >= ERROR_LOG_GAP_MIN) {
                        tracing::warn!(%error, "cannot accept connections; if there are too many open files, raise their limit (ulimit -n)");
                    }
                    tokio::time::sleep(ERROR_PAUSE).await;
                }
            }
        }
    }

    fn refuse(&self, stream: TcpStream) {
        self.metrics.connections_refused.inc();
        if self.health.set_notice(Notice::Connections, &*self.reason) {
            tracing::warn!("{}", self.reason);
        }

        let Ok(permit) = self.refusal_permits.clone().try_acquire_owned() else {
            return;
        };
        let limits = self.limits.clone();
        let encryption = self.encryption.clone();
        let reason = Arc::clone(&self.reason);
        tokio::spawn(async move {
            let _permit = permit;
            let respond = move |request: &_| {
                Some(crate::api::http::unavailable(
                    request,
                    Cause::TooManyConnections,
                    &reason,
                ))
            };
            answer_once(stream, &limits, encryption, respond).await;
        });
    }
}

/// How many connections are allowed with this limit of open files, and the reason for refusing
/// more.
fn decide_limit(
    connections_max: usize,
    files_max: usize,
    files_per_connection: usize,
) -> (usize, String) {
    let limit_by_files = (files_max - RESERVED_FILES_MAX.min(files_max / 4)) / files_per_connection;
    let allowed = connections_max.min(limit_by_files);
    let remedy = if connections_max <= limit_by_files {
        "raise limits.connections_max in its configuration".to_owned()
    } else {
        format!("raise its limit of {files_max} open files (ulimit -n, or LimitNOFILE of systemd)")
    };
    let reason = format!(
        "{TOO_MANY_CONNECTIONS} ({allowed}): {remedy} and restart it, or stop some workers"
    );
    (allowed, reason)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lower_limit_counts_and_is_named() {
        let default = Limits::default().connections_max;
        for (configured, files, each, expected, remedy) in [
            (10, 1_024, 1, 10, "limits.connections_max"),
            (default, 1_024, 1, 768, "1024 open files"),
            (default, 1_024, 2, 384, "1024 open files"),
            (default, 20_000, 1, 17_952, "20000 open files"),
            (default, 524_288, 2, default, "limits.connections_max"),
        ] {
            let (allowed, reason) = decide_limit(configured, files, each);
            assert_eq!(allowed, expected);
            assert!(reason.contains(remedy), "{reason}");
        }
        assert!(default >= 3 * 10_000, "10,000 workers must fit");
    }
}
