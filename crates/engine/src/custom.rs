//! Models that users have written in burn and compiled into their own worker program.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::str::FromStr;

use bonfire_spec::dataset::InputShape;
use bonfire_spec::spec::ModelSpec;
use burn::module::{Module, ModuleMapper, Param};
use burn::tensor::{Device, Tensor};
use parking_lot::{Mutex, MutexGuard};

use crate::device::half::Rounded;
use crate::error::TrainError;
use crate::metrics::OwnMetric;
use crate::metrics::loss_function::{LossFunction, Target};
use crate::networks::net::{Net, NetInput, Pass};
use crate::train::choose::build_trainer;
use crate::train::trainer::{GradientTrainer, TrainerConfig};

/// A model of your own. Call [`register`] to make it available to specs with
/// `model: { kind: custom, name: NAME }`.
///
/// Layers whose state changes during training, such as burn's `BatchNorm`, are refused.
/// `LayerNorm`, `GroupNorm` and frozen layers work.
pub trait Model: Module + 'static {
    /// `Tensor<2>` for tables and images, `Tensor<2, Int>` for text.
    type Input: NetInput;

    /// Builds the model. Its initial weights depend on `train.seed`.
    ///
    /// # Errors
    /// A problem with the options or the data. The trial fails with this text.
    fn new(about: &About<'_>, device: &Device) -> Result<Self, String>;

    /// The outputs for a batch, shape `[rows, outputs]`. A language model has outputs for each
    /// position: `[rows * context, outputs]`.
    fn forward(&self, input: Self::Input) -> Tensor<2>;

    /// The loss for training, summed over the rows of a batch. By default it is that of the task,
    /// which evaluations always use.
    fn loss(&self, _output: Tensor<2>, _target: &Target) -> Option<Tensor<1>> {
        None
    }

    /// Metrics in addition to those of the task, as `valid.NAME` and `train.NAME`. Each is a
    /// function of the model's output for one row and the target: the index of the class, or the
    /// standardised value. Not available for language models.
    fn metrics() -> &'static [OwnMetric] {
        &[]
    }
}

/// What a model is built for: the shapes of the data, and the options in the spec.
pub struct About<'a> {
    /// The shape of an input row.
    pub input: &'a InputShape,
    /// Number of outputs: one per class, 1 for regression, 257 for a language model (each byte, and
    /// padding).
    pub outputs: usize,
    options: &'a BTreeMap<String, String>,
}

impl About<'_> {
    /// Number of values in an input row.
    pub fn inputs(&self) -> usize {
        crate::numbers::shapes::width(self.input)
    }

    /// The value of `model.options.NAME`, or the default if it is not set.
    ///
    /// # Errors
    /// The value has another type.
    pub fn option<T: FromStr<Err: Display>>(&self, name: &str, default: T) -> Result<T, String> {
        let Some(text) = self.options.get(name) else {
            return Ok(default);
        };
        text.parse()
            .map_err(|e| format!("model.options.{name}: {text:?}: {e}"))
    }
}

impl<M: Model> Net for M {
    type Input = M::Input;
    const ROUNDED: Rounded = Rounded::All;
    const UPDATES_BUFFERS: bool = false;

    fn forward(&self, input: M::Input, _: &mut Pass) -> Tensor<2> {
        Model::forward(self, input)
    }

    fn custom_metrics() -> &'static [OwnMetric] {
        M::metrics()
    }

    fn custom_loss(&self, output: &Tensor<2>, target: &Target) -> Option<Tensor<1>> {
        Model::loss(self, output.clone(), target)
    }
}

type Build =
    fn(&TrainerConfig<'_>, LossFunction, Device) -> Result<Box<dyn GradientTrainer>, TrainError>;

/// All registered models by name.
fn registry() -> MutexGuard<'static, BTreeMap<String, Build>> {
    static REGISTRY: Mutex<BTreeMap<String, Build>> = Mutex::new(BTreeMap::new());
    REGISTRY.lock()
}

/// Makes a model available in this process under the name that specs use.
pub fn register<M: Model>(name: &str) {
    registry().insert(name.to_owned(), build::<M>);
}

/// The names of all registered models.
pub fn registered() -> Vec<String> {
    registry().keys().cloned().collect()
}

/// Builds the model that a spec names.
///
/// # Errors
/// The model is not registered here, or it cannot be built.
pub(crate) fn build_named(
    name: &str,
    config: &TrainerConfig<'_>,
    loss_function: LossFunction,
    device: Device,
) -> Result<Box<dyn GradientTrainer>, TrainError> {
    let build = registry()
        .get(name)
        .copied()
        .ok_or_else(|| config.refuse(format!("this worker has no model {name:?}")))?;
    build(config, loss_function, device)
}

fn build<M: Model>(
    config: &TrainerConfig<'_>,
    loss_function: LossFunction,
    device: Device,
) -> Result<Box<dyn GradientTrainer>, TrainError> {
    let refuse = |problem| config.refuse(problem);
    let ModelSpec::Custom { options, .. } = &config.spec.model else {
        return Err(refuse("the spec has another model".to_owned()));
    };
    let about = About {
        input: config.input,
        outputs: loss_function.outputs(),
        options,
    };
    // Checks for errors first. This instance is cheap, because layers draw their weights only when
    // they are used.
    if has_running_state(&M::new(&about, &device).map_err(refuse)?) {
        return Err(refuse(
            "it has layers such as BatchNorm, whose running statistics workers cannot share: use LayerNorm or GroupNorm, or the crate bonfire-burn".to_owned(),
        ));
    }
    let init = |device: &Device| {
        M::new(&about, device).expect("it was built with the same arguments before")
    };
    build_trainer(config, loss_function, device, init)
}

/// Running statistics look like frozen weights, but only statistics are shared between clones. So
/// this gives the tensors of a clone other sizes, and looks whether the next clone has these sizes.
/// A model with statistics is useless afterwards.
fn has_running_state(model: &impl Module) -> bool {
    struct Resize(Vec<usize>);
    impl ModuleMapper for Resize {
        fn map_float<const D: usize>(&mut self, param: Param<Tensor<D>>) -> Param<Tensor<D>> {
            let size = param.lazy_shape().num_elements();
            self.0.push(size);
            let shape = [if size == 1 { 2 } else { 1 }; D];
            Param::initialized(param.id, Tensor::empty(shape, &param.lazy_device()))
        }
    }
    let [before, after] = [(); 2].map(|()| {
        let mut sizes = Resize(Vec::new());
        model.clone().map(&mut sizes);
        sizes.0
    });
    before != after
}
