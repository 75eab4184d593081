//! Compares numerics classes. The engine creates their names.

use crate::spec::{ModelSpec, Spec};

/// In the name of a class, the layout of the first-level data cache follows these characters. It affects the order in which matrix
/// operations add numbers.
pub const CACHE: &str = " l1d ";

/// Whether results in two classes are bit-identical.
///
/// The first release did not include the cache. Its classes are compared by the rest, since a trial usually continues on the same machine.
pub fn is_same(a: &str, b: &str) -> bool {
    match (a.split_once(CACHE), b.split_once(CACHE)) {
        (Some((rest, _)), None) => rest == b,
        (None, Some((rest, _))) => rest == a,
        _ => a == b,
    }
}

/// The class of training on a GPU. `cpu`: the class of the worker; `gpu`: the GPU's model and the compiler of its kernels.
pub fn on_gpu(cpu: &str, gpu: &str) -> String {
    format!("{cpu} on {gpu}")
}

/// Whether repeating a step within one class gives the same bits. On a GPU, a custom model may use operations that add in any order.
pub fn is_repeatable(spec: &Spec) -> bool {
    spec.resources.gpu == 0.0 || !matches!(spec.model, ModelSpec::Custom { .. })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(a: &str, b: &str, expected: bool) {
        assert_eq!((is_same(a, b), is_same(b, a)), (expected, expected));
    }

    #[test]
    fn a_class_without_a_cache_is_compared_by_the_rest() {
        check("build 1 cpu avx2", "build 1 cpu avx2", true);
        check("build 1 cpu avx2", "build 2 cpu avx2", false);
        check("build 1 cpu avx2", "build 1 cpu avx2 l1d 32768/8/64", true);
        check("build 2 cpu avx2", "build 1 cpu avx2 l1d 32768/8/64", false);
        let small = "build 1 cpu avx2 l1d 32768/8/64";
        check(small, "build 1 cpu avx2 l1d 49152/12/64", false);
    }
}
