//! The keys in a profile. Tools such as saml2aws replace temporary keys there, and the files do not
//! say when keys expire.

use std::sync::Arc;
use std::time::{Duration, Instant};

use object_store::CredentialProvider;
use object_store::aws::AwsCredential;
use parking_lot::Mutex;

use super::profile::Profile;

const READ_INTERVAL: Duration = Duration::from_secs(1);

/// The last whole keys, and when the files were read.
#[derive(Debug)]
pub(super) struct ProfileKeys(Mutex<(Arc<AwsCredential>, Instant)>);

impl ProfileKeys {
    pub fn new(profile: &Profile) -> Option<ProfileKeys> {
        Some(ProfileKeys(Mutex::new((keys_of(profile)?, Instant::now()))))
    }
}

fn keys_of(profile: &Profile) -> Option<Arc<AwsCredential>> {
    [&profile.credentials, &profile.config]
        .into_iter()
        .find_map(|section| {
            let value = |key: &str| {
                section
                    .get(key)
                    .filter(|value| !value.is_empty() && !value.contains(char::is_control))
                    .cloned()
            };
            Some(Arc::new(AwsCredential {
                key_id: value("aws_access_key_id")?,
                secret_key: value("aws_secret_access_key")?,
                token: value("aws_session_token"),
            }))
        })
}

#[async_trait::async_trait]
impl CredentialProvider for ProfileKeys {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let mut held = self.0.lock();
        if held.1.elapsed() >= READ_INTERVAL {
            // A file that is just being rewritten has no keys.
            *held = (
                keys_of(&Profile::read()).unwrap_or_else(|| Arc::clone(&held.0)),
                Instant::now(),
            );
        }
        Ok(Arc::clone(&held.0))
    }
}
