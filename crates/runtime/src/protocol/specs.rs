//! A cache of parsed specs, so that each is parsed once for all trials of its sweep.

use std::collections::BTreeMap;
use std::sync::Arc;

use bonfire_domain::SweepId;
use bonfire_domain::messages::order::StartOrder;
use bonfire_domain::spec::Spec;

/// Maximum number of specs in the cache.
const SPECS_MAX: usize = 64;

#[derive(Default)]
pub struct SpecCache(BTreeMap<SweepId, (String, Arc<Spec>)>);

impl SpecCache {
    /// The parsed spec of an order.
    ///
    /// # Errors
    /// What is wrong with the text.
    pub fn read(&mut self, order: &StartOrder) -> Result<Arc<Spec>, String> {
        let sweep = order.id.trial.sweep;
        if let Some((text, spec)) = self.0.get(&sweep)
            && *text == order.spec
        {
            return Ok(Arc::clone(spec));
        }
        let spec = Spec::from_canonical(&order.spec).map_err(|e| format!("spec: {e}"))?;
        let spec = Arc::new(spec);
        if self.0.len() >= SPECS_MAX {
            self.0.pop_first();
        }
        self.0
            .insert(sweep, (order.spec.clone(), Arc::clone(&spec)));
        Ok(spec)
    }
}

/// The spec with the parameters of a trial filled in.
///
/// # Errors
/// What is wrong with its parameters.
pub fn with_parameters(spec: &Spec, order: &StartOrder) -> Result<Spec, String> {
    spec.with_parameters(&order.parameters).map_err(|problems| {
        let texts: Vec<String> = problems.iter().map(ToString::to_string).collect();
        texts.join("\n")
    })
}
