//! The settings of `psql` that keep a password from the wrong server. Each is obeyed or refused.
//!
//! The library obeys `channel_binding`, `sslnegotiation` and `target_session_attrs`, and refuses
//! settings that it does not know.

use std::path::{Path, PathBuf};

use bonfire_client::Error;
use bonfire_web::{Check, Trust};
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, SupportedProtocolVersion};

use super::settings::{ConnectionSettings, both_names, in_home};

/// File with the server's CA certificate.
pub const AUTHORITY: &str = "PGSSLROOTCERT";
const VERSIONS: [&str; 4] = ["TLSv1", "TLSv1.1", "TLSv1.2", "TLSv1.3"];

/// Takes these settings out of `settings`, and leaves an `sslmode` that the library knows.
pub fn apply(settings: &mut ConnectionSettings) -> Result<ClientConfig, Error> {
    // With `hostaddr`, the host is only a name.
    let is_socket = |host: &str| host.starts_with('/') && !settings.contains_key("hostaddr");
    let sockets: Vec<bool> = settings["host"].split(',').map(is_socket).collect();
    refuse_unsupported(settings, sockets.contains(&true))?;
    let authority = file(settings, "sslrootcert", "root.crt");
    let (mut mode, mut check) = mode(settings, authority.as_deref())?;

    if !sockets.contains(&false) {
        mode = "disable";
        check = Check::Nothing;
    }

    settings.insert("sslmode".to_owned(), mode.to_owned());
    let is_encrypted = mode != "disable";
    let trust = match authority.filter(|file| is_encrypted && file != Path::new("system")) {
        Some(file) => Trust::file(&file).map_err(|e| Error::from(e).context(AUTHORITY))?,
        None => Trust::system(),
    };
    let mut trust = trust.for_database(check).with_versions(versions(settings)?);
    let folder = settings.remove("sslcrldir");
    let list = match folder {
        Some(_) => settings.remove("sslcrl").map(PathBuf::from),
        None => file(settings, "sslcrl", "root.crl"),
    };
    if is_encrypted {
        trust = without_revoked(trust, check, list, folder)?;
    }

    let certificate = file(settings, "sslcert", "postgresql.crt");
    let key = file(settings, "sslkey", "postgresql.key");
    let sends_own = choice(settings, "sslcertmode", &["allow", "disable"])? != Some(1);
    let identity = certificate.as_deref().zip(key.as_deref());
    let mut config = trust.config(identity.filter(|_| is_encrypted && sends_own))?;
    config.enable_sni = settings
        .remove("sslsni")
        .is_none_or(|on| on.starts_with('1'));

    // Servers require this with `sslnegotiation=direct`.
    config.alpn_protocols = vec![b"postgresql".to_vec()];
    Ok(config)
}

/// The file that a setting names, or else the usual one if it exists.
fn file(settings: &mut ConnectionSettings, key: &str, usual: &str) -> Option<PathBuf> {
    let usual = Some(in_home(".postgresql").join(usual)).filter(|file| file.is_file());
    settings.remove(key).map(PathBuf::from).or(usual)
}

/// The position of a setting's value among those that are supported.
fn choice(
    settings: &mut ConnectionSettings,
    key: &str,
    values: &[&str],
) -> Result<Option<usize>, Error> {
    let Some(value) = settings.remove(key) else {
        return Ok(None);
    };
    let found = values.iter().position(|v| v.eq_ignore_ascii_case(&value));
    found.map(Some).ok_or_else(|| {
        Error::invalid(format!("{} cannot be {value}", both_names(key)))
            .hint(format!("the supported values are {}", values.join(", ")))
    })
}

fn refuse_unsupported(settings: &mut ConnectionSettings, has_socket: bool) -> Result<(), Error> {
    let refused = |key| Error::invalid(format!("{} is not supported", both_names(key)));
    choice(settings, "gssencmode", &["disable", "prefer"])?;
    if settings.remove("requirepeer").is_some() && has_socket {
        return Err(
            refused("requirepeer").hint("remove it, or connect to a host with sslmode=verify-full")
        );
    }
    // With channel binding, every login uses SCRAM.
    let is_bound = settings
        .get("channel_binding")
        .is_some_and(|value| value == "require");
    if let Some(methods) = settings.remove("require_auth")
        && !(is_bound && methods.split(',').any(|method| method == "scram-sha-256"))
    {
        let hint = "remove it, or allow scram-sha-256 in it and set channel_binding=require, which permits no other login";
        return Err(refused("require_auth").hint(hint));
    }
    Ok(())
}

