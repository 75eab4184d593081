//! Answers the prompts of requests with a language model, on a thread of its own.

use std::sync::Arc;
use std::time::Duration;

use bonfire_client::Error;
use bonfire_client::text::exact;
use bonfire_data::ModelColumns;
use bonfire_domain::dataset::{Encoding, InputShape, OutputShape};
use bonfire_domain::spec::language_model::{MESSAGES, PROMPT, TOOLS};
use bonfire_engine::Sampling;
use serde_json::{Map, Value};
use tokio::sync::{mpsc, oneshot};

use super::Problem;
use super::batches::{PredictError, QUEUE_MAX, Rows, encode_slowly, start_thread};
use crate::model::language::{Answer, LanguageModel, Texts};

/// The key with which a row limits its answer.
const TOKENS: &str = "tokens";
const TOKENS_MAX: u64 = 1 << 20;
/// Maximum length of a prompt. Dividing a longer one into tokens would hold up other requests.
const PROMPT_BYTES_MAX: usize = 1 << 20;
/// The model writes so many answers at a time.
const TOGETHER: usize = 32;
const TIMEOUT: Duration = Duration::from_mins(10);

/// The tokens of a prompt, and the most tokens of its answer.
type Prompt = (Vec<u32>, Option<usize>);
type Reply = oneshot::Sender<Result<Answer, String>>;

/// Its thread ends with the last clone.
#[derive(Clone)]
pub struct Answerer {
    texts: Arc<Texts>,
    prompts: mpsc::Sender<(Prompt, Reply)>,
}

/// What clients of the Open Inference Protocol send: a tensor of prompts.
pub fn columns() -> ModelColumns {
    let prompts = Encoding::Bytes {
        column: PROMPT.to_owned(),
    };
    ModelColumns::new(
        vec![prompts],
        InputShape::Features(1),
        OutputShape::NextByte,
        None,
    )
}

impl Answerer {
    pub fn start(model: LanguageModel) -> Result<Answerer, Error> {
        let texts = Arc::clone(&model.texts);
        let (prompts, queue) = mpsc::channel(QUEUE_MAX);
        start_thread(move || write_answers(model, queue))?;
        Ok(Answerer { texts, prompts })
    }

    pub async fn answer(&self, rows: Rows) -> Result<Vec<Answer>, Problem> {
        if rows.len() > QUEUE_MAX {
            let text = format!("a language model takes at most {QUEUE_MAX} rows in a request");
            return Err(Problem::bad_request(text));
        }
        let texts = Arc::clone(&self.texts);
        let read = move || {
            let of_row =
                |(number, row)| prompt_of(&texts, row).map_err(|e| format!("row {number}: {e}"));
            (1..).zip(&rows).map(of_row).collect()
        };
        let prompts: Vec<Prompt> = encode_slowly(read).await?;

        let places = self.prompts.try_reserve_many(prompts.len());
        let send = |(place, prompt): (mpsc::Permit<'_, _>, Prompt)| {
            let (reply, received) = oneshot::channel();
            place.send((prompt, reply));
            received
        };
        let places = places.map_err(|_| PredictError::QueueFull)?;
        let waiting: Vec<_> = places.zip(prompts).map(send).collect();

        let all = async {
            let mut answers = Vec::new();
            for received in waiting {
                let answer = received.await.map_err(|_| PredictError::crashed())?;
                answers.push(answer.map_err(PredictError::Failed)?);
            }
            Ok(answers)
        };
        let in_time = tokio::time::timeout(TIMEOUT, all).await;
        in_time.map_err(|_| PredictError::Timeout)?
    }
}

fn prompt_of(texts: &Texts, row: &Map<String, Value>) -> Result<Prompt, String> {
    let known = [MESSAGES, PROMPT, TOOLS, TOKENS];
    if let Some(key) = row.keys().find(|key| !known.contains(&key.as_str())) {
        return Err(format!(
            "{key:?} is unknown; a language model reads {}",
            known.join(", ")
        ));
    }

    let value = |key| row.get(key).filter(|value| !value.is_null());
    let prompt = match value(MESSAGES).or(value(PROMPT)) {
        Some(Value::String(text)) => text.clone(),
        Some(list @ Value::Array(messages)) if messages.first().is_some_and(Value::is_object) => {
            exact(list)
        }
        _ => return Err("it needs messages or a prompt: a list of messages, or a text".to_owned()),
    };
    let tools = value(TOOLS).map(exact);
    if prompt.len() + tools.as_ref().map_or(0, String::len) > PROMPT_BYTES_MAX {
        return Err(format!("the prompt has more than {PROMPT_BYTES_MAX} bytes"));
    }

    let limit = match value(TOKENS).map(Value::as_u64) {
        None => None,
        Some(Some(tokens @ 1..=TOKENS_MAX)) => Some(tokens as usize),
        Some(_) => {
            return Err(format!(
                "tokens must be a whole number from 1 to {TOKENS_MAX}"
            ));
        }
    };
    Ok((texts.prompt(&prompt, tools.as_deref())?, limit))
}

/// An answer stops when its client is gone.
fn write_answers(mut model: LanguageModel, mut queue: mpsc::Receiver<(Prompt, Reply)>) {
    let mut waiting = Vec::new();
    while queue.blocking_recv_many(&mut waiting, TOGETHER) > 0 {
        let wanted = waiting.drain(..).filter(|(_, reply)| !reply.is_closed());
        let (prompts, replies): (Vec<_>, Vec<_>) = wanted.unzip();
        let mut is_wanted = |index: usize, _: &[u32]| !replies[index].is_closed();
        let answers = model.answer(prompts, Sampling::GREEDY, &mut is_wanted);
        for (index, reply) in replies.into_iter().enumerate() {
            let _ = reply.send(match &answers {
                Ok(answers) => Ok(answers[index].clone()),
                Err(failure) => Err(failure.text.clone()),
            });
        }
    }
}
