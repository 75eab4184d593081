//! Running statistics, as in `BatchNorm`. Each virtual shard begins with the same statistics, and
//! the shards' changes are averaged.
//!
//! burn shares the statistics between the clones of a module. So mapping a clone changes the
//! statistics of the original, and nothing else.

use std::collections::{BTreeMap, HashMap};

use burn::module::{Module, ModuleMapper, Param, ParamId};
use burn::tensor::container::TensorContainer;
use burn::tensor::{DType, Device, Tensor};

use super::flat::{concatenate, flatten, move_to, part_like};

/// The statistics of a model before a step. They stay on their device.
#[derive(Default)]
pub(crate) struct RunningStatistics {
    tensors: TensorContainer<ParamId>,
    /// The position of each tensor in `vector`, which has the order of a visit.
    starts: HashMap<ParamId, usize>,
    /// `None` if the model has no statistics.
    vector: Option<Tensor<1>>,
}

/// burn holds the update of a pass back until the next pass, so a record would lack it. Making a
/// module for validation applies the update.
pub(crate) fn apply_pending_update(model: &impl Module) {
    model.valid();
}

impl RunningStatistics {
    /// To a visitor, statistics look like frozen weights. So this function reshapes both kinds in a
    /// clone, and sees which tensors have changed in the next clone. Frozen weights, which may be
    /// large, are not read.
    pub fn of(model: &impl Module) -> RunningStatistics {
        RunningStatistics::mark_and_restore(model, || {})
    }

    /// Calls `while_marked` while the statistics have other shapes, both in `model` and in each
    /// module that shares them.
    pub fn mark_and_restore(model: &impl Module, while_marked: impl FnOnce()) -> RunningStatistics {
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
            parts: Vec<Tensor<1>>,
            length: usize,
        }

        impl ModuleMapper for StatisticsRestorer {
            fn map_float<const D: usize>(&mut self, param: Param<Tensor<D>>) -> Param<Tensor<D>> {
                let old = self.originals.remove::<Tensor<D>>(&param.id);
                let Some(old) = old.filter(|old| old.shape() != param.lazy_shape()) else {
                    return param;
                };
                self.statistics.tensors.register(param.id, old.clone());
                self.statistics.starts.insert(param.id, self.length);
                self.length += old.shape().num_elements();
                self.parts.push(flatten(old.clone()));
                param.map(|_| old)
            }
        }

        apply_pending_update(model);
        let mut mark = ShapeMarker {
            originals: TensorContainer::new(),
        };
        model.clone().map(&mut mark);
        while_marked();

        let mut restore = StatisticsRestorer {
            originals: mark.originals,
            statistics: RunningStatistics::default(),
            parts: Vec::new(),
            length: 0,
        };
        model.clone().map(&mut restore);
        restore.statistics.vector = concatenate(restore.parts);
        restore.statistics
    }

    pub fn length(&self) -> usize {
        self.vector.as_ref().map_or(0, |vector| vector.dims()[0])
    }

    pub fn device(&self) -> Option<Device> {
        self.vector.as_ref().map(Tensor::device)
    }

    /// Returns what a pass has changed, and restores the model's statistics. `None` if the model
    /// has no statistics.
    pub fn take_changes(&self, model: &impl Module) -> Option<Tensor<1>> {
        /// Puts the old statistics in place of the new statistics, and collects the new statistics
        /// by their positions.
        struct StatisticsSwapper<'a> {
            old: &'a RunningStatistics,
            new: BTreeMap<usize, Tensor<1>>,
        }
        impl ModuleMapper for StatisticsSwapper<'_> {
            fn map_float<const D: usize>(&mut self, param: Param<Tensor<D>>) -> Param<Tensor<D>> {
                let Some(old) = self.old.tensors.get::<Tensor<D>>(&param.id) else {
                    return param;
                };
                // A layer that occurs twice is already restored.
                self.new
                    .entry(self.old.starts[&param.id])
                    .or_insert_with(|| flatten(param.val()));
                param.map(|_| old)
            }
        }
        let old = self.vector.clone()?;
        apply_pending_update(model);
        let mut swapper = StatisticsSwapper {
            old: self,
            new: BTreeMap::new(),
        };
        model.clone().map(&mut swapper);
        Some(concatenate(swapper.new.into_values().collect())? - old)
    }

    pub fn apply(&self, model: &impl Module, changes: Tensor<1>) {
        /// Overwrites a model's statistics with the parts of a vector.
        struct StatisticsWriter<'a> {
            starts: &'a HashMap<ParamId, usize>,
            vector: Tensor<1>,
        }
        impl ModuleMapper for StatisticsWriter<'_> {
            fn map_float<const D: usize>(&mut self, param: Param<Tensor<D>>) -> Param<Tensor<D>> {
                let Some(start) = self.starts.get(&param.id) else {
                    return param;
                };
                param.map(|old| {
                    let new = part_like(&old, &self.vector, *start);
                    match old.gradient_checkpointing_strategy() {
                        Some(strategy) => new
                            .autodiff()
                            .with_gradient_checkpointing_strategy(strategy),
                        None => new,
                    }
                })
            }
        }
        if let Some(old) = self.vector.clone() {
            let changes = move_to(changes, &old.device());
            model.clone().map(&mut StatisticsWriter {
                starts: &self.starts,
                vector: old + changes,
            });
        }
    }
}
