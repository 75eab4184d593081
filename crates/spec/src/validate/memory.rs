//! Estimates the memory that a trial of a built-in network needs on each of its workers.

mod pretrained;

use self::pretrained::Body;
use super::complete;
use super::cost::{random_trials, weights};
use super::layers::expected_shape;
use crate::dataset::{Column, InputShape};
use crate::network::Decoder;
use crate::spec::language_model::PASS_TOKENS;
use crate::spec::{OptimizerKind, Precision, Problem, Spec};

/// The bytes of an f32.
const VALUE_BYTES: f64 = 4.0;
/// The memory of an executor without a model.
const PROCESS_BYTES: f64 = 32.0 * 1_048_576.0;
/// For each output of a layer, training also keeps those of its normalisation and activation, and
/// their gradients.
const OUTPUT_COPIES: f64 = 4.0;
/// What a pretrained network takes on a GPU whatever its size: the driver's context, and the pieces
/// of unfolded images.
const GPU_PROCESS_BYTES: f64 = 768.0 * 1_048_576.0;
/// Number of tensors of the largest size that a layer has at once while it computes.
const WORKING_TENSORS: f64 = 4.0;
/// A coordinator accepts checkpoints up to this size.
const CHECKPOINT_GIB_MAX: f64 = 2_048.0;

/// The memory of a trial on one of its workers or GPUs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Memory {
    /// Weights, one gradient and the optimiser's state. No trial can do with less.
    pub bytes_min: u64,
    pub bytes_expected: u64,
    pub parameters: u64,
}

/// The memory of the smallest and of the largest among some random trials. `None` for programs,
/// trees, custom models, and pretrained encoders on the CPU.
pub fn memory(spec: &Spec, columns: &[Column], rows: u64) -> Option<(Memory, Memory)> {
    if spec.allows_any_names() {
        return None;
    }
    let trials = random_trials(&complete(spec, columns, rows));
    let of_trial = |trial: &Spec| {
        let (input, outputs) = expected_shape(trial.data.as_ref()?, trial.task?, columns);
        if let Some(decoder) = trial.model.decoder() {
            estimate_decoder(trial, decoder)
        } else if trial.model.is_pretrained() {
            estimate_pretrained(trial, outputs)
        } else {
            estimate(trial, &input, outputs)
        }
    };
    let all: Vec<Memory> = trials.iter().map(of_trial).collect::<Option<_>>()?;
    Some((*all.iter().min()?, *all.iter().max()?))
}

/// The problem of a model that could not be saved, whatever memory the workers have.
pub(super) fn size_problem(spec: &Spec, input: &InputShape, outputs: u64) -> Option<Problem> {
    let parameters = estimate(spec, input, outputs)?.parameters;
    let gib = parameters as f64 * (1.0 + states(spec)) * VALUE_BYTES / f64::from(1 << 30);
    let message = format!(
        "its {parameters} weights and their optimiser state take {gib:.0} GiB on each worker, but a checkpoint can have at most \
         {CHECKPOINT_GIB_MAX} GiB; use a smaller model, or your own program with FSDP"
    );
    (gib > CHECKPOINT_GIB_MAX).then(|| Problem::at_path("model", message))
}

fn estimate(spec: &Spec, input: &InputShape, outputs: u64) -> Option<Memory> {
    let layers = spec.model.layers(input, outputs);
    let sizes = layers.iter().map(|l| weights(l) / l.count.max(1) as f64);
    // Its weights are rearranged for the multiplication.
    let largest_layer = sizes.reduce(f64::max)?;
    let parameters: f64 = layers.iter().map(weights).sum();
    let models = f64::from(spec.data.as_ref()?.split.models());
    let state = models * (1.0 + states(spec));
    let mut copies = state + gradients(spec);
    let shards = spec.virtual_shards();
    if spec.train.strategy.is_some() {
        // Start of the round and outer velocity; a copy's values and their change.
        copies += 2.0 * models + 2.0;
    }
    if spec.resources.gpu == 0.0 && !spec.waits_for_checkpoints(parameters as u64) {
        copies += state;
    }
    // A short last batch is added to the one before.
    let added = ((spec.last_batch_min() - 1) / u64::from(shards)).min(spec.rows_per_pass());
    let mut rows = spec.rows_per_pass() + added;
    if let (Some(_), InputShape::Bytes { context }) = (spec.model.tokenizer_name(), input) {
        rows = rows.min((PASS_TOKENS as u64).div_ceil((*context).max(1).into()));
    }
    let of_pass = rows as f64 * spec.values_per_row(input, outputs) as f64;
    let values = copies * parameters + largest_layer + OUTPUT_COPIES * of_pass;
    Some(Memory {
        bytes_min: ((state + 1.0) * parameters * VALUE_BYTES) as u64,
        bytes_expected: (PROCESS_BYTES + values * VALUE_BYTES) as u64,
        parameters: parameters as u64,
    })
}

