//! Compares the values and gradients of each kernel with those of burn's own layer.
#![allow(clippy::unwrap_used)]

use burn::module::{Initializer, Module, ModuleVisitor, Param};
use burn::nn::attention::{MhaInput, MultiHeadAttentionConfig, generate_autoregressive_mask};
use burn::nn::conv::Conv2dConfig;
use burn::nn::pool::MaxPool2dConfig;
use burn::nn::{
    DropoutConfig, EmbeddingConfig, GroupNormConfig, LayerNormConfig, LinearConfig, PaddingConfig2d,
};
use burn::tensor::{
    Bool, Device, Distribution, FloatDType, Gradients, Tensor, TensorData, activation, module,
};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;
use crate::device::half::{Rounded, layer_in_f32};

fn device() -> Device {
    Device::flex().autodiff()
}

/// Numbers between -1 and 1 without a pattern. They do not come from burn's generator, which other
/// tests may use at the same time.
fn numbers<const D: usize>(shape: [usize; D], seed: usize) -> Tensor<D> {
    let number = |at: usize| {
        let hash = crate::numbers::random::hash(&[at, seed].map(usize::to_le_bytes).concat());
        (hash >> 40) as f32 / 8_388_608.0 - 1.0
    };
    let values: Vec<f32> = (0..shape.iter().product()).map(number).collect();
    Tensor::from_data(TensorData::new(values, shape), &device())
}

fn parameter(length: usize, seed: usize) -> Param<Tensor<1>> {
    Param::from_tensor(numbers([length], seed))
}

fn values<const D: usize>(tensor: Tensor<D>) -> Vec<f32> {
    tensor.into_data().iter::<f32>().collect()
}

struct Collect(Gradients, Vec<Vec<f32>>);

impl ModuleVisitor for Collect {
    fn visit_float<const D: usize>(&mut self, param: &Param<Tensor<D>>) {
        self.1.push(values(param.val().grad(&self.0).unwrap()));
    }
}

/// The output, the gradient of the input, and the gradient of each parameter of `layer`.
fn passes<const D: usize>(
    layer: &impl Module,
    x: &Tensor<D>,
    forward: impl Fn(Tensor<D>) -> Tensor<D>,
) -> Vec<Vec<f32>> {
    let x = x.clone().detach().require_grad();
    let y = forward(x.clone());
    let gradients = (y.clone() * numbers(y.dims(), 1)).sum().backward();
    let results = vec![values(y), values(x.grad(&gradients).unwrap())];
    let mut collect = Collect(gradients, results);
    layer.visit(&mut collect);
    collect.1
}

#[track_caller]
fn check<const D: usize>(
    layer: &impl Module,
    x: Tensor<D>,
    ours: impl Fn(Tensor<D>) -> Tensor<D>,
    burns: impl Fn(Tensor<D>) -> Tensor<D>,
) {
    assert!(has_kernels(&x), "this processor has no kernels");
    assert_eq!(ours(x.clone()).dims(), burns(x.clone()).dims());
    let found = passes(layer, &x, ours);
    let expected = passes(layer, &x, burns);
    for (result, (found, expected)) in found.iter().zip(&expected).enumerate() {
        let scale = expected.iter().fold(1.0_f32, |scale, x| scale.max(x.abs()));
        for (at, (found, expected)) in found.iter().zip(expected).enumerate() {
            let is_close = (found - expected).abs() <= 5e-5 * scale;
            assert!(
                is_close,
                "result {result}, value {at}: {found} is not {expected}"
            );
        }
    }
}

