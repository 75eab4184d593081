//! Tests that images which are prepared in parts give the same files as in one go.
#![allow(clippy::unwrap_used)]

use std::path::PathBuf;
use std::{fs, io};

use bonfire_spec::dataset::BlobRef;
use image::{Rgb, RgbImage};

use super::*;
use crate::import::import;
use crate::options::ImportOptions;

/// The blobs in a folder. Ranges arrive damaged if that is set.
struct Folder(PathBuf, bool);

impl BlobReader for Folder {
    fn read(&self, blob: BlobRef) -> io::Result<Vec<u8>> {
        fs::read(self.0.join(blob.digest.hex()))
    }

    fn read_range(&self, blob: BlobRef, range: Range<u64>) -> io::Result<Vec<u8>> {
        let mut bytes = self.read(blob)?[range.start as usize..range.end as usize].to_vec();
        bytes[0] ^= u8::from(self.1);
        Ok(bytes)
    }
}

/// A dataset of two classes, with a file of 60 images for each of `shades`.
fn images(folder: &std::path::Path, shades: &[u8]) -> DatasetManifest {
    let one_file = |shade: &u8| {
        let source = folder.join(format!("images-{shade}"));
        for number in 0..60_u8 {
            let class = source.join(["cat", "dog"][usize::from(number % 2)]);
            fs::create_dir_all(&class).unwrap();
            let image = RgbImage::from_pixel(8 + u32::from(number), 8, Rgb([*shade, number, 0]));
            image.save(class.join(format!("{number}.png"))).unwrap();
        }
        import(&source, &ImportOptions::default(), folder, &mut |_| true)
            .unwrap()
            .0
    };
    let all: Vec<DatasetManifest> = shades.iter().map(one_file).collect();
    DatasetManifest {
        rows: all.iter().map(|one| one.rows).sum(),
        files: all.iter().flat_map(|one| one.files.clone()).collect(),
        ..all[0].clone()
    }
}

#[test]
fn images_in_parts_equal_those_of_one_machine() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    let dataset = images(folder, &[1, 2, 3]);
    let other = images(folder, &[4]);
    let blob = |digest: &Digest| folder.join(digest.hex());

    let third = images(folder, &[5, 6]);
    let none = Separate::default();
    let both = Separate {
        valid: Some(&other),
        test: Some(&third),
    };

    // With 80 pixels a side, decoded files have checksums.
    for (split, size, separate, is_damaged) in [
        ("{ train: 0.6, valid: 0.2, test: 0.1 }", 80, none, false),
        ("{ folds: 3 }", 80, none, true),
        (
            "{ train: 0.8, valid: 0.2 }",
            16,
            Separate { test: None, ..both },
            false,
        ),
        ("{ train: 0.8, valid: 0.2 }", 16, both, false),
    ] {
        let text = format!(
            "kind: sweep\nversion: 1\nname: a\ntask: classification\nmodel: {{ kind: cnn }}\n\
             data: {{ dataset: d, label: label, image: {{ column: image, size: {size} }}, split: {split} }}"
        );
        let spec = bonfire_spec::spec::check(text.as_bytes(), &[]).unwrap();
        let preparation = Preparation {
            valid: separate.valid.map(|valid| valid.version),
            test: separate.test.map(|test| test.version),
            ..Preparation::of(&spec, dataset.version).unwrap()
        };
        let division = Division::of(&dataset, separate, &preparation).unwrap();
        let mut results = Vec::new();
        let blobs = Folder(folder.to_owned(), is_damaged);
        for _ in division.steps() {
            let run = |number| {
                let results = &results;
                let part = PendingPart { results, number };
                let inputs = division.inputs(part).unwrap();
                let only_inputs = |digest: &Digest| {
                    assert!(inputs.iter().any(|file| file.blob.digest == *digest));
                    blob(digest)
                };
                division
                    .run(part, &only_inputs, &blobs, folder, &mut |_| true)
                    .unwrap()
            };
            let step: Vec<String> = (0..division.parts(&results).unwrap()).map(run).collect();
            results.push(step);
        }
        let alone = crate::prepare(&dataset, separate, &preparation, &blob, folder, &mut |_| {
            true
        });
        assert_eq!(division.join(&results).unwrap(), alone.unwrap(), "{split}");
    }
}