/// `None` on the CPU, and before the network's files are read.
/// `tests/soak/cuda-kernels/test_memory.py` compares the result with a trial's allocations.
fn estimate_pretrained(spec: &Spec, outputs: u64) -> Option<Memory> {
    let network = spec.model.network().filter(|_| spec.resources.gpu > 0.0)?;
    let data = spec.data.as_ref()?;
    let is_head = spec.model.is_head();
    let precision = if is_head {
        network.precision()
    } else {
        spec.train.precision
    };
    let body = Body::of(&network.architecture, data, precision)?;
    let head = (f64::from(network.architecture.features()) + 1.0) * outputs as f64;
    let parameters = body.parameters + head;
    let rounded = if precision == Precision::F32 {
        0.0
    } else {
        0.5
    };

    let working = WORKING_TENSORS * body.largest_bytes;
    let (copies_min, copies, of_pass) = if is_head {
        (1.0, 1.0 + rounded, body.rows_at_once * working)
    } else {
        let models = f64::from(data.split.models());
        let state = models * (1.0 + states(spec));
        // Each model also has a learning rate for each parameter. A gradient is computed in parts,
        // and then copied into one vector.
        let copies = state + models + gradients(spec) + 1.0 + rounded;
        let of_pass = spec.rows_per_pass() as f64 * (body.kept_bytes + working);
        (state + 1.0, copies, of_pass)
    };

    let tensors = copies * parameters * VALUE_BYTES + of_pass;
    Some(Memory {
        bytes_min: (copies_min * parameters * VALUE_BYTES) as u64,
        bytes_expected: (GPU_PROCESS_BYTES + tensors) as u64,
        parameters: parameters as u64,
    })
}

/// For examples that fit into a pass of [`PASS_TOKENS`] tokens.
fn estimate_decoder(spec: &Spec, decoder: &Decoder) -> Option<Memory> {
    let dense = decoder.dense_layers();
    let layers = f64::from(decoder.layers);
    let of_dense = |size: fn(u64, u64) -> u64| {
        let sizes = dense
            .iter()
            .map(|(_, inputs, outputs)| size(*inputs, *outputs) as f64);
        layers * sizes.sum::<f64>()
    };
    let sides = of_dense(|inputs, outputs| inputs + outputs);
    let vocabulary = f64::from(decoder.vocabulary);
    let tables = if decoder.is_tied { 1.0 } else { 2.0 };
    let whole = of_dense(|inputs, outputs| inputs * outputs)
        + tables * vocabulary * f64::from(decoder.width);
    let lora = spec.model.lora();
    let parameters = lora.map_or(whole, |lora| f64::from(lora.rank) * sides);

    // The backward pass keeps about each input and output of a dense layer once.
    let tokens = PASS_TOKENS as f64;
    let mut of_pass = tokens * (sides + OUTPUT_COPIES * vocabulary);
    let mut process = PROCESS_BYTES;
    let mut published = spec.model.network()?.weights.bytes as f64;
    if spec.resources.gpu > 0.0 {
        of_pass += WORKING_TENSORS * f64::from(decoder.heads) * tokens * tokens;
        process = GPU_PROCESS_BYTES;
        published = match (lora, spec.train.precision) {
            (None, Precision::F32) => 0.0,
            (Some(_), Precision::F32) => whole * VALUE_BYTES,
            _ => whole * VALUE_BYTES / 2.0,
        };
    }

    let state = 1.0 + states(spec);
    let values = (state + gradients(spec) + 1.0) * parameters + of_pass;
    Some(Memory {
        bytes_min: (published + (state + 1.0) * parameters * VALUE_BYTES) as u64,
        bytes_expected: (process + published + values * VALUE_BYTES) as u64,
        parameters: parameters as u64,
    })
}

/// Number of gradients that a worker has at once: that of a virtual shard, and the sums of subtrees
/// that wait for their siblings.
fn gradients(spec: &Spec) -> f64 {
    let shards = spec.virtual_shards();
    if shards <= 1 {
        return 1.0;
    }
    let own = shards.div_ceil(spec.resources.min_workers().max(1).into());
    1.0 + f64::from(own.next_power_of_two().ilog2().max(1))
}

/// Number of values that the optimiser keeps for each parameter.
fn states(spec: &Spec) -> f64 {
    match spec.optimizer.kind {
        OptimizerKind::Sgd if spec.optimizer.momentum == 0.0 => 0.0,
        OptimizerKind::Sgd => 1.0,
        OptimizerKind::Adam | OptimizerKind::Adamw | OptimizerKind::Muon => 2.0,
    }
}
