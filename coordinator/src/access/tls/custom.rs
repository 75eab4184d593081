//! The operator's own certificate, for browsers and other programs. Its files are read again when
//! they change.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;

use super::unusable;
use crate::config::data_dir::io_error;
use crate::config::error::StartError;

pub(super) struct CustomCertificate {
    chain_file: PathBuf,
    key_file: PathBuf,
    current: Arc<CertifiedKey>,
    /// Why the files could not be used at the last reload. Empty if the files were usable.
    problem: String,
}

impl CustomCertificate {
    pub(super) fn open(
        (chain_file, key_file): (PathBuf, PathBuf),
    ) -> Result<CustomCertificate, StartError> {
        Ok(CustomCertificate {
            current: Arc::new(read(&chain_file, &key_file)?),
            chain_file,
            key_file,
            problem: String::new(),
        })
    }

    pub(super) fn current(&self) -> Arc<CertifiedKey> {
        Arc::clone(&self.current)
    }

    /// Reads the files again. Keeps the current certificate if the files cannot be used, for
    /// example because only one of the two has been replaced so far.
    pub(super) fn reload(&mut self) {
        match read(&self.chain_file, &self.key_file) {
            Ok(loaded) => {
                self.problem.clear();
                if loaded.cert != self.current.cert {
                    tracing::info!(file = %self.chain_file.display(), "the new certificate is used");
                    self.current = Arc::new(loaded);
                }
            }
            Err(error) if error.to_string() == self.problem => {}
            Err(error) => {
                tracing::warn!(%error, "the previous certificate stays in use until its files are corrected");
                self.problem = error.to_string();
            }
        }
    }
}

fn read(chain_file: &Path, key_file: &Path) -> Result<CertifiedKey, StartError> {
    let text = fs::read(chain_file).map_err(|e| io_error(chain_file, e))?;
    let chain = CertificateDer::pem_slice_iter(&text)
        .collect::<Result<Vec<_>, _>>()
        .map_err(|e| unusable(chain_file, &e))?;
    if chain.is_empty() {
        return Err(unusable(chain_file, &"it does not contain a certificate"));
    }
    let key = PrivateKeyDer::from_pem_file(key_file).map_err(|e| unusable(key_file, &e))?;
    CertifiedKey::from_der(chain, key, &bonfire_pinning::provider()).map_err(|error| match error {
        rustls::Error::InconsistentKeys(_) => {
            let text = format!("it is not the key of {}", chain_file.display());
            unusable(key_file, &text)
        }
        _ => unusable(key_file, &error),
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_new_certificate_is_used_once_both_files_are_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let chain = dir.path().join("chain.pem");
        let key = dir.path().join("key.pem");
        let generate = |name: &str| rcgen::generate_simple_self_signed([name.to_owned()]).unwrap();
        let old = generate("old");
        let new = generate("new");
        fs::write(&chain, old.cert.pem()).unwrap();
        fs::write(&key, old.signing_key.serialize_pem()).unwrap();
        let mut custom = CustomCertificate::open((chain.clone(), key.clone())).unwrap();
        fs::write(&chain, new.cert.pem()).unwrap();
        custom.reload();
        assert_eq!(&custom.current().cert[0], old.cert.der());
        assert!(custom.problem.contains("is not the key of"));
        fs::write(&key, new.signing_key.serialize_pem()).unwrap();
        custom.reload();
        assert_eq!(&custom.current().cert[0], new.cert.der());
    }
}
