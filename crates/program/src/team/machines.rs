//! Finds the members of an attempt that share a machine. The members may belong to different
//! workers, as with `bonfire run --workers 2`.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::link::MemberLink;

/// A file in the folder of an attempt. A member that reads the expected text from this file has the
/// same disk.
const MARK_FILE: &str = "mark";

/// The spool folder and the trial folder of a member.
#[derive(Clone, Serialize, Deserialize)]
pub struct MemberFolders {
    pub spool: PathBuf,
    pub trial: PathBuf,
}

/// The members of the attempt that share this machine and its disk.
pub struct ColocatedMembers {
    /// The folders of the host: the first member on this machine, which unpacks the files for all.
    /// `None` if this member is the host.
    pub host: Option<MemberFolders>,
    pub members: usize,
}

/// What each member announces, so that the other members can tell whether they are on the same
/// machine.
#[derive(Serialize, Deserialize)]
struct MemberLocation {
    folders: MemberFolders,
    /// The running kernel and the user. Other machines may see the same files on a shared disk, but
    /// late.
    system: (String, u32),
    mark: String,
}

impl ColocatedMembers {
    pub fn alone() -> ColocatedMembers {
        ColocatedMembers {
            host: None,
            members: 1,
        }
    }

    /// All members must call this.
    pub fn find(link: &mut MemberLink, folders: MemberFolders) -> io::Result<ColocatedMembers> {
        let own = greeting(folders)?;
        let all = link.exchange(&own)?;
        let is_here = |other: &MemberLocation| {
            other.system == own.system && read(&other.folders.spool.join(MARK_FILE)) == other.mark
        };
        let rank = link.rank();
        let choices = link.exchange(&all.iter().position(is_here).unwrap_or(rank))?;
        let hosts = decide_hosts(&choices);
        let host = hosts[rank];
        Ok(ColocatedMembers {
            host: (host != rank).then(|| all[host].folders.clone()),
            members: hosts.iter().filter(|other| **other == host).count(),
        })
    }
}

fn greeting(folders: MemberFolders) -> io::Result<MemberLocation> {
    let path = folders.spool.join(MARK_FILE);
    let mark = bonfire_runtime::machine::random()?;
    fs::write(&path, mark.to_string())?;
    let boot = read(Path::new("/proc/sys/kernel/random/boot_id"));
    Ok(MemberLocation {
        folders,
        system: (boot, fs::metadata(path)?.uid()),
        mark: mark.to_string(),
    })
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

/// `choices`: for each member, the first member whose files it sees. In containers, the chosen
/// member may have chosen yet another member, and is then not a host.
fn decide_hosts(choices: &[usize]) -> Vec<usize> {
    let host = |(rank, choice): (usize, &usize)| {
        if choices.get(*choice) == Some(choice) {
            *choice
        } else {
            rank
        }
    };
    choices.iter().enumerate().map(host).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_guest_is_no_host() {
        assert_eq!(decide_hosts(&[0, 0, 2, 2]), [0, 0, 2, 2]);
        assert_eq!(decide_hosts(&[0, 0, 1, 9]), [0, 0, 2, 3]);
    }
}
