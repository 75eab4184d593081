//! Runs tasks of the agent with the permissions of a user account.
//!
//! Each account has its own runtime, whose threads have that account's user and group ids. The
//! kernel checks every file operation on those threads as it would for the user. So the code that
//! stores, restores or deletes files need not guard against malicious links.

use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::{DirBuilderExt, chown};
use std::path::{Path, PathBuf};

use bonfire_runtime::machine::account::Account;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_util::task::AbortOnDropHandle;
use tracing::Instrument;

const THREADS_MAX: usize = 8;

/// The permissions with which tasks run; by default, the worker's own. An account's threads end
/// when the last clone is dropped.
#[derive(Clone, Default)]
pub struct RunAs {
    /// `None` for the worker's own permissions. For an account, the channel holds `None` while the
    /// runtime starts, and then the runtime or the reason why it could not start.
    runtime: Option<watch::Receiver<Option<Result<Handle, String>>>>,
}

impl RunAs {
    /// Starts a runtime for the account `name`, without waiting for it. `folder` is created for the
    /// account. `prepare` runs with the account's permissions, before any task.
    pub fn account(
        name: String,
        folder: PathBuf,
        prepare: impl FnOnce() -> io::Result<()> + Send + 'static,
    ) -> RunAs {
        let (ready, receiver) = watch::channel(None);
        // If this fails, `ready` is dropped, which `run` reports.
        let _ = std::thread::Builder::new()
            .name("account".into())
            .spawn(move || {
                let started = start_runtime(&name, &folder, prepare);

                let handle = started.as_ref().map(|runtime| runtime.handle().clone());
                ready.send_replace(Some(
                    handle.map_err(|error| format!("cannot use the account {name}: {error}")),
                ));
                if let Ok(runtime) = started {
                    runtime.block_on(ready.closed());
                }
            });

        RunAs {
            runtime: Some(receiver),
        }
    }

    pub fn is_of_account(&self) -> bool {
        self.runtime.is_some()
    }

    pub fn has_failed(&self) -> bool {
        self.runtime
            .as_ref()
            .is_some_and(|ready| ready.has_changed().is_err())
    }

    /// Runs `work` with these permissions, and returns its result.
    ///
    /// # Errors
    /// The account cannot be used. In that case `work` has not started.
    pub async fn run<T: Send + 'static>(
        self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, String> {
        let Some(mut ready) = self.runtime else {
            return Ok(work.await);
        };

        let handle = ready
            .wait_for(Option::is_some)
            .await
            .ok()
            .and_then(|ready| ready.clone())
            .ok_or("cannot start a thread")??;

        AbortOnDropHandle::new(handle.spawn(work.in_current_span()))
            .await
            .map_err(|error| error.to_string())
    }

    pub fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        let run = self.clone().run(Box::pin(work)).in_current_span();
        tokio::spawn(async move { run.await.unwrap_or_else(|error| tracing::debug!("{error}")) })
    }
}

/// Creates `folder` for the account `name`, switches this thread to the account, runs `prepare`,
/// and starts a runtime whose threads inherit the account's ids.
fn start_runtime(
    name: &str,
    folder: &Path,
    prepare: impl FnOnce() -> io::Result<()>,
) -> io::Result<Runtime> {
    let account = Account::find(name)?;
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(folder)?;
    chown(
        folder,
        Some(account.user.uid.as_raw()),
        Some(account.user.gid.as_raw()),
    )?;

    account.lend_to_thread()?;
    prepare()?;
    Builder::new_multi_thread()
        .worker_threads(bonfire_runtime::machine::cores().min(THREADS_MAX))
        .enable_all()
        .build()
}
