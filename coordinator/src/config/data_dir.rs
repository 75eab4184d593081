//! The data directory: its lock, the fleet's token, the address of the running coordinator, and the
//! paths of all other data. A new file or folder at its top needs an entry in [`Layout`].
//!
//! If a fleet encrypts, its tokens also carry the *fingerprint* of its certificate authority.

mod format;

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::net::SocketAddr;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};

use bonfire_domain::WallMs;
use bonfire_proto::Token;
use bonfire_store::Lock;
use bonfire_store::ownership::privacy::{Layout, create_private_folder};
use bonfire_store::ownership::{LOCK_FILE, Ownership, other_machine};

use crate::config::error::StartError;

pub(crate) use format::needs_conversion;

pub(crate) const TOKEN: &str = "token";
/// File in a data directory with the address of its coordinator.
pub const ADDRESS: &str = "address";
/// This file exists until a restore into the data directory has finished.
pub const RESTORING: &str = "restoring";
pub(crate) const TIME: &str = "time";
pub(crate) const LOG: &str = "log";
/// This file exists while the running coordinator does not encrypt, although the token file has a
/// fingerprint.
const UNENCRYPTED: &str = "unencrypted";

/// A locked data directory. The lock is released when this value is dropped or the process ends.
#[derive(Debug)]
pub(crate) struct DataDir {
    path: PathBuf,
    pub(crate) ownership: Ownership,
}

