//! Decides which files may leave a user's folder. Everybody who may read a fleet can download what
//! is sent to it, so each kind of upload asks this [`Filter`].

mod archives;
mod names;

use std::ffi::OsString;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use bonfire_domain::cluster::list_names;
use bonfire_domain::model::secrets::{
    has_token, how_to_pass, is_literal, is_unusual, secrets_in, token,
};
use memchr::memmem;
use regex::bytes::Regex;

pub use self::names::{has_name_of_credentials, is_credentials};

/// The start of the file `format` in a data directory.
pub const DATA_MARKER: &[u8] = b"bonfire-data ";
/// Among data, only smaller files are searched. A shard of a corpus may well quote a key, and must
/// not be dropped for that.
const SEARCHED_DATA_BYTES_MAX: u64 = 64 << 10;
/// No program has larger files.
const SEARCHED_BYTES_MAX: u64 = 512 << 20;

/// A key in the format PEM, also inside a text of JSON or of a program. Code that only names the
/// first line does not match.
static PRIVATE_KEY: LazyLock<Regex> = LazyLock::new(|| {
    let pattern =
        r#"(?-u)-----BEGIN [A-Z0-9 ]*PRIVATE KEY( BLOCK)?-----([\s"']|\\+[rn])+\w[\w+/:-]{7}"#;
    Regex::new(pattern).expect("the pattern is valid")
});

/// The password in an address.
static LOGIN: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = r#"(?-u)://[\w.%-]*:([[:graph:]&&[^/@"'\\]]+)@\w"#;
    Regex::new(pattern).expect("the pattern is valid")
});
/// Parts of the passwords in examples, which have only words, as in `YOUR_PASSWORD`.
const PLACEHOLDERS: [&str; 7] = [
    "change", "example", "pass", "secret", "token", "xxx", "your",
];

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    Send,
    LeaveOut,
    /// The upload must not happen. The text follows the file's name, and says what to do.
    Refuse(String),
}

/// What a file gives away. The greater kind is never sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Credentials {
    Other,
    FleetToken,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Filter {
    /// The secrets in the user's shell, each after the name of its variable.
    variables: Vec<(String, String)>,
    /// Texts that count as tokens of the fleet, although they have no checksum.
    tokens: Vec<String>,
    /// The URL of the sweep's webhook.
    webhook: Option<String>,
    is_for_data: bool,
}

impl Filter {
    /// A filter that also knows the secrets in the environment of this process, and in the `.env`
    /// of its folder.
    pub fn of_shell() -> Filter {
        let text = |text: OsString| text.to_string_lossy().into_owned();
        let own = std::env::vars_os().map(|(name, value)| (text(name), text(value)));
        let file = std::fs::read_to_string(".env").unwrap_or_default();

        let mut filter = Filter::default();
        for (name, value) in own.chain(file.lines().filter_map(assignment)) {
            let secrets = secrets_in(&name, &value).into_iter();
            let unusual = secrets.filter(|secret| is_unusual(secret));
            let named = unusual.map(|secret| (name.to_string(), secret.to_owned()));
            filter.variables.extend(named);
        }
        filter
    }

    /// Treats a text like a token of the fleet.
    #[must_use]
    pub fn with_token(mut self, token: &str) -> Filter {
        if !token.is_empty() && !token::has_checksum(token.as_bytes()) {
            self.tokens.push(token.to_owned());
        }
        self
    }

    /// Also leaves out the files with this URL, such as the spec. An empty text is no URL.
    #[must_use]
    pub fn with_webhook(mut self, url: &str) -> Filter {
        self.webhook = (!url.is_empty()).then(|| url.to_owned());
        self
    }

    /// For datasets, checkpoints and outputs, whose large files are not searched.
    #[must_use]
    pub fn for_data(mut self) -> Filter {
        self.is_for_data = true;
        self
    }

