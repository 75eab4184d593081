//! The stamps of files on this machine, by which an import knows that it need not read them again.

use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt;
use std::time::SystemTime;

use super::stamp;

/// File systems that are built as an image. Their builder chooses all times and inodes, and may
/// choose the same for other bytes.
const IMAGES: [&str; 6] = [
    "squashfs",
    "erofs",
    "iso9660",
    "cramfs",
    "fuse.squashfuse",
    "fuse.erofsfuse",
];
/// No file was really changed before 1990. Tools that fix times write 1970 or 1980.
const REAL_SECONDS_MIN: i64 = 631_152_000;

pub(super) struct Stamps {
    /// The devices of the mounted [`IMAGES`].
    images: Vec<u64>,
    /// Differs for each import.
    salt: u64,
}

impl Stamps {
    pub fn now() -> Stamps {
        let mounts = fs::read("/proc/self/mountinfo").unwrap_or_default();
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        Stamps {
            images: String::from_utf8_lossy(&mounts)
                .lines()
                .filter_map(image)
                .collect(),
            salt: stamp(&now.as_nanos().to_le_bytes()),
        }
    }

    /// Programs such as `rsync` set the time of modification, so this also has the time of the last
    /// change, which they cannot set. The inode shows if a link points elsewhere.
    pub fn of(&self, metadata: &Metadata) -> u64 {
        let facts = [
            metadata.len().to_le_bytes(),
            metadata.ino().to_le_bytes(),
            metadata.mtime().to_le_bytes(),
            metadata.mtime_nsec().to_le_bytes(),
            metadata.ctime().to_le_bytes(),
            metadata.ctime_nsec().to_le_bytes(),
        ];
        stamp(facts.as_flattened()) ^ self.salt_for(metadata.dev(), metadata.ctime())
    }

    /// Where times say nothing about the bytes, a stamp holds for only one import. The next one
    /// reads the file again.
    fn salt_for(&self, device: u64, changed_seconds: i64) -> u64 {
        let is_fixed = changed_seconds < REAL_SECONDS_MIN || self.images.contains(&device);
        if is_fixed { self.salt } else { 0 }
    }
}

/// The stamp of a file in place. Machines may see other inodes for the same file of a shared disk.
pub(super) fn shared(metadata: &Metadata) -> u64 {
    let times = [
        metadata.mtime(),
        metadata.mtime_nsec(),
        metadata.ctime(),
        metadata.ctime_nsec(),
    ];
    stamp(times.map(i64::to_le_bytes).as_flattened())
}

/// The device in a line of `mountinfo`, as `stat` gives it, if it has one of the [`IMAGES`].
fn image(mount: &str) -> Option<u64> {
    let kind = mount.split_once(" - ")?.1;
    let (major, minor) = mount.split(' ').nth(2)?.split_once(':')?;
    let major: u64 = major.parse().ok()?;
    let minor: u64 = minor.parse().ok()?;
    let device = (major << 8) | (minor & 0xff) | ((minor >> 8) << 20);
    let is_image = IMAGES.iter().any(|image| kind.starts_with(image));
    is_image.then_some(device)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fixed_times_are_not_trusted() {
        let mounts = [
            "30 1 8:1 / / rw,relatime shared:1 - ext4 /dev/sda1 rw",
            "41 30 7:3 / /mnt/a ro,relatime shared:9 - squashfs /dev/loop3 ro",
            "42 30 0:300 / /mnt/b ro - fuse.squashfuse_ll squashfuse_ll ro",
        ];
        let images: Vec<_> = mounts.into_iter().filter_map(image).collect();
        assert_eq!(images, [0x703, 0x10_002c]);
        let stamps = Stamps { images, salt: 5 };
        let recently = 1_700_000_000;
        assert_eq!(stamps.salt_for(0x801, recently), 0);
        assert_eq!(stamps.salt_for(0x801, 0), 5);
        assert_eq!(stamps.salt_for(0x703, recently), 5);
    }

    #[test]
    fn a_file_in_an_image_gets_a_new_stamp_in_each_import() -> std::io::Result<()> {
        let metadata = tempfile::tempfile()?.metadata()?;
        let of = |images: Vec<u64>, salt| Stamps { images, salt }.of(&metadata);
        assert_eq!(of(vec![], 1), of(vec![], 2));
        assert_ne!(of(vec![metadata.dev()], 1), of(vec![metadata.dev()], 2));
        Ok(())
    }
}
