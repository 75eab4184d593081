//! Compares gradients in 16 bits with those in f32, and their errors with those of PyTorch's
//! autocast.
//!
//! `pytorch.json` has PyTorch's results. After a change of the cases, run the test in `half.rs`
//! with `UPDATE_GOLDEN=1`, and with `BONFIRE_TORCH` set to what `scripts/pytorch.sh` prints.
#![allow(dead_code, clippy::unwrap_used, clippy::print_stdout)]

pub mod cases;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use bonfire_spec::spec::{DeviceSpec, Precision};
use bonfire_spec::{BatchInput, BatchTarget};
use serde::Deserialize;
use serde_json::json;

use self::cases::cases;
use crate::support::gradients;

/// What PyTorch has computed for a parameter: the norm of its gradient in f32, and the norms of the
/// errors in bf16 and f16.
#[derive(Deserialize)]
struct Norms(f64, f64, f64);

fn beside_this_file(name: &str) -> PathBuf {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/autocast");
    folder.join(name)
}

fn norm(values: impl Iterator<Item = f32>) -> f64 {
    values.map(|x| f64::from(x).powi(2)).sum::<f64>().sqrt()
}

/// Checks that no parameter's gradient has more than twice the error that it has in PyTorch. Prints
/// all errors.
pub fn check_gradients(device: DeviceSpec, precisions: &[Precision]) {
    let recorded = fs::read(beside_this_file("pytorch.json")).unwrap();
    let recorded: BTreeMap<String, BTreeMap<String, Norms>> =
        serde_json::from_slice(&recorded).unwrap();
    let mut wrong = Vec::new();
    for case in cases() {
        let name = case.name;
        let pytorch = &recorded[case.name];
        let exact = gradients(
            &mut *case.build(DeviceSpec::Cpu, Precision::F32),
            &case.batch,
        );
        assert!(exact.keys().eq(pytorch.keys()), "{name}");

        // Some gradients are zero except for rounding, such as that of a bias before a batch
        // normalisation.
        let rounding = 1e-5 * norm(exact.values().flatten().copied());
        for (path, exact) in &exact {
            let found = norm(exact.iter().copied());
            let expected = pytorch[path].0;
            assert!(
                (found - expected).abs() < 1e-3 * expected + rounding,
                "{name} {path}: the norm is {found}, but PyTorch's is {expected}; has the case changed?"
            );
        }

        for precision in precisions {
            let mut trainer = case.build(device.clone(), *precision);
            for (path, found) in gradients(&mut *trainer, &case.batch) {
                let error = norm(found.iter().zip(&exact[&path]).map(|(a, b)| a - b));
                let Norms(size, in_bf16, in_f16) = pytorch[&path];
                let theirs = match precision {
                    Precision::Bf16 => in_bf16,
                    _ => in_f16,
                };
                let [ours_percent, theirs_percent] = [error, theirs].map(|e| 100.0 * e / size);
                let line = format!(
                    "{name} {precision:?} {path}: {ours_percent:.4} %, in PyTorch {theirs_percent:.4} %"
                );
                println!("{line}");
                if error.is_nan() || error > 2.0 * theirs {
                    wrong.push(line);
                }
            }
        }
    }

    assert!(wrong.is_empty(), "{wrong:#?}");
}

/// Gives the weights and the batch of each case to PyTorch, and writes `pytorch.json`.
pub fn record_pytorch() {
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join("autocast");
    let _ = fs::remove_dir_all(&folder);
    fs::create_dir_all(&folder).unwrap();
    for case in cases() {
        let saved = case.build(DeviceSpec::Cpu, Precision::F32).save().unwrap();
        let input = match &case.batch.input {
            BatchInput::Values(values) => json!(values),
            BatchInput::Tokens(tokens) => json!(tokens),
        };
        let (BatchTarget::Classes(target) | BatchTarget::Tokens(target)) = &case.batch.target
        else {
            panic!("pytorch.py has no regression");
        };
        let batch = json!({ "rows": case.batch.rows, "input": input, "target": target });
        let file = folder.join(case.name);
        fs::write(file.with_extension("safetensors"), saved.weights).unwrap();
        fs::write(file.with_extension("json"), batch.to_string()).unwrap();
    }
    let environment = PathBuf::from(std::env::var_os("BONFIRE_TORCH").unwrap());
    let status = Command::new(environment.join("bin/python"))
        .arg(beside_this_file("pytorch.py"))
        .args([folder, beside_this_file("pytorch.json")])
        .status();
    assert!(status.unwrap().success());
}
