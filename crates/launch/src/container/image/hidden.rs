//! Finds out whether mounts would hide files of an image.

use std::path::PathBuf;

use super::{Image, Images, cannot};
use crate::container::runtime::{Runtime, run};

/// Prints each argument that is a file, or a folder with something in it. The patterns stay as they
/// are if nothing matches.
const PROBE: &str = r#"for path; do
for entry in "$path"/* "$path"/.[!.]*; do [ ! -e "$entry" ] || break; done
if [ -f "$path" ] || [ -e "$entry" ]; then printf '%s\n' "$path"; fi
done"#;

impl Images<'_> {
    /// Those of `paths` at which the image has files. A container without mounts looks there, and
    /// the last answer is kept.
    ///
    /// - `options`: further ones for that container.
    pub fn paths_with_files(
        &self,
        image: &Image,
        paths: &[PathBuf],
        options: &[String],
    ) -> Result<Vec<String>, String> {
        if paths.is_empty() {
            return Ok(Vec::new());
        }
        let note = self.lock(&format!("paths in {}", image.digest))?;
        let printed = note.answer(&format!("{paths:?}"), || {
            let mut command = self.runtime.command();
            match self.runtime {
                Runtime::Apptainer => {
                    command.args(["--silent", "exec", "--containall"]);
                    command.args(options).args([&image.name, "/bin/sh"])
                }
                Runtime::Podman | Runtime::Docker => {
                    command.args(["run", "--rm", "--no-healthcheck", "--network=none"]);
                    command.args(["--user=0:0", "--entrypoint=/bin/sh"]);
                    command.args(options).arg(&image.name)
                }
            };
            command.args(["-c", PROBE, "sh"]).args(paths);
            run(command, self.wait).map_err(cannot("start a container"))?
        })?;
        Ok(printed.lines().map(str::to_owned).collect())
    }
}
