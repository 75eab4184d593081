//! Decides which files may leave a user's folder. Everybody who may read a fleet can download what
//! is sent to it, so each kind of upload asks this [`Filter`].

mod archives;
mod names;

use std::collections::BTreeMap;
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
/// Among data, a larger archive is a shard, and only searched for a backup.
const SEARCHED_ARCHIVE_BYTES_MAX: u64 = 4 << 20;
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
/// A variable of the environment with a value of the form of a key, as in `export API_KEY=...`.
static ASSIGNED_KEY: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = r#"(?m-u)\b([A-Z][A-Z0-9_]*(?:KEY|TOKEN|SECRET|PASSWORD))["'\]]* ?[=:] ?["']?([\w-]{24,})(?:["'\s]|$)"#;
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

/// What the files are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Upload {
    #[default]
    Program,
    Data,
    Outputs,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Filter {
    /// The secrets in the user's shell, each after the name of its variable.
    variables: Vec<(String, String)>,
    /// Texts that count as tokens of the fleet, although they have no checksum.
    tokens: Vec<String>,
    /// The URL of the sweep's webhook.
    webhook: Option<String>,
    upload: Upload,
}

impl Filter {
    /// A filter that also knows the secrets in the environment of this process, and in the `.env`
    /// of its folder.
    pub fn of_shell() -> Filter {
        let text = |text: OsString| text.to_string_lossy().into_owned();
        let own = std::env::vars_os().map(|(name, value)| (text(name), text(value)));

        let mut filter = Filter::default();
        for (name, value) in own.chain(dotenv_variables(Path::new("."))) {
            let secrets = secrets_in(&name, &value).into_iter();
            let unusual = secrets.filter(|secret| is_unusual(secret));
            let named = unusual.map(|secret| (name.to_string(), secret.to_owned()));
            filter.variables.extend(named);
        }
        filter
    }

