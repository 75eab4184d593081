//! Invalid input gives an error and changes nothing.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;

use bonfire_engine::step::train_step;
use bonfire_engine::{About, DeviceError, Model, TrainError, TrainerConfig, build, register};
use bonfire_spec::dataset::{InputShape, OutputShape};
use bonfire_spec::spec::{Activation, DeviceSpec, Millis, ModelSpec, Norm};
use bonfire_spec::{Batch, BatchInput, BatchTarget};
use burn::module::Module;
use burn::nn::{BatchNorm, BatchNormConfig, Linear, LinearConfig};
use burn::tensor::{Device, Tensor};

use crate::support::{Toy, classes, every_model, lock_training, mlp, saved, toy};

/// Checks the error for an invalid batch, and that the trainer is unchanged and can continue.
#[track_caller]
fn check_batch(toy: &Toy, batch: Batch, expected: &str) {
    let mut trainer = toy.build();
    let before = saved(&mut *trainer);
    let refused = train_step(
        &mut *trainer,
        0,
        std::iter::once((0, batch.clone())),
        1,
        true,
    );
    let message = refused.unwrap_err().to_string();
    assert!(
        message.contains(expected),
        "{message:?}, expected {expected:?}"
    );
    let mut one = Some(batch);
    let refused = trainer.evaluate(&mut |into| one.take().map(|b| *into = b).is_some());
    assert!(
        matches!(refused, Err(TrainError::Batch { .. })),
        "{refused:?}"
    );
    assert_eq!(saved(&mut *trainer), before);
    toy.train(&mut *trainer, 0..1, 1);
}

#[test]
fn invalid_batches_are_refused() {
    let _lock = lock_training();
    let values = |n: usize| BatchInput::Values(vec![0.5; n]);
    let labels = |ids: &[i32]| BatchTarget::Classes(ids.to_vec());
    let batch = |rows, input, target| Batch {
        rows,
        input,
        target,
        ..Batch::default()
    };
    let toy = mlp();
    check_batch(
        &toy,
        batch(2, values(9), labels(&[0, 1])),
        "9 values, not 2 times 5",
    );
    check_batch(
        &toy,
        batch(2, values(10), labels(&[0])),
        "1 values, not 2 times 1",
    );
    check_batch(
        &toy,
        batch(2, values(10), labels(&[0, 3])),
        "class 3 is not in 0..3",
    );
    check_batch(
        &toy,
        batch(2, values(10), labels(&[0, -1])),
        "class -1 is not in 0..3",
    );
    let floats = BatchTarget::Values(vec![0.0; 2]);
    check_batch(&toy, batch(2, values(10), floats), "another task");
    let tokens = BatchInput::Tokens(vec![1; 10]);
    check_batch(&toy, batch(2, tokens, labels(&[0, 1])), "it has tokens");
    check_batch(
        &toy,
        batch(usize::MAX, values(10), labels(&[0])),
        "not 18446744073709551615",
    );

    let text = every_model().pop().unwrap();
    let tokens = |token| BatchInput::Tokens(vec![token; 6]);
    check_batch(
        &text,
        batch(1, tokens(257), labels(&[0])),
        "token 257 is not in 0..257",
    );
    check_batch(&text, batch(1, tokens(-1), labels(&[0])), "token -1");
    check_batch(&text, batch(1, values(6), labels(&[0])), "it has numbers");
}

#[test]
fn a_step_with_values_that_are_not_finite_changes_nothing() {
    let _lock = lock_training();
    let toy = mlp();
    let mut trainer = toy.build();
    let before = saved(&mut *trainer);
    let mut batch = toy.batch(0, 0, 1);
    if let BatchInput::Values(values) = &mut batch.input {
        values[3] = f32::NAN;
    }
    for (report, what) in [(true, "loss"), (false, "gradient")] {
        let result = train_step(
            &mut *trainer,
            9,
            std::iter::once((0, batch.clone())),
            1,
            report,
        );
        assert_eq!(result, Err(TrainError::NonFinite { step: 9, what }));
    }
    assert_eq!(saved(&mut *trainer), before);
    let mut one = Some(batch);
    let evaluated = trainer.evaluate(&mut |into| one.take().map(|b| *into = b).is_some());
    assert!(
        matches!(evaluated, Err(TrainError::NonFinite { .. })),
        "{evaluated:?}"
    );
    let without_batches = trainer.evaluate(&mut |_| false);
    assert!(matches!(without_batches, Err(TrainError::EmptyStep { .. })));
}

/// Checks why a model cannot be built for these shapes.
#[track_caller]
fn check_refused(model: ModelSpec, input: InputShape, output: OutputShape, expected: &str) {
    let toy = toy(model, input, output, 8);
    let message = match build(&toy.config()) {
        Ok(_) => panic!("{toy:?} was built"),
        Err(error) => error.to_string(),
    };
    assert!(
        message.contains(expected),
        "{message:?}, expected {expected:?}"
    );
}

