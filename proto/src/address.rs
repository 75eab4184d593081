//! Addresses of coordinators, as people write them.

/// `HOST:PORT` of an address that may be copied from a browser, such as `https://m1:7400/sweeps`. The scheme is ignored, because the token
/// decides whether connections are encrypted.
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
