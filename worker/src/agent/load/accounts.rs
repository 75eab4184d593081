//! With `--accounts`, each user has a private data folder inside the worker's data folder, with a
//! separate cache, environments and trials.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use bonfire_launch::python::install_module;
use tokio_util::task::AbortOnDropHandle;

use super::{Host, Loader};
use crate::agent::outputs::tidy_folder;
use crate::agent::proxy::Proxy;
use crate::agent::rights::Rights;

/// The folder that holds the accounts' folders, inside the worker's data folder. Only root can
/// change its direct entries.
pub const ACCOUNTS: &str = "accounts";

pub struct Loaders {
    pub own: Loader,
    /// The loader of each account, with the background task that maintains the account's folder.
    of_accounts: BTreeMap<String, (Loader, AbortOnDropHandle<()>)>,
}

impl Loaders {
    /// Takes over the account folders that earlier worker processes left. `has_unsent`: whether
    /// attempts of those processes still have checkpoints to upload.
    pub fn new(own: Loader, has_unsent: bool) -> Loaders {
        let mut loaders = Loaders {
            own,
            of_accounts: BTreeMap::new(),
        };
        for entry in std::fs::read_dir(loaders.parent())
            .into_iter()
            .flatten()
            .flatten()
        {
            if let Err(error) = loaders.open(&entry.file_name().to_string_lossy(), has_unsent) {
                tracing::warn!(path = %entry.path().display(), %error, "cannot look after the files of an account");
            }
        }
        loaders
    }

    pub fn all(&self) -> impl Iterator<Item = &Loader> {
        std::iter::once(&self.own).chain(self.of_accounts.values().map(|(loader, _)| loader))
    }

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
            (Some(name), true) => match self.of_accounts.get(name) {
                Some((loader, _)) if !loader.rights.has_failed() => Ok(loader.clone()),
                _ => self
                    .open(name, false)
                    .map_err(|error| format!("cannot use the account {name}: {error}")),
            },
        }
    }

    /// The loader of the attempt with this spool folder. `None` if the attempt's account cannot be
    /// used any more.
    pub fn for_spool(&self, spool: Option<&Path>) -> Option<&Loader> {
        match spool.filter(|spool| spool.starts_with(self.parent())) {
            Some(spool) => self.all().find(|loader| spool.starts_with(loader.spool())),
            None => Some(&self.own),
        }
    }

    fn parent(&self) -> PathBuf {
        self.own.spool().with_file_name(ACCOUNTS)
    }

    fn open(&mut self, name: &str, has_unsent: bool) -> io::Result<Loader> {
        if name.is_empty() || name.starts_with('.') || name.contains('/') {
            return Err(io::ErrorKind::InvalidFilename.into());
        }

        let own = &self.own;
        let data = self.parent().join(name);
        let folder = data.clone();
        let rights = Rights::of(name.to_owned(), data.clone(), move || {
            if !has_unsent {
                tidy_folder(&folder);
            }
            ["cache", "spool"]
                .iter()
                .try_for_each(|name| std::fs::create_dir_all(folder.join(name)))?;
            install_module(&folder)
        });

        let mut fetcher = own.fetcher.clone();
        fetcher.cache = fetcher.cache.another(data.join("cache"));
        let host = Host {
            spool: data.join("spool"),
            outputs: own.host.outputs.of_account(data, fetcher.clone()),
            proxy: Some(Proxy::start(fetcher.upstream.clone(), &rights)?),
            ..own.host.clone()
        };

        let keep = host.outputs.clone().keep();
        let clean = fetcher.clone().delete_unused();
        let task = AbortOnDropHandle::new(rights.spawn(async { _ = tokio::join!(keep, clean) }));

        let loader = Loader {
            rights,
            ..Loader::new(fetcher, host, own.agent.clone())
        };
        self.of_accounts
            .insert(name.to_owned(), (loader.clone(), task));
        Ok(loader)
    }
}