impl DataDir {
    /// Locks the directory, and keeps it from other accounts and from git. Creates it if it does
    /// not exist.
    ///
    /// # Errors
    /// [`StartError::InUse`] if another coordinator uses the directory; [`StartError::Format`] if a
    /// later release has written the directory.
    pub(crate) fn open(path: &Path) -> Result<DataDir, StartError> {
        create_private_dir(path)?;
        // An absolute path does not depend on the working directory.
        let path = fs::canonicalize(path).map_err(|e| io_error(path, e))?;
        let ownership = match Ownership::take(&path) {
            Ok(ownership) => ownership,
            Err(e) if e.kind() == io::ErrorKind::WouldBlock => {
                return Err(StartError::InUse { data: path });
            }
            // Some network file systems have no locks.
            Err(e) => return Err(io_error(&path.join(LOCK_FILE), e)),
        };

        format::check(&path)?;
        // On a full disk, a coordinator must still start, so that its user can delete something.
        if let Err(error) = Layout::COORDINATOR.protect(&path) {
            tracing::warn!(path = %path.display(), %error, "cannot keep the data directory from other accounts and from git");
        }

        // A killed coordinator leaves these files behind.
        for name in [ADDRESS, UNENCRYPTED] {
            let _ = fs::remove_file(path.join(name));
        }
        Ok(DataDir { path, ownership })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// An id for this directory's lock, valid until the machine restarts. `None` if the system
    /// reports no boot id.
    ///
    /// The leader writes this id to the object store. If a coordinator finds its own id there, the
    /// writer held the same lock, and so has ended.
    pub(crate) fn lock_id(&self) -> Option<String> {
        let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
        let lock = self.ownership.lock_file().metadata().ok()?;
        Some(format!("{}.{}.{}", boot.trim(), lock.dev(), lock.ino()))
    }

    /// An identity that differs between a directory and its copies. Renaming or remounting the
    /// directory, or restarting the machine, does not change the identity.
    pub(crate) fn identity(&self) -> String {
        let host = fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
        let lock = self.ownership.lock_file().metadata().ok();
        let inode = lock.as_ref().map_or(0, MetadataExt::ino);
        let created = lock.and_then(|lock| {
            lock.created()
                .ok()?
                .duration_since(std::time::UNIX_EPOCH)
                .ok()
        });
        format!(
            "{} {inode} {}\n",
            host.trim(),
            created.unwrap_or_default().as_nanos()
        )
    }

    /// The fleet's token, with the given fingerprint. Creates the token if there is none. A new
    /// token is written together with its fingerprint, so that nobody can copy a token that lacks
    /// it.
    ///
    /// - `authority`: the fingerprint, if this coordinator encrypts.
    /// - `for_command`: the coordinator is part of a command. An existing token file is then left
    ///   unchanged, for the fleet's next start.
    pub(crate) fn open_token(
        &self,
        authority: Option<String>,
        for_command: bool,
    ) -> Result<Token, StartError> {
        let path = self.path.join(TOKEN);
        if !path.try_exists().map_err(|e| io_error(&path, e))? {
            let token = random_token(&path)?.with_authority(authority);
            write_token(&path, &token)?;
            return Ok(token);
        }

        let stored = read_token(&path)?;
        let token = stored.clone().with_authority(authority);
        if token == stored {
            return Ok(token);
        }

        if for_command {
            // If this file cannot be created, the only effect is that other commands cannot use
            // this coordinator.
            let _ = File::create(self.path.join(UNENCRYPTED));
        } else {
            write_token(&path, &token)?;
            tracing::info!(file = %path.display(), "the token file has changed, because encryption was turned on or off: replace its copies");
        }
        Ok(token)
    }

    pub(crate) fn log(&self) -> PathBuf {
        self.path.join(LOG)
    }

    pub(crate) fn blobs(&self) -> PathBuf {
        self.path.join("blobs")
    }

    /// The file with the last known time at which a coordinator ran here, in milliseconds
    /// since 1970.
    pub(crate) fn time_file(&self) -> PathBuf {
        self.path.join(TIME)
    }

    /// The last known time at which a coordinator ran here.
    pub(crate) fn last_time(&self) -> Option<WallMs> {
        let text = fs::read_to_string(self.time_file()).ok()?;
        // Without a line break at the end, the file was not written completely.
        text.strip_suffix('\n')?.parse().ok().map(WallMs)
    }

    pub(crate) fn tracker(&self) -> PathBuf {
        self.path.join("tracker")
    }

    /// The database of runs that programs log.
    pub(crate) fn runs(&self) -> PathBuf {
        self.path.join("runs")
    }

    /// Writes the address of the coordinator to the directory, where local clients find it.
    pub(crate) fn publish_address(&self, address: SocketAddr) -> Result<(), StartError> {
        write_private(&self.path.join(ADDRESS), format!("{address}\n").as_bytes())
    }

    pub(crate) fn remove_address(&self) {
        for name in [ADDRESS, UNENCRYPTED] {
            let _ = fs::remove_file(self.path.join(name));
        }
    }
}

/// The address and the token of the coordinator that uses a data directory. That coordinator may be
/// starting or stopping, so only a successful call shows that it is running.
pub fn discover(data: &Path) -> Option<(String, Token)> {
    let address = fs::read_to_string(data.join(ADDRESS)).ok()?;
    // A copied directory has the address of the original's coordinator, but that coordinator does
    // not hold the copy's lock.
    if !Lock::SHARED.is_blocked(&data.join(LOCK_FILE)) {
        return None;
    }

    // If the coordinator runs on another machine, a local address would send the token to whichever
    // process has that port on this machine.
    let is_local = |at: SocketAddr| at.ip().is_loopback() || at.ip().is_unspecified();
    if address.trim().parse().is_ok_and(is_local) && other_machine(data).is_some() {
        return None;
    }

    let mut token = Token::read(&data.join(TOKEN)).ok()?;
    if data.join(UNENCRYPTED).exists() {
        token = token.with_authority(None);
    }
    Some((address.trim().to_owned(), token))
}

/// Refuses a directory whose restore has not finished. Such a directory may lack files, and may
/// still name the object store of the fleet that was backed up.
pub(crate) fn check_restore_finished(data: &Path) -> Result<(), StartError> {
    if data.join(RESTORING).exists() {
        let data = data.to_owned();
        return Err(StartError::Restoring { data });
    }
    Ok(())
}

pub(crate) fn read_token(path: &Path) -> Result<Token, StartError> {
    let text = fs::read_to_string(path).map_err(|e| io_error(path, e))?;
    Token::parse(&text).map_err(|_| StartError::Token {
        path: path.to_path_buf(),
    })
}

pub(crate) fn write_token(path: &Path, token: &Token) -> Result<(), StartError> {
    write_private(path, format!("{}\n", token.text()).as_bytes())
}

/// A new token without a fingerprint. `path`: the token's file, for error messages.
pub(crate) fn random_token(path: &Path) -> Result<Token, StartError> {
    let mut secret = [0; 32];
    getrandom::fill(&mut secret).map_err(|e| io_error(path, io::Error::other(e.to_string())))?;
    Ok(Token::from_bits(secret))
}

/// Creates a directory that only its owner can read, unless it already exists.
pub(crate) fn create_private_dir(path: &Path) -> Result<(), StartError> {
    create_private_folder(path).map_err(|e| io_error(path, e))
}

/// Writes a small file atomically. Only the file's owner can read it.
pub(crate) fn write_private(path: &Path, bytes: &[u8]) -> Result<(), StartError> {
    let write = || -> io::Result<()> {
        let temporary = path.with_extension("new");
        let _ = fs::remove_file(&temporary);
        let mut options = OpenOptions::new();
        options.write(true).create_new(true).mode(0o600);
        let mut file = options.open(&temporary)?;
        give_to_owner(&file, path);
        file.write_all(bytes)?;
        file.sync_data()?;
        fs::rename(&temporary, path)
    };
    write().map_err(|e| io_error(path, e))
}

/// Gives a new file to the owner of its directory, so that a coordinator can also read the files
/// that root has created with a command.
pub(crate) fn give_to_owner(file: &File, path: &Path) {
    if let Some(Ok(dir)) = path.parent().map(fs::metadata) {
        // Users other than root may not change the owner, and do not need to.
        let _ = fchown(file, Some(dir.uid()), Some(dir.gid()));
    }
}

pub(crate) fn io_error(path: &Path, source: io::Error) -> StartError {
    StartError::Io {
        path: path.to_path_buf(),
        source,
    }
}

/// Whether a data directory has a log. New coordinators can then start from that log's state.
pub(crate) fn has_log(data: &Path) -> bool {
    fs::read_dir(data.join(LOG)).is_ok_and(|mut files| files.next().is_some())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn the_token_is_created_once_and_is_private() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("data");
        let open = || DataDir::open(&data).unwrap().open_token(None, false);
        assert_eq!(open().unwrap(), open().unwrap());
        let mode = fs::metadata(data.join(TOKEN)).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
    }

