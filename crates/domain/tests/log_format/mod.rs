//! An encoded example of each command that was ever written to a log, which must stay readable.
//!
//! `tests/golden/log` has the entries of versions up to 0.6, and `tests/golden/log-10.txt` those of
//! the current format. `UPDATE_GOLDEN=1` adds lines for new examples, and never changes a line.
// Golden files are read and written here, which the crate itself may not do.
#![allow(clippy::unwrap_used, clippy::disallowed_methods)]

mod first;
mod newer;

use std::collections::BTreeMap;

use bonfire_domain::stored::{
    DecodeError, convert_entry, decode_entry as decode, encode_entry as encode,
};

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn unhex(text: &str) -> Vec<u8> {
    let digits: Vec<char> = text.chars().filter(|c| !c.is_whitespace()).collect();
    digits
        .chunks(2)
        .map(|pair| u8::from_str_radix(&pair.iter().collect::<String>(), 16).unwrap())
        .collect()
}

#[test]
fn old_entries_are_converted_to_commands_that_do_the_same() {
    let examples: BTreeMap<_, _> = first::examples()
        .into_iter()
        .chain(newer::examples())
        .collect();
    for file in std::fs::read_dir("tests/golden/log").unwrap() {
        let path = file.unwrap().path();
        let name = path.file_stem().unwrap().to_str().unwrap();
        let expected = vec![examples[name].clone()];
        let old = unhex(&std::fs::read_to_string(&path).unwrap());
        assert_eq!(decode(&old).unwrap(), expected, "{name}");

        let converted = convert_entry(&old).unwrap().unwrap();
        assert_eq!(decode(&converted).unwrap(), expected, "{name}");
        assert_eq!(convert_entry(&converted), Ok(None));
    }
}

#[test]
fn every_command_of_the_current_format_stays_readable() {
    let path = "tests/golden/log-10.txt";
    let mut golden = std::fs::read_to_string(path).unwrap();
    for (name, command) in first::examples().into_iter().chain(newer::examples()) {
        let commands = vec![command];
        let entry = encode(&commands);
        assert_eq!(decode(&entry).unwrap(), commands, "{name}");

        let prefix = format!("{name} ");
        let is_new = !golden.lines().any(|line| line.starts_with(&prefix));
        if is_new && std::env::var_os("UPDATE_GOLDEN").is_some() {
            golden += &format!("{prefix}{}\n", hex(&entry));
            std::fs::write(path, &golden).unwrap();
        }
        let line = golden.lines().find_map(|line| line.strip_prefix(&prefix));
        assert_eq!(decode(&unhex(line.unwrap())).unwrap(), commands, "{name}");
    }
}

#[test]
fn damaged_entries_are_errors_and_never_panic() {
    assert_eq!(decode(&[1]), Err(DecodeError::Short { found: 1 }));
    assert_eq!(decode(&[9, 0, 0]), Err(DecodeError::Format { found: 9 }));
    for (_, command) in first::examples() {
        let entry = encode(&[command]);
        for length in 2..entry.len() {
            let _ = decode(&entry[..length]);
        }
        for i in 2..entry.len() {
            let mut flipped = entry.clone();
            flipped[i] ^= 0x55;
            let _ = decode(&flipped);
        }
    }
}
