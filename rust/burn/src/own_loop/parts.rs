//! The variables of a hand-written loop that a checkpoint saves and restores.

use std::collections::HashMap;
use std::fs;
use std::path::{Path, PathBuf};

use burn::lr_scheduler::module_lr_scheduler::ModuleLrScheduler;
use burn::lr_scheduler::{LrScheduler, LrSchedulerRecord};
use burn::module::Module;
use burn::optim::{ModuleOptimizer, OptimizerRecord};
use burn::store::ModuleRecord;
use burn::train::checkpoint::Checkpoint;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::copies;
use super::module::{AnyModule, ModuleVariable};
use crate::checksum;
use crate::records::{BoxedError, with_ids};
use crate::stage::{StateFile, VariableChecksum};

/// Names the variables that [`OwnLoop`](crate::OwnLoop) saves and restores: modules, optimisers,
/// schedules of the learning rate, and values with serde's traits. A checkpoint has a file with the
/// name of each variable, such as `model.bpk`.
///
/// ```no_run
/// # fn example(mut model: burn::nn::Linear, mut optimizer: burn::optim::ModuleOptimizer) {
/// let mut best_loss = f32::INFINITY;
/// let state = bonfire_burn::state!(model, optimizer, best_loss);
/// # }
/// ```
#[macro_export]
macro_rules! state {
    ($($variable:expr),+ $(,)?) => {{
        #[allow(unused_imports)]
        use $crate::IntoStatePart as _;
        ::std::vec![$(
            ::std::boxed::Box::new($crate::StateVariable(::std::stringify!($variable), &mut $variable)).into_part()
        ),+]
    }};
}

/// One of the variables in [`state!`].
pub struct StatePart<'a> {
    pub(super) name: &'static str,
    pub(super) content: PartContent<'a>,
}

pub(super) enum PartContent<'a> {
    Module(ModuleVariable<'a>),
    Optimizer(&'a mut ModuleOptimizer),
    Schedule(&'a mut dyn LrScheduler),
    ModuleSchedule(&'a mut ModuleLrScheduler),
    Value(&'a mut dyn AnyValue),
}

/// For [`state!`]: a variable and its name. The macro puts it in a `Box`, so that the compiler
/// prefers the implementations for the box to those for its content.
pub struct StateVariable<'a, T>(pub &'static str, pub &'a mut T);

/// For [`state!`]. `KIND` only keeps the implementations from overlapping.
pub trait IntoStatePart<'a, const KIND: u8> {
    /// Erases the type of the variable.
    fn into_part(self) -> StatePart<'a>;
}

impl<'a, T: Serialize + DeserializeOwned> StateVariable<'a, T> {
    /// To burn, a number is also a module, whose record is empty. The compiler prefers this method
    /// to the trait's.
    #[allow(clippy::boxed_local, reason = "see `StateVariable`")]
    pub fn into_part(self: Box<Self>) -> StatePart<'a> {
        StatePart {
            name: self.0,
            content: PartContent::Value(self.1),
        }
    }
}

/// The compiler ignores `'static` when it chooses an implementation. A concrete module is `Unpin`,
/// but the `M: Module` of a generic function is not, and so gets the next implementation.
impl<'a, M: Module + Unpin + 'static> IntoStatePart<'a, 4> for Box<StateVariable<'a, M>> {
    fn into_part(self) -> StatePart<'a> {
        StatePart {
            name: self.0,
            content: PartContent::Module(ModuleVariable::Concrete(self.1)),
        }
    }
}

impl<'a, M: Module> IntoStatePart<'a, 0> for StateVariable<'a, M> {
    fn into_part(self) -> StatePart<'a> {
        StatePart {
            name: self.0,
            content: PartContent::Module(ModuleVariable::Generic(self.1)),
        }
    }
}

impl<'a> IntoStatePart<'a, 1> for StateVariable<'a, ModuleOptimizer> {
    fn into_part(self) -> StatePart<'a> {
        StatePart {
            name: self.0,
            content: PartContent::Optimizer(self.1),
        }
    }
}

impl<'a, S: LrScheduler> IntoStatePart<'a, 2> for StateVariable<'a, S> {
    fn into_part(self) -> StatePart<'a> {
        StatePart {
            name: self.0,
            content: PartContent::Schedule(self.1),
        }
    }
}

impl<'a> IntoStatePart<'a, 3> for StateVariable<'a, ModuleLrScheduler> {
    fn into_part(self) -> StatePart<'a> {
        StatePart {
            name: self.0,
            content: PartContent::ModuleSchedule(self.1),
        }
    }
}