    /// [`Filter::judge`] for a file on disk. A link counts as what it leads to, too.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn judge_file(&self, path: &Path, bytes: u64, is_named: bool) -> io::Result<Verdict> {
        // A dataset may have millions of these, and an import does not open the unchanged ones.
        if self.is_for_data && names::is_media(path) {
            return Ok(Verdict::Send);
        }
        if !is_named && path.is_symlink() && has_name_of_credentials(&path.canonicalize()?) {
            return Ok(Verdict::LeaveOut);
        }
        self.judge(path, std::fs::File::open(path)?, bytes, is_named)
    }

    /// - `is_named`: whether the user has named this very file, and so wants it to be sent.
    ///
    /// # Errors
    /// The content cannot be read.
    pub fn judge(
        &self,
        path: &Path,
        mut content: impl Read,
        bytes: u64,
        is_named: bool,
    ) -> io::Result<Verdict> {
        let bytes_max = if self.is_for_data {
            SEARCHED_DATA_BYTES_MAX
        } else {
            SEARCHED_BYTES_MAX
        };
        let searched_bytes = if bytes <= bytes_max { bytes } else { 0 };
        let mut start = Vec::with_capacity(searched_bytes as usize);
        let wanted = searched_bytes.max(archives::MAGIC_BYTES);
        content.by_ref().take(wanted).read_to_end(&mut start)?;
        let searched = if bytes <= bytes_max { &start[..] } else { &[] };
        let contains = |text: &str| memmem::find(searched, text.as_bytes()).is_some();

        let packed = archives::search(&start, content, self.is_for_data, |path, content| {
            self.find(path, content)
        });
        let found = self.find(path, searched).max(packed);
        let holds_token = found == Some(Credentials::FleetToken);
        if holds_token && is_named {
            let text = "holds a token of a fleet, which all readers of this fleet could then use: do not name the file, and give a program its token with secrets";
            return Ok(Verdict::Refuse(text.to_owned()));
        }
        if is_named {
            return Ok(Verdict::Send);
        }

        if found.is_some() || self.webhook.as_deref().is_some_and(contains) {
            return Ok(Verdict::LeaveOut);
        }

        // Such a file may be code or settings, without which the program would do something else.
        let variable = self.variables.iter().find(|(_, secret)| contains(secret));
        let (what, name) = match variable {
            Some((name, _)) => (format!("the value of {name}"), name.as_str()),
            None if !self.is_for_data && has_login(searched) => {
                ("a password in an address".to_owned(), "PASSWORD")
            }
            None => return Ok(Verdict::Send),
        };
        Ok(Verdict::Refuse(format!(
            "has {what}, which all readers of the fleet could download: remove the value, {}",
            how_to_pass(name)
        )))
    }

    fn find(&self, path: &Path, content: &[u8]) -> Option<Credentials> {
        let contains = |text: &str| memmem::find(content, text.as_bytes()).is_some();
        if has_token(content)
            || self.tokens.iter().any(|token| contains(token))
            || is_token_file(path, content)
        {
            return Some(Credentials::FleetToken);
        }
        let has_key = contains("PRIVATE KEY") && PRIVATE_KEY.is_match(content);
        (has_key || has_name_of_credentials(path)).then_some(Credentials::Other)
    }
}

/// The name and the value in a line of a `.env` file, unless the value is only an example. The
/// crate `dotenvy` rejects values with blanks that Python's `dotenv` accepts.
fn assignment(line: &str) -> Option<(String, String)> {
    let (name, value) = line.split_once('=')?;
    let name = name.split_whitespace().last()?;
    let value = value.trim();
    let value = match value.chars().next()? {
        quote @ ('"' | '\'') => value.split(quote).nth(1)?,
        _ => value.split(" #").next()?.trim_end(),
    };
    (!is_example(value)).then(|| (name.to_owned(), value.to_owned()))
}

fn has_login(content: &[u8]) -> bool {
    LOGIN.captures_iter(content).any(|found| {
        let password = String::from_utf8_lossy(&found[1]);
        is_unusual(&password) && !is_example(&password)
    })
}

fn is_example(secret: &str) -> bool {
    let lower = secret.to_ascii_lowercase();
    let has_placeholder = PLACEHOLDERS.iter().any(|word| lower.contains(word));
    let is_words = |c: char| c.is_ascii_alphabetic() || "_-. ".contains(c);
    !is_literal(secret) || (has_placeholder && secret.chars().all(is_words))
}

/// Whether one of the `entries` of a spec's `files` is this very file, or is the place of
/// credentials that has the file, such as `.kube`.
pub fn is_named_by(entries: &[PathBuf], file: &Path) -> bool {
    let names_it =
        |entry: &PathBuf| file.starts_with(entry) && (file == entry || is_credentials(entry));
    entries.iter().any(names_it)
}

/// Names the files and folders that an upload has left out.
pub fn left_out_note(paths: &[String]) -> String {
    format!(
        "not uploaded, because all readers of the fleet could download credentials in them: {}",
        list_names(paths)
    )
}

/// Recognises the file of a token without a checksum, such as `ann.token` or `worker-token`.
fn is_token_file(path: &Path, content: &[u8]) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let is_digits =
        |part: &[u8]| part.len() == token::DIGITS && part.iter().all(u8::is_ascii_hexdigit);
    name.split(['.', '-', '_']).any(|word| word == "token")
        && content.trim_ascii().split(|b| *b == b'.').all(is_digits)
}

