//! Gives a data folder to one process at a time, also among machines that do not see each other's
//! locks.
//!
//! The owner locks one file, and renews a mark in another. Whoever is granted the lock and finds
//! the mark of another machine watches that mark, and takes the folder over only if no renewal
//! comes.

mod mark;
pub mod privacy;

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant, SystemTime};

use parking_lot::Mutex;

use self::mark::{Mark, STALE, Verdict, WATCH_MIN, decide, this_boot};
use crate::Lock;

/// The name of the locked file in a data folder.
pub const LOCK_FILE: &str = "lock";
const MARK_FILE: &str = "owner";
const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);
const LOOK_INTERVAL: Duration = Duration::from_millis(100);
const TAKEN_OVER: &str =
    "was taken over by another machine while this process stood still; start the command again";

/// The folder is free again when this value is dropped.
#[derive(Debug)]
pub struct Ownership {
    lock: Arc<File>,
    renewer: Arc<Mutex<Renewer>>,
}

#[derive(Debug)]
struct Renewer {
    folder: PathBuf,
    mark: Mark,
    renewals: u64,
    /// When the last successful renewal began. Unlike an `Instant`, this clock also runs while the
    /// machine sleeps.
    renewed: Option<SystemTime>,
    /// `None` after the folder is released.
    lock: Option<Arc<File>>,
}

impl Ownership {
    /// Blocks for up to half a minute if an owner on another machine has just crashed.
    ///
    /// If this process later stands still for so long that another machine takes the folder over,
    /// **this process exits** when it wakes up. An orderly end would write into the files of the
    /// new owner. The process also exits if the folder is moved.
    ///
    /// # Errors
    /// [`io::ErrorKind::WouldBlock`] if the folder has an owner. Other errors: the folder cannot be
    /// locked.
    pub fn take(folder: &Path) -> io::Result<Ownership> {
        let lock = Lock::EXCLUSIVE.creating().take(&folder.join(LOCK_FILE))?;
        let file = lock.metadata()?;
        let lock = Arc::new(lock);
        let mut renewer = Renewer {
            folder: std::path::absolute(folder)?,
            mark: Mark::of_this_process((file.dev(), file.ino())),
            renewals: 0,
            renewed: None,
            lock: Some(Arc::clone(&lock)),
        };
        if !renewer.claim()? {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let renewer = Arc::new(Mutex::new(renewer));
        let weak = Arc::downgrade(&renewer);
        let ownership = Ownership { lock, renewer };
        std::thread::Builder::new()
            .name("owner".into())
            .spawn(move || {
                loop {
                    sleep(RENEWAL_INTERVAL);
                    let Some(renewer) = weak.upgrade() else {
                        return;
                    };
                    renewer.lock().renew();
                }
            })?;
        Ok(ownership)
    }

    /// Open for reading and writing.
    pub fn lock_file(&self) -> &File {
        &self.lock
    }

    /// A check before writes that must never reach a folder with a new owner. After a standstill, a
    /// writer may wake up sooner than the thread that renews the mark.
    pub fn write_guard(&self) -> impl Fn() + Send + Sync + use<> {
        let renewer = Arc::clone(&self.renewer);
        move || {
            let mut renewer = renewer.lock();
            if renewer.is_overdue() {
                renewer.renew();
            }
        }
    }
}

impl Drop for Ownership {
    fn drop(&mut self) {
        let mut renewer = self.renewer.lock();
        renewer.lock = None;
        if renewer.has_mark() {
            // A mark that stays becomes stale.
            let _ = fs::remove_file(renewer.path());
        }
    }
}

/// The name of the machine whose mark is in a folder, if that is another machine. The mark may be
/// stale.
pub fn marked_machine(folder: &Path) -> Option<String> {
    let mark = Mark::parse(&fs::read(folder.join(MARK_FILE)).ok()?)?;
    (mark.boot != this_boot()).then_some(mark.host)
}

/// Like [`marked_machine`], but `None` if the mark is stale. Finding that out takes some seconds.
pub fn other_machine(folder: &Path) -> Option<String> {
    let host = marked_machine(folder)?;
    let path = folder.join(MARK_FILE);
    (age(&path) < STALE || changes(&path, &fs::read(&path).ok()?, WATCH_MIN)).then_some(host)
}

impl Renewer {
    fn path(&self) -> PathBuf {
        self.folder.join(MARK_FILE)
    }