/// For operations without parameters.
fn no_layer() -> impl Module {
    None::<Param<Tensor<1>>>
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Default::default() })]

    #[test]
    fn linear_equals_burns(rows in 4usize..40, inputs in 1usize..300, outputs in 1usize..50, bias: bool) {
        let layer = LinearConfig::new(inputs, outputs).with_bias(bias).init(&device());
        check(&layer, numbers([2, rows, inputs], 0), |x| linear(&layer, x), |x| layer.forward(x));
    }

    #[test]
    fn conv2d_equals_burns(
        [images, inputs, outputs] in [1usize..3, 1..6, 1..20],
        kernel in [1usize..5, 1..5],
        stride in [1usize..4, 1..4],
        dilation in [1usize..3, 1..3],
        [top, left, bottom, right] in [0usize..4, 0..4, 0..4, 0..4],
        [height, width] in [7usize..12, 7..12],
        bias: bool,
    ) {
        let config = Conv2dConfig::new([inputs, outputs], kernel).with_bias(bias);
        let explicit = PaddingConfig2d::Explicit(top, left, bottom, right);
        let strided = config.clone().with_stride(stride).with_dilation(dilation).with_padding(explicit);
        for config in [strided, config.with_padding(PaddingConfig2d::Same)] {
            let layer = config.init(&device());
            let x = numbers([images, inputs, height, width], 0);
            check(&layer, x, |x| conv2d(&layer, x), |x| layer.forward(x));
        }
    }

    #[test]
    fn a_conv_block_equals_its_layers(
        [images, inputs, outputs] in [1usize..20, 1..35, 1..35], padding in 0usize..3, [height, width] in [2usize..8, 2..8],
    ) {
        let config = Conv2dConfig::new([inputs, outputs], [2 * padding + 1; 2]);
        let mut conv = config.with_padding(PaddingConfig2d::Explicit(padding, padding, padding, padding)).init(&device());
        conv.weight = Param::from_tensor(numbers(conv.weight.val().dims(), 2).div_scalar(4.0));
        conv.bias = Some(parameter(outputs, 3));
        // Half of the gammas are negative.
        let [gamma, beta] = [4, 5].map(|seed| parameter(outputs, seed));
        let pool = MaxPool2dConfig::new([2, 2]).with_strides([2, 2]).init();
        let x = numbers([images, inputs, height, width], 0);
        let norm = |fixed| Normalization { gamma: gamma.val(), beta: beta.val(), fixed, epsilon: 1e-5 };
        let normalized = |x| batch_norm_train(conv2d(&conv, x), gamma.val(), beta.val(), 1e-5);

        let ours = |x| conv_block(&conv, norm(None), x).0;
        let trained = (conv.weight.clone(), gamma.clone(), beta.clone());
        check(&trained, x.clone(), ours, |x| max_pool2d(&pool, normalized(x).0));
        let ours = |x| conv_block(&conv, Normalization::none(&conv), x).0;
        check(&conv, x.clone(), ours, |x| max_pool2d(&pool, conv2d(&conv, x)));

        let [mean, variance] = normalized(x.clone()).1;
        for (found, expected) in conv_block(&conv, norm(None), x.clone()).1.into_iter().zip([&mean, &variance]) {
            let errors = values((found - expected.clone()) / expected.clone().abs().add_scalar(1.0));
            prop_assert!(errors.iter().all(|error| error.abs() < 1e-5), "{errors:?}");
        }

        // Predictions have the bits of the layers, so stored models predict as they always have.
        let deviation = variance.clone().add_scalar(1e-5).sqrt();
        let found = conv_block(&conv, norm(Some([mean.clone(), deviation].map(values))), x.clone()).0;
        let parameters = [gamma.val().inner(), beta.val().inner(), mean, variance];
        let expected = max_pool2d(&pool, batch_norm_inference(conv2d(&conv, x).inner(), parameters, 1e-5));
        prop_assert_eq!(values(found), values(expected));
    }

    #[test]
    fn max_pool2d_equals_burns(
        shape in [1usize..3, 1..20, 3..9, 3..9], kernel in [1usize..4, 1..4], stride in [1usize..4, 1..4], has_ties: bool,
    ) {
        let [down, across] = kernel.map(|side| side / 2);
        for padding in [PaddingConfig2d::Valid, PaddingConfig2d::Explicit(down, across, down, across)] {
            let layer = MaxPool2dConfig::new(kernel).with_strides(stride).with_padding(padding).init();
            let x = if has_ties { numbers(shape, 0).round() } else { numbers(shape, 0) };
            check(&no_layer(), x, |x| max_pool2d(&layer, x), |x| layer.forward(x));
        }
    }

    #[test]
    fn a_residual_block_equals_burns(shape in [1usize..3, 1..20, 1..9, 1..9], padding in 0usize..4, stride in 1usize..3) {
        let config = Conv2dConfig::new([shape[1]; 2], [2 * padding + 1; 2]).with_stride([stride; 2]);
        let layer = config.with_padding(PaddingConfig2d::Explicit(padding, padding, padding, padding)).init(&device());
        let ours = |x| padded_conv2d(x, layer.weight.val().permute([2, 3, 1, 0]), layer.bias.as_ref().unwrap().val(), stride);
        check(&layer, numbers(shape, 0), ours, |x| layer.forward(x));
        let ours = |x: Tensor<4>| relu_of_sum([x.clone(), relu_of_sum([x * -3.0]) - 0.3]);
        check(&no_layer(), numbers(shape, 0), ours, |x| activation::relu(x.clone() + activation::relu(x * -3.0) - 0.3));
    }

    #[test]
    fn self_attention_equals_burns([rows, positions, heads, width] in [1usize..4, 1..40, 1..4, 1..20], length in 0usize..40) {
        let layer = MultiHeadAttentionConfig::new(heads * width, heads).with_dropout(0.0).init(&device());
        // A row may be all padding.
        let padding: Vec<bool> = (0..rows * positions).map(|at| at % positions >= length * (at / positions)).collect();
        let padding = Tensor::<2, Bool>::from_data(TensorData::new(padding, [rows, positions]), &device());
        for mask in [Mask::None, Mask::Causal, Mask::Padding(&padding)] {
            let burns = |x| match mask {
                Mask::None => MhaInput::self_attn(x),
                Mask::Causal => MhaInput::self_attn(x).mask_attn(generate_autoregressive_mask(rows, positions, &device())),
                Mask::Padding(padding) => MhaInput::self_attn(x).mask_pad(padding.clone()),
            };
            let x = numbers([rows, positions, heads * width], 0) * 3.0;
            check(&layer, x, |x| self_attention(&layer, x, mask), |x| layer.forward(burns(x)).context);
        }
    }

    #[test]
    fn layer_norm_equals_burns(rows in 1usize..20, width in 3usize..70, bias: bool) {
        let mut layer = LayerNormConfig::new(width).init(&device());
        layer.gamma = parameter(width, 2);
        layer.beta = bias.then(|| parameter(width, 3));
        let ours = |x| layer_norm(x, layer.gamma.val(), layer.beta.as_ref().map(Param::val), 1e-5);
        check(&layer, numbers([rows, width], 0) + 2.0, ours, |x| layer.forward(x));
    }

    #[test]
    fn group_norm_equals_burns(shape in [1usize..4, 1..20, 2..6, 2..6]) {
        let mut layer = GroupNormConfig::new(1, shape[1]).init(&device());
        layer.gamma = Some(parameter(shape[1], 2));
        layer.beta = Some(parameter(shape[1], 3));
        check(&layer, numbers(shape, 0) + 2.0, |x| group_norm(&layer, x), |x| layer.forward(x));
    }

    #[test]
    fn batch_norm_equals_burns(shape in [4usize..9, 1..20, 1..9, 1..9]) {
        check_batch_norm(numbers(shape, 0) + 2.0);
        check_batch_norm(numbers([shape[0], shape[1] * shape[2] * shape[3]], 0));
    }

    #[test]
    fn gelu_and_log_softmax_equal_burns(shape in [1usize..9, 1..300], scale in 0.1f32..50.0) {
        let x = numbers(shape, 0) * scale;
        check(&no_layer(), x.clone(), gelu, activation::gelu);
        check(&no_layer(), x, log_softmax, |x| activation::log_softmax(x, 1));
    }
}

