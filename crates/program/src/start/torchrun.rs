//! Environment variables for programs that start `torchrun` themselves. Each worker of the trial is
//! a torchrun node.

use std::collections::BTreeMap;

use bonfire_launch::ports::bracketed;

/// What torchrun must know about the workers of an attempt: the node count, this node's rank, and
/// the master's address.
pub struct TorchrunNodes {
    pub count: u16,
    pub rank: u16,
    /// Where the first node listens.
    pub host: String,
    pub port: u16,
}

impl TorchrunNodes {
    pub fn single(port: u16) -> TorchrunNodes {
        TorchrunNodes {
            count: 1,
            rank: 0,
            host: "127.0.0.1".to_owned(),
            port,
        }
    }
}

/// torchrun takes the default of each option from a variable `PET_OPTION`. All programs get these
/// variables, since a script may start torchrun, too.
pub fn defaults(nodes: &TorchrunNodes) -> [(&'static str, String); 4] {
    [
        ("PET_NNODES", nodes.count.to_string()),
        ("PET_NODE_RANK", nodes.rank.to_string()),
        ("PET_MASTER_ADDR", bracketed(&nodes.host)),
        ("PET_MASTER_PORT", nodes.port.to_string()),
    ]
}

/// Sets the variables that torchrun passes on to its processes unchanged.
///
/// - `processes`: the number of processes on each node, if known.
/// - `threads`: the total for all processes of a node.
pub fn adapt(
    variables: &mut BTreeMap<&'static str, String>,
    nodes: &TorchrunNodes,
    processes: Option<u32>,
    threads: usize,
    has_gpu: bool,
) {
    // Lightning compares devices times nodes with WORLD_SIZE. Without a number, it takes all GPUs,
    // as torchrun does.
    variables.insert("PL_TRAINER_NUM_NODES", nodes.count.to_string());
    variables.remove("PL_TRAINER_DEVICES");
    if let Some(processes) = processes {
        variables.insert("PL_TRAINER_DEVICES", processes.to_string());
        let threads = (threads / processes.max(1) as usize).max(1);
        variables.insert("OMP_NUM_THREADS", threads.to_string());
    }
    if !has_gpu {
        // Otherwise accelerate would train a separate model in each process.
        variables.insert("ACCELERATE_USE_CPU", "true".to_owned());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn processes_share_the_threads_of_their_node() {
        let nodes = TorchrunNodes {
            count: 3,
            rank: 1,
            host: "fd00::1".to_owned(),
            port: 4_000,
        };
        let mut variables = BTreeMap::from(defaults(&nodes));
        adapt(&mut variables, &nodes, Some(2), 8, false);
        for (name, expected) in [
            ("PET_MASTER_ADDR", "[fd00::1]"),
            ("PL_TRAINER_NUM_NODES", "3"),
            ("PL_TRAINER_DEVICES", "2"),
            ("OMP_NUM_THREADS", "4"),
            ("ACCELERATE_USE_CPU", "true"),
        ] {
            assert_eq!(variables[name], expected, "{name}");
        }
        adapt(&mut variables, &nodes, None, 8, true);
        assert_eq!(variables.get("PL_TRAINER_DEVICES"), None);
    }
}
