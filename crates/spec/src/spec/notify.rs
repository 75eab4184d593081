//! Hides the addresses of notifications. Those of chat services are secrets: whoever knows one can
//! post messages.

use serde_json::Value as Json;

use crate::id::Digest;

const PLACEHOLDER: &str = "https://***/";

impl super::Notify {
    pub fn is_off(&self) -> bool {
        self.url.is_empty()
    }

    /// Whether there is a notification for this event.
    pub fn tells(&self, event: &str) -> bool {
        if self.on.is_empty() {
            matches!(event, "ended" | "failed")
        } else {
            self.on.iter().any(|on| on == event)
        }
    }
}

/// What is shown instead of an address. It ends with a short digest, so that specs with different
/// addresses stay different.
pub fn hidden_address(url: &str) -> String {
    if url.is_empty() || is_hidden_address(url) {
        url.to_owned()
    } else {
        format!("{PLACEHOLDER}{}", Digest::of(url.as_bytes()).short())
    }
}

pub fn is_hidden_address(url: &str) -> bool {
    url.starts_with(PLACEHOLDER)
}

/// The address in a canonical spec; empty if there is none.
pub fn notify_address(canonical: &str) -> String {
    let spec: Json = serde_json::from_str(canonical).unwrap_or_default();
    let url = spec["tracking"]["notify"]["url"].as_str();
    url.unwrap_or_default().to_owned()
}

/// A canonical spec with another address. The text is not written anew, because it also shows which
/// fields its release had.
pub fn with_notify_address(canonical: &str, url: &str) -> String {
    let field = |url: &str| format!("\"notify\":{{\"url\":{}", Json::from(url));
    canonical.replace(&field(&notify_address(canonical)), &field(url))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::super::{SpecText, check};
    use super::*;

    #[test]
    fn a_sweep_with_a_hidden_address_continues_only_with_the_same_address() {
        let text = |url: &str| {
            format!(
                "kind: sweep\nversion: 1\nname: a\nmodel: {{ kind: noop, x: 1 }}\nnotify: {{ url: '{url}' }}\n"
            )
        };
        let url = "https://chat.example/\"TOP\"";
        let stored = check(text(url).as_bytes(), &[]).unwrap().canonical();
        let shown = with_notify_address(&stored, &hidden_address(url));
        assert!(!shown.contains("TOP") && !shown.contains("chat"), "{shown}");
        assert_eq!(with_notify_address(&shown, url), stored);
        for (url, expected) in [(url, true), ("https://chat.example/other", false)] {
            let text = text(url);
            let spec = check(text.as_bytes(), &[]).unwrap();
            let written = SpecText::of(text.as_bytes(), &[]).unwrap();
            assert_eq!(written.continues(&shown, &spec).is_some(), expected);
        }
    }
}