    /// Returns whether the folder now belongs to this process.
    fn claim(&mut self) -> io::Result<bool> {
        // On a full disk, a coordinator must still start, so that its user can delete something.
        // Each renewal tries again.
        if !self
            .create()
            .is_err_and(|error| error.kind() == io::ErrorKind::AlreadyExists)
        {
            return Ok(true);
        }

        let path = self.path();
        let text = match fs::read(&path) {
            Err(error) if is_gone(&error) => return Ok(self.create().is_ok()),
            read => read?,
        };
        let (verdict, patience) = match Mark::parse(&text) {
            Some(found) => (
                decide(&found, &self.mark, found.is_running()),
                STALE.saturating_sub(age(&path)),
            ),
            // The mark is just being created, or a power failure has emptied it.
            None => (Verdict::Unknown, WATCH_MIN),
        };

        let is_unknown = verdict == Verdict::Unknown;
        if verdict == Verdict::InUse
            || (is_unknown && changes(&path, &text, patience.max(WATCH_MIN)))
        {
            return Ok(false);
        }

        if self.overwrite().is_err() {
            // Some file systems need free space even to overwrite.
            return fs::remove_file(path).map(|()| true);
        }

        if is_unknown {
            // Several machines may have waited for the same stale mark. The last one that has
            // written wins.
            sleep(RENEWAL_INTERVAL);
        }

        Ok(self.has_mark())
    }

    /// Of several machines that try this at once, the file server lets one succeed.
    fn create(&mut self) -> io::Result<()> {
        let file = File::create_new(self.path())?;
        if let Ok(folder) = self.folder.metadata() {
            // Otherwise a killed command of root would lock the account of the folder out. Other
            // users may not do this, and need not.
            let _ = fchown(&file, Some(folder.uid()), Some(folder.gid()));
        }
        self.write(file)
            .inspect_err(|_| drop(fs::remove_file(self.path())))
    }

    fn overwrite(&mut self) -> io::Result<()> {
        self.write(File::options().write(true).open(self.path())?)
    }

    /// Closes the file, because NFS only then shows the change to other machines.
    fn write(&mut self, mut file: File) -> io::Result<()> {
        let began = SystemTime::now();
        self.renewals += 1;
        file.write_all(self.mark.text(self.renewals).as_bytes())?;
        self.renewed = Some(began);
        Ok(())
    }

    fn has_mark(&self) -> bool {
        fs::read(self.path()).is_ok_and(|text| Mark::parse(&text).as_ref() == Some(&self.mark))
    }

    /// Whether another machine may have seen no renewal for long enough.
    fn is_overdue(&self) -> bool {
        self.renewed
            .is_some_and(|time| time.elapsed().is_ok_and(|since| since >= WATCH_MIN))
    }

    /// After an error, the next renewal tries again.
    fn renew(&mut self) {
        let Some(own) = &self.lock else {
            return;
        };
        let lock = fs::metadata(self.folder.join(LOCK_FILE));
        // All paths of this process now lead nowhere, so it would miss what its trials report and
        // save.
        let is_missing = lock
            .as_ref()
            .is_err_and(|error| error.kind() == io::ErrorKind::NotFound);
        if is_missing && own.metadata().is_ok_and(|file| file.nlink() > 0) {
            self.exit("was moved while it was in use; start the command again at the new place");
        }
        // If the folder was deleted, its path may lead to the folder of somebody else.
        if !lock.is_ok_and(|file| (file.dev(), file.ino()) == self.mark.lock) {
            return;
        }
        match fs::read(self.path()).map(|text| Mark::parse(&text)) {
            Ok(Some(found)) if found != self.mark => self.exit(TAKEN_OVER),
            Ok(_) => drop(self.overwrite()),
            // The new owner has already left again.
            Err(error) if is_gone(&error) && self.is_overdue() => self.exit(TAKEN_OVER),
            Err(_) => drop(self.create()),
        }
    }

    fn exit(&self, reason: &str) -> ! {
        let _ = writeln!(io::stderr(), "error: {} {reason}", self.folder.display());
        std::process::exit(1)
    }
}

/// Whether the file gets another content than `text` within this time. A file that cannot be read
/// counts as changed.
fn changes(path: &Path, text: &[u8], time: Duration) -> bool {
    let began = Instant::now();
    while began.elapsed() < time {
        sleep(LOOK_INTERVAL);
        if !fs::read(path).is_ok_and(|now| now == text) {
            return true;
        }
    }
    false
}

fn age(path: &Path) -> Duration {
    let modified = fs::metadata(path).and_then(|file| file.modified()).ok();
    modified
        .and_then(|time| time.elapsed().ok())
        .unwrap_or_default()
}

fn is_gone(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::NotFound | io::ErrorKind::StaleNetworkFileHandle
    )
}
