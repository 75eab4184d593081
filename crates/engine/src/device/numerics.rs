//! The numerics class of this process. Processes with the same class compute the same bits.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Read;

use bonfire_spec::numerics::CACHE;
use gemm_common::cache::CACHE_INFO;
use object::LittleEndian;
use object::elf::{ELF_NOTE_GNU, FileHeader64, NT_GNU_BUILD_ID};
use object::read::elf::{FileHeader, ProgramHeader};

/// The class on one line: build, CPU model, and what the matrix kernels depend on at run time,
/// which is the instruction set and the first-level data cache (bytes, ways, bytes per line).
///
/// Reads the start of the running binary, or all of it if it has no build id, so keep the result.
pub fn numerics_class() -> String {
    format!(
        "build {} {} {}{CACHE}{}",
        build_id(),
        cpu_name(),
        instruction_set(),
        cache()
    )
}

/// The first-level data cache as the matrix kernels see it. It can differ between processors with
/// the same name, and in virtual machines.
fn cache() -> String {
    let first_level = CACHE_INFO[0];
    // For smaller caches the kernels use these values.
    let bytes = first_level.cache_bytes.max(32 << 10);
    let ways = first_level.associativity.max(2);
    format!("{bytes}/{ways}/{}", first_level.cache_line_bytes.max(64))
}

/// The CPU's model name, as the system reports it.
pub(crate) fn cpu_name() -> String {
    let text = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    name_in(&text).unwrap_or_else(|| std::env::consts::ARCH.to_owned())
}

/// ARM's processors have no name in `/proc/cpuinfo`, or only that of their architecture. They are
/// called by the numbers of the maker and of the part, for each kind of core that they have.
fn name_in(cpuinfo: &str) -> Option<String> {
    let values = |wanted: &'static str| {
        let fields = cpuinfo.lines().filter_map(|line| line.split_once(':'));
        fields.filter_map(move |(key, value)| (key.trim() == wanted).then_some(value.trim()))
    };
    let cores: BTreeSet<String> = values("CPU implementer")
        .zip(values("CPU part"))
        .map(|(maker, part)| format!("{maker}:{part}"))
        .collect();
    if !cores.is_empty() {
        return Some(format!(
            "ARM {}",
            cores.into_iter().collect::<Vec<_>>().join("+")
        ));
    }
    let words = values("model name").next()?.split_whitespace();
    Some(words.into_iter().collect::<Vec<_>>().join(" "))
}

/// Whether the kernels multiply bf16 with instructions for it on this processor.
#[cfg(any(target_arch = "x86_64", test))]
pub(crate) fn cpu_has_bf16() -> bool {
    #[cfg(target_arch = "x86_64")]
    return pulp::x86::V4::is_available() && std::is_x86_feature_detected!("avx512bf16");
    #[cfg(not(target_arch = "x86_64"))]
    false
}

#[cfg(target_arch = "x86_64")]
fn instruction_set() -> &'static str {
    if cpu_has_bf16() {
        bonfire_spec::numerics::BF16
    } else if std::is_x86_feature_detected!("avx512f") {
        "avx512"
    } else if std::is_x86_feature_detected!("avx2") && std::is_x86_feature_detected!("fma") {
        "avx2"
    } else {
        "sse2"
    }
}

/// burn's matrix product has kernels of its own for processors that compute in f16.
#[cfg(target_arch = "aarch64")]
fn instruction_set() -> &'static str {
    if std::arch::is_aarch64_feature_detected!("fp16") {
        "neon_fp16"
    } else {
        "neon"
    }
}

#[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
fn instruction_set() -> &'static str {
    std::env::consts::ARCH
}

/// The linker's build id of the running binary, or the first 20 bytes of its BLAKE3 hash if it has
/// none.
fn build_id() -> String {
    let Ok(mut file) = File::open("/proc/self/exe") else {
        return concat!("unknown ", env!("CARGO_PKG_VERSION")).to_owned();
    };
    let mut bytes = Vec::new();
    let start = file.by_ref().take(1 << 16).read_to_end(&mut bytes);
    if let Some(id) = start.ok().and_then(|_| elf_build_id(&bytes)) {
        return bonfire_spec::id::hex(id);
    }
    let mut hasher = blake3::Hasher::new();
    hasher.update(&bytes);
    match hasher.update_reader(file) {
        Ok(_) => hasher.finalize().to_hex()[..40].to_owned(),
        Err(_) => concat!("unknown ", env!("CARGO_PKG_VERSION")).to_owned(),
    }
}

