//! Deletes the login cookies of version 0.6.0 and earlier. Such a cookie is named `bonfire-PORT`
//! and holds a token, which the browser sends to every port of the host.

use http::{HeaderMap, HeaderValue, header};

/// The response headers that delete the login cookies of a request. The port in the name does not
/// matter: the fleet may have had another port, or another leader.
pub(super) fn deletions(request: &HeaderMap) -> HeaderMap {
    request
        .get_all(header::COOKIE)
        .iter()
        .flat_map(|cookies| cookies.as_bytes().split(|byte| *byte == b';'))
        .filter_map(deletion)
        .map(|value| (header::SET_COOKIE, value))
        .collect()
}

fn deletion(cookie: &[u8]) -> Option<HeaderValue> {
    let (name, _) = str::from_utf8(cookie).ok()?.trim().split_once('=')?;
    let port: u16 = name.strip_prefix("bonfire-")?.parse().ok()?;
    HeaderValue::try_from(format!("bonfire-{port}=; Path=/; Max-Age=0")).ok()
}