#[test]
fn models_that_do_not_fit_the_data_are_refused() {
    let features = InputShape::Features(4);
    let text = InputShape::Bytes { context: 8 };
    let image = InputShape::Image([1, 8, 8]);
    let mlp = |hidden, dropout| ModelSpec::Mlp {
        hidden,
        activation: Activation::Relu,
        dropout,
        norm: Norm::None,
    };
    let cnn = |channels, kernel, hidden| ModelSpec::Cnn {
        channels,
        kernel,
        hidden,
        activation: Activation::Relu,
        dropout: 0.0,
        norm: Norm::None,
    };
    let transformer = |heads, width| ModelSpec::Transformer {
        layers: 1,
        heads,
        width,
        dropout: 0.0,
    };
    let noop = ModelSpec::Noop {
        x: 0.0,
        sleep_ms: Millis(0),
    };
    check_refused(ModelSpec::Linear, text.clone(), classes(2), "not bytes");
    check_refused(
        ModelSpec::Linear,
        features.clone(),
        OutputShape::NextByte,
        "reads bytes",
    );
    check_refused(
        ModelSpec::Linear,
        InputShape::Features(0),
        classes(2),
        "no features",
    );
    check_refused(ModelSpec::Linear, features.clone(), classes(0), "0 classes");
    check_refused(mlp(vec![0], 0.0), features.clone(), classes(2), "width 0");
    check_refused(mlp(vec![4], 1.0), features.clone(), classes(2), "dropout 1");
    check_refused(
        mlp(vec![u32::MAX], 0.0),
        features.clone(),
        classes(2),
        "too large",
    );
    check_refused(
        cnn(vec![4], 3, 8),
        features.clone(),
        classes(2),
        "data.image",
    );
    check_refused(cnn(vec![4], 4, 8), image.clone(), classes(2), "not odd");
    check_refused(cnn(vec![4], 3, 0), image.clone(), classes(2), "width 0");
    check_refused(transformer(2, 8), features.clone(), classes(2), "data.text");
    check_refused(transformer(3, 8), text.clone(), classes(2), "multiple of 3");
    check_refused(transformer(0, 8), text, classes(2), "multiple of 0");
    check_refused(noop, features, classes(2), "no trainer");

    let toy = mlp_for(&image);
    let config = TrainerConfig {
        device: DeviceSpec::Cuda(0),
        pretrained: Default::default(),
        ..toy.config()
    };
    let refused = build(&config).err();
    assert_eq!(refused, Some(TrainError::Device(DeviceError::NoCuda)));
}

/// A multilayer perceptron for images.
fn mlp_for(image: &InputShape) -> Toy {
    let mut toy = mlp();
    toy.input = image.clone();
    toy
}

/// A custom model that has three outputs for any data.
#[derive(Module, Debug)]
struct ThreeOutputs {
    output: Linear,
}

impl Model for ThreeOutputs {
    type Input = Tensor<2>;

    fn new(about: &About<'_>, device: &Device) -> Result<ThreeOutputs, String> {
        let output = LinearConfig::new(about.inputs(), 3).init(device);
        Ok(ThreeOutputs { output })
    }

    fn forward(&self, input: Tensor<2>) -> Tensor<2> {
        self.output.forward(input)
    }
}

#[test]
fn custom_models_with_another_number_of_outputs_are_refused() {
    let _lock = lock_training();
    register::<ThreeOutputs>("three-outputs");
    let train = |count| {
        let model = ModelSpec::Custom {
            name: "three-outputs".to_owned(),
            options: BTreeMap::new(),
        };
        let toy = toy(model, InputShape::Features(4), classes(count), 8);
        let batch = std::iter::once((0, toy.batch(0, 0, 1)));
        train_step(&mut *toy.build(), 0, batch, 1, true)
    };
    train(3).unwrap();
    let error = train(2).unwrap_err().to_string();
    assert!(
        error.contains("outputs is 3, but this data needs 2"),
        "{error}"
    );
}

#[derive(Module, Debug)]
struct Frozen {
    frozen: Linear,
    norm: Option<BatchNorm>,
    output: Linear,
}

impl Model for Frozen {
    type Input = Tensor<2>;

    fn new(about: &About<'_>, device: &Device) -> Result<Frozen, String> {
        Ok(Frozen {
            frozen: LinearConfig::new(about.inputs(), 5).init(device).no_grad(),
            norm: about
                .option("norm", false)?
                .then(|| BatchNormConfig::new(5).init(device)),
            output: LinearConfig::new(5, about.outputs).init(device),
        })
    }

    fn forward(&self, input: Tensor<2>) -> Tensor<2> {
        self.output.forward(self.frozen.forward(input))
    }
}

#[test]
fn custom_models_may_have_frozen_layers_but_no_running_statistics() {
    let _lock = lock_training();
    register::<Frozen>("frozen");
    let [plain, with_norm] = ["false", "true"].map(|norm| {
        let model = ModelSpec::Custom {
            name: "frozen".to_owned(),
            options: [("norm".to_owned(), norm.to_owned())].into(),
        };
        toy(model, InputShape::Features(4), classes(3), 8)
    });
    let error = build(&with_norm.config()).err().unwrap().to_string();
    assert!(error.contains("BatchNorm"), "{error}");

    let mut trainer = plain.build();
    let before = saved(&mut *trainer);
    plain.train(&mut *trainer, 0..3, 2);
    let after = saved(&mut *trainer);
    let mut resumed = plain.build();
    resumed.load(&after).unwrap();
    assert_eq!(resumed.checksum(), trainer.checksum());
    let [before, after] =
        [&before, &after].map(|one| safetensors::SafeTensors::deserialize(&one.weights).unwrap());
    for (name, stays) in [("frozen.weight", true), ("output.weight", false)] {
        let is_same = before.tensor(name).unwrap() == after.tensor(name).unwrap();
        assert_eq!(is_same, stays, "{name}");
    }
}
