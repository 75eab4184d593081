//! Embeds the Python files of the folder `python`, for `src/python.rs`.

use std::path::{Path, PathBuf};
use std::{env, fs};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut rows = Vec::new();
    let mut folders = vec![PathBuf::from("python")];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder)? {
            let path = entry?.path();
            if path.is_dir() {
                folders.push(path);
            } else if path.extension().is_some_and(|ending| ending == "py") {
                // Cargo does not watch the folders, because Python writes its caches there. So a
                // new file is only found after the next change of a known file, such as the line
                // that imports the new one.
                println!("cargo:rerun-if-changed={}", path.display());
                let name = path.strip_prefix("python")?;
                let text = fs::read_to_string(&path)?;
                rows.push(format!("({name:?}, {text:?}),\n"));
            }
        }
    }
    rows.sort();
    let list = Path::new(&env::var("OUT_DIR")?).join("python.rs");
    Ok(fs::write(list, format!("&[{}]", rows.concat()))?)
}
