//! The spec for chats, and for prompts with completions.

use super::DataTable;
use crate::spec::ColumnKind;
use crate::spec::language_model::{COMPLETION, MESSAGES, PROMPT, answer_column};

const MODEL: &str = "HuggingFaceTB/SmolLM2-135M-Instruct";

pub(super) fn has_chats(table: &DataTable<'_>) -> bool {
    let names: Vec<&str> = table
        .columns
        .iter()
        .map(|column| column.name.as_str())
        .collect();
    let column = |name| table.columns.iter().find(|column| column.name == name);
    match answer_column(&names) {
        // A column with this name may also have counts or plain texts.
        Some(MESSAGES) => column(MESSAGES)
            .is_some_and(|column| column.top.iter().any(|(text, _)| text.starts_with("[{"))),
        Some(COMPLETION) => column(PROMPT).is_some_and(|column| column.kind != ColumnKind::Numeric),
        _ => false,
    }
}

/// The column with chats under other names, such as those of ShareGPT. A model of bytes would learn
/// their JSON.
pub(super) fn in_other_form<'a>(table: &DataTable<'a>) -> Option<&'a str> {
    let is_chat = |(text, _): &(String, u64)| {
        let keys = text.strip_prefix("[{\"").unwrap_or_default();
        ["from\"", "role\"", "content\""]
            .iter()
            .any(|key| keys.starts_with(key))
    };
    let mut columns = table.columns.iter();
    let found = columns.find(|column| column.top.iter().any(is_chat))?;
    Some(&found.name)
}

/// The lines that follow those about the files.
pub(super) fn rest() -> String {
    format!(
        "  batch: 8 # chats in a training step\n\n\
         task: language_model # learns to write the answers\n\
         model:\n  \
           kind: pretrained\n  \
           name: {MODEL} # from huggingface.co, or a folder: Llama, Mistral, Qwen2 or Qwen3\n  \
           train: lora # only small adapters learn; all trains the whole network\n  \
           lora: {{ rank: 8 }}\n\
         train: {{ epochs: 1 }} # passes over the data\n\n\
         search:\n  \
           sampler: {{ kind: grid }}\n  \
           parameters: # what to vary: the path of a setting, and its values\n    \
             optimizer.lr: {{ values: [3.0e-4, 1.0e-3, 3.0e-3] }} # learning rate\n"
    )
}
