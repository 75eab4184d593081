//! Predicts the rows of requests that arrive together as one batch, on a thread for each model.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bonfire_client::{Error, Reporter};
use bonfire_data::{ModelColumns, RequestEncoder};
use bonfire_domain::dataset::{Encoding, OutputShape};
use bonfire_domain::meaning::Categories;
use bonfire_engine::{Batch, BatchInput, BatchTarget, FastPredictor, Predictor};
use serde_json::{Map, Value};
use tokio::sync::{RwLock, Semaphore, mpsc, oneshot};

use super::Problem;
use super::answers::{self, Answerer};
use super::features::JoinedViews;
use super::monitor::Monitor;
use super::program::Program;
use super::versions::{Prediction, VersionId};
use crate::model::{ClassRule, TrainedModel, width};

/// Maximum number of waiting requests.
pub const QUEUE_MAX: usize = 1_024;
/// Maximum number of requests whose images are decoded at the same time. A small one may need
/// hundreds of megabytes.
const ENCODING_MAX: usize = 4;
/// Maximum number of notes in a response.
const NOTES_MAX: usize = 20;
const PREDICT_TIMEOUT: Duration = Duration::from_secs(30);

/// The thread of each model holds this for reading.
static THREADS: RwLock<()> = RwLock::const_new(());

/// Waits a moment until the threads of dropped models have ended their programs, and deleted their
/// files and images.
pub async fn wait_for_threads() {
    let _ = tokio::time::timeout(Duration::from_secs(3), THREADS.write()).await;
}

pub type Rows = Vec<Map<String, Value>>;

/// What is known about a model, without its weights.
pub struct ModelMetadata {
    pub columns: ModelColumns,
    /// `1` if the model is not registered.
    pub version: String,
    /// `None` if the model is not registered.
    pub id: Option<VersionId>,
    pub monitor: Monitor,
    /// The feature views that its training rows were joined with.
    pub joined: Option<JoinedViews>,
    /// Empty if the model predicts numbers.
    pub classes: Categories,
    pub rule: ClassRule,
    /// Index and name of the positive class.
    pub positive: Option<(usize, String)>,
    /// `None` for a program or a language model, which get the rows as they are.
    pub encoder: Option<Arc<RequestEncoder>>,
}

/// Why rows could not be predicted.
pub enum PredictError {
    QueueFull,
    Timeout,
    Failed(String),
}

impl PredictError {
    pub fn crashed() -> PredictError {
        PredictError::Failed("the model has crashed: restart the server".to_owned())
    }
}

/// Rows in the form that the model needs.
enum ModelInput {
    Encoded(Batch),
    Raw(Rows),
}

struct QueuedRequest {
    rows: usize,
    input: ModelInput,
    reply: oneshot::Sender<Result<Vec<f64>, String>>,
}

/// What computes the predictions.
enum Engine {
    Weights(Predictor),
    Program(Box<Program>),
}

/// Limits for batches.
#[derive(Clone, Copy)]
pub struct BatchLimits {
    /// Maximum number of rows in a batch.
    pub rows: usize,
    /// How long a request waits for others.
    pub delay: Duration,
}

/// A model that predicts on its own thread, which ends with the last clone.
#[derive(Clone)]
pub struct ServedModel {
    queue: Queue,
    pub model: Arc<ModelMetadata>,
}

#[derive(Clone)]
enum Queue {
    Rows(Batches),
    Prompts(Answerer),
}

#[derive(Clone)]
struct Batches {
    requests: mpsc::Sender<QueuedRequest>,
    /// Predicts a few rows without the thread.
    quick: Option<Arc<FastPredictor>>,
}

impl ServedModel {
    /// # Errors
    /// The model cannot predict rows, or the thread cannot be started.
    pub fn start(
        trained: &TrainedModel,
        limits: BatchLimits,
        reporter: Reporter,
    ) -> Result<ServedModel, Error> {
        let (queue, columns) = if trained.is_program() {
            let program = Program::start(trained, reporter)?;
            let columns = program.columns.clone();
            let engine = Engine::Program(Box::new(program));
            (
                Queue::Rows(Batches::start(engine, &columns, limits)?),
                columns,
            )
        } else if trained.writes_texts() {
            let answerer = Answerer::start(trained.language_model()?)?;
            (Queue::Prompts(answerer), answers::columns())
        } else {
            let columns = trained.columns()?;
            let engine = Engine::Weights(trained.predictor(&columns)?);
            (
                Queue::Rows(Batches::start(engine, &columns, limits)?),
                columns,
            )
        };

        let version = trained.version.clone().unwrap_or_else(|| "1".to_owned());
        // The spec of a program may not be readable, because its command contains names of
        // parameters.
        let data = trained.spec().ok().and_then(|spec| spec.data);
        let model = Arc::new(ModelMetadata {
            id: trained.entry.as_ref().map(VersionId::of),
            joined: data.and_then(|data| JoinedViews::of(trained, data)),
            monitor: Monitor::new(trained.description.statistics(), &columns),
            classes: match &columns.output {
                OutputShape::Classes { names, .. } => Categories::new(names),
                _ => Categories::default(),
            },
            rule: ClassRule::of(trained, &columns.output),
            positive: trained.positive(&columns.output).map(|positive| {
                (
                    positive.class,
                    columns.output.classes()[positive.class].clone(),
                )
            }),
            encoder: (!trained.is_program() && !trained.writes_texts())
                .then(|| Arc::new(RequestEncoder::new(columns.clone()))),
            columns,
            version,
        });

        Ok(ServedModel { queue, model })
    }

