//! The archive with the files of a program. The command line packs it from a folder, and the
//! coordinator from a user's own archive. Equal files give the same bytes in both.

use std::io::{self, BufWriter, Read, Write};
use std::path::Path;

/// Maximum size of all files together.
pub const BYTES_MAX: u64 = 512 << 20;
pub const FILES_MAX: usize = 100_000;
/// Names of files and folders that are never included.
pub const EXCLUDED: [&str; 2] = [".git", "__pycache__"];
/// A folder with one of these is an environment of Python or conda, which is never included.
pub const ENVIRONMENT_MARKS: [&str; 2] = ["pyvenv.cfg", "conda-meta"];
/// All files get this time (the year 2000). Zip files cannot store times before 1980.
const MODIFIED: u64 = 946_684_800;
const COMPRESSION: i32 = 3;

/// Writes a compressed archive, which only depends on names, contents and permissions.
pub struct Packer<W: Write>(tar::Builder<zstd::Encoder<'static, BufWriter<W>>>);

impl<W: Write> Packer<W> {
    pub fn new(into: W) -> io::Result<Packer<W>> {
        let encoder = zstd::Encoder::new(BufWriter::new(into), COMPRESSION)?;
        Ok(Packer(tar::Builder::new(encoder)))
    }

    /// Files must be added in the order of their paths.
    pub fn add(
        &mut self,
        path: &Path,
        content: impl Read,
        bytes: u64,
        is_executable: bool,
    ) -> io::Result<()> {
        let mut header = tar::Header::new_gnu();
        header.set_size(bytes);
        header.set_mtime(MODIFIED);
        header.set_mode(if is_executable { 0o755 } else { 0o644 });
        self.0.append_data(&mut header, path, content.take(bytes))
    }

    pub fn finish(self) -> io::Result<()> {
        self.0.into_inner()?.finish()?.flush()
    }
}
