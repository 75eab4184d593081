//! The modules in `state!`, without their types. burn's `Module` cannot be a trait object.

use std::any::Any;

use bonfire_trial::Group;
use burn::module::{Flag, Module, ModuleVisitor, Param};
use burn::store::ModuleRecord;
use burn::tensor::{Device, Shape, Tensor};

use crate::checksum;
use crate::gradients::{RunningStatistics, apply_pending_update};
use crate::records::{BoxedError, param_ids};

/// What the loop needs of a module.
pub(super) trait AnyModule {
    fn device(&self) -> Option<Device>;
    fn ids(&self) -> Vec<u64>;
    fn shapes(&self) -> Vec<Shape>;
    fn checksum(&self) -> u64;
    /// False for the result of `valid()`, whose passes change no statistics.
    fn is_training(&self) -> bool;
    /// Whether the two modules have running statistics in common, as a clone and its original do.
    fn shares_statistics_with(&self, other: &dyn AnyModule) -> bool;
    /// Gives the module running statistics of its own, and the form for training or validation.
    fn separate(&mut self, is_training: bool);
    fn record(&self) -> ModuleRecord;
    fn restore(&mut self, record: ModuleRecord) -> Result<(), BoxedError>;
    fn synchronize(&mut self, group: &mut Group) -> bonfire_trial::Result<()>;
    fn apply_pending_update(&self);
    fn statistics(&self) -> RunningStatistics;
    fn take_changes(&self, before: &RunningStatistics) -> Option<Tensor<1>>;
    fn apply_changes(&self, before: &RunningStatistics, changes: Tensor<1>);
}

impl<M: Module> AnyModule for M {
    fn device(&self) -> Option<Device> {
        self.devices().into_iter().next()
    }

    fn ids(&self) -> Vec<u64> {
        param_ids(self)
    }

    fn shapes(&self) -> Vec<Shape> {
        ModuleOutline::of(self).shapes
    }

    fn checksum(&self) -> u64 {
        checksum::of_module(self)
    }

    fn is_training(&self) -> bool {
        ModuleOutline::of(self).is_training
    }

    fn shares_statistics_with(&self, other: &dyn AnyModule) -> bool {
        if !have_common_id(&self.ids(), &other.ids()) {
            return false;
        }
        let shapes = other.shapes();
        let mut shares = false;
        RunningStatistics::mark_and_restore(self, || shares = other.shapes() != shapes);
        shares
    }

    fn separate(&mut self, is_training: bool) {
        let copy = self.valid();
        *self = if is_training { copy.train() } else { copy };
    }

    fn record(&self) -> ModuleRecord {
        self.clone().into_record()
    }

    fn restore(&mut self, record: ModuleRecord) -> Result<(), BoxedError> {
        *self = self.clone().try_load_record(record)?;
        Ok(())
    }

    fn synchronize(&mut self, group: &mut Group) -> bonfire_trial::Result<()> {
        *self = crate::synchronize(self.clone(), group)?;
        Ok(())
    }

    fn apply_pending_update(&self) {
        apply_pending_update(self);
    }

    fn statistics(&self) -> RunningStatistics {
        RunningStatistics::of(self)
    }

    fn take_changes(&self, before: &RunningStatistics) -> Option<Tensor<1>> {
        before.take_changes(self)
    }

    fn apply_changes(&self, before: &RunningStatistics, changes: Tensor<1>) {
        before.apply(self, changes);
    }
}

/// A module whose type can be recognised at run time.
pub(super) trait ConcreteModule: AnyModule + Any {
    /// Returns false if `target` has neither this module's type, nor an `Option` of that type.
    fn assign_clone_to(&self, target: &mut dyn Any) -> bool;
}

impl<M: Module + 'static> ConcreteModule for M {
    fn assign_clone_to(&self, target: &mut dyn Any) -> bool {
        if let Some(target) = target.downcast_mut::<M>() {
            *target = self.clone();
        } else if let Some(target) = target.downcast_mut::<Option<M>>() {
            *target = Some(self.clone());
        } else {
            return false;
        }
        true
    }
}

pub(super) enum ModuleVariable<'a> {
    Concrete(&'a mut dyn ConcreteModule),
    /// The type is a parameter of a generic function, and need not be `'static`.
    Generic(&'a mut dyn AnyModule),
}

impl ModuleVariable<'_> {
    pub fn get(&self) -> &dyn AnyModule {
        match self {
            ModuleVariable::Concrete(module) => &**module,
            ModuleVariable::Generic(module) => &**module,
        }
    }

    pub fn get_mut(&mut self) -> &mut dyn AnyModule {
        match self {
            ModuleVariable::Concrete(module) => &mut **module,
            ModuleVariable::Generic(module) => &mut **module,
        }
    }

    /// Returns false if the types do not fit, or cannot be recognised.
    pub fn assign_clone_of(&mut self, source: &ModuleVariable<'_>) -> bool {
        match (self, source) {
            (ModuleVariable::Concrete(target), ModuleVariable::Concrete(source)) => {
                source.assign_clone_to(&mut **target)
            }
            _ => false,
        }
    }
}

/// A copy of a module keeps the ids of the module's tensors.
pub(super) fn have_common_id(one: &[u64], other: &[u64]) -> bool {
    one.iter().any(|id| other.contains(id))
}

/// What a visit shows of a module without reading a tensor.
#[derive(Default)]
struct ModuleOutline {
    shapes: Vec<Shape>,
    is_training: bool,
}

impl ModuleOutline {
    fn of(module: &impl Module) -> ModuleOutline {
        let mut outline = ModuleOutline::default();
        module.visit(&mut outline);
        outline
    }
}

impl ModuleVisitor for ModuleOutline {
    fn visit_float<const D: usize>(&mut self, param: &Param<Tensor<D>>) {
        self.shapes.push(param.lazy_shape());
        self.is_training |= param.lazy_device().is_autodiff();
    }

    fn visit_flag(&mut self, flag: &Param<Flag>) {
        self.is_training |= flag.val().is_enabled();
    }
}
