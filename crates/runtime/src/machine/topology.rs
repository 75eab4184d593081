//! Which hardware threads share a core or a NUMA node, and which of them a trial should get.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use bonfire_launch::files::entries_in;

/// The hardware threads of one core.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Core {
    node: usize,
    threads: Vec<usize>,
}

/// The cores with the `allowed` threads, node by node. A thread that the kernel does not describe
/// is a core on node 0.
///
/// - `folder`: where the kernel describes processors. `offset`: chooses the first node, and the
///   first core of each node.
pub fn read(folder: &Path, allowed: &[usize], offset: usize) -> Vec<Core> {
    let mut nodes: BTreeMap<usize, BTreeMap<usize, Vec<usize>>> = BTreeMap::new();
    for thread in allowed {
        let folder = folder.join(format!("cpu{thread}"));
        let node = entries_in(&folder).find_map(|entry| {
            entry
                .file_name()
                .to_str()?
                .strip_prefix("node")?
                .parse()
                .ok()
        });
        // Such as `0,128` or `0-1`.
        let siblings = fs::read_to_string(folder.join("topology/thread_siblings_list")).ok();
        let first = siblings.and_then(|list| list.trim().split([',', '-']).next()?.parse().ok());
        let cores = nodes.entry(node.unwrap_or(0)).or_default();
        cores
            .entry(first.unwrap_or(*thread))
            .or_default()
            .push(*thread);
    }
    let nodes = rotated(nodes, offset).flat_map(|(node, cores)| {
        rotated(cores, offset).map(move |(_, threads)| Core { node, threads })
    });
    nodes.collect()
}

fn rotated<T>(map: BTreeMap<usize, T>, offset: usize) -> impl Iterator<Item = (usize, T)> {
    let first = offset % map.len().max(1);
    let mut all: Vec<_> = map.into_iter().collect();
    all.rotate_left(first);
    all.into_iter()
}

/// Claims `count` threads, or none if there are not enough.
///
/// - `gpu_nodes`: the node of each GPU. Each GPU gets an equal share of the threads on its node, as
///   far as they are free.
/// - `claim`: `None` if a thread is already claimed. Dropping its result frees the thread.
pub fn choose<C>(
    cores: &[Core],
    count: usize,
    gpu_nodes: &[usize],
    claim: impl Fn(usize) -> Option<C>,
) -> Vec<C> {
    let mut claimed = Vec::new();
    for (gpus, node) in (1..).zip(gpu_nodes) {
        let near = cores.iter().filter(|core| core.node == *node);
        fill(&mut claimed, count * gpus / gpu_nodes.len(), near, &claim);
    }
    fill(&mut claimed, count, cores.iter(), &claim);
    if claimed.len() < count {
        claimed.clear();
    }
    claimed
}

fn fill<'a, C>(
    claimed: &mut Vec<C>,
    count: usize,
    cores: impl Iterator<Item = &'a Core> + Clone,
    claim: &impl Fn(usize) -> Option<C>,
) {
    for core in cores.clone() {
        if claimed.len() + core.threads.len() <= count {
            let whole: Option<Vec<C>> = core.threads.iter().map(|thread| claim(*thread)).collect();
            claimed.extend(whole.into_iter().flatten());
        }
    }
    // The first threads of all cores come first, so that two small trials do not share a core while
    // another core is idle.
    let mut single: Vec<_> = cores
        .flat_map(|core| core.threads.iter().enumerate())
        .collect();
    single.sort_by_key(|(sibling, _)| *sibling);
    let free = single.into_iter().filter_map(|(_, thread)| claim(*thread));
    claimed.extend(free.take(count - claimed.len()));
}
