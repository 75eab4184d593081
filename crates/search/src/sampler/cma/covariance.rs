//! The covariance matrix C of a distribution, and its decomposition C = B D^2 B^T.
//!
//! With more than [`FULL_MAX`] dimensions only its diagonal is used (Ros and Hansen 2008,
//! sep-CMA-ES).

use serde::{Deserialize, Serialize};

use super::eigen::decompose;

/// Maximum number of dimensions with correlations. With more, a sweep ends before the correlations
/// are learned.
pub(super) const FULL_MAX: usize = 64;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Covariance {
    Full {
        covariance: Vec<f64>,
        /// B: the eigenvectors as the columns of a matrix.
        basis: Vec<f64>,
        /// The diagonal of D: the square roots of the eigenvalues.
        roots: Vec<f64>,
    },
    Diagonal {
        /// Standard deviations.
        roots: Vec<f64>,
    },
}

impl Covariance {
    /// The identity matrix with this many dimensions.
    pub(super) fn identity(n: usize) -> Covariance {
        let roots = vec![1.0; n];
        if n > FULL_MAX {
            return Covariance::Diagonal { roots };
        }
        let entries = 0..n * n;
        let matrix: Vec<f64> = entries
            .map(|i| f64::from(u8::from(i / n == i % n)))
            .collect();
        Covariance::Full {
            basis: matrix.clone(),
            covariance: matrix,
            roots,
        }
    }

    pub(super) fn is_diagonal(&self) -> bool {
        matches!(self, Covariance::Diagonal { .. })
    }

    pub(super) fn roots(&self) -> &[f64] {
        match self {
            Covariance::Full { roots, .. } | Covariance::Diagonal { roots } => roots,
        }
    }

    /// B D z: turns a standard normal vector into one with this covariance.
    pub(super) fn spread(&self, z: &[f64]) -> Vec<f64> {
        match self {
            Covariance::Diagonal { roots } => roots.iter().zip(z).map(|(r, z)| r * z).collect(),
            Covariance::Full { basis, roots, .. } => {
                let n = z.len();
                let scaled: Vec<f64> = roots.iter().zip(z).map(|(r, z)| r * z).collect();
                let row = |row: &[f64]| row.iter().zip(&scaled).map(|(b, s)| b * s).sum();
                basis.chunks_exact(n).map(row).collect()
            }
        }
    }

    /// B D^-1 B^T y: the inverse, up to a rotation.
    pub(super) fn whiten(&self, y: &[f64]) -> Vec<f64> {
        match self {
            Covariance::Diagonal { roots } => roots.iter().zip(y).map(|(r, y)| y / r).collect(),
            Covariance::Full { basis, roots, .. } => {
                let n = y.len();
                let mut rotated = vec![0.0; n];
                for (row, y) in basis.chunks_exact(n).zip(y) {
                    for (sum, b) in rotated.iter_mut().zip(row) {
                        *sum += b * y;
                    }
                }
                for (part, root) in rotated.iter_mut().zip(roots) {
                    *part /= root;
                }
                let row = |row: &[f64]| row.iter().zip(&rotated).map(|(b, t)| b * t).sum();
                basis.chunks_exact(n).map(row).collect()
            }
        }
    }

    /// The standard deviation of one coordinate.
    pub(super) fn deviation(&self, j: usize) -> f64 {
        match self {
            Covariance::Diagonal { roots } => roots[j],
            Covariance::Full {
                covariance, roots, ..
            } => covariance[j * roots.len() + j].sqrt(),
        }
    }

    /// The covariance: all of it, or its diagonal.
    pub(super) fn matrix(&self) -> Vec<f64> {
        match self {
            Covariance::Diagonal { roots } => roots.iter().map(|root| root * root).collect(),
            Covariance::Full { covariance, .. } => covariance.clone(),
        }
    }

    /// The covariance times `kept`, plus the weighted outer products of steps.
    pub(super) fn updated(&self, kept: f64, parts: &[(f64, &[f64])]) -> Vec<f64> {
        let mut matrix = self.matrix();
        for entry in &mut matrix {
            *entry *= kept;
        }
        for (weight, step) in parts {
            match self {
                Covariance::Diagonal { .. } => {
                    for (entry, step) in matrix.iter_mut().zip(*step) {
                        *entry += weight * step * step;
                    }
                }
                Covariance::Full { .. } => {
                    for (row, left) in matrix.chunks_exact_mut(step.len()).zip(*step) {
                        for (entry, right) in row.iter_mut().zip(*step) {
                            *entry += weight * (left * right);
                        }
                    }
                }
            }
        }
        matrix
    }

    /// Sets the covariance and computes the other values from it. If it is not positive definite,
    /// `roots` becomes invalid, which `Gaussian::is_degenerate` detects.
    pub(super) fn set(&mut self, matrix: Vec<f64>) {
        match self {
            Covariance::Diagonal { roots } => {
                for (root, entry) in roots.iter_mut().zip(&matrix) {
                    *root = entry.sqrt();
                }
            }
            Covariance::Full {
                covariance,
                basis,
                roots,
            } => {
                let n = roots.len();
                match decompose(&matrix, n) {
                    Some((values, vectors)) => {
                        *roots = values.iter().map(|value| value.max(0.0).sqrt()).collect();
                        *basis = vectors;
                    }
                    None => roots.fill(0.0),
                }
                *covariance = matrix;
            }
        }
    }

    /// C^-1/2 M C^-1/2, or its diagonal if only that is used.
    pub(super) fn whiten_matrix(&self, matrix: &[f64]) -> Vec<f64> {
        match self {
            Covariance::Diagonal { roots } => {
                let entries = matrix.iter().zip(roots);
                entries.map(|(entry, root)| entry / (root * root)).collect()
            }
            Covariance::Full { roots, .. } => {
                let n = roots.len();
                let mut half_whitened = vec![0.0; n * n];
                for (i, row) in matrix.chunks_exact(n).enumerate() {
                    for (j, entry) in self.whiten(row).into_iter().enumerate() {
                        half_whitened[j * n + i] = entry;
                    }
                }
                let rows = half_whitened.chunks_exact(n);
                rows.flat_map(|row| self.whiten(row)).collect()
            }
        }
    }

    /// Scales the covariance so that its determinant is 1, and returns the factor for each
    /// dimension.
    pub(super) fn normalize(&mut self) -> f64 {
        let n = self.roots().len() as f64;
        let logs: f64 = self.roots().iter().map(|root| libm::log(*root)).sum();
        let factor = libm::exp(logs / n);
        if !(factor.is_finite() && factor > 0.0) {
            return 1.0;
        }
        match self {
            Covariance::Diagonal { roots } => roots.iter_mut().for_each(|root| *root /= factor),
            Covariance::Full {
                covariance, roots, ..
            } => {
                roots.iter_mut().for_each(|root| *root /= factor);
                covariance
                    .iter_mut()
                    .for_each(|entry| *entry /= factor * factor);
            }
        }
        factor
    }
}
