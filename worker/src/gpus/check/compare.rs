//! Compares what a GPU has computed with the results of the CPU in f32.

use bonfire_domain::spec::Precision;

use super::training::Trained;
use crate::gpus::task::GpuTaskError;

/// The gradient of some parameters is zero except for rounding errors, so dividing by its norm
/// would give a huge difference. The denominator is therefore at least this fraction of the norm of
/// all gradients.
const NORM_SHARE_MIN: f64 = 0.01;

/// Relative differences from the CPU.
#[derive(Debug)]
pub(super) struct Differences {
    /// The largest difference of the loss over all steps.
    pub loss: f64,
    /// The largest difference of the gradient norm over all steps.
    norm: f64,
    predictions: f64,
    /// The largest difference of the gradient over all parameters.
    pub gradient: f64,
    /// The path of the parameter whose gradient differs most.
    parameter: String,
    /// All compared numbers, as lines of a report. The numbers show in which step and in which
    /// layer a fault begins.
    details: Vec<String>,
}

impl Differences {
    pub fn between(gpu: &Trained, cpu: &Trained) -> Differences {
        let [loss, norm] = [0, 1].map(|i| {
            cpu.steps
                .iter()
                .zip(&gpu.steps)
                .map(|(cpu, gpu)| ((gpu[i] - cpu[i]) / cpu[i]).abs())
                .fold(0.0, f64::max)
        });

        let cpu_values = cpu.gradients.iter().flat_map(|(_, values)| values);
        let norm_min = NORM_SHARE_MIN * norm_of(cpu_values.copied());
        let gradients: Vec<_> = cpu
            .gradients
            .iter()
            .zip(&gpu.gradients)
            .map(|((path, cpu), (_, gpu))| (relative_difference(gpu, cpu, norm_min), path.clone()))
            .collect();
        let predictions = relative_difference(&gpu.predictions, &cpu.predictions, 0.0);

        let mut details = describe_steps(gpu, cpu);
        details.push(format!("the predictions differ by {predictions:.1e}"));
        for (difference, path) in &gradients {
            details.push(format!(
                "the gradient of {path} differs by {difference:.1e}"
            ));
        }

        let largest = gradients
            .into_iter()
            .max_by(|(a, _), (b, _)| a.total_cmp(b));
        let (gradient, parameter) = largest.unwrap_or_default();
        Differences {
            loss,
            norm,
            predictions,
            gradient,
            parameter,
            details,
        }
    }

    /// # Errors
    /// See [`Differences::problem`].
    pub fn check(self, precision: Precision, share: f64) -> Result<(), GpuTaskError> {
        match self.problem(precision, share) {
            Some(problem) => Err(GpuTaskError {
                details: self.details,
                ..GpuTaskError::new(&problem)
            }),
            None => Ok(()),
        }
    }

    /// Describes the first difference that exceeds its tolerance. `share` scales all tolerances.
    ///
    /// GPUs multiply f32 matrices in TF32, which has three correct digits, like f16. bf16 has two.
    /// Rounding also changes which values pass a ReLU or a pooling layer, and that affects
    /// gradients much more than losses.
    pub fn problem(&self, precision: Precision, share: f64) -> Option<String> {
        let tolerances = match precision {
            Precision::F32 | Precision::F16 => [0.01, 0.05, 0.01, 0.15],
            Precision::Bf16 => [0.02, 0.1, 0.03, 0.4],
        };
        let differences = [
            ("losses", self.loss),
            ("gradients", self.norm),
            ("predictions", self.predictions),
            (&format!("gradients of {}", self.parameter), self.gradient),
        ];

        let ((quantity, difference), _) = differences
            .into_iter()
            .zip(tolerances)
            .find(|((_, difference), tolerance)| *difference > share * tolerance)?;
        let percent = 100.0 * difference;
        Some(format!(
            "the {quantity} differ from those of the CPU by {percent:.1} %"
        ))
    }
}

fn describe_steps(gpu: &Trained, cpu: &Trained) -> Vec<String> {
    let mut lines = Vec::new();
    for (step, (gpu, cpu)) in (1..).zip(gpu.steps.iter().zip(&cpu.steps)) {
        let [loss, norm] = gpu;
        let [cpu_loss, cpu_norm] = cpu;
        lines.push(format!(
            "step {step}: loss {loss:.6} (CPU {cpu_loss:.6}), norm of the gradient {norm:.6} (CPU {cpu_norm:.6})"
        ));
    }
    lines
}

/// The norm of `actual - expected`, divided by the norm of `expected` or by `norm_min`, whichever
/// is larger. Infinite if a value is not finite.
pub fn relative_difference(actual: &[f32], expected: &[f32], norm_min: f64) -> f64 {
    let difference = norm_of(actual.iter().zip(expected).map(|(a, b)| a - b));
    if !difference.is_finite() || actual.len() != expected.len() {
        return f64::INFINITY;
    }
    let norm = norm_of(expected.iter().copied()).max(norm_min);
    difference / norm.max(f64::MIN_POSITIVE)
}

pub(super) fn norm_of(values: impl Iterator<Item = f32>) -> f64 {
    values.map(|x| f64::from(x).powi(2)).sum::<f64>().sqrt()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::super::models::{CASES, CheckModel};
    use super::super::training::TrainingPart;
    use super::super::training::tests::on_cpu;
    use super::*;

    fn results(model: CheckModel, precision: Precision) -> Trained {
        let measures_speed = false;
        on_cpu(model, precision, TrainingPart::Compared { measures_speed })
    }

    /// f16 stands for TF32, which only a GPU has.
    #[test]
    fn rounding_takes_at_most_half_of_each_tolerance() {
        for (model, precision) in CASES {
            let rounded = match precision {
                Precision::F32 => results(model, Precision::F16),
                _ => results(model, precision),
            };
            let differences = Differences::between(&rounded, &results(model, Precision::F32));
            assert!(differences.gradient > 0.0);
            let problem = differences.problem(precision, 0.5);
            assert_eq!(problem, None, "{model:?} in {precision:?}");
        }
    }

    #[test]
    fn values_in_the_wrong_place_are_found() {
        let cpu = results(CheckModel::Regression, Precision::F32);
        let problem = |change: fn(&mut Trained)| {
            let mut gpu = cpu.clone();
            change(&mut gpu);
            let problem = Differences::between(&gpu, &cpu).problem(Precision::Bf16, 1.0);
            problem.unwrap_or_default()
        };
        assert_eq!(problem(|_| ()), "");
        assert!(problem(|gpu| gpu.predictions.rotate_left(2)).starts_with("the predictions"));
        let expected = format!("the gradients of {} differ", cpu.gradients[0].0);
        assert!(problem(|gpu| gpu.gradients[0].1.reverse()).starts_with(&expected));
        assert!(relative_difference(&[f32::NAN], &[1.0], 0.0).is_infinite());
    }
}