    #[test]
    fn the_token_file_is_complete_and_commands_do_not_change_it() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path();
        let file = dir.path().join(TOKEN);
        let start = |authority, for_command| {
            let opened = DataDir::open(data).unwrap();
            let token = opened.open_token(authority, for_command).unwrap();
            opened.publish_address(([127, 0, 0, 1], 1).into()).unwrap();
            assert_eq!(discover(data).unwrap().1, token);
            token
        };
        drop(DataDir::open(data).unwrap());
        assert!(!file.exists(), "the fingerprint is not known yet");
        let authority = Some("ab".repeat(32));
        let encrypted = start(authority.clone(), false);
        assert_eq!(start(None, true), encrypted.clone().with_authority(None));
        assert_eq!(read_token(&file).unwrap(), encrypted);
        assert_eq!(start(authority, false), encrypted);
    }

    #[test]
    fn files_belong_to_the_owner_of_the_directory() {
        let dir = tempfile::tempdir().unwrap();
        // Only root may do this. For others, it is their own directory.
        let _ = std::os::unix::fs::chown(dir.path(), Some(12_345), None);
        let path = dir.path().join("file");
        write_private(&path, b"text").unwrap();
        let owner = |path: &Path| fs::metadata(path).unwrap().uid();
        assert_eq!(owner(&path), owner(dir.path()));
    }

    #[test]
    fn only_one_coordinator_can_open_a_directory() {
        let dir = tempfile::tempdir().unwrap();
        let open = DataDir::open(dir.path()).unwrap();
        assert!(matches!(
            DataDir::open(dir.path()),
            Err(StartError::InUse { .. })
        ));
        drop(open);
        assert!(DataDir::open(dir.path()).is_ok());
    }

    #[test]
    fn damaged_files_are_rejected() {
        let dir = tempfile::tempdir().unwrap();
        drop(DataDir::open(dir.path()).unwrap());
        fs::write(dir.path().join(TOKEN), "short").unwrap();
        assert!(matches!(
            DataDir::open(dir.path()).unwrap().open_token(None, false),
            Err(StartError::Token { .. })
        ));
        fs::write(dir.path().join("format"), "bonfire-data 9\n").unwrap();
        let error = DataDir::open(dir.path()).unwrap_err().to_string();
        assert!(error.contains("bonfire-data 9"), "{error}");
    }
}
