//! With `--accounts`, each user has a private data folder inside the worker's data folder, with a
//! separate cache, environments and trials.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use bonfire_launch::files::entries_in;
use bonfire_launch::python::install_module;
use tokio_util::task::AbortOnDropHandle;

use super::{Host, Loader};
use crate::agent::outputs::tidy_folder;
use crate::agent::proxy::Proxy;
use crate::agent::run_as::RunAs;

/// The folder that holds the accounts' folders, inside the worker's data folder. Only root can
/// change its direct entries.
pub const ACCOUNTS: &str = "accounts";

/// The loaders of this worker: one for its own data folder, and one for each account.
pub struct Loaders {
    /// The loader that runs with the worker's own permissions.
    pub own: Loader,
    by_account: BTreeMap<String, AccountLoader>,
}

struct AccountLoader {
    loader: Loader,
    /// Maintains the account's folder.
    _maintenance_task: AbortOnDropHandle<()>,
}

impl Loaders {
    /// Takes over the account folders that earlier worker processes left. `has_unsent`: whether
    /// attempts of those processes still have checkpoints to upload.
    pub fn new(own: Loader, has_unsent: bool) -> Loaders {
        let mut loaders = Loaders {
            own,
            by_account: BTreeMap::new(),
        };
        for entry in entries_in(&loaders.accounts_folder()) {
            if let Err(error) = loaders.open(&entry.file_name().to_string_lossy(), has_unsent) {
                tracing::warn!(path = %entry.path().display(), %error, "cannot look after the files of an account");
            }
        }
        loaders
    }

    pub fn all(&self) -> impl Iterator<Item = &Loader> {
        std::iter::once(&self.own).chain(self.by_account.values().map(|account| &account.loader))
    }

    /// Names the unstored outputs of all data folders whose disk is running out of space.
    pub fn space_alerts(&self) -> String {
        let alerts = self
            .all()
            .filter_map(|loader| loader.host.outputs.space_alert());
        alerts.collect::<Vec<_>>().join(" and ")
    }

    /// The loader for a program that runs under `account`, or without an account.
    ///
    /// # Errors
    /// The reason why the program must not run on this worker.
    pub fn for_program(
        &mut self,
        account: Option<&str>,
        has_image: bool,
    ) -> Result<Loader, String> {
        match (account, self.own.host.switches_accounts) {
            (None, false) => Ok(self.own.clone()),
            (None, true) => {
                Err("this worker runs programs only for tokens with an account".to_owned())
            }
            (Some(_), false) => Err("this worker was started without --accounts".to_owned()),
            (Some(_), true) if has_image => {
                Err("containers cannot run under an account".to_owned())
            }
            (Some(name), true) => match self.by_account.get(name) {
                Some(AccountLoader { loader, .. }) if !loader.run_as.has_failed() => {
                    Ok(loader.clone())
                }
                _ => self
                    .open(name, false)
                    .map_err(|error| format!("cannot use the account {name}: {error}")),
            },
        }
    }

    /// The loader of the attempt with this spool folder. `None` if the attempt's account cannot be
    /// used any more.
    pub fn for_spool(&self, spool: Option<&Path>) -> Option<&Loader> {
        match spool.filter(|spool| spool.starts_with(self.accounts_folder())) {
            Some(spool) => self.all().find(|loader| spool.starts_with(loader.spool())),
            None => Some(&self.own),
        }
    }

    fn accounts_folder(&self) -> PathBuf {
        self.own.spool().with_file_name(ACCOUNTS)
    }

    fn open(&mut self, name: &str, has_unsent: bool) -> io::Result<Loader> {
        if name.is_empty() || name.starts_with('.') || name.contains('/') {
            return Err(io::ErrorKind::InvalidFilename.into());
        }

        let own = &self.own;
        let data = self.accounts_folder().join(name);
        let folder = data.clone();
        let run_as = RunAs::account(name.to_owned(), data.clone(), move || {
            if !has_unsent {
                tidy_folder(&folder);
            }
            ["cache", "spool"]
                .iter()
                .try_for_each(|name| std::fs::create_dir_all(folder.join(name)))?;
            install_module(&folder)
        });

        let mut fetcher = own.fetcher.clone();
        fetcher.cache = fetcher.cache.in_folder(data.join("cache"));
        let host = Host {
            spool: data.join("spool"),
            outputs: own.host.outputs.of_account(data, fetcher.clone()),
            proxy: Some(Proxy::start(fetcher.upstream.clone(), &run_as)?),
            ..own.host.clone()
        };

        let store_outputs = host.outputs.clone().poll_forever();
        let clean_cache = fetcher.clone().delete_unused();
        let task = AbortOnDropHandle::new(
            run_as.spawn(async { _ = tokio::join!(store_outputs, clean_cache) }),
        );

        let loader = Loader {
            run_as,
            ..Loader::new(fetcher, host, own.agent.clone())
        };
        let account = AccountLoader {
            loader: loader.clone(),
            _maintenance_task: task,
        };
        self.by_account.insert(name.to_owned(), account);
        Ok(loader)
    }
}
