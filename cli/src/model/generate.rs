//! `generate`: prints the answer of a language model while the model writes it.

use std::sync::Arc;

use bonfire_client::Error;
use bonfire_engine::Sampling;
use serde_json::json;

use crate::args::{Generate, Global};
use crate::output::errors::{Exit, Outcome};
use crate::output::{is_json, note, print_result, write};

pub async fn generate(global: &Global, args: &Generate) -> Outcome {
    let (trained, link) = super::find(global, &args.model).await?;
    drop(link); // other commands can use the data directory meanwhile
    let mut model = trained.language_model()?;
    let prompt = model
        .texts
        .prompt(&args.prompt, None)
        .map_err(Error::invalid)?;
    let sampling = Sampling {
        temperature: args.temperature,
        top_p: args.top_p,
        seed: args.seed,
    };

    let texts = Arc::clone(&model.texts);
    let mut shown = 0;
    let mut show = |_, tokens: &[u32]| {
        // The next token may complete the last character.
        let text = texts.decode(tokens);
        let whole = text.trim_end_matches(char::REPLACEMENT_CHARACTER);
        let piece = whole.get(shown..).unwrap_or_default();
        shown += piece.len();
        is_json() || write(&[&printable(piece)])
    };
    let limit = args.tokens.map(|tokens| tokens as usize);
    let answer = model
        .answer(vec![(prompt, limit)], sampling, &mut show)?
        .remove(0);
    if is_json() {
        let document = json!({ "model": trained.name, "text": answer.text, "tokens": answer.tokens, "cut": answer.is_cut });
        return print_result(&document, String::new);
    }

    write(&[
        &printable(answer.text.get(shown..).unwrap_or_default()),
        "\n",
    ]);
    if answer.is_cut {
        note(&format!(
            "the answer was cut after {} tokens; --tokens allows more",
            answer.tokens
        ));
    }
    Ok(Exit::Done)
}

/// A model may write any bytes, also those that control a terminal.
fn printable(text: &str) -> String {
    text.replace(
        |c: char| c.is_control() && !matches!(c, '\n' | '\t'),
        "\u{fffd}",
    )
}
