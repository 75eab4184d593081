//! Running statistics, as in `BatchNorm`. Each virtual shard begins with the same statistics, and the shards' changes are averaged.
//!
//! burn shares the statistics between the clones of a module. So mapping a clone changes the statistics of the original, and nothing else.

use std::collections::HashMap;

use burn::module::{Module, ModuleMapper, ModuleVisitor, Param, ParamId};
use burn::tensor::container::TensorContainer;
use burn::tensor::{DType, Tensor};

use super::{read, tensor_like};

/// The statistics of a model before a step, in the order of a visit.
pub(crate) struct RunningStatistics(Vec<(ParamId, Vec<f32>)>);

/// burn holds the update of a pass back until the next pass, so a record would lack it. Making a module for validation applies the update.
pub(crate) fn apply_pending_update(model: &impl Module) {
    model.valid();
}

impl RunningStatistics {
    /// To a visitor, statistics look like frozen weights. So this function reshapes both kinds in a clone, and sees which tensors have
    /// changed in the next clone. Frozen weights, which may be large, are not read.
    pub fn of(model: &impl Module) -> RunningStatistics {
        /// Gives each untrained tensor another shape, and keeps the original.
        struct ShapeMarker {
            originals: TensorContainer<ParamId>,
        }
        impl ModuleMapper for ShapeMarker {
            fn map_float<const D: usize>(&mut self, param: Param<Tensor<D>>) -> Param<Tensor<D>> {
                // A layer that occurs twice is already marked.
                if param.is_require_grad() || self.originals.get::<Tensor<D>>(&param.id).is_some() {
                    return param;
                }
                self.originals.register(param.id, param.val());
                let shape = [if param.lazy_shape().num_elements() == 1 {
                    2
                } else {
                    1
                }; D];
                param.map(|old| Tensor::empty(shape, (&old.device(), DType::F32)))
            }
        }
        /// Restores and collects the tensors whose shape has changed.
        struct StatisticsRestorer {
            originals: TensorContainer<ParamId>,
            statistics: RunningStatistics,
        }
        impl ModuleMapper for StatisticsRestorer {
            fn map_float<const D: usize>(&mut self, param: Param<Tensor<D>>) -> Param<Tensor<D>> {
                let old = self.originals.remove::<Tensor<D>>(&param.id);
                let Some(old) = old.filter(|old| old.shape() != param.lazy_shape()) else {
                    return param;
                };
                self.statistics.0.push((param.id, read(old.clone())));
                param.map(|_| old)
            }
        }
        apply_pending_update(model);
        let mut mark = ShapeMarker {
            originals: TensorContainer::new(),
        };
        model.clone().map(&mut mark);
        let mut restore = StatisticsRestorer {
            originals: mark.originals,
            statistics: RunningStatistics(Vec::new()),
        };
        model.clone().map(&mut restore);
        restore.statistics
    }

    pub fn length(&self) -> usize {
        self.0.iter().map(|(_, values)| values.len()).sum()
    }

    /// Appends what a pass has changed to `changes`, and restores the model's statistics.
    pub fn take_changes(&self, model: &impl Module, changes: &mut Vec<f32>) {
        /// Collects the differences between the current and the old statistics.
        struct ChangeCollector<'a> {
            old_values: HashMap<ParamId, &'a [f32]>,
            changes: &'a mut Vec<f32>,
        }
        impl ModuleVisitor for ChangeCollector<'_> {
            fn visit_float<const D: usize>(&mut self, param: &Param<Tensor<D>>) {
                if let Some(old) = self.old_values.remove(&param.id) {
                    self.changes.extend(
                        read(param.val())
                            .iter()
                            .zip(old)
                            .map(|(new, old)| new - old),
                    );
                }
            }
        }
        apply_pending_update(model);
        model.visit(&mut ChangeCollector {
            old_values: self.by_id(),
            changes,
        });
        self.write(model);
    }

    pub fn apply(mut self, model: &impl Module, changes: &[f32]) {
        let values = self.0.iter_mut().flat_map(|(_, values)| values);
        for (value, change) in values.zip(changes) {
            *value += change;
        }
        self.write(model);
    }

    fn write(&self, model: &impl Module) {
        /// Overwrites a model's statistics with these values.
        struct StatisticsWriter<'a>(HashMap<ParamId, &'a [f32]>);
        impl ModuleMapper for StatisticsWriter<'_> {
            fn map_float<const D: usize>(&mut self, param: Param<Tensor<D>>) -> Param<Tensor<D>> {
                match self.0.get(&param.id) {
                    Some(values) => param.map(|old| tensor_like(&old, values.to_vec())),
                    None => param,
                }
            }
        }
        model.clone().map(&mut StatisticsWriter(self.by_id()));
    }

    fn by_id(&self) -> HashMap<ParamId, &[f32]> {
        self.0
            .iter()
            .map(|(id, values)| (*id, &values[..]))
            .collect()
    }
}