    pub async fn predict(&self, rows: Rows) -> Result<Prediction, Problem> {
        let mut prediction = Prediction {
            model: Arc::clone(&self.model),
            values: Vec::new(),
            answers: Vec::new(),
            notes: Vec::new(),
        };
        match &self.queue {
            Queue::Rows(batches) => {
                (prediction.values, prediction.notes) = batches.predict(&self.model, rows).await?;
            }
            Queue::Prompts(answerer) => prediction.answers = answerer.answer(rows).await?,
        }
        Ok(prediction)
    }
}

/// Starts the thread of a model.
pub fn start_thread(work: impl FnOnce() + Send + 'static) -> Result<(), Error> {
    let started = std::thread::Builder::new()
        .name("model".into())
        .spawn(move || {
            let _running = THREADS.blocking_read();
            work();
        });
    started
        .map(drop)
        .map_err(|e| Error::failed(format!("cannot start a thread: {e}")))
}

impl Batches {
    fn start(
        engine: Engine,
        columns: &ModelColumns,
        limits: BatchLimits,
    ) -> Result<Batches, Error> {
        let quick = match &engine {
            Engine::Weights(predictor) => predictor.fast(),
            Engine::Program(_) => None,
        };
        let (requests, queue) = mpsc::channel(QUEUE_MAX);
        let width = width(&columns.output);
        start_thread(move || run_batches(engine, width, queue, limits))?;
        Ok(Batches { requests, quick })
    }

    /// Predicts some rows, and counts them for monitoring. Also returns notes about their values.
    async fn predict(
        &self,
        model: &ModelMetadata,
        mut rows: Rows,
    ) -> Result<(Vec<f64>, Vec<String>), Problem> {
        let count = rows.len();
        let notes = match &model.encoder {
            Some(encoder) => encoder.read(&mut rows),
            None => Ok(Vec::new()),
        };
        let mut notes = notes.map_err(|e| Problem::bad_request(e.to_string()))?;
        if notes.len() > NOTES_MAX {
            let more = notes.split_off(NOTES_MAX).len();
            notes.push(format!("and {more} more notes like these"));
        }

        let bins = model.monitor.find_bins(&rows);
        let input = match &model.encoder {
            None => {
                let columns = model.columns.columns();
                for (row, given) in rows.iter().enumerate() {
                    let lacks = |name: &str| !given.contains_key(name);
                    if let Some((name, _)) = columns.iter().find(|(name, _)| lacks(name)) {
                        let row = row + 1;
                        return Err(Problem::bad_request(format!(
                            "row {row} has no value for {name}"
                        )));
                    }
                }
                ModelInput::Raw(rows)
            }
            Some(encoder) => {
                ModelInput::Encoded(if model.columns.encodings.iter().any(Encoding::is_slow) {
                    let encoder = Arc::clone(encoder);
                    encode_slowly(move || encoder.encode(rows).map_err(|e| e.to_string())).await?
                } else {
                    encoder
                        .encode(rows)
                        .map_err(|e| Problem::bad_request(e.to_string()))?
                })
            }
        };
        let predictions = self.compute(count, input).await?;
        model
            .monitor
            .count(count, bins, &model.columns.output, model.rule, &predictions);
        Ok((predictions, notes))
    }

    async fn compute(&self, rows: usize, input: ModelInput) -> Result<Vec<f64>, PredictError> {
        // For a few rows, this is faster than switching to the other thread.
        if let (Some(quick), ModelInput::Encoded(batch)) = (&self.quick, &input)
            && let Some(predictions) = quick.predict(batch)
        {
            return Ok(predictions);
        }
        let (reply, received) = oneshot::channel();
        self.requests
            .try_send(QueuedRequest { rows, input, reply })
            .map_err(|_| PredictError::QueueFull)?;
        match tokio::time::timeout(PREDICT_TIMEOUT, received).await {
            Ok(Ok(received)) => received.map_err(PredictError::Failed),
            Ok(Err(_)) => Err(PredictError::crashed()),
            Err(_) => Err(PredictError::Timeout),
        }
    }
}

