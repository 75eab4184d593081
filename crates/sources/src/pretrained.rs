//! Takes a pretrained network from the hub or from a folder, checks it, and uploads it.

mod examples;
mod folders;
mod hub;
mod settings;
mod source;
mod tokenizer;

use std::path::Path;

use bonfire_client::dataset::import::interrupted;
use bonfire_client::sweep::program::send;
use bonfire_client::sweep::spec_file::SpecFile;
use bonfire_client::{Client, Error, ErrorKind, Reporter, text};
use bonfire_data::{TextFiles, TextFormat, Tokenizer};
use bonfire_domain::dataset::BlobRef;
use bonfire_domain::network::{
    Architecture, CONFIG, ConfigFiles, GENERATION_CONFIG, Network, NetworkInput, TOKENIZER_CONFIG,
};
use bonfire_domain::spec::{ModelSpec, Precision, PretrainedSpec, Problem, TrainedPart, llama};

pub use self::examples::ExampleSummary;
pub use self::folders::FolderNetworks;
use self::source::{NetworkFile, Source, damaged};

const TOKENIZER: &str = "tokenizer.json";
const TEMPLATE: &str = "chat_template.jinja";
const README: &str = "README.md";

/// A spec with its network, if it has one, and the files that the fleet needs for it.
pub struct WithNetwork {
    pub file: SpecFile,
    files: Vec<NetworkFile>,
}

/// Downloads and checks the network of a spec.
///
/// # Errors
/// It cannot be found or is not supported, at the position of its name; or the hub cannot be
/// reached.
pub async fn find(file: &SpecFile, reporter: Reporter) -> Result<WithNetwork, Error> {
    let mut found = file.clone();
    let mut files = Vec::new();
    let precision = file.spec.train.precision;
    let at = |path: &str, failure: Error| match failure.kind {
        ErrorKind::Invalid | ErrorKind::NotFound => {
            let hint = failure.hint.map(|hint| format!("; {hint}"));
            let message = format!("{}{}", failure.text, hint.unwrap_or_default());
            file.problems(vec![Problem::at_path(path, message)])
        }
        _ => failure,
    };
    // A warm start takes the network of its source.
    if let ModelSpec::Pretrained(model) = &mut found.spec.model
        && !file.spec.is_warm_start()
    {
        files = read(
            model,
            file.folder(),
            precision,
            file.spec.tunes_language_model(),
            reporter,
        )
        .await
        .map_err(|failure| at("model.name", failure))?;
    }
    let read_tokenizer = tokenizer::read(file, reporter).await;
    let (tokenizer, content) = read_tokenizer
        .map_err(|failure| at(llama::TOKENIZER, failure))?
        .unzip();
    found.spec.model.set_tokenizer(tokenizer);
    files.extend(content);
    for (column, embedding) in found.spec.data.iter_mut().flat_map(|data| &mut data.embed) {
        let mut model = embedding.as_model();
        let read = read(&mut model, file.folder(), precision, false, reporter).await;
        files.extend(read.map_err(|failure| at(&format!("data.embed.{column}.name"), failure))?);
        embedding.name = model.name;
        embedding.network = model.network;
    }
    Ok(WithNetwork { file: found, files })
}

/// Like [`find`], and uploads the network. Returns the spec with it.
///
/// # Errors
/// Those of [`find`]; or the spec does not fit the network, the fleet cannot store it, Ctrl-C.
pub async fn upload(client: &Client, file: &SpecFile) -> Result<SpecFile, Error> {
    let found = tokio::select! {
        found = find(file, client.reporter) => found?,
        () = client.stop.cancelled() => return Err(interrupted()),
    };
    if (found.file.spec.model.is_pretrained() || found.file.spec.embeds_columns())
        && let Some(peeked) = found.file.check_data()?
    {
        found.check_examples(&peeked)?;
    }
    for file in found.files {
        if let Some(path) = &file.path {
            send(client, path, "uploading the pretrained network").await?;
            continue;
        }
        let blobs = client.fleet.blobs();
        tokio::select! {
            uploaded = blobs.put(file.content.into()) => uploaded?,
            () = client.stop.cancelled() => return Err(interrupted()),
        };
    }
    Ok(found.file)
}