    /// For the outputs of a program that has these secrets.
    pub fn of_outputs(secrets: &[String]) -> Filter {
        let unusual = secrets.iter().filter(|secret| is_unusual(secret));
        Filter {
            variables: unusual
                .map(|secret| ("a secret".to_owned(), secret.clone()))
                .collect(),
            upload: Upload::Outputs,
            ..Filter::default()
        }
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

    /// For datasets and checkpoints, whose large files are not searched.
    #[must_use]
    pub fn for_data(mut self) -> Filter {
        self.upload = Upload::Data;
        self
    }

    /// [`Filter::judge`] for a file on disk. A link counts as what it leads to, too.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn judge_file(&self, path: &Path, bytes: u64, is_named: bool) -> io::Result<Verdict> {
        // A dataset may have millions of these, and an import does not open the unchanged ones.
        if self.upload != Upload::Program && names::is_media(path) {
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
        let bytes_max = match self.upload {
            Upload::Program => SEARCHED_BYTES_MAX,
            Upload::Data | Upload::Outputs => SEARCHED_DATA_BYTES_MAX,
        };
        let searched_bytes = if bytes <= bytes_max { bytes } else { 0 };
        let mut start = Vec::with_capacity(searched_bytes as usize);
        let wanted = searched_bytes.max(archives::MAGIC_BYTES);
        content.by_ref().take(wanted).read_to_end(&mut start)?;

        let is_small = bytes <= bytes_max.max(SEARCHED_ARCHIVE_BYTES_MAX);
        if is_small && archives::is_zip(&start) {
            content.read_to_end(&mut start)?;
        }
        let searched = if bytes <= bytes_max { &start[..] } else { &[] };
        let contains = |text: &str| memmem::find(searched, text.as_bytes()).is_some();

        let is_shard = self.upload == Upload::Data && !is_small;
        let packed = archives::search(path, &start, content, is_shard, |path, content| {
            let has_value = || self.variable_in(content).map(|_| Credentials::Other);
            self.find(path, content).or_else(has_value)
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
        let written = || {
            let is_program = self.upload == Upload::Program;
            is_program.then(|| assigned_key(searched)).flatten()
        };
        let (what, name) = match self.variable_in(searched).or_else(written) {
            Some(name) => (format!("the value of {name}"), name),
            None if self.upload != Upload::Data && has_login(searched) => {
                ("a password in an address".to_owned(), "PASSWORD")
            }
            None => return Ok(Verdict::Send),
        };
        Ok(Verdict::Refuse(format!(
            "has {what}, which all readers of the fleet could download: remove the value, {}",
            how_to_pass(name)
        )))
    }

    /// The name of a secret variable whose value is in the content.
    fn variable_in(&self, content: &[u8]) -> Option<&str> {
        let mut variables = self.variables.iter();
        let found =
            variables.find(|(_, secret)| memmem::find(content, secret.as_bytes()).is_some());
        found.map(|(name, _)| name.as_str())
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

/// The variables in the `.env` of a folder.
pub fn dotenv_variables(folder: &Path) -> BTreeMap<String, String> {
    let file = std::fs::read_to_string(folder.join(".env")).unwrap_or_default();
    file.lines().filter_map(assignment).collect()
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

/// The name of a variable to which a script or a file of settings gives a key.
fn assigned_key(content: &[u8]) -> Option<&str> {
    ASSIGNED_KEY.captures_iter(content).find_map(|found| {
        let (_, [name, value]) = found.extract();
        let name = str::from_utf8(name).ok()?;
        let value = str::from_utf8(value).ok()?;
        // A name in code has few digits.
        let is_random = value.bytes().filter(u8::is_ascii_digit).count() >= 2
            && value.bytes().any(|byte| byte.is_ascii_lowercase())
            && value.split(['_', '-']).any(|part| part.len() >= 20);
        (is_random && !secrets_in(name, value).is_empty()).then_some(name)
    })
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
    fn a_key_that_a_script_assigns_is_refused() {
        let judge = |text: &str| verdict(&Filter::default(), "train.sh", text.as_bytes(), false);
        for real in [
            "export WANDB_API_KEY=0123456789abcdef0123456789abcdef\n",
            "variables:\n  HF_TOKEN: hf_AbC1dEfGh7IjKlMnOpQrStUv",
            "os.environ['HF_TOKEN'] = 'hf_AbC1dEfGh7IjKlMnOpQrStUv'",
        ] {
            assert!(matches!(judge(real), Verdict::Refuse(_)), "{real}");
        }
        for other in [
            "export HF_TOKEN=hf_xxxxxxxxxxxxxxxxxxxxxxxxxxxxxx",
            "export HF_TOKEN=$(cat file)",
            "API_KEY = read_the_key_of_version_12_from_disk()",
            "CACHE_KEY = 'features_of_resnet_50_version_2'",
        ] {
            assert_eq!(judge(other), Verdict::Send, "{other}");
        }
    }

    #[test]
    fn small_archives_among_data_and_all_among_outputs_are_searched() {
        let zipped = |name: &str, text: &str| {
            let mut zip = zip::ZipWriter::new(io::Cursor::new(Vec::new()));
            zip.start_file(name, zip::write::SimpleFileOptions::default())
                .unwrap();
            io::Write::write_all(&mut zip, text.as_bytes()).unwrap();
            zip.finish().unwrap().into_inner()
        };
        let outputs = Filter::of_outputs(&["hf_MARKED71".to_owned()]);
        for (filter, name, text) in [
            (&Filter::default(), "old/format", "bonfire-data 10"),
            (&Filter::default().for_data(), "src/.env", ""),
            (&outputs, "model/config.txt", "token=hf_MARKED71"),
        ] {
            for content in [archive(&[(name, text)]), zipped(name, text)] {
                assert_eq!(
                    verdict(filter, "a", &content, false),
                    Verdict::LeaveOut,
                    "{name}"
                );
            }
            assert_eq!(
                verdict(filter, "a", &zipped("a.txt", "a"), false),
                Verdict::Send
            );
        }
        let resolved = b"uri: postgres://ann:k7Qw-91xz@db/shop";
        assert_ne!(verdict(&outputs, "a.yaml", resolved, false), Verdict::Send);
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

        let key = b"-----BEGIN PRIVATE KEY-----\nMIIEvQIBADAN";
        for (name, content, expected) in [
            ("notes.txt.gz", &key[..], Verdict::LeaveOut),
            ("secrets.toml.gz", b"", Verdict::LeaveOut),
            ("notes.txt.gz", b"a,b\n1,2\n", Verdict::Send),
        ] {
            assert_eq!(verdict(&filter, name, &gzip(content), false), expected);
        }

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
