//! What an operator can do if the worker cannot connect to the coordinator or to another worker.

use bonfire_launch::ports::PortRange;

/// Adds the remedy to the reason why no connection to a coordinator can be opened.
///
/// The libraries for gRPC and HTTP only pass on the texts of the system's errors.
pub fn for_coordinator(reason: &str) -> String {
    let lower = reason.to_lowercase();
    let says = |words: &[&str]| words.iter().any(|word| lower.contains(word));
    let remedy = if says(&["connections_max", "--listen"]) {
        return reason.to_owned(); // it has one
    } else if says(&["connection refused"]) {
        "check that the coordinator runs on this port; it accepts other machines only if it was started with --listen 0.0.0.0"
    } else if says(&["lookup address"]) {
        "check the host name in --coordinator"
    } else if says(&[
        "timed out",
        "deadline",
        "timeout",
        "no route",
        "is unreachable",
    ]) {
        "check the address, and that no firewall blocks this port"
    } else if says(&["eof", "closed", "reset", "broken pipe"]) {
        "if this lasts, the coordinator may have too many connections: see its log, and raise limits.connections_max in its configuration"
    } else {
        return reason.to_owned();
    };
    format!("{reason}; {remedy}")
}

/// Says that a member has no connection to the one at `address`, and what to do.
///
/// - `error`: why this member cannot connect; `None` if the other one has to connect, and has not.
/// - `ports`: those of this worker.
pub fn for_member(address: &str, error: Option<&str>, ports: Option<PortRange>) -> String {
    let ports = match ports {
        Some(ports) => format!("their --ports (here {ports})"),
        None => "all ports, or on a range that you set with bonfire worker --ports".to_owned(),
    };
    let cause = match error {
        Some(error) => format!("cannot connect to the worker at {address}: {error}; allow"),
        None => format!("the worker at {address} has not connected yet; if this lasts, allow"),
    };
    format!(
        "{cause} TCP between the workers on {ports}. Behind NAT, start each worker with --address HOST, at which the others reach it"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_of_connections_get_their_remedy() {
        for (reason, remedy) in [
            ("Connection refused (os error 111)", "--listen 0.0.0.0"),
            ("No route to host (os error 113)", "firewall"),
            ("deadline has elapsed", "firewall"),
            ("tls handshake eof", "limits.connections_max"),
            ("failed to lookup address information", "--coordinator"),
        ] {
            let text = for_coordinator(reason);
            assert!(text.starts_with(reason) && text.contains(remedy), "{text}");
        }
        for complete in [
            "the coordinators have no leader",
            "closed: raise limits.connections_max",
        ] {
            assert_eq!(for_coordinator(complete), complete);
        }
    }
}
