//! What coordinators and the servers of models share to write Prometheus' text format.

/// A text as the value of a label. The library does not escape them, and one invalid line makes
/// Prometheus refuse all metrics.
pub fn escape_label(text: &str) -> String {
    let text = text.replace('\\', "\\\\").replace('"', "\\\"");
    // The format has no escape for a carriage return.
    text.replace("\r\n", "\n").replace(['\n', '\r'], "\\n")
}