/// Whether a folder is a data directory of bonfire.
pub fn is_data_directory(folder: &Path) -> bool {
    std::fs::read(folder.join("format")).is_ok_and(|text| text.starts_with(DATA_MARKER))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verdict(filter: &Filter, name: &str, content: &[u8], is_named: bool) -> Verdict {
        let bytes = content.len() as u64;
        let judged = filter.judge(Path::new(name), content, bytes, is_named);
        judged.unwrap()
    }

    fn archive(files: &[(&str, &str)]) -> Vec<u8> {
        let mut tar = tar::Builder::new(Vec::new());
        for (path, text) in files {
            let mut header = tar::Header::new_gnu();
            header.set_size(text.len() as u64);
            tar.append_data(&mut header, path, text.as_bytes()).unwrap();
        }
        zstd::encode_all(tar.into_inner().unwrap().as_slice(), 1).unwrap()
    }

    #[test]
    fn credentials_are_sent_only_if_they_are_named() {
        let filter = Filter::default();
        for (name, text) in [
            ("a/.env.local", ""),
            ("prod.env", ""),
            (".env~", ""),
            ("secrets.toml.bak", ""),
            (".ipynb_checkpoints/secrets-checkpoint.yaml", ""),
            ("hf_token.txt", ""),
            (".streamlit/secrets.toml", ""),
            ("a.txt", "-----BEGIN RSA PRIVATE KEY-----\r\nMIIEvQIBADAN"),
            ("a.json", r#"{"k": "-----BEGIN PRIVATE KEY-----\nMIIEvQIBA"#),
        ] {
            let content = text.as_bytes();
            assert_eq!(verdict(&filter, name, content, false), Verdict::LeaveOut);
            assert_eq!(verdict(&filter, name, content, true), Verdict::Send);
        }
    }

    #[test]
    fn a_password_in_an_address_is_refused_unless_it_is_an_example() {
        let judge = |password: &str| {
            let text = format!("url: postgresql://ann:{password}@db/shop");
            verdict(&Filter::default(), "db.yaml", text.as_bytes(), false)
        };
        for real in ["k7Qw-91xz", "Passw0rd-91", "top-secret!"] {
            assert!(matches!(judge(real), Verdict::Refuse(_)), "{real}");
        }
        for example in ["postgres", "YOUR_PASSWORD", "${DB_PW_1}", "<api-key>", "%s"] {
            assert_eq!(judge(example), Verdict::Send, "{example}");
        }
    }

    #[test]
    fn a_value_in_an_env_file_may_have_blanks() {
        for line in [
            "export DB_PW=\"red fox 7\" # old",
            "DB_PW = red fox 7 # old",
            "DB_PW='red fox 7'",
        ] {
            let expected = ("DB_PW".to_owned(), "red fox 7".to_owned());
            assert_eq!(assignment(line), Some(expected), "{line}");
        }
    }

    #[test]
    fn an_archive_is_judged_by_its_files() {
        let filter = Filter::default();
        let gzip = |bytes: &[u8]| {
            let mut packed = Vec::new();
            let mut encoder = flate2::read::GzEncoder::new(bytes, flate2::Compression::fast());
            encoder.read_to_end(&mut packed).unwrap();
            packed
        };
        let tgz = |files| gzip(&zstd::decode_all(archive(files).as_slice()).unwrap());

        let project = tgz(&[("old/train.py", ""), ("old/.env", "")]);
        assert_eq!(
            verdict(&filter, "a.tgz", &project, false),
            Verdict::LeaveOut
        );
        assert_eq!(verdict(&filter, "a.tgz", &project, true), Verdict::Send);
        let rows = tgz(&[("key/secrets.py", ""), ("account.csv", "")]);
        assert_eq!(verdict(&filter, "a.tgz", &rows, false), Verdict::Send);

        let fleet = [("old/bonfire-data/format", "bonfire-data 9")];
        let backup = archive(&[("blobs/a", ""), ("format", "bonfire-data 9")]);
        for content in [tgz(&fleet), gzip(&backup)] {
            let named = verdict(&filter, "a.gz", &content, true);
            assert!(matches!(named, Verdict::Refuse(_)));
        }
    }

    #[test]
    fn a_token_is_never_sent() {
        let old = "ab".repeat(32);
        let own = "cd".repeat(32);
        let filter = Filter::default().with_token(&own);
        let backup = archive(&[("blobs/a", ""), ("token", ""), ("format", "bonfire-data 9")]);
        for (name, content) in [
            ("a.md", format!("use {}", token::from_bits([1; 32])).into()),
            ("a.md", format!("use {own}").into()),
            ("ann.token", format!("{old}.{old}\n").into()),
            ("monday", backup),
        ] {
            assert_eq!(verdict(&filter, name, &content, false), Verdict::LeaveOut);
            let named = verdict(&filter, name, &content, true);
            assert!(matches!(named, Verdict::Refuse(_)), "{name}");
        }
    }

    #[test]
    fn a_mere_word_or_a_digest_drops_nothing() {
        let digest = "ab".repeat(32);
        let key = "-----BEGIN PRIVATE KEY-----\nMIIEvQIBADAN\n";
        let filter = Filter::default().for_data();
        for (name, content) in [
            (
                "secrets.py",
                r#"if "-----BEGIN PRIVATE KEY-----" in a:"#.into(),
            ),
            ("account.csv", Vec::new()),
            ("key/token.txt", Vec::new()),
            (".env.example", Vec::new()),
            ("tokenizer.sha256", digest.into()),
            ("runs.tar.zst", archive(&[("runs/a", ""), ("format", "a")])),
            ("corpus.jsonl", key.repeat(2_000).into()),
        ] {
            assert_eq!(verdict(&filter, name, &content, false), Verdict::Send);
        }
    }
}
