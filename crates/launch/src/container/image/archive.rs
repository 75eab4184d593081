//! Files from `docker save`.

use std::fs::File;
use std::io::{self, BufReader, Read, Write};
use std::path::Path;

use serde_json::Value;

/// The files in an archive that list its images and their tags.
const LISTS: [&str; 3] = ["manifest.json", "index.json", "repositories"];
/// Maximum size of such a file.
const LIST_BYTES_MAX: u64 = 16 << 20;

/// Returns the uncompressed content of a file, and whether the file is compressed.
pub fn open(path: &Path) -> io::Result<(Box<dyn Read + Send>, bool)> {
    let content = bonfire_store::Decompressed::new(BufReader::new(File::open(path)?))?;
    let was_compressed = content.was_compressed();
    Ok((Box::new(content), was_compressed))
}

/// Apptainer's name for the format of a plain archive.
pub fn format(path: &Path) -> io::Result<&'static str> {
    for entry in tar::Archive::new(File::open(path)?).entries_with_seek()? {
        if entry?.path()?.ends_with("manifest.json") {
            return Ok("docker-archive");
        }
    }
    Ok("oci-archive")
}

/// Copies an archive without its tags. Otherwise, loading it would move the tags of images that the
/// engine already has.
pub fn copy_without_tags(from: impl Read, to: impl Write) -> io::Result<()> {
    let mut to = tar::Builder::new(io::BufWriter::with_capacity(1 << 20, to));
    for entry in tar::Archive::new(from).entries()? {
        let entry = entry?;
        let path = entry.path()?.into_owned();
        // The old header cannot be copied: for a layer of 8 GiB or more, it has the size 0, and a
        // PAX record has the real one.
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(entry.header().entry_type());
        header.set_mode(0o755);
        header.set_size(entry.size());

        if let Some(target) = entry.link_name()? {
            to.append_link(&mut header, path, target)?;
            continue;
        }

        let name = path.strip_prefix(".").unwrap_or(&path);
        if !LISTS.iter().any(|list| name == Path::new(list)) {
            to.append_data(&mut header, path, entry)?;
            continue;
        }

        let mut list: Value = serde_json::from_reader(BufReader::new(entry.take(LIST_BYTES_MAX)))?;
        let (images, key) = if list.is_array() {
            (Some(&mut list), "RepoTags")
        } else {
            (list.get_mut("manifests"), "annotations")
        };

        match images.and_then(Value::as_array_mut) {
            Some(images) => {
                for image in images.iter_mut().filter_map(Value::as_object_mut) {
                    image.remove(key);
                }
            }
            // `repositories` only has names.
            None => list = Value::Object(serde_json::Map::new()),
        }

        let text = list.to_string();
        header.set_size(text.len() as u64);
        to.append_data(&mut header, path, text.as_bytes())?;
    }

    to.into_inner()?.flush()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_names_of_images_are_left_out() {
        let long = format!("blobs/{}", "a".repeat(200));
        let files = [
            (&*long, "layer", "layer"),
            (
                "manifest.json",
                r#"[{"Config":"c","RepoTags":["a:1"]}]"#,
                r#"[{"Config":"c"}]"#,
            ),
            (
                "index.json",
                r#"{"manifests":[{"annotations":{"n":"a:1"},"size":1}]}"#,
                r#"{"manifests":[{"size":1}]}"#,
            ),
            ("repositories", r#"{"a":{"1":"c"}}"#, "{}"),
        ];

        let mut archive = tar::Builder::new(Vec::new());
        for (name, content, _) in files {
            let mut header = tar::Header::new_gnu();
            header.set_size(content.len() as u64);
            archive
                .append_data(&mut header, name, content.as_bytes())
                .unwrap();
        }

        let mut copy = Vec::new();
        copy_without_tags(&archive.into_inner().unwrap()[..], &mut copy).unwrap();
        let mut copy = tar::Archive::new(&copy[..]);
        let found = copy.entries().unwrap().map(|entry| {
            let entry = entry.unwrap();
            let name = entry.path().unwrap().display().to_string();
            (name, io::read_to_string(entry).unwrap())
        });
        let expected = files.map(|(name, _, content)| (name.to_owned(), content.to_owned()));
        assert_eq!(found.collect::<Vec<_>>(), expected);
    }
}
