//! Copies burn's records, and loads them into the modules and optimisers of a new process.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io;
use std::path::Path;

use burn::module::{Module, list_param_ids};
use burn::tensor::Bytes;
use burn_pack::{Reader, Writer};

/// Any error from reading or writing a checkpoint.
pub type BoxedError = Box<dyn std::error::Error>;

/// Unlike `fs::copy`, this makes a writable file from the read-only file of a checkpoint.
pub fn copy_if_present(from: &Path, to: &Path) -> io::Result<()> {
    if from.exists() {
        fs::create_dir_all(to.parent().unwrap_or(to))?;
        io::copy(&mut File::open(from)?, &mut File::create(to)?)?;
    }
    Ok(())
}

/// In the order of a visit.
pub fn param_ids(module: &impl Module) -> Vec<u64> {
    list_param_ids(module).iter().map(|id| id.val()).collect()
}

/// A record with the `ParamId`s of this process. With the saved ids, a `ParamGroup` that the
/// program has made from ids would match nothing, and its parameters would lose their own learning
/// rate or optimiser.
pub fn with_ids(file: &Path, ids: &HashMap<u64, u64>) -> Result<Bytes, BoxedError> {
    // In an optimiser's record, each name begins with an id.
    let rename = |name: &str| {
        let (first, rest) = name.split_at(name.find('.').unwrap_or(name.len()));
        let id = first.parse().ok().and_then(|old: u64| ids.get(&old));
        id.map_or_else(|| name.to_owned(), |id| format!("{id}{rest}"))
    };
    let reader = Reader::from_file(file)?;
    let scalars = reader.scalars().clone();
    let metadata = reader.metadata().clone();
    let mut tensors = reader.into_tensors()?;
    for tensor in &mut tensors {
        tensor.name = rename(&tensor.name);
        tensor.param_id = tensor.param_id.map(|old| *ids.get(&old).unwrap_or(&old));
    }
    let mut writer = Writer::new(tensors);
    for (name, value) in scalars {
        writer = writer.with_scalar(&rename(&name), value);
    }
    for (name, value) in metadata {
        writer = writer.with_metadata(&rename(&name), &value);
    }
    Ok(writer.into_bytes()?)
}