/// Sets the network of a model, and adds the revision to its name. Returns the weights and the
/// tokenizer.
///
/// - `folder`: to which a path in the name is relative.
async fn read(
    model: &mut PretrainedSpec,
    folder: &Path,
    precision: Precision,
    is_language_model: bool,
    reporter: Reporter,
) -> Result<Vec<NetworkFile>, Error> {
    let name = model.name.split('@').next().unwrap_or_default();
    let source = Source::open(&model.name, folder, reporter).await?;

    let lacks = |file: &str| Error::invalid(format!("{name} has no {file}"));
    let configs = source.configs().await?;
    if configs.0[CONFIG].is_null() {
        return Err(lacks(CONFIG));
    }

    let unsupported = |why: String| Error::invalid(format!("{name} is not supported: {why}"));
    let architecture = configs.architecture().map_err(|why| {
        unsupported(why).hint(
            "bonfire has timm's resnet18 to resnet152, and transformers' bert, distilbert, roberta, xlm-roberta, vit, dinov2, resnet, \
             llama, mistral, qwen2 and qwen3; \
             tune other networks as a program, like examples/transformers",
        )
    })?;

    match (
        matches!(architecture, Architecture::Decoder(_)),
        is_language_model,
    ) {
        (true, false) => {
            let failure = Error::invalid(format!(
                "{name} is a language model, which only writes texts"
            ));
            return Err(failure.hint("use task: language_model, or an encoder such as sentence-transformers/all-MiniLM-L6-v2"));
        }
        (false, true) => {
            let failure = Error::invalid(format!("{name} is no language model"));
            return Err(failure.hint("use one such as HuggingFaceTB/SmolLM2-135M-Instruct"));
        }
        _ => {}
    }

    let unused = configs.unused_layers();
    if !unused.is_empty() {
        reporter.note(&format!(
            "the head reads the pooled tokens of {name}; its other layers are not used: {}",
            unused.join(", ")
        ));
    }

    let mut files = Vec::new();
    let mut tokenizer = None;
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
        let (tokens, changed) = if is_language_model {
            let files = text_files(&source, &configs, &json).await?;
            let format = TextFormat::new(&files).map_err(unsupported)?;
            (format.vocabulary(), serde_json::to_vec(&files).ok())
        } else {
            let tokenizer = Tokenizer::new(&json, positions).map_err(|e| damaged(&e, &path))?;
            configs.check_tokenizer(&json).map_err(unsupported)?;
            let (prompt, lower_case) = architecture.text_preprocessing();
            (
                tokenizer.vocabulary(),
                Tokenizer::with_preprocessing(&json, prompt, lower_case),
            )
        };
        if tokens > vocabulary as usize {
            let problem =
                format!("{TOKENIZER} has {tokens} tokens, but the network only {vocabulary}");
            return Err(damaged(&problem, &path));
        }
        let (path, content) = match changed {
            Some(content) => (None, content),
            None => (Some(path), json),
        };
        tokenizer = Some(BlobRef::of(&content));
        files.push(NetworkFile { path, content });
    }

    let mut weights = source.weights(&architecture).await?.ok_or_else(|| {
        lacks(source::WEIGHTS).hint("bonfire never reads pickles such as pytorch_model.bin; save the weights as safetensors")
    })?;
    let weights_blob = BlobRef::of(&weights.content);
    if weights.path.is_some() {
        // They are uploaded from their file.
        weights.content = Vec::new();
    }

    files.push(weights);
    // A model can be used without its card.
    let card = source.read(README).await.ok().flatten();
    if let Source::Hub(snapshot) = &source {
        snapshot.remember();
    }

    let (name, address) = match &source {
        Source::Folder(_) => (
            format!("{}@{}", model.short_name(), weights_blob.digest.short()),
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
        weights: weights_blob,
        tokenizer,
        features_in_bf16: precision == Precision::Bf16 && model.train == TrainedPart::Head,
        architecture,
    }));

    Ok(files)
}

async fn text_files(
    source: &Source,
    configs: &ConfigFiles,
    tokenizer: &[u8],
) -> Result<TextFiles, Error> {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    Ok(TextFiles {
        config: configs.0[CONFIG].clone(),
        generation_config: configs.0[GENERATION_CONFIG].clone(),
        tokenizer_config: configs.0[TOKENIZER_CONFIG].clone(),
        tokenizer: text(tokenizer),
        template: source.read_optional(TEMPLATE).await?.as_deref().map(text),
    })
}

impl WithNetwork {
    /// The content of a tokenizer of the spec.
    pub fn tokenizer(&self, blob: BlobRef) -> Option<&[u8]> {
        let mut contents = self.files.iter().map(|file| &file.content[..]);
        contents.find(|content| content.len() as u64 == blob.bytes && BlobRef::of(content) == blob)
    }
}

/// The licence in the YAML at the start of a model card.
fn license(card: &str) -> Option<String> {
    let (header, _) = card.trim_start().strip_prefix("---")?.split_once("\n---")?;
    let header: serde_json::Value = serde_saphyr::from_str(header).ok()?;
    let names = match header.get("license_name").unwrap_or(&header["license"]) {
        serde_json::Value::Array(names) => names.iter().filter_map(|name| name.as_str()).collect(),
        name => name.as_str().into_iter().collect::<Vec<_>>(),
    };
    Some(text::list(names)).filter(|names| !names.is_empty())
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