impl StatePart<'_> {
    pub(super) fn module(&self) -> Option<&dyn AnyModule> {
        match &self.content {
            PartContent::Module(module) => Some(module.get()),
            _ => None,
        }
    }

    /// `None` for an optimiser or a schedule.
    pub(super) fn checksum(&self) -> Option<VariableChecksum> {
        let checksum = match &self.content {
            PartContent::Module(module) => module.get().checksum(),
            // The next checkpoint reports a value that cannot be encoded.
            PartContent::Value(value) => checksum::of_bytes(&value.encode().unwrap_or_default()),
            _ => return None,
        };
        Some(VariableChecksum {
            name: self.name,
            is_module: self.module().is_some(),
            checksum,
        })
    }

    fn ids(&self) -> Vec<u64> {
        self.module().map(AnyModule::ids).unwrap_or_default()
    }

    /// `*model` has the file `model.bpk`, and `nets[0]` has `nets.0.bpk`.
    fn file_in(&self, folder: &Path) -> PathBuf {
        let words = self.name.split(|c: char| !c.is_alphanumeric() && c != '_');
        let mut words: Vec<_> = words.filter(|word| !word.is_empty()).collect();
        words.push(if matches!(self.content, PartContent::Value(_)) {
            "msgpack"
        } else {
            "bpk"
        });
        folder.join(words.join("."))
    }

    fn write(&self, folder: &Path) -> Result<(), BoxedError> {
        let file = self.file_in(folder);
        match &self.content {
            PartContent::Module(module) => module.get().record().save(file)?,
            PartContent::Optimizer(optimizer) => optimizer.save(file)?,
            PartContent::Schedule(schedule) => Checkpoint::save(schedule.to_record(), file)?,
            PartContent::ModuleSchedule(schedule) => Checkpoint::save(schedule.to_record(), file)?,
            PartContent::Value(value) => fs::write(file, value.encode()?)?,
        }
        Ok(())
    }

    fn read(&mut self, folder: &Path, ids: &HashMap<u64, u64>) -> Result<(), BoxedError> {
        let file = self.file_in(folder);
        match &mut self.content {
            PartContent::Module(module) => module
                .get_mut()
                .restore(ModuleRecord::from_bytes(with_ids(&file, ids)?)?)?,
            PartContent::Optimizer(optimizer) => {
                **optimizer = optimizer
                    .clone()
                    .load_record(OptimizerRecord::from_bytes(with_ids(&file, ids)?)?);
            }
            PartContent::Schedule(schedule) => schedule.load_record(LrSchedulerRecord::load(file)?),
            PartContent::ModuleSchedule(schedule) => {
                **schedule = schedule.clone().load_record(LrSchedulerRecord::load(file)?)
            }
            PartContent::Value(value) => value.decode(&fs::read(file)?)?,
        }
        Ok(())
    }
}

pub(super) fn write(parts: &[StatePart<'_>], folder: &Path) -> Result<StateFile, BoxedError> {
    let mut saved = StateFile {
        modules: copies::forms_of(parts),
        ..StateFile::default()
    };
    for part in parts {
        part.write(folder)
            .map_err(|e| format!("{}: {e}", part.name))?;
        saved.parts.insert(part.name.to_owned(), part.ids());
    }
    Ok(saved)
}

pub(super) fn read(parts: &mut [StatePart<'_>], folder: &Path) -> Result<(), BoxedError> {
    let saved = StateFile::read(folder)?;
    copies::restore_forms(parts, &saved)?;

    let mut ids = HashMap::new();
    for part in &*parts {
        let name = part.name;
        let old = saved
            .parts
            .get(name)
            .ok_or_else(|| format!("it has no {name}, which state! names: submit a new sweep"))?;
        ids.extend(old.iter().copied().zip(part.ids()));
    }
    for part in parts {
        part.read(folder, &ids)
            .map_err(|e| format!("{}: {e}", part.name))?;
    }
    Ok(())
}

pub(super) trait AnyValue {
    fn encode(&self) -> Result<Vec<u8>, BoxedError>;
    fn decode(&mut self, bytes: &[u8]) -> Result<(), BoxedError>;
}

impl<T: Serialize + DeserializeOwned> AnyValue for T {
    fn encode(&self) -> Result<Vec<u8>, BoxedError> {
        Ok(rmp_serde::to_vec_named(self)?)
    }

    fn decode(&mut self, bytes: &[u8]) -> Result<(), BoxedError> {
        *self = rmp_serde::from_slice(bytes)?;
        Ok(())
    }
}
