//! What the cells of a row mean to a language model.

use bonfire_spec::meaning::beginning;
use bonfire_spec::spec::language_model::{COMPLETION, MESSAGES};
use serde_json::Value;

const ROLES: [&str; 6] = [
    "system",
    "user",
    "assistant",
    "tool",
    "developer",
    "ipython",
];

#[derive(Clone, Debug, PartialEq)]
pub enum Content {
    Plain(String),
    Pair {
        prompt: String,
        completion: String,
    },
    Chat {
        messages: Vec<Value>,
        tools: Option<Value>,
        /// Answers before the message with this index belong to the prompt.
        first_answer: usize,
    },
}

impl Content {
    /// - `column`: the one with the answers, which has `cell`.
    /// - `context`: the cell of the column that belongs to it.
    ///
    /// # Errors
    /// A cell is empty, or its messages are invalid.
    pub fn of_row(
        column: &str,
        cell: Option<&str>,
        context: Option<&str>,
    ) -> Result<Content, String> {
        let empty = |what| format!("{what} is missing; remove the row, or set data.missing: drop");
        match (column, cell, context) {
            (MESSAGES, None, _) => Err(empty("the chat")),
            (COMPLETION, None, _) => Err(empty("the completion")),
            (COMPLETION, _, None) => Err(empty("the prompt")),
            (COMPLETION, Some(completion), Some(prompt)) => {
                if !is_list_of_messages(prompt) {
                    return Ok(Content::Pair {
                        prompt: prompt.to_owned(),
                        completion: completion.to_owned(),
                    });
                }
                let mut all = messages(prompt)?;
                let first_answer = all.len();
                all.extend(messages(completion)?);
                Ok(Content::Chat {
                    messages: all,
                    tools: None,
                    first_answer,
                })
            }
            (_, Some(text), tools) if column == MESSAGES || is_list_of_messages(text) => {
                Content::chat(text, tools)
            }
            (_, text, _) => Ok(Content::Plain(text.unwrap_or_default().to_owned())),
        }
    }

    /// A question, the start of a text, or a chat as JSON.
    ///
    /// - `is_plain_text`: whether the model has learnt to continue texts.
    ///
    /// # Errors
    /// The messages of a chat are invalid.
    pub fn of_prompt(
        text: &str,
        tools: Option<&str>,
        is_plain_text: bool,
    ) -> Result<Content, String> {
        if is_list_of_messages(text) {
            Content::chat(text, tools)
        } else if is_plain_text {
            Ok(Content::Plain(text.to_owned()))
        } else {
            Ok(Content::Pair {
                prompt: text.to_owned(),
                completion: String::new(),
            })
        }
    }

    fn chat(text: &str, tools: Option<&str>) -> Result<Content, String> {
        let tools = tools.map(serde_json::from_str).transpose();
        Ok(Content::Chat {
            messages: messages(text)?,
            tools: tools.map_err(|e| format!("the tools are not JSON: {e}"))?,
            first_answer: 0,
        })
    }
}

pub(super) fn is_answer(message: &Value) -> bool {
    message["role"] == "assistant"
}

/// OpenAI's files give the weight 0 to an answer that is only context.
pub(super) fn is_learnt(message: &Value) -> bool {
    is_answer(message) && message["weight"].as_f64() != Some(0.0)
}

/// Also for ShareGPT's form, which is then refused instead of being learnt as a text.
fn is_list_of_messages(text: &str) -> bool {
    let list: Vec<Value> = serde_json::from_str(text).unwrap_or_default();
    list.first().is_some_and(|first| {
        first["role"].is_string() || (first["from"].is_string() && first["value"].is_string())
    })
}

fn messages(text: &str) -> Result<Vec<Value>, String> {
    let form =
        r#"such as [{"role": "user", "content": "Hi"}, {"role": "assistant", "content": "Hello"}]"#;
    let mut messages: Vec<serde_json::Map<String, Value>> = serde_json::from_str(text)
        .map_err(|_| format!("{:?} is not a list of messages, {form}", beginning(text)))?;
    for (number, message) in (1..).zip(&mut messages) {
        message.retain(|_, value| !value.is_null());
        let Some(role) = message.get("role").and_then(Value::as_str) else {
            return Err(format!("message {number} has no role; write a chat {form}"));
        };
        if !ROLES.contains(&role) {
            return Err(format!(
                "message {number} has the role {:?}; use system, user, assistant or tool",
                beginning(role)
            ));
        }
        match message.get("content") {
            Some(Value::String(_)) => {}
            None if message.contains_key("tool_calls") => {}
            _ => return Err(format!("message {number} needs a text as its content")),
        }
    }
    Ok(messages.into_iter().map(Value::Object).collect())
}
