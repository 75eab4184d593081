//! Normalizes the coordinator addresses that users type.

use std::net::Ipv6Addr;

/// The default port of a coordinator.
pub const PORT: u16 = 7400;

/// Like [`normalize`], and adds the default port to a host without one.
pub fn of_coordinator(address: &str) -> String {
    let address = normalize(address);
    if address.parse::<Ipv6Addr>().is_ok() {
        return format!("[{address}]:{PORT}");
    }
    let is_host = !address.is_empty() && !address.contains('/');
    if is_host && (address.ends_with(']') || !address.contains(':')) {
        format!("{address}:{PORT}")
    } else {
        address
    }
}

/// `HOST:PORT` of an address that may be copied from a browser, such as `https://m1:7400/sweeps`.
/// The scheme is ignored, because the token decides whether connections are encrypted.
pub fn normalize(address: &str) -> String {
    let address = address.trim();
    let is_http = |scheme: &str| matches!(&*scheme.to_ascii_lowercase(), "http" | "https");
    match address.split_once("://") {
        Some((scheme, rest)) if is_http(scheme) => without_path(rest),
        Some(_) => address,
        None => without_path(address),
    }
    .to_owned()
}

/// The host name or IP address in `HOST:PORT`, without the brackets of IPv6.
pub fn host(address: &str) -> &str {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.trim_start_matches('[').trim_end_matches(']')
}

fn without_path(address: &str) -> &str {
    match address.find(['/', '?', '#']) {
        Some(end) if end > 0 => &address[..end],
        _ => address,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_alone_has_the_default_port() {
        for (written, expected) in [
            ("m1", "m1:7400"),
            ("https://m1/sweeps", "m1:7400"),
            ("10.0.0.1", "10.0.0.1:7400"),
            ("fd00::2", "[fd00::2]:7400"),
            ("[fd00::2]", "[fd00::2]:7400"),
            ("[fd00::2]:80", "[fd00::2]:80"),
            ("m1:80", "m1:80"),
            ("", ""),
            ("/var/lib/bonfire", "/var/lib/bonfire"),
        ] {
            assert_eq!(of_coordinator(written), expected);
        }
    }

    #[test]
    fn addresses_may_be_copied_from_a_browser() {
        for (written, expected) in [
            ("m1:7400", "m1:7400"),
            (" m1:7400/ ", "m1:7400"),
            ("https://m1:7400/", "m1:7400"),
            ("HTTP://m1:7400", "m1:7400"),
            ("https://m1:7400#token=00", "m1:7400"),
            ("https://[fd00::2]:7400/sweeps?a=b", "[fd00::2]:7400"),
            // These stay as they are, for the error message.
            ("ftp://m1:7400", "ftp://m1:7400"),
            ("/var/lib/bonfire", "/var/lib/bonfire"),
        ] {
            assert_eq!(normalize(written), expected);
        }
        assert_eq!((host("m1:7400"), host("[::1]:7400")), ("m1", "::1"));
    }
}
