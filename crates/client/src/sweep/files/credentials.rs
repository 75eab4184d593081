//! Takes the files with credentials out of the files of a program.

use std::collections::HashSet;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use bonfire_store::credentials::{Filter, Verdict, is_named_by};
use parking_lot::Mutex;

use super::{BYTES_MAX, FILES_MAX, Files, IGNORE_FILE, is_not_found};

/// The folder with a function of `bonfire.tune`.
const FUNCTION_FOLDER: &str = ".bonfire-function";

/// A file in one state, and how it was judged.
#[derive(PartialEq, Eq, Hash)]
struct Judged {
    path: PathBuf,
    bytes: u64,
    changed: (i64, i64),
    is_named: bool,
    filter: Filter,
}

/// The files that may be sent. A command lists a project several times, and a pipeline does so for
/// each step, but each file is read once.
static HARMLESS: LazyLock<Mutex<HashSet<Judged>>> = LazyLock::new(Mutex::default);

impl Files {
    /// # Errors
    /// The reason why these files cannot be uploaded.
    pub(in crate::sweep) fn remove_credentials(&mut self, filter: &Filter) -> Result<(), String> {
        let mut bytes_sent = 0;
        let mut files_sent = 0;

        for (path, (source, bytes)) in &self.all {
            // The upload is refused for its size, so the rest need not be read.
            if bytes_sent > BYTES_MAX || files_sent > FILES_MAX {
                break;
            }
            let is_named = self.is_named(path);
            let shown = path.display();
            match judge(filter, source, is_named) {
                Ok(Verdict::Send) => {
                    bytes_sent += bytes;
                    files_sent += 1;
                }
                Ok(Verdict::LeaveOut) if path.starts_with(FUNCTION_FOLDER) => {
                    return Err("the function, or something that it uses, has a token of a fleet or a private key, which all readers of the fleet could download: let the function read it from a variable in secrets".to_owned());
                }
                Ok(Verdict::LeaveOut) => _ = self.private.insert(path.clone()),
                Ok(Verdict::Refuse(why)) if path.starts_with(FUNCTION_FOLDER) => {
                    return Err(format!("the function, or something that it uses, {why}"));
                }
                Ok(Verdict::Refuse(why)) if is_named => return Err(format!("{shown} {why}")),
                Ok(Verdict::Refuse(why)) => {
                    return Err(format!(
                        "{shown} {why}. If trials do not need the file, list it in {IGNORE_FILE}"
                    ));
                }
                // Packing reports a file that was deleted after the listing.
                Err(error) if is_not_found(&error) => {}
                Err(error) => return Err(format!("cannot read {}: {error}", source.display())),
            }
        }

        self.all.retain(|path, _| !self.private.contains(path));
        Ok(())
    }

    fn is_named(&self, path: &Path) -> bool {
        // `bonfire.tune` lists the modules of a function, and not its user.
        let is_module = path.extension().is_some_and(|extension| extension == "py")
            && self
                .listed
                .iter()
                .any(|entry| entry == Path::new(FUNCTION_FOLDER));
        let is_product = self.product.as_deref() == Some(path);
        is_product || (is_named_by(&self.listed, path) && !is_module)
    }
}

fn judge(filter: &Filter, path: &Path, is_named: bool) -> io::Result<Verdict> {
    let metadata = fs::metadata(path)?;
    let judged = Judged {
        path: path.to_owned(),
        bytes: metadata.len(),
        changed: (metadata.ctime(), metadata.ctime_nsec()),
        is_named,
        filter: filter.clone(),
    };

    let mut harmless = HARMLESS.lock();
    if harmless.contains(&judged) {
        return Ok(Verdict::Send);
    }
    let verdict = filter.judge_file(path, judged.bytes, is_named)?;
    if verdict == Verdict::Send {
        harmless.insert(judged);
    }
    Ok(verdict)
}