/// The `NT_GNU_BUILD_ID` note of a little-endian 64-bit ELF file, if it is within `bytes`.
fn elf_build_id(bytes: &[u8]) -> Option<&[u8]> {
    let file = FileHeader64::<LittleEndian>::parse(bytes).ok()?;
    let segments = file.program_headers(LittleEndian, bytes).ok()?;
    let note = segments
        .iter()
        .filter_map(|segment| segment.notes(LittleEndian, bytes).ok()?)
        .flatten()
        .flatten()
        .find(|note| note.name() == ELF_NOTE_GNU && note.n_type(LittleEndian) == NT_GNU_BUILD_ID)?;
    Some(note.desc())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(bytes: &[u8], expected: Option<&[u8]>) {
        assert_eq!(elf_build_id(bytes), expected);
    }

    /// A header, one program header for notes, and one note.
    fn elf(kind: u8, name: &[u8; 4], id: &[u8]) -> Vec<u8> {
        let mut file = vec![0; 120];
        file[..7].copy_from_slice(b"\x7fELF\x02\x01\x01");
        file[32] = 64;
        file[54] = 56;
        file[56] = 1;
        file[64] = 4;
        file[72] = 120;
        file[96] = 16 + id.len() as u8;
        file.extend([4, 0, 0, 0, id.len() as u8, 0, 0, 0, kind, 0, 0, 0]);
        file.extend(name);
        file.extend(id);
        file
    }

    #[test]
    fn build_ids_are_read_from_elf_notes() {
        check(&elf(3, b"GNU\0", &[1, 2, 3, 4]), Some(&[1, 2, 3, 4]));
        check(&elf(1, b"GNU\0", &[1, 2, 3, 4]), None);
        check(&elf(3, b"Go\0\0", &[1, 2, 3, 4]), None);
        check(&elf(3, b"GNU\0", &[1, 2, 3, 4])[..130], None);
        check(b"#!/bin/sh", None);
        check(b"", None);
    }

    #[test]
    fn processors_are_named_by_their_model_or_their_cores() {
        let x86 = "model\t\t: 85\nmodel name\t: Intel(R) Xeon(R)  CPU @ 2.00GHz\n\n".repeat(2);
        assert_eq!(
            name_in(&x86).as_deref(),
            Some("Intel(R) Xeon(R) CPU @ 2.00GHz")
        );
        let arm = |first_line: &str, parts: &[&str]| {
            let core = |part: &&str| {
                format!("{first_line}\nCPU implementer\t: 0x41\nCPU part\t: {part}\n\n")
            };
            name_in(&parts.iter().map(core).collect::<String>())
        };
        assert_eq!(
            arm("", &["0xd4f", "0xd4f"]).as_deref(),
            Some("ARM 0x41:0xd4f")
        );
        let name = "model name\t: ARMv8 Processor rev 1 (v8l)";
        assert_eq!(arm(name, &["0xd42"]).as_deref(), Some("ARM 0x41:0xd42"));
        let mixed = arm("", &["0xd87", "0xd85", "0xd87"]);
        assert_eq!(mixed.as_deref(), Some("ARM 0x41:0xd85+0x41:0xd87"));
        assert_eq!(name_in(""), None);
    }

    #[test]
    fn the_class_is_stable_and_contains_the_build() {
        let class = numerics_class();
        assert_eq!(class, numerics_class());
        assert!(class.starts_with("build ") && class.len() > 40, "{class}");
        assert_eq!(bonfire_spec::numerics::has_bf16(&class), cpu_has_bf16());
        let cache = class.split_once(CACHE).map(|(_, cache)| cache.split('/'));
        let numbers: Vec<usize> = cache.into_iter().flatten().flat_map(str::parse).collect();
        assert!(numbers.len() == 3 && numbers[0] >= 32 << 10, "{class}");
    }
}
