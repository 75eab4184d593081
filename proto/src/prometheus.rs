//! Helpers for Prometheus' text format, shared by coordinators and model servers.

/// Escapes a text for use as a label value. The library does not escape label values, and one
/// invalid line makes Prometheus reject all metrics.
pub fn escape_label(text: &str) -> String {
    let text = text.replace('\\', "\\\\").replace('"', "\\\"");
    // The format has no escape for a carriage return.
    text.replace("\r\n", "\n").replace(['\n', '\r'], "\\n")
}
