//! Reads what a Linux binary needs of its machine. No I/O.

use bonfire_domain::spec::Platform;
use object::LittleEndian;
use object::elf::{self, FileHeader64};
use object::read::elf::FileHeader;

/// `None` for other files, such as scripts, and for unknown architectures.
pub fn platform(file: &[u8]) -> Option<Platform> {
    let header = FileHeader64::<LittleEndian>::parse(file).ok()?;
    let architecture = match header.e_machine(header.endian().ok()?) {
        elf::EM_PPC64 => "powerpc64",
        elf::EM_X86_64 => "x86_64",
        elf::EM_AARCH64 => "aarch64",
        elf::EM_RISCV => "riscv64",
        _ => return None,
    };
    Some(Platform {
        architecture: architecture.to_owned(),
        glibc: newest_glibc(header, file),
    })
}

fn newest_glibc(header: &FileHeader64<LittleEndian>, file: &[u8]) -> Option<(u16, u16)> {
    let sections = header.sections(LittleEndian, file).ok()?;
    let (libraries, names) = sections.gnu_verneed(LittleEndian, file).ok()??;
    let names = sections.strings(LittleEndian, file, names).ok()?;

    let versions = libraries.flatten().flat_map(|(_, versions)| versions);
    let required = versions.flatten().filter_map(|version| {
        let name = str::from_utf8(version.name(LittleEndian, names).ok()?).ok()?;
        // The binary also starts without a weak version.
        let is_weak = version
            .vna_flags
            .get(LittleEndian)
            .contains(elf::VER_FLG_WEAK);
        if is_weak {
            return None;
        }
        Platform::parse_version(name.strip_prefix("GLIBC_")?)
    });
    required.max()
}
