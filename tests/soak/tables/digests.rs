//! Imports and prepares a table, and prints all results with their digests. Builds with each
//! release of the crate `bonfire-data`.

use std::error::Error;
use std::path::Path;
use std::time::Instant;

use bonfire_data::{ImportOptions, import, prepare};
use bonfire_spec::dataset::Preparation;
use bonfire_spec::id::Digest;

/// Arguments: the table, a folder for the results, and specs.
fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    let table = Path::new(&arguments[0]);
    let out = Path::new(&arguments[1]);
    let began = Instant::now();
    let (dataset, ..) = import(table, &ImportOptions::default(), out, &mut |_| true)?;
    eprintln!("import: {:.2?}", began.elapsed());
    println!("{}", serde_json::to_string(&dataset)?);
    for text in &arguments[2..] {
        let spec = bonfire_spec::spec::check(text.as_bytes(), &[]);
        let spec = spec.map_err(|problems| format!("{problems:?}"))?;
        let mut spec = bonfire_spec::validate::complete(&spec, &dataset.columns, dataset.rows);
        // The inputs that a stored sweep of any release may ask for again.
        spec.train.rows_version = None;
        spec.data
            .iter_mut()
            .for_each(|data| data.dates_version = None);
        let preparation = Preparation::of(&spec, dataset.version).ok_or("the spec has no data")?;
        let blob = |digest: &Digest| out.join(digest.hex());
        let began = Instant::now();
        match prepare(&dataset, Default::default(), &preparation, &blob, out, &mut |_| true) {
            Ok(prepared) => println!("{}", serde_json::to_string(&prepared)?),
            Err(error) => println!("error: {error}"),
        }
        eprintln!("preparing: {:.2?}", began.elapsed());
    }
    Ok(())
}