/// The `sslmode` for the library, and what is checked.
fn mode(
    settings: &mut ConnectionSettings,
    authority: Option<&Path>,
) -> Result<(&'static str, Check), Error> {
    let is_system = authority == Some(Path::new("system"));
    // Without a certificate to compare with, `prefer` and `require` accept any server.
    let if_known = authority.map_or(Check::Nothing, |_| Check::Issuer);
    let mode = settings.remove("sslmode");
    match mode
        .as_deref()
        .unwrap_or(if is_system { "verify-full" } else { "prefer" })
    {
        "disable" => Ok(("disable", Check::Nothing)),
        weak @ ("allow" | "prefer") if is_system => {
            let text = format!("sslrootcert=system protects nothing with sslmode={weak}");
            Err(Error::invalid(text).hint("set sslmode=verify-full"))
        }
        "allow" | "prefer" => Ok(("prefer", if_known)),
        "require" => Ok(("require", if_known)),
        "verify-ca" => Ok(("require", Check::Issuer)),
        "verify-full" => Ok(("require", Check::IssuerAndName)),
        other => {
            let hint = "set it to disable, allow, prefer, require, verify-ca or verify-full";
            Err(Error::invalid(format!("sslmode cannot be {other}")).hint(hint))
        }
    }
}

fn versions(
    settings: &mut ConnectionSettings,
) -> Result<Vec<&'static SupportedProtocolVersion>, Error> {
    let min = "ssl_min_protocol_version";
    let max = "ssl_max_protocol_version";
    let first = choice(settings, min, &VERSIONS)?.unwrap_or(0);
    let last = choice(settings, max, &VERSIONS)?.unwrap_or(VERSIONS.len());
    let supported = [(3, &TLS13), (2, &TLS12)].into_iter();
    let allowed: Vec<_> = supported
        .filter(|(position, _)| (first..=last).contains(position))
        .map(|(_, version)| version)
        .collect();
    if allowed.is_empty() {
        let text = format!(
            "{} and {} leave no version",
            both_names(min),
            both_names(max)
        );
        return Err(Error::invalid(text).hint("allow TLSv1.2 or TLSv1.3"));
    }
    Ok(allowed)
}

fn without_revoked(
    trust: Trust,
    check: Check,
    list: Option<PathBuf>,
    folder: Option<String>,
) -> Result<Trust, Error> {
    let mut files: Vec<_> = list.into_iter().collect();
    if let Some(folder) = folder {
        let entries = std::fs::read_dir(&folder).into_iter().flatten().flatten();
        let lists: Vec<_> = entries
            .map(|entry| entry.path())
            .filter(|file| is_list(file))
            .collect();
        if lists.is_empty() {
            let text = format!(
                "{}: there are no lists in {folder}",
                both_names("sslcrldir")
            );
            return Err(
                Error::invalid(text).hint("put them there, and run openssl rehash on the folder")
            );
        }
        files.extend(lists);
    }
    if let Some(file) = files.first().filter(|_| check == Check::Nothing) {
        let text = format!(
            "the revoked certificates in {} cannot be refused, since no certificate is checked",
            file.display()
        );
        return Err(Error::invalid(text).hint(format!("set {AUTHORITY} or sslmode=verify-full")));
    }
    let trust = trust.without_revoked(&files);
    trust.map_err(|e| Error::from(e).context(both_names("sslcrl")))
}

/// `openssl rehash` gives lists names such as `1a2b3c4d.r0`.
fn is_list(file: &Path) -> bool {
    let number = file
        .extension()
        .and_then(|end| end.to_str()?.strip_prefix('r'));
    number.is_some_and(|number| number.parse::<u32>().is_ok())
}
