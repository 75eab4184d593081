//! What programs with the crates in `rust/` get: their group, when to save, and the worker's tools
//! for GPU kernels.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use bonfire_collective::Membership;
use bonfire_domain::search::Goal;
use bonfire_domain::spec::Period;
use serde_json::{Value, json};

use super::{ProgramLaunch, set_path};
use crate::report::checks::parameters::only_in_plan;

/// burn's GPU backends take their settings from the first of these files in the working directory.
const KERNEL_SETTINGS: [&str; 4] = ["cubecl.toml", "CubeCL.toml", "burn.toml", "Burn.toml"];

impl ProgramLaunch<'_> {
    pub(super) fn write_membership(&mut self, membership: &Membership) -> io::Result<()> {
        let path = self.trial.begin.spool.join("group");
        let mut file = File::options()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(&path)?;
        set_path(&mut self.variables, "BONFIRE_GROUP", &path);
        file.write_all(membership.to_text().as_bytes())
    }

    /// Adds to the file `BONFIRE_PARAMS` when to save, and what else differs from the defaults of
    /// `bonfire-trial`.
    pub(super) fn extend_plan(&self, plan: &mut Value) {
        let trial = self.trial;
        let spec = &self.trial.spec;
        if spec.virtual_shards() > 1 {
            plan["virtual_shards"] = json!(spec.virtual_shards());
        }

        let parameters = &trial.begin.order.parameters;
        let needed = only_in_plan(self.program, self.sweep, parameters, &self.folder.work);
        let passed: Vec<_> = parameters
            .keys()
            .filter(|name| !needed.contains(name))
            .collect();
        if !passed.is_empty() {
            plan["passed"] = json!(passed);
        }

        if self.folder.is_in_place() {
            plan["in_place"] = json!(true);
        }
        if self.program.by_steps {
            plan["by_steps"] = json!(true);
        }

        let (mut epochs, steps) = match self.program.checkpoint_every {
            Some(Period::Epochs(epochs)) => (Some(epochs), None),
            Some(Period::Steps(steps)) => (None, Some(steps)),
            Some(Period::Never) => (None, None),
            None => (Some(1), None),
        };

        // With rungs in steps, constraints or several objectives, the program cannot tell which
        // epochs the search needs.
        if self.program.by_steps || !trial.judged_metrics.is_empty() {
            epochs = Some(1);
        }

        plan["saves"] = json!({
            "epochs": epochs,
            "steps": steps,
            "rung": trial.ends_at_rung().then_some(trial.begin.order.target_epoch),
            "objective": (spec.checkpoint.keep_best > 0).then_some(&spec.objective.metric),
            "maximize": spec.objective.goal == Goal::Maximize,
        });
    }

    /// Gives the program the NVRTC that built-in models use on the same GPU, and a cache that
    /// outlasts the trial. The spec's `env` wins.
    pub(super) fn add_kernel_tools(&mut self) -> io::Result<()> {
        for (name, value) in &self.local.kernel_variables {
            match name.as_str() {
                "CUDA_PATH" | "CUDA_CACHE_PATH" | "LD_LIBRARY_PATH" => {
                    self.variables
                        .set_default(self.program, name, value.clone());
                }
                // The variable itself would also move the caches of datasets.
                "XDG_CACHE_HOME" if self.owns_folder() => {
                    write_kernel_settings(&self.folder.work, &format!("{value}/programs"))?;
                }
                _ => {}
            }
        }
        Ok(())
    }
}

/// By default, burn keeps no compiled kernels, and has the results of autotune in the trial's copy
/// of `target`.
fn write_kernel_settings(work: &Path, cache: &str) -> io::Result<()> {
    if KERNEL_SETTINGS.iter().any(|name| work.join(name).exists()) {
        return Ok(());
    }
    let cache = toml::Value::from(cache);
    let text = format!(
        "compilation.cache = true\nenvironment.path.directory = {cache}\nenvironment.records.level = \"off\"\n"
    );
    fs::write(work.join(KERNEL_SETTINGS[0]), text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_project_keeps_its_own_settings_for_kernels() {
        let work = tempfile::tempdir().unwrap();
        for cache in ["/a \"quoted\" folder", "/other"] {
            write_kernel_settings(work.path(), cache).unwrap();
        }
        let text = fs::read_to_string(work.path().join("cubecl.toml")).unwrap();
        let settings: toml::Table = text.parse().unwrap();
        let cache = &settings["environment"]["path"]["directory"];
        assert_eq!(cache.as_str(), Some("/a \"quoted\" folder"));
    }
}
