//! Restores copies of a model, such as the best model so far.
//!
//! burn's record has only the values of the tensors. But at the start of a program, a copy may
//! differ from the saved copy in other ways: the copy may be `None`, or a clone that shares its
//! running statistics with the model, or have the form for training instead of validation.

use std::collections::{BTreeMap, BTreeSet};

use bonfire_trial::Trial;

use super::module::ModuleVariable;
use super::parts::{PartContent, StatePart};
use crate::records::BoxedError;
use crate::stage::{ModuleForm, StateFile, WEIGHTS_DIFFER};

/// A module of this process, and the ids of its tensors in the checkpoint.
struct SavedModule<'a, 'b> {
    name: &'static str,
    variable: &'a mut ModuleVariable<'b>,
    saved_ids: &'a [u64],
}

pub(super) fn forms_of(parts: &[StatePart<'_>]) -> BTreeMap<String, ModuleForm> {
    let modules = || {
        parts
            .iter()
            .filter_map(|part| Some((part.name, part.module()?)))
    };
    let mut forms = BTreeMap::new();
    for (name, module) in modules() {
        let shares_with: BTreeSet<_> = modules()
            .filter(|(other_name, other)| {
                *other_name != name && module.shares_statistics_with(*other)
            })
            .map(|(other_name, _)| other_name.to_owned())
            .collect();
        let form = ModuleForm {
            is_training: module.is_training(),
            shares_with,
        };
        forms.insert(name.to_owned(), form);
    }
    forms
}

/// Gives the modules the forms that they had in the checkpoint. Their records must be loaded next.
pub(super) fn restore_forms(
    parts: &mut [StatePart<'_>],
    saved: &StateFile,
) -> Result<(), BoxedError> {
    let mut modules = Vec::new();
    for part in &mut *parts {
        if let PartContent::Module(variable) = &mut part.content
            && let Some(saved_ids) = saved.parts.get(part.name)
        {
            modules.push(SavedModule {
                name: part.name,
                variable,
                saved_ids,
            });
        }
    }

    for index in 0..modules.len() {
        fill_if_empty(&mut modules, index)?;
    }

    for module in &mut modules {
        if let Some(form) = saved.modules.get(module.name)
            && form.is_training != module.variable.get().is_training()
        {
            module.variable.get_mut().separate(form.is_training);
        }
    }

    for index in 0..modules.len() {
        let (earlier, rest) = modules.split_at_mut(index);
        let module = &mut rest[0];
        if let Some(form) = saved.modules.get(module.name) {
            for other in earlier {
                restore_sharing(module, form, other);
            }
        }
    }

    warn_of_other_forms(parts, saved)
}

/// burn would load nothing into an `Option` that is `None`. So such a variable first becomes a
/// copy of another module of its type, if possible of the module from which it was copied.
fn fill_if_empty(modules: &mut [SavedModule<'_, '_>], index: usize) -> Result<(), BoxedError> {
    let saved_ids = modules[index].saved_ids;
    if modules[index].variable.get().ids().is_empty() && !saved_ids.is_empty() {
        let mut sources: Vec<_> = (0..modules.len())
            .filter(|source| modules[*source].variable.get().ids().len() == saved_ids.len())
            .collect();
        sources.sort_by_key(|source| modules[*source].saved_ids != saved_ids);
        for source in sources {
            let [module, source] = modules.get_disjoint_mut([index, source])?;
            if module.variable.assign_clone_of(source.variable) {
                // An older checkpoint has no forms, and most copies are made with `valid()`.
                module.variable.get_mut().separate(false);
                break;
            }
        }
    }

    let SavedModule { name, variable, .. } = &modules[index];
    let saved = saved_ids.len();
    let own = variable.get().ids().len();
    if own == saved {
        return Ok(());
    }
    Err(format!(
        "its {name} has {saved} tensors, but the program's has {own}: create the whole module before the loop"
    )
    .into())
}

fn restore_sharing(
    module: &mut SavedModule<'_, '_>,
    form: &ModuleForm,
    other: &mut SavedModule<'_, '_>,
) {
    let has_shared = form.shares_with.contains(other.name);
    let shares = module
        .variable
        .get()
        .shares_statistics_with(other.variable.get());
    if shares && !has_shared {
        module.variable.get_mut().separate(form.is_training);
    } else if has_shared && !shares && !module.variable.assign_clone_of(other.variable) {
        // Only `other` may be an `Option`.
        other.variable.assign_clone_of(module.variable);
    }
}

/// Sharing cannot be restored between modules of different types, such as a model and one of its
/// layers.
fn warn_of_other_forms(parts: &[StatePart<'_>], saved: &StateFile) -> Result<(), BoxedError> {
    let forms = forms_of(parts);
    let changed = forms.iter().find(|(name, form)| {
        saved.modules.get(*name).is_some_and(|saved| {
            // The program may no longer name a module.
            let named = saved
                .shares_with
                .iter()
                .filter(|name| forms.contains_key(*name));
            !named.eq(&form.shares_with)
        })
    });
    if let Some((name, _)) = changed {
        let text = format!(
            "{name} has shared its running statistics with another module, which a restart cannot restore, so the trial is not exact: copy modules with valid() instead of clone()"
        );
        Trial::current()?.warn(WEIGHTS_DIFFER, &text)?;
    }
    Ok(())
}