/// Decodes images, divides texts into tokens and applies the networks of `data.embed` on another
/// thread, so that the server stays responsive.
pub async fn encode_slowly<T: Send + 'static>(
    encode: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, Problem> {
    static TURNS: Semaphore = Semaphore::const_new(ENCODING_MAX);
    let turn = tokio::time::timeout(PREDICT_TIMEOUT, TURNS.acquire())
        .await
        .map_err(|_| PredictError::Timeout)?;
    let encoded = tokio::task::spawn_blocking(move || {
        let _turn = turn;
        encode()
    });
    let encoded = encoded
        .await
        .map_err(|e| PredictError::Failed(e.to_string()))?;
    encoded.map_err(Problem::bad_request)
}

fn run_batches(
    mut engine: Engine,
    width: usize,
    mut queue: mpsc::Receiver<QueuedRequest>,
    limits: BatchLimits,
) {
    while let Some(first) = queue.blocking_recv() {
        let deadline = Instant::now() + limits.delay;
        let mut requests = vec![first];
        let mut count = requests[0].rows;
        while count < limits.rows {
            match queue.try_recv() {
                Ok(request) => {
                    count += request.rows;
                    requests.push(request);
                }
                Err(mpsc::error::TryRecvError::Empty) if Instant::now() < deadline => {
                    std::thread::sleep(Duration::from_micros(100));
                }
                Err(_) => break,
            }
        }

        let sizes: Vec<usize> = requests.iter().map(|request| request.rows).collect();
        let (inputs, replies): (Vec<_>, Vec<_>) = requests
            .into_iter()
            .map(|request| (request.input, request.reply))
            .unzip();

        match engine.predict(&inputs) {
            Ok(predictions) => {
                let mut rest = &predictions[..];
                for (rows, reply) in sizes.into_iter().zip(replies) {
                    let (values, remaining) = rest.split_at((rows * width).min(rest.len()));
                    rest = remaining;
                    // The caller may be gone.
                    let _ = reply.send(Ok(values.to_vec()));
                }
            }
            Err(text) => {
                // Only one of the requests may be invalid. A program that has ended would have to
                // start again for each of them.
                let tries_each = inputs.len() > 1
                    && matches!(&engine, Engine::Program(program) if program.is_running());
                for (input, reply) in inputs.iter().zip(replies) {
                    let _ = reply.send(if tries_each {
                        engine.predict(std::slice::from_ref(input))
                    } else {
                        Err(text.clone())
                    });
                }
            }
        }
    }
}

impl Engine {
    fn predict(&mut self, inputs: &[ModelInput]) -> Result<Vec<f64>, String> {
        let mut batches = Vec::new();
        let mut rows = Vec::new();
        for input in inputs {
            match input {
                ModelInput::Encoded(batch) => batches.push(batch.clone()),
                ModelInput::Raw(more) => rows.extend_from_slice(more),
            }
        }
        match self {
            Engine::Weights(predictor) => {
                let predictions = predictor.predict(concat(batches));
                predictions.map_err(|error| error.to_string())
            }
            Engine::Program(program) => program.predict(&rows),
        }
    }
}

/// Joins all rows into one batch.
fn concat(batches: Vec<Batch>) -> Batch {
    let mut batches = batches.into_iter();
    let mut all = batches.next().unwrap_or_default();
    for batch in batches {
        all.rows += batch.rows;
        match (&mut all.input, batch.input) {
            (BatchInput::Values(all), BatchInput::Values(values)) => all.extend(values),
            (BatchInput::Tokens(all), BatchInput::Tokens(tokens)) => all.extend(tokens),
            _ => {}
        }
        match (&mut all.target, batch.target) {
            (BatchTarget::Classes(all), BatchTarget::Classes(ids)) => all.extend(ids),
            (BatchTarget::Values(all), BatchTarget::Values(values)) => all.extend(values),
            _ => {}
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_invalid_request_does_not_affect_others() {
        let script = r#"
            echo '{"columns": {"x": "text"}}'
            while read -r line; do
                case "$line" in
                    *bad*) echo '{"error": "bad"}' ;;
                    *) echo '{"answers": [7]}' ;;
                esac
            done"#;
        let engine = Engine::Program(Box::new(Program::of_script(script)));
        let (requests, queue) = mpsc::channel(2);
        let replies = ["bad", "good"].map(|x| {
            let input = ModelInput::Raw(vec![Map::from_iter([("x".to_owned(), json!(x))])]);
            let (reply, received) = oneshot::channel();
            let request = QueuedRequest {
                rows: 1,
                input,
                reply,
            };
            assert!(requests.try_send(request).is_ok());
            received
        });
        drop(requests);
        let limits = BatchLimits {
            rows: 2,
            delay: Duration::ZERO,
        };
        run_batches(engine, 1, queue, limits);
        let found = replies.map(oneshot::Receiver::blocking_recv);
        assert_eq!(found, [Ok(Err("bad".to_owned())), Ok(Ok(vec![7.0]))]);
    }
}
