//! Compares numerics classes. The engine creates their names.

use crate::spec::{ModelSpec, Precision, Spec};

/// In the name of a class, the layout of the first-level data cache follows these characters. It
/// affects the order in which matrix operations add numbers.
pub const CACHE: &str = " l1d ";

/// In the name of a class, the instruction set of a processor that multiplies bf16.
pub const BF16: &str = "avx512_bf16";

/// Whether the processor of a class multiplies bf16.
pub fn has_bf16(class: &str) -> bool {
    class.split(' ').any(|word| word == BF16)
}

/// A note if a spec asks for 16 bits on CPUs, and that saves no time in any of these classes.
/// Without a class, nothing is known about bf16.
pub fn precision_note(spec: &Spec, classes: &[&str]) -> Option<String> {
    if spec.resources.gpu > 0.0 {
        return None;
    }
    let problem = match spec.train.precision {
        Precision::F32 => return None,
        Precision::Bf16 if classes.is_empty() || classes.iter().copied().any(has_bf16) => {
            return None;
        }
        Precision::Bf16 => {
            format!("bf16 gains nothing on processors without {BF16}, like those here")
        }
        Precision::F16 => "f16 gains nothing on a CPU".to_owned(),
    };
    Some(format!(
        "train.precision: {problem}; f32 is faster and more exact"
    ))
}

/// Whether results in two classes are bit-identical.
///
/// The first release did not include the cache. Its classes are compared by the rest, since a trial
/// usually continues on the same machine.
pub fn is_same(a: &str, b: &str) -> bool {
    match (a.split_once(CACHE), b.split_once(CACHE)) {
        (Some((rest, _)), None) => rest == b,
        (None, Some((rest, _))) => rest == a,
        _ => a == b,
    }
}

/// The class of training on a GPU. `cpu`: the class of the worker; `gpu`: the GPU's model and the
/// compiler of its kernels.
pub fn on_gpu(cpu: &str, gpu: &str) -> String {
    format!("{cpu} on {gpu}")
}

/// Whether repeating a step within one class gives the same bits. On a GPU, a custom model may use
/// operations that add in any order.
pub fn is_repeatable(spec: &Spec) -> bool {
    spec.resources.gpu == 0.0 || !matches!(spec.model, ModelSpec::Custom { .. })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[track_caller]
    fn check(a: &str, b: &str, expected: bool) {
        assert_eq!((is_same(a, b), is_same(b, a)), (expected, expected));
    }

    #[test]
    fn sixteen_bits_get_a_note_where_they_gain_nothing() {
        let with = "build 1 cpu avx512_bf16 l1d 32768/8/64";
        let without = "build 1 cpu avx512 l1d 32768/8/64";
        let text = b"kind: sweep\nversion: 1\nname: a\ntask: regression\nmodel: { kind: mlp }\ndata: { dataset: d, label: y }";
        let has_note = |precision, gpu, classes: &[&str]| {
            let mut spec = crate::spec::check(text, &[]).unwrap();
            spec.train.precision = precision;
            spec.resources.gpu = gpu;
            precision_note(&spec, classes).is_some()
        };
        assert!(has_note(Precision::Bf16, 0.0, &[without]));
        assert!(has_note(Precision::F16, 0.0, &[with]));
        assert!(!has_note(Precision::Bf16, 0.0, &[without, with]));
        assert!(!has_note(Precision::Bf16, 0.0, &[]));
        assert!(!has_note(Precision::Bf16, 1.0, &[without]));
        assert!(!has_note(Precision::F32, 0.0, &[without]));
    }

    #[test]
    fn a_class_without_a_cache_is_compared_by_the_rest() {
        check("build 1 cpu avx2", "build 1 cpu avx2", true);
        check("build 1 cpu avx2", "build 2 cpu avx2", false);
        check("build 1 cpu avx2", "build 1 cpu avx2 l1d 32768/8/64", true);
        check("build 2 cpu avx2", "build 1 cpu avx2 l1d 32768/8/64", false);
        check(
            "build 1 cpu avx512",
            "build 1 cpu avx512_bf16 l1d 32768/8/64",
            false,
        );
        let small = "build 1 cpu avx2 l1d 32768/8/64";
        check(small, "build 1 cpu avx2 l1d 49152/12/64", false);
    }
}