fn check_batch_norm<const D: usize>(x: Tensor<D>) {
    let layer = vec![parameter(x.dims()[1], 2), parameter(x.dims()[1], 3)];
    let ours = |x| batch_norm_train(x, layer[0].val(), layer[1].val(), 1e-5);
    let burns = |x| module::batch_norm_train(x, layer[0].val(), layer[1].val(), 1e-5);
    check(&layer, x.clone(), |x| ours(x).0, |x| burns(x).output);
    let (_, found) = ours(x.clone());
    let expected = burns(x);
    for (found, expected) in found.into_iter().zip([expected.mean, expected.variance]) {
        assert!(!found.device().is_autodiff());
        let difference = (found - expected.inner()).abs().max();
        assert!(difference.into_scalar::<f32>() < 1e-5);
    }
}

/// Large enough for many chunks and blocks.
#[test]
fn large_inputs_equal_burns_and_threads_do_not_change_bits() {
    let device = device();
    let conv = Conv2dConfig::new([5, 24], [3, 3])
        .with_stride([1, 2])
        .init(&device);
    let pool = MaxPool2dConfig::new([2, 2]).init();
    let group = GroupNormConfig::new(1, 24).init(&device);
    let dense = LinearConfig::new(24, 280).init(&device);
    let norm = LayerNormConfig::new(280).init(&device);
    let attention = MultiHeadAttentionConfig::new(24, 2)
        .with_dropout(0.0)
        .init(&device);
    let tokens = |x: Tensor<4>| x.flatten::<3>(2, 3).swap_dims(1, 2);

    let ours = |x| {
        let x = group_norm(&group, max_pool2d(&pool, conv2d(&conv, x)));
        let (x, _) = batch_norm_train(x, numbers([24], 2), numbers([24], 3), 1e-5);
        let x = gelu(linear(
            &dense,
            self_attention(&attention, tokens(x), Mask::None),
        ));
        log_softmax(layer_norm(
            x,
            norm.gamma.val(),
            norm.beta.as_ref().map(Param::val),
            1e-5,
        ))
        .unsqueeze()
    };

    let burns = |x| {
        let x = group.forward(pool.forward(conv.forward(x)));
        let x = module::batch_norm_train(x, numbers([24], 2), numbers([24], 3), 1e-5).output;
        let x = attention.forward(MhaInput::self_attn(tokens(x))).context;
        activation::log_softmax(norm.forward(activation::gelu(dense.forward(x))), 2).unsqueeze()
    };

    let layers = (
        conv.clone(),
        dense.clone(),
        norm.clone(),
        attention.query.clone(),
    );
    let x = numbers([24, 5, 16, 21], 0);
    check(&layers, x.clone(), ours, burns);
    let [one, two, five] = [1, 2, 5].map(|threads| {
        let pool = rayon::ThreadPoolBuilder::new().num_threads(threads).build();
        pool.unwrap().install(|| passes(&layers, &x, ours))
    });
    assert!(one == two && one == five);
}

