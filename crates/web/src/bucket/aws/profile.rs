//! The profile in `~/.aws/config` and `~/.aws/credentials`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use crate::bucket::BucketError;
use crate::ini::{ini_section, ini_section_with_nested};
use crate::variable;

pub(super) struct Profile {
    pub(super) name: String,
    /// The settings in each of the two files. Keys are never taken partly from one and partly from
    /// the other.
    pub(super) config: BTreeMap<String, String>,
    pub(super) credentials: BTreeMap<String, String>,
    /// The section that `services` names, with keys such as `s3.endpoint_url`. `None` if it is
    /// missing.
    services: Option<BTreeMap<String, String>>,
    /// The problem, if the environment names a profile that does not exist.
    missing: Option<String>,
}

impl Profile {
    pub(super) fn read() -> Profile {
        let named = variable("AWS_PROFILE").or_else(|| variable("AWS_DEFAULT_PROFILE"));
        let name = named.as_deref().unwrap_or("default").to_owned();
        let path = |setting: &str, file: &str| {
            let home = std::env::home_dir().unwrap_or_default();
            let given = variable(setting).map_or_else(|| home.join(file), PathBuf::from);
            let in_home = given.strip_prefix("~").map(|rest| home.join(rest));
            in_home.unwrap_or(given)
        };

        let files = [
            path("AWS_CONFIG_FILE", ".aws/config"),
            path("AWS_SHARED_CREDENTIALS_FILE", ".aws/credentials"),
        ];
        let texts = files.each_ref().map(std::fs::read_to_string);
        let [config_text, credentials] = texts.map(Result::unwrap_or_default);
        let config = [
            ini_section(&config_text, "default").filter(|_| name == "default"),
            ini_section(&config_text, &format!("profile {name}")),
            ini_section(&config_text, &format!("profile \"{name}\"")),
        ];
        let credentials = ini_section(&credentials, &name);
        let exists = credentials.is_some() || config.iter().any(Option::is_some);
        let missing = (named.is_some() && !exists).then(|| {
            let [config, credentials] = files.each_ref().map(|file| file.display());
            format!("the profile {name} is not in {config} or {credentials}")
        });

        let config: BTreeMap<_, _> = config.into_iter().flatten().flatten().collect();
        let services = match config.get("services") {
            Some(name) => ini_section_with_nested(&config_text, &format!("services {name}")),
            None => Some(BTreeMap::new()),
        };

        Profile {
            name,
            config,
            credentials: credentials.unwrap_or_default(),
            services,
            missing,
        }
    }

    pub(super) fn check_exists(&self) -> Result<(), BucketError> {
        match &self.missing {
            Some(problem) => Err(BucketError::new(problem, "correct AWS_PROFILE")),
            None => Ok(()),
        }
    }

    pub(super) fn get(&self, key: &str) -> Option<String> {
        let found = self.credentials.get(key).or_else(|| self.config.get(key));
        found.filter(|value| !value.is_empty()).cloned()
    }

    /// The address of a service such as `s3`.
    pub(super) fn endpoint(&self, service: &str) -> Result<Option<String>, BucketError> {
        let services = self.services.as_ref().ok_or_else(|| {
            let name = self.get("services").unwrap_or_default();
            let problem = format!("the profile {} has services = {name}", self.name);
            BucketError::new(problem, format!("add the section [services {name}]"))
        })?;
        let own = services.get(&format!("{service}.endpoint_url")).cloned();
        Ok(own.or_else(|| self.get("endpoint_url")))
    }
}
