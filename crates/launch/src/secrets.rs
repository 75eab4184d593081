//! Finds the secrets of a program in texts. The executor hides them in the log, and the agent in
//! stacks and kept files.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use bonfire_domain::model::secrets::{Secrets, hide_marked, is_unusual, secret_values};
use bonfire_domain::spec::{Here, Program};
use bonfire_store::credentials::dotenv_variables;
use memchr::memmem;

use crate::variables::{Variables, worker_variables};

/// Replaces a secret.
const REDACTED: &str = "***";
/// Shorter secrets are not hidden, because ordinary words might match.
const SECRET_BYTES_MIN: usize = 4;
/// Files are searched in pieces of this size.
const PIECE_BYTES: u64 = 1 << 20;

/// The texts that must not be shown. `names`: `secrets` in the spec.
pub fn secrets_of(names: &[String]) -> Vec<String> {
    secret_lines(names, &worker_variables())
}

/// The lines of all secrets of a program. The log is searched line by line, and many secrets end
/// with a line break.
fn secret_lines(names: &[String], worker: &BTreeMap<String, String>) -> Vec<String> {
    let secrets = names.iter().filter_map(|name| worker.get(name));
    let lines = secrets.flat_map(|secret| secret.lines());
    lines.map(|line| line.trim().to_owned()).collect()
}

/// The secrets in the environment of this process.
pub fn own_secrets() -> Secrets {
    Secrets::of(&worker_variables())
}

/// All texts that a program must not show: its `secrets`, and the secrets that bonfire recognises
/// among its other variables and in the `.env` of its user's folder. Longer ones come first,
/// because they may contain others.
pub fn secrets_of_program(program: &Program) -> Vec<String> {
    let worker = worker_variables();
    let mut secrets = secret_lines(&program.secrets, &worker);
    // If a variable is missing, the program does not run.
    if let Ok(variables) = Variables::new(program, &worker, 1) {
        secrets.extend(secret_values(&variables.0));
    }
    secrets.extend(dotenv_secrets(program));
    secrets.sort_by_key(|secret| std::cmp::Reverse(secret.len()));
    secrets
}

/// The secrets in the `.env` of the folder in which a program runs in place.
pub fn dotenv_secrets(program: &Program) -> Vec<String> {
    let of_folder = |here: &Here| secret_values(&dotenv_variables(Path::new(&here.folder)));
    program.here.as_ref().map(of_folder).unwrap_or_default()
}

pub fn has_secret(text: &str, secrets: &[String]) -> bool {
    let mut secrets = secrets.iter();
    secrets.any(|secret| secret.len() >= SECRET_BYTES_MIN && text.contains(secret.as_str()))
}

/// Searches bytes that come in pieces. Only unusual secrets count, because the bytes of large
/// weights would match a short one by chance.
pub struct SecretSearch {
    secrets: Vec<String>,
    /// The end of the earlier pieces, in which a secret may have begun.
    tail: Vec<u8>,
}

impl SecretSearch {
    pub fn new(secrets: &[String]) -> SecretSearch {
        let unusual = secrets.iter().filter(|secret| is_unusual(secret));
        SecretSearch {
            secrets: unusual.cloned().collect(),
            tail: Vec::new(),
        }
    }

    /// Whether a secret ends in this piece.
    pub fn finds(&mut self, piece: &[u8]) -> bool {
        let Some(longest) = self.secrets.iter().map(String::len).max() else {
            return false;
        };
        self.tail.extend(&piece[..longest.min(piece.len())]);
        let is_found = [&self.tail[..], piece].iter().any(|bytes| {
            let mut secrets = self.secrets.iter();
            secrets.any(|secret| memmem::find(bytes, secret.as_bytes()).is_some())
        });

        if let Some(start) = piece.len().checked_sub(longest) {
            self.tail = piece[start..].to_vec();
        }
        self.tail.drain(..self.tail.len().saturating_sub(longest));
        is_found
    }
}

/// The first file at or below `path` in which a [`SecretSearch`] finds a secret.
///
/// # Errors
/// A file cannot be read.
pub fn file_with_secret(path: &Path, secrets: &[String]) -> io::Result<Option<PathBuf>> {
    let mut search = SecretSearch::new(secrets);
    if search.secrets.is_empty() {
        return Ok(None);
    }

    if path.is_dir() {
        for entry in fs::read_dir(path)? {
            if let Some(file) = file_with_secret(&entry?.path(), secrets)? {
                return Ok(Some(file));
            }
        }
        return Ok(None);
    }

    let mut file = File::open(path)?;
    let mut piece = Vec::new();
    while file.by_ref().take(PIECE_BYTES).read_to_end(&mut piece)? > 0 {
        if search.finds(&piece) {
            return Ok(Some(path.to_owned()));
        }
        piece.clear();
    }
    Ok(None)
}

/// Replaces these secrets in a text, and those that show by their form.
pub fn redact(line: &str, secrets: &[String]) -> String {
    let mut text = line.to_owned();
    for secret in secrets.iter().filter(|s| s.len() >= SECRET_BYTES_MIN) {
        if text.contains(secret.as_str()) {
            text = text.replace(secret.as_str(), REDACTED);
        }
    }
    hide_marked(&mut text);
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_line_of_a_secret_is_secret() {
        let value = "-----BEGIN KEY-----\nabcd1234\n".to_owned();
        let worker = BTreeMap::from([("KEY".to_owned(), value)]);
        let expected = ["-----BEGIN KEY-----", "abcd1234"];
        assert_eq!(secret_lines(&["KEY".to_owned()], &worker), expected);
    }

    #[test]
    fn a_secret_is_found_at_any_place_of_a_large_file() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("weights");
        let secrets = ["hf_MARKED".to_owned(), "word".to_owned()];
        for before in (0..12).map(|back| PIECE_BYTES as usize - back) {
            fs::write(&file, "\0".repeat(before) + "hf_MARKED").unwrap();
            let found = file_with_secret(folder.path(), &secrets).unwrap();
            assert_eq!(found.as_ref(), Some(&file));
        }

        fs::write(&file, "a word and hf_MARKE").unwrap();
        assert_eq!(file_with_secret(&file, &secrets).unwrap(), None);
    }

    #[test]
    fn a_secret_is_found_in_pieces_of_any_size() {
        for size in 1..30 {
            let mut search = SecretSearch::new(&["hf_MARKED".to_owned()]);
            let mut finds = |text: &[u8]| text.chunks(size).any(|piece| search.finds(piece));
            assert!(!finds(b"hf_MARKE, and f_MARKED"), "{size}");
            assert!(finds(b"some bytes hf_MARKED more"), "{size}");
        }
    }

    #[test]
    fn secrets_are_redacted() {
        let secrets = ["hunter2".to_owned(), "a".to_owned()];
        assert_eq!(redact("token=hunter2 a\n", &secrets), "token=*** a\n");
    }
}