#[test]
fn dropout_drops_its_share_in_both_passes_and_only_in_training() {
    let layer = DropoutConfig::new(0.25).init();
    let x = Tensor::<2>::ones([400, 250], &device());
    let results = passes(&no_layer(), &x, |x| dropout(&layer, x));
    let y = &results[0];
    let dx = &results[1];
    let dy = values(numbers([400, 250], 1));
    assert!(y.iter().all(|y| [0.0, 4.0 / 3.0].contains(y)));
    assert!((0..y.len()).all(|at| dx[at] == dy[at] * y[at]));
    // Neither neighbours nor two calls are correlated. The standard error is 0.0014 at most.
    let again = values(dropout(&layer, x.clone()));
    for (other, expected) in [
        (&y[..], 0.25),
        (&y[1..], 0.0625),
        (&y[250..], 0.0625),
        (&again, 0.0625),
    ] {
        let both = y
            .iter()
            .zip(other)
            .filter(|(a, b)| **a + **b == 0.0)
            .count();
        assert!(
            (both as f64 / other.len() as f64 - expected).abs() < 0.008,
            "{both}"
        );
    }
    assert_eq!(values(dropout(&layer, x.clone().inner())), values(x));
}

/// burn draws other random numbers, so the gradient is compared with a difference quotient.
#[test]
fn attention_drops_the_same_weights_in_both_passes() {
    let config = MultiHeadAttentionConfig::new(8, 2).with_dropout(0.5);
    let large = Initializer::Uniform {
        min: -1.0,
        max: 1.0,
    };
    device().seed(1);
    let layer = config.with_initializer(large).init(&device());
    let x = numbers([2, 20, 8], 0);
    let direction = numbers([2, 20, 8], 4);
    let attend = |x| self_attention(&layer, x, Mask::Causal);
    assert_ne!(values(attend(x.clone())), values(attend(x.clone())));
    let seeded = |x| {
        device().seed(2);
        attend(x)
    };
    let loss = |step: f32| {
        let y = seeded(x.clone() + direction.clone() * step);
        (y * numbers([2, 20, 8], 1)).sum().into_scalar::<f32>()
    };

    let dx = &passes(&layer, &x, seeded)[1];
    let slope: f32 = dx
        .iter()
        .zip(values(direction.clone()))
        .map(|(a, b)| a * b)
        .sum();
    let quotient = (loss(0.01) - loss(-0.01)) / 0.02;
    assert!(
        (slope - quotient).abs() < 0.01 * slope.abs(),
        "{slope} {quotient}"
    );
}

#[test]
fn nan_is_not_hidden() {
    let x = Tensor::<4>::random([1, 1, 2, 2], Distribution::Default, &device());
    let x = x.slice_fill([0..1, 0..1, 0..1, 1..2], f32::NAN);
    let pool = MaxPool2dConfig::new([2, 2]).init();
    assert!(values(max_pool2d(&pool, x.clone()))[0].is_nan());
    assert!(values(gelu(x.clone()))[1].is_nan());
    assert!(values(log_softmax(x))[0].is_nan());
}

fn bits(results: Vec<Vec<f32>>) -> Vec<u32> {
    results.concat().into_iter().map(f32::to_bits).collect()
}

