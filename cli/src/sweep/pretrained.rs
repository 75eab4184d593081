//! Takes a pretrained network from the hub or from a folder, checks it, and uploads it.

mod hub;
mod settings;

use std::path::{Path, PathBuf};

use bonfire_data::Tokenizer;
use bonfire_domain::Digest;
use bonfire_domain::dataset::BlobRef;
use bonfire_domain::network::{Architecture, Network, NetworkInput};
use bonfire_domain::spec::{ModelSpec, PretrainedSpec, Problem};
use bonfire_engine::pretrained::check_weights;

use self::hub::Snapshot;
use crate::connect::Link;
use crate::connect::signals::Signals;
use crate::dataset::import::interrupted;
use crate::output::errors::{Exit, Failure};
use crate::output::text;
use crate::sweep::program::send;
use crate::sweep::spec_file::SpecFile;

const CONFIG: &str = "config.json";
const WEIGHTS: &str = "model.safetensors";
const TOKENIZER: &str = "tokenizer.json";
const README: &str = "README.md";
/// Maximum size of the weights, which are read into memory, and of the other files.
const WEIGHTS_BYTES_MAX: u64 = 8 << 30;
const OTHER_BYTES_MAX: u64 = 64 << 20;

/// Where the files of a network are.
enum Source {
    Folder(PathBuf),
    Hub(Snapshot),
}

/// A spec with its network, if it has one, and the files that the fleet needs for it.
pub struct WithNetwork {
    pub file: SpecFile,
    paths: Vec<PathBuf>,
}

/// Downloads and checks the network of a spec.
///
/// # Errors
/// It cannot be found or is not supported, at the position of its name; or the hub cannot be reached.
pub async fn find(file: &SpecFile) -> Result<WithNetwork, Failure> {
    let (mut found, mut paths) = (file.clone(), Vec::new());
    if let ModelSpec::Pretrained(model) = &mut found.spec.model {
        paths = read(model, file.folder())
            .await
            .map_err(|failure| match failure.exit {
                Exit::Invalid | Exit::NotFound => {
                    let hint = failure
                        .hint
                        .map(|hint| format!("; {hint}"))
                        .unwrap_or_default();
                    file.problems(vec![Problem::at_path(
                        "model.name",
                        format!("{}{hint}", failure.text),
                    )])
                }
                _ => failure,
            })?;
    }
    Ok(WithNetwork { file: found, paths })
}

/// Like [`find`], and uploads the network. Returns the spec with it.
///
/// # Errors
/// Those of [`find`]; or the spec does not fit the network, the fleet cannot store it, Ctrl-C.
pub async fn upload(
    link: &Link,
    file: &SpecFile,
    signals: &mut Signals,
) -> Result<SpecFile, Failure> {
    let found = tokio::select! {
        found = find(file) => found?,
        () = signals.next() => return Err(interrupted()),
    };
    if found.file.spec.model.is_pretrained() {
        found.file.check_data()?;
    }
    for path in &found.paths {
        send(link, path, "uploading the pretrained network", signals).await?;
    }
    Ok(found.file)
}

