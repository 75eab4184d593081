//! Reads what a Linux binary needs of its machine. Offsets are those of the 64-bit structures in
//! `elf.h`. No I/O.

use bonfire_domain::spec::Platform;

/// ELF with 64 bits, little-endian.
const MAGIC: &[u8] = b"\x7fELF\x02\x01";
const SHT_GNU_VERNEED: usize = 0x6fff_fffe;
/// The binary also starts without this version.
const VER_FLG_WEAK: usize = 2;

/// `None` for other files, such as scripts, and for unknown architectures.
pub fn platform(file: &[u8]) -> Option<Platform> {
    let architecture = match number(file, 18, 2).filter(|_| file.starts_with(MAGIC))? {
        21 => "powerpc64",
        62 => "x86_64",
        183 => "aarch64",
        243 => "riscv64",
        _ => return None,
    };
    Some(Platform {
        architecture: architecture.to_owned(),
        glibc: newest_glibc(file),
    })
}

/// A section has a linked list of the needed libraries, each with a linked list of its needed
/// versions.
fn newest_glibc(file: &[u8]) -> Option<(u16, u16)> {
    let headers: Vec<&[u8; 64]> = file
        .get(number(file, 40, 8)?..)?
        .as_chunks::<64>()
        .0
        .iter()
        .take(number(file, 60, 2)?)
        .collect();
    let content = |header: &[u8; 64]| {
        file.get(number(header, 24, 8)?..)?
            .get(..number(header, 32, 8)?)
    };
    let needs = headers
        .iter()
        .find(|header| number(**header, 4, 4) == Some(SHT_GNU_VERNEED))?;
    let names = content(headers.get(number(*needs, 40, 4)?)?)?;
    let lists =
        entries(content(needs)?).filter_map(|library| library.get(number(library, 8, 4)?..));
    let versions = lists.flat_map(entries).filter_map(|version| {
        let name = names
            .get(number(version, 8, 4)?..)?
            .strip_prefix(b"GLIBC_")?;
        let name = str::from_utf8(name.split(|byte| *byte == 0).next()?).ok()?;
        let is_required = number(version, 4, 2)? & VER_FLG_WEAK == 0;
        Platform::parse_version(name).filter(|_| is_required)
    });
    versions.max()
}

/// In both kinds of lists, an entry ends with the distance to the next one.
fn entries(first: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::successors(Some(first), |entry| {
        entry.get(number(entry, 12, 4).filter(|distance| *distance > 0)?..)
    })
}

fn number(bytes: &[u8], offset: usize, size: usize) -> Option<usize> {
    let digits = bytes.get(offset..offset + size)?.iter().rev();
    Some(digits.fold(0, |number, digit| number << 8 | usize::from(*digit)))
}
