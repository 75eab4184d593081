//! Reads the tokenizer of a `llama`, without the weights that are published beside it.

use bonfire_client::sweep::spec_file::SpecFile;
use bonfire_client::{Error, Reporter};
use bonfire_data::TextFormat;
use bonfire_domain::dataset::BlobRef;
use bonfire_domain::spec::llama::TokenizerFile;

use super::TOKENIZER;
use super::source::{NetworkFile, Source, damaged};

/// `None` if the spec names no tokenizer.
pub(super) async fn read(
    file: &SpecFile,
    reporter: Reporter,
) -> Result<Option<(TokenizerFile, NetworkFile)>, Error> {
    let Some(name) = file.spec.model.tokenizer_name() else {
        return Ok(None);
    };
    let source = Source::open(name, file.folder(), reporter).await?;
    let (path, content) = source.read(TOKENIZER).await?.ok_or_else(|| {
        Error::invalid(format!("{name} has no {TOKENIZER}"))
            .hint("save the tokenizer to a folder with transformers' save_pretrained")
    })?;
    let format = TextFormat::of_tokenizer(&String::from_utf8_lossy(&content));
    let vocabulary = format.map_err(|e| damaged(&e, &path))?.vocabulary() as u32;
    if let Source::Hub(snapshot) = &source {
        snapshot.remember();
    }

    let file = BlobRef::of(&content);
    let path = Some(path);
    Ok(Some((
        TokenizerFile { file, vocabulary },
        NetworkFile { path, content },
    )))
}