/// Checks that `ours` has the bits of `other` with any number of threads.
#[track_caller]
fn check_bits<const D: usize>(
    layer: &(impl Module + Sync),
    x: Tensor<D>,
    ours: impl Fn(Tensor<D>) -> Tensor<D> + Sync,
    other: impl Fn(Tensor<D>) -> Tensor<D>,
) {
    let expected = bits(passes(layer, &x, other));
    for threads in [1, 2, 5] {
        let pool = rayon::ThreadPoolBuilder::new().num_threads(threads).build();
        let found = pool.unwrap().install(|| bits(passes(layer, &x, &ours)));
        assert!(found == expected, "{threads} threads");
    }
}

#[test]
fn sums_relu_casts_and_embeddings_have_the_bits_of_burn() {
    let none = None::<Param<Tensor<1>>>;
    let x = numbers([3, 701, 70], 0);
    check_bits(
        &none,
        x.clone(),
        |x| add(x.clone(), x * 0.3),
        |x| x.clone() + x * 0.3,
    );
    let ours = |x| cast(cast(x, FloatDType::BF16), FloatDType::F32);
    check_bits(&none, x.clone(), ours, |x| {
        x.cast(FloatDType::BF16).cast(FloatDType::F32)
    });
    check_bits(
        &none,
        numbers([2_001, 70], 0),
        |x| relu_of_sum([x]),
        activation::relu,
    );
    check_bits(
        &none,
        numbers([9, 20, 30, 31], 0),
        |x| relu_of_sum([x]),
        activation::relu,
    );
    let table = EmbeddingConfig::new(257, 70).init(&device());
    let tokens = (numbers([3, 701], 2).abs() * 256.9).int();
    let ours = |x| byte_embedding(&table, tokens.clone()) * x;
    check_bits(&table, x, ours, |x| table.forward(tokens.clone()) * x);
}

#[test]
fn scaling_flattening_and_running_statistics_have_the_bits_of_burn() {
    let factors = parameter(70, 2);
    check_bits(
        &factors,
        numbers([701, 70], 0),
        |x| scale_columns(x, factors.val()),
        |x| x * factors.val().unsqueeze(),
    );

    let images = numbers([9, 30, 31, 20], 0).permute([0, 3, 1, 2]);
    check_bits(
        &None::<Param<Tensor<1>>>,
        images.clone(),
        |x| flatten_images(x).unsqueeze(),
        |x| x.flatten::<2>(1, 3).unsqueeze(),
    );

    let parameters = [1, 2, 3, 4].map(|seed| numbers([20], seed).abs().inner());
    let ours = batch_norm_inference(images.clone().inner(), parameters.clone(), 1e-5);
    let [gamma, beta, mean, variance] = parameters;
    let burns = module::batch_norm(images.inner(), gamma, beta, mean, variance, 1e-5);
    assert!(bits(vec![values(ours)]) == bits(vec![values(burns)]));
}

/// Stored trials were trained with the second way: the kernel in f32 on rounded values, of which
/// each result is rounded once.
#[test]
fn layers_in_bf16_have_the_bits_of_those_in_f32_on_rounded_values() {
    fn check<M: Module + Sync, const D: usize>(
        layer: M,
        x: Tensor<D>,
        forward: fn(&M, Tensor<D>) -> Tensor<D>,
    ) {
        let rounded = || cast_parameters(&layer, FloatDType::BF16, Rounded::Products);
        let ours =
            |x: Tensor<D>| forward(&rounded(), x.cast(FloatDType::BF16)).cast(FloatDType::F32);
        let in_f32 = |x: Tensor<D>| {
            layer_in_f32(&rounded(), x.cast(FloatDType::BF16), forward).cast(FloatDType::F32)
        };
        check_bits(&layer, x, ours, in_f32);
    }
    for (inputs, outputs, bias) in [(1, 1, true), (301, 67, true), (64, 272, false)] {
        let layer = LinearConfig::new(inputs, outputs).with_bias(bias);
        check(layer.init(&device()), numbers([3, 133, inputs], 0), linear);
    }
    for (inputs, kernel, stride) in [(1, 3, 1), (3, 7, 2), (33, 3, 1), (32, 1, 2)] {
        let layer = Conv2dConfig::new([inputs, 21], [kernel; 2]).with_stride([stride; 2]);
        let layer = layer.with_padding(PaddingConfig2d::Explicit(1, 1, 1, 1));
        check(
            layer.init(&device()),
            numbers([3, inputs, 13, 14], 0),
            conv2d,
        );
    }
}