/// Sets the network of a model, and adds the revision to its name. Returns the paths of the weights and of the tokenizer.
///
/// - `folder`: to which a path in the name is relative.
async fn read(model: &mut PretrainedSpec, folder: &Path) -> Result<Vec<PathBuf>, Failure> {
    let (name, revision) = model.name.split_once('@').unwrap_or((&model.name, "main"));
    let source = match folder.join(&model.name) {
        path if path.is_dir() => Source::Folder(path),
        _ if hub::is_name(name) && hub::is_name(revision) => {
            Source::Hub(Snapshot::find(name, revision).await?)
        }
        path => {
            let text = format!(
                "there is no folder {}, and this is no name of the hub",
                path.display()
            );
            return Err(Failure::invalid(text).hint("such a name is timm/resnet18.a1_in1k"));
        }
    };
    let lacks = |file: &str| Failure::invalid(format!("{name} has no {file}"));
    let (_, config) = source.read(CONFIG).await?.ok_or_else(|| lacks(CONFIG))?;
    let config = serde_json::from_slice(&config).map_err(|e| format!("{CONFIG} is not JSON: {e}"));
    let architecture = config.and_then(|config| Architecture::of_config(&config)).map_err(|why| {
        Failure::invalid(format!("{name} is not supported: {why}")).hint(
            "bonfire has timm's resnet18, 34, 50, 101 and 152, and transformers' bert; tune other networks as a program, like examples/transformers",
        )
    })?;
    let (path, weights) = source.read(WEIGHTS).await?.ok_or_else(|| {
        lacks(WEIGHTS).hint("bonfire never reads pickles such as pytorch_model.bin; save the weights as one safetensors file")
    })?;
    let damaged = |problem: &dyn std::fmt::Display, path: &Path| {
        Failure::invalid(format!("{problem}")).hint(format!("replace or delete {}", path.display()))
    };
    check_weights(&architecture, &weights).map_err(|e| damaged(&e, &path))?;
    let (mut paths, mut tokenizer) = (vec![path], None);
    if let NetworkInput::Text {
        positions,
        vocabulary,
    } = architecture.input()
    {
        let (path, json) = source.read(TOKENIZER).await?.ok_or_else(|| {
            lacks(TOKENIZER).hint(
                "save the model and its tokenizer to a folder with transformers' save_pretrained",
            )
        })?;
        let tokens = Tokenizer::new(&json, positions)
            .map_err(|e| damaged(&e, &path))?
            .vocabulary();
        if tokens > vocabulary as usize {
            let problem =
                format!("{TOKENIZER} has {tokens} tokens, but the network only {vocabulary}");
            return Err(damaged(&problem, &path));
        }
        tokenizer = Some(blob_of(&json));
        paths.push(path);
    }
    // A model can be used without its card.
    let card = source.read(README).await.ok().flatten();
    if let Source::Hub(snapshot) = &source {
        snapshot.remember();
    }
    let weights = blob_of(&weights);
    let (name, address) = match &source {
        Source::Folder(_) => (
            format!("{}@{}", model.short_name(), weights.digest.short()),
            None,
        ),
        Source::Hub(snapshot) => (
            format!("{name}@{}", snapshot.commit),
            Some(snapshot.address()),
        ),
    };
    model.name = name;
    model.network = Some(Box::new(Network {
        source: address,
        license: card.and_then(|(_, card)| license(&String::from_utf8_lossy(&card))),
        weights,
        tokenizer,
        architecture,
    }));
    Ok(paths)
}

impl Source {
    /// The path and the content of a file; `None` if there is none.
    async fn read(&self, name: &str) -> Result<Option<(PathBuf, Vec<u8>)>, Failure> {
        let path = match self {
            Source::Folder(folder) => Some(folder.join(name)).filter(|path| path.is_file()),
            Source::Hub(snapshot) => snapshot.file(name).await?,
        };
        let Some(path) = path else {
            return Ok(None);
        };
        let failed = |e| Failure::failed(format!("cannot read {}: {e}", path.display()));
        let bytes_max = if name == WEIGHTS {
            WEIGHTS_BYTES_MAX
        } else {
            OTHER_BYTES_MAX
        };
        if path.metadata().map_err(failed)?.len() > bytes_max {
            let text = format!(
                "{} is larger than {}",
                path.display(),
                text::bytes(bytes_max)
            );
            return Err(Failure::invalid(text));
        }
        let content = std::fs::read(&path).map_err(failed)?;
        Ok(Some((path, content)))
    }
}

fn blob_of(content: &[u8]) -> BlobRef {
    BlobRef {
        digest: Digest::of(content),
        bytes: content.len() as u64,
    }
}

/// The licence in the YAML at the start of a model card.
fn license(card: &str) -> Option<String> {
    let (header, _) = card.trim_start().strip_prefix("---")?.split_once("\n---")?;
    let header: serde_json::Value = serde_saphyr::from_str(header).ok()?;
    let names = match header.get("license_name").unwrap_or(&header["license"]) {
        serde_json::Value::Array(names) => names.iter().filter_map(|name| name.as_str()).collect(),
        name => Vec::from_iter(name.as_str()),
    };
    Some(text::cut(&names.join(", "), 200)).filter(|names| !names.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_licence_is_read_from_the_header_of_the_card() {
        for (card, expected) in [
            ("---\ntags: [a]\nlicense: mit\n---\n# A", Some("mit")),
            (
                "---\r\nlicense:\r\n- mit\r\n- cc0\r\n---\r\n",
                Some("mit, cc0"),
            ),
            ("---\nlicense: other\nlicense_name: own\n---\n", Some("own")),
            ("---\ntags: [a]\n---\nlicense: mit", None),
            ("license: mit", None),
        ] {
            assert_eq!(license(card).as_deref(), expected, "{card}");
        }
    }

    #[test]
    fn names_of_the_hub_stay_inside_its_cache() {
        assert!(hub::is_name("timm/resnet18.a1_in1k") && hub::is_name("refs/pr/3"));
        for name in ["", "/a", "../a", "a/..", "./a", "a//b", "a b", "a?b"] {
            assert!(!hub::is_name(name), "{name}");
        }
    }
}
