//! Finds the Unix account of a person, and gives its rights to a process or a thread that has those
//! of root.

use std::ffi::CString;
use std::{fs, io};

use nix::errno::Errno;
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use nix::unistd::{self, Gid, Pid, User};

/// Tells a new executor which account to take.
pub const VARIABLE: &str = "BONFIRE_ACCOUNT";
const NOBODY: u32 = 65_534;

pub struct Account {
    pub user: User,
    groups: Vec<Gid>,
}

impl Account {
    /// May wait for a directory service.
    pub fn find(name: &str) -> io::Result<Account> {
        let user = User::from_name(name)?
            .ok_or_else(|| io::Error::other("this machine has no such account"))?;
        let settings = fs::read_to_string("/etc/login.defs").unwrap_or_default();
        let lowest = settings
            .lines()
            .find_map(|line| line.strip_prefix("UID_MIN")?.trim().parse::<u32>().ok());
        if user.uid.as_raw() < lowest.unwrap_or(1_000).max(1)
            || user.uid.as_raw() == NOBODY
            || user.gid.as_raw() == 0
        {
            return Err(io::Error::other("it is root or a system account"));
        }
        let mut groups = unistd::getgrouplist(&CString::new(name)?, user.gid)?;
        groups.retain(|group| group.as_raw() != 0);
        Ok(Account { user, groups })
    }

    /// For good. Must be called before the process has threads or files of its own. The user can
    /// control the process afterwards.
    #[allow(unsafe_code)]
    pub fn enter(name: &str) -> io::Result<()> {
        let inherited = fs::read_dir("/proc/self/fd")?
            .flatten()
            .filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
        for descriptor in inherited.filter(|number| *number > 2).collect::<Vec<_>>() {
            let _ = unistd::close(descriptor); // that of the listing is closed already
        }

        // Leaves the operator's terminal. The leader of a process group cannot start a session.
        unistd::setpgid(Pid::this(), unistd::getpgid(Some(Pid::parent()))?)?;
        unistd::setsid()?;
        let Account { user, groups } = Account::find(name)?;
        unistd::chdir("/")?;
        unistd::setgroups(&groups)?;
        unistd::setresgid(user.gid, user.gid, user.gid)?;
        unistd::setresuid(user.uid, user.uid, user.uid)?;
        check_no_capabilities()?;

        // A preloader opens a pipe of this process through /proc.
        nix::sys::prctl::set_dumpable(true)?;
        // SAFETY: there is no other thread.
        unsafe {
            for (name, _) in
                std::env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"XDG_"))
            {
                std::env::remove_var(name);
            }
            for (name, value) in [
                ("HOME", user.dir.as_os_str()),
                ("SHELL", user.shell.as_os_str()),
                ("USER", name.as_ref()),
                ("LOGNAME", name.as_ref()),
            ] {
                std::env::set_var(name, value);
            }
        }

        Ok(())
    }

    /// For this thread and those that it starts. The real ids stay, so the user can neither signal
    /// nor trace the thread.
    #[allow(unsafe_code)]
    pub fn lend_to_thread(&self) -> io::Result<()> {
        // A link to /proc/self/fd would otherwise lead to what this process has open for other
        // users.
        let flags = MsFlags::MS_REMOUNT
            | MsFlags::MS_BIND
            | MsFlags::from_bits_retain(libc::MS_NOSYMFOLLOW);
        unshare(CloneFlags::CLONE_NEWNS)?;
        mount(None::<&str>, "/proc", None::<&str>, flags, None::<&str>)?;

        if fs::metadata("/proc/self/status").is_ok() {
            return Err(io::Error::other("the worker needs Linux 5.10 or later"));
        }

        let groups: Vec<_> = self.groups.iter().map(|group| group.as_raw()).collect();
        let same = u32::MAX;
        // SAFETY: the pointer is valid for that many ids. The functions of libc would change all
        // threads.
        unsafe {
            Errno::result(libc::syscall(
                libc::SYS_setgroups,
                groups.len(),
                groups.as_ptr(),
            ))?;
            Errno::result(libc::syscall(
                libc::SYS_setresgid,
                same,
                self.user.gid.as_raw(),
                same,
            ))?;
            Errno::result(libc::syscall(
                libc::SYS_setresuid,
                same,
                self.user.uid.as_raw(),
                same,
            ))?;
        }

        check_no_capabilities()
    }
}

/// The kernel takes them away with root's id, unless the worker's secure bits say otherwise.
fn check_no_capabilities() -> io::Result<()> {
    let status = fs::read_to_string(format!("/proc/{}/status", unistd::gettid()))?;
    if status.contains("CapEff:\t0000000000000000") {
        Ok(())
    } else {
        Err(io::Error::other("it would keep the worker's capabilities"))
    }
}
