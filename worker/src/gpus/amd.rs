//! Lists AMD's GPUs, which the kernel's driver for ROCm describes in `/sys`.

use std::fs::{self, File};
use std::path::Path;

use super::{Card, Gpu};

/// The GPUs that this process may open, numbered as by ROCr. `root`: the root of the file system.
pub(super) fn all(root: &Path) -> Vec<Gpu> {
    if File::open(root.join("dev/kfd")).is_err() {
        return Vec::new();
    }

    let topology = root.join("sys/class/kfd/kfd/topology/nodes");
    let nodes = (0..)
        .map(|node| topology.join(node.to_string()))
        .take_while(|node| node.exists());
    let mut gpus = Vec::new();
    for node in nodes {
        let properties = fs::read_to_string(node.join("properties")).unwrap_or_default();
        let value = |key: &str| property(&properties, key);

        // CPUs are listed as nodes, too. A container lists all GPUs, but only has the device files
        // of its own GPUs.
        let device_file = root.join(format!("dev/dri/renderD{}", value("drm_render_minor")));
        if value("simd_count") == 0 || File::open(device_file).is_err() {
            continue;
        }

        let number = gpus.len();
        let id = match value("unique_id") {
            0 => number.to_string(),
            id => format!("GPU-{id:016x}"),
        };
        let domain = value("domain");
        let location = value("location_id");
        let bus = location >> 8;
        let slot = location >> 3 & 31;
        let function = location & 7;

        gpus.push(Gpu {
            card: Some(Card {
                number,
                uuid: id.clone(),
            }),
            id,
            pci_address: Some(format!("{domain:04x}:{bus:02x}:{slot:02x}.{function}")),
            ..Gpu::unlisted(&format!("rocm:{number}"))
        });
    }

    // The partitions of a GPU may share its UUID, which then cannot select one. Use numbers
    // instead.
    if gpus.windows(2).any(|pair| pair[0].id == pair[1].id) {
        for (number, gpu) in gpus.iter_mut().enumerate() {
            gpu.id = number.to_string();
        }
    }

    gpus
}

/// A number from a node's `properties` file. 0 if the key is missing.
fn property(properties: &str, key: &str) -> u64 {
    properties
        .lines()
        .filter_map(|line| line.split_once(' '))
        .find(|(name, _)| *name == key)
        .and_then(|(_, value)| value.parse().ok())
        .unwrap_or(0)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn gpus_without_a_device_file_are_left_out() {
        let root = tempfile::tempdir().unwrap();
        let write = |path: &str, text: &str| {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        let nodes = [
            "simd_count 0\n",
            "simd_count 416\ndrm_render_minor 128\nunique_id 1\n",
            "simd_count 416\ndrm_render_minor 129\nunique_id 171\nlocation_id 49928\ndomain 1\n",
            "simd_count 24\ndrm_render_minor 130\nunique_id 0\nlocation_id 768\n",
        ];
        for (node, text) in nodes.iter().enumerate() {
            write(
                &format!("sys/class/kfd/kfd/topology/nodes/{node}/properties"),
                text,
            );
        }
        for file in ["kfd", "dri/renderD129", "dri/renderD130"] {
            write(&format!("dev/{file}"), "");
        }
        let shown = |gpu: Gpu| format!("{} {} {}", gpu.device, gpu.id, gpu.pci_address.unwrap());
        let gpus: Vec<String> = all(root.path()).into_iter().map(shown).collect();
        let first = "rocm:0 GPU-00000000000000ab 0001:c3:01.0";
        assert_eq!(gpus, [first, "rocm:1 1 0000:03:00.0"]);
    }
}
