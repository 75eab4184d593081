#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::fs;
use std::io::Cursor;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

use bonfire_spec::id::Digest;

use super::import::Limits;
use super::*;

const SMALL: Limits = Limits {
    pack_bytes: 40_000,
    small_bytes: 10_000,
    unsaved_files: 16,
    part_files: 8,
    run_files: 7,
};

type Files = BTreeMap<String, Vec<u8>>;

/// A source, and a store that takes a limited number of blobs.
struct World {
    folder: tempfile::TempDir,
    blobs: Mutex<BTreeMap<Digest, Vec<u8>>>,
    puts_left: AtomicUsize,
    imports: AtomicUsize,
}

impl Store for World {
    fn has(&self, blob: BlobRef) -> Result<bool, DataError> {
        Ok(self.get(blob).is_ok())
    }

    fn get(&self, blob: BlobRef) -> Result<Vec<u8>, DataError> {
        let found = self.blobs.lock().unwrap().get(&blob.digest).cloned();
        found.ok_or_else(|| DataError::request("no such blob"))
    }

    fn put(&self, bytes: Vec<u8>) -> Result<BlobRef, DataError> {
        if self.puts_left.fetch_sub(1, Ordering::Relaxed) == 0 {
            return Err(DataError::request("the store is full"));
        }
        let digest = Digest::of(&bytes);
        let length = bytes.len() as u64;
        self.blobs.lock().unwrap().insert(digest, bytes);
        Ok(BlobRef {
            digest,
            bytes: length,
        })
    }
}

impl World {
    fn with(files: &Files) -> World {
        let world = World {
            folder: tempfile::tempdir().unwrap(),
            blobs: Mutex::default(),
            puts_left: AtomicUsize::new(usize::MAX),
            imports: AtomicUsize::new(0),
        };
        for (path, bytes) in files {
            world.write(path, bytes);
        }
        world
    }

    fn path(&self, path: &str) -> PathBuf {
        self.folder.path().join("source").join(path)
    }

    fn write(&self, path: &str, bytes: &[u8]) {
        fs::create_dir_all(self.path(path).parent().unwrap()).unwrap();
        fs::write(self.path(path), bytes).unwrap();
    }

    fn journal(&self, number: usize) -> PathBuf {
        self.folder.path().join(format!("journal-{number}"))
    }

    fn import_from(
        &self,
        source: &dyn Source,
        earlier: Option<&ImportedFiles>,
        journals: &[PathBuf],
    ) -> Result<ImportedFiles, DataError> {
        let import = Import {
            source,
            store: self,
            is_in_place: false,
            versions: &earlier
                .map(|earlier| tree(earlier).clone())
                .into_iter()
                .collect::<Vec<_>>(),
            journals,
            journal: &self.journal(self.imports.fetch_add(1, Ordering::Relaxed)),
            scratch: self.folder.path(),
        };
        import.run_with(SMALL, &mut |_| true)
    }

    fn source(&self) -> Folder {
        Folder::new(&self.path("")).unwrap()
    }

    fn import(&self, earlier: Option<&ImportedFiles>) -> ImportedFiles {
        self.import_from(&self.source(), earlier, &[]).unwrap()
    }

    fn index(&self, imported: &ImportedFiles) -> Index {
        let mut index = Index::default();
        for part in &tree(imported).index {
            index.add_part(&self.get(*part).unwrap()).unwrap();
        }
        index
    }

    /// Reads all files in both ways: in checked ranges, and from whole packs.
    #[track_caller]
    fn check(&self, imported: &ImportedFiles, expected: &Files) {
        let index = self.index(imported);
        assert!(
            index
                .files()
                .map(|file| file.path)
                .eq(expected.keys().map(String::as_str))
        );
        let out = tempfile::tempdir().unwrap();
        let unpacker = Unpacker::new(&index, out.path()).unwrap();
        for (number, pack) in index.packs().iter().enumerate().rev() {
            assert!(imported.manifest.files.iter().any(|f| f.blob == pack.blob));
            let mut blob = Cursor::new(self.get(pack.blob).unwrap());
            unpacker.unpack(number, &mut blob).unwrap();
        }
        for (path, bytes) in expected {
            assert!(fs::read(out.path().join(path)).unwrap() == *bytes, "{path}");
            let start = bytes.len() / 3;
            let spans = index.spans(index.find(path).unwrap(), start as u64..u64::MAX);
            let read: Vec<_> = spans.iter().map(|span| self.read(span).unwrap()).collect();
            assert!(read.concat() == bytes[start..], "{path}");
        }
    }

    fn read(&self, span: &Span) -> Option<Vec<u8>> {
        let blob = self.get(span.pack.blob).unwrap();
        let range = |range: std::ops::Range<u64>| &blob[range.start as usize..range.end as usize];
        let checksums =
            PackChecksums::new(&span.pack, range(span.pack.checksums_range()).to_vec())?;
        let bytes = checksums.check(span, range(span.checked_range()));
        bytes.map(<[u8]>::to_vec)
    }
}

fn tree(imported: &ImportedFiles) -> &bonfire_spec::dataset::FileTree {
    imported.manifest.tree.as_ref().unwrap()
}

fn noise(seed: &str, length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    let mut hasher = blake3::Hasher::new();
    hasher
        .update(seed.as_bytes())
        .finalize_xof()
        .fill(&mut bytes);
    bytes
}

fn some_files() -> Files {
    let small = (0..60).map(|n| (format!("a/{}/{n}.jpg", n % 3), 3_000 + n));
    let odd = [
        ("a.txt", 1),
        ("a-b/.hidden", 7),
        ("empty", 0),
        ("large", 100_001),
        ("line\nbreak ü \\*", 10_000),
        ("two packs", 80_000),
    ];
    let all = small.chain(odd.map(|(path, bytes)| (path.to_owned(), bytes)));
    let mut files: Files = all
        .map(|(p, bytes)| (p.clone(), noise(&p, bytes)))
        .collect();
    files.insert("zeros".to_owned(), vec![0; 120_000]);
    files
}

#[test]
fn files_come_back_unchanged() {
    let files = some_files();
    let world = World::with(&files);
    let imported = world.import(None);
    world.check(&imported, &files);
    assert!(tree(&imported).index.len() > 1);
    assert_eq!(imported.read_bytes, tree(&imported).bytes);

    let index = world.index(&imported);
    let span = index.spans(index.find("large").unwrap(), 20_000..20_010)[0];
    let mut blobs = world.blobs.lock().unwrap();
    blobs.get_mut(&span.pack.blob.digest).unwrap()[20_005] ^= 1;
    drop(blobs);
    assert_eq!(world.read(&span), None);
    assert!(world.read(&Span { offset: 0, ..span }).is_some());
}

#[test]
fn only_changed_files_are_read_and_uploaded() {
    let mut files = some_files();
    let world = World::with(&files);
    let first = world.import(None);
    let again = world.import(Some(&first));
    assert_eq!((again.read_files, &again.manifest), (0, &first.manifest));

    world.write("a/0/0.jpg", &files["a/0/0.jpg"]);
    for (path, bytes) in [("a/1/1.jpg", 3_001), ("a/1/new", 5)] {
        files.insert(path.to_owned(), noise("other", bytes));
        world.write(path, &files[path]);
    }
    files.remove("a/2/2.jpg");
    fs::remove_file(world.path("a/2/2.jpg")).unwrap();
    let second = world.import(Some(&first));
    world.check(&second, &files);
    assert_eq!(second.read_files, 3);
    let old = world.index(&first);
    let new = world.index(&second);
    let uploaded = new.packs().iter().filter(|p| !old.packs().contains(p));
    assert_eq!(uploaded.map(|pack| pack.data_bytes).sum::<u64>(), 3_006);
    assert_eq!(world.import(None).manifest.version, second.manifest.version);

    let found = compare(tree(&first), tree(&second), &world).unwrap();
    assert_eq!(found.added.paths, ["a/1/new"]);
    assert_eq!(found.removed.paths, ["a/2/2.jpg"]);
    assert_eq!(found.changed.paths, ["a/1/1.jpg"]);
}

#[test]
fn packs_of_mostly_deleted_files_are_replaced() {
    let mut files = some_files();
    let world = World::with(&files);
    let first = world.import(None);
    for (path, _) in files.extract_if(.., |path, _| !path.ends_with("0.jpg")) {
        fs::remove_file(world.path(&path)).unwrap();
    }
    let second = world.import(Some(&first));
    world.check(&second, &files);
    let stored: u64 = world
        .index(&second)
        .packs()
        .iter()
        .map(|p| p.data_bytes)
        .sum();
    assert!(stored <= 2 * tree(&second).bytes, "{stored}");
}

#[test]
fn an_interrupted_import_goes_on_and_a_lost_pack_is_made_again() {
    let files = some_files();
    let world = World::with(&files);
    world.puts_left.store(3, Ordering::Relaxed);
    let error = world.import_from(&world.source(), None, &[]).unwrap_err();
    assert_eq!(error.to_string(), "the store is full");
    let journal = fs::read(world.journal(0)).unwrap();
    fs::write(world.journal(0), &journal[..journal.len() - 1]).unwrap();
    let resumed = world
        .import_from(&world.source(), None, &[world.journal(0)])
        .unwrap();
    world.check(&resumed, &files);
    assert!(resumed.read_files + 20 < files.len() as u64);

    let lost = world.index(&resumed).packs()[1].blob.digest;
    world.blobs.lock().unwrap().remove(&lost);
    assert_eq!(world.import(Some(&resumed)).manifest, resumed.manifest);
    world.check(&resumed, &files);
}

/// Calls a function before each read.
struct Changing<F>(Folder, F);

impl<F: Fn(&Listed, u64) + Send + Sync> Source for Changing<F> {
    fn name(&self) -> String {
        self.0.name()
    }

    fn root(&self) -> String {
        self.name()
    }

    fn threads(&self) -> usize {
        1
    }

    fn list(
        &self,
        add: &mut dyn FnMut(Listed) -> Result<(), DataError>,
    ) -> Result<Vec<String>, DataError> {
        self.0.list(add)
    }

    fn find(&self, path: &str) -> Result<Option<Listed>, DataError> {
        self.0.find(path)
    }

    fn read(&self, file: &Listed, offset: u64, buffer: &mut [u8]) -> Result<bool, DataError> {
        self.1(file, offset);
        self.0.read(file, offset, buffer)
    }
}

#[test]
fn a_file_that_changes_during_the_import_is_not_mixed() {
    let mut files = some_files();
    let world = World::with(&files);
    files.insert("large".to_owned(), noise("new", 100_001));
    files.insert("a.txt".to_owned(), noise("grown", 50_000));
    files.remove("a-b/.hidden");
    let change = |file: &Listed, offset: u64| {
        let path = file.path.as_str();
        match files.get(path) {
            None => drop(fs::remove_file(world.path(path))),
            Some(new) if path != "large" || offset == 80_000 => {
                if fs::read(world.path(path)).unwrap() != *new {
                    world.write(path, new);
                }
            }
            Some(_) => {}
        }
    };
    let imported = world
        .import_from(&Changing(world.source(), change), None, &[])
        .unwrap();
    world.check(&imported, &files);
    assert!(imported.warnings[0].contains("1 file, such as \"a-b/.hidden\""));

    let grow = |file: &Listed, _: u64| {
        if file.path == "empty" {
            world.write("empty", &vec![1; file.bytes as usize + 1]);
        }
    };
    let error = world
        .import_from(&Changing(world.source(), grow), None, &[])
        .unwrap_err()
        .to_string();
    assert!(error.contains("empty: it keeps changing"), "{error}");
}

#[test]
fn rows_of_tar_files_are_found() {
    let mut builder = tar::Builder::new(Vec::new());
    let long = format!("{}.cls", "n".repeat(120));
    for (name, bytes) in [
        ("d.1/a.jpg", 50_000),
        ("d.1/a.b.json", 1),
        ("d.1/b", 0),
        (long.as_str(), 1),
    ] {
        let mut header = tar::Header::new_gnu();
        header.set_size(bytes as u64);
        let data = noise(name, bytes);
        builder.append_data(&mut header, name, &data[..]).unwrap();
    }
    let archive = builder.into_inner().unwrap();
    let cut = archive[..30_000].to_vec();
    let files = Files::from([("a.tar".to_owned(), archive), ("cut.tar".to_owned(), cut)]);
    let world = World::with(&files);
    let imported = world.import(None);
    world.check(&imported, &files);
    let index = world.index(&imported);
    let blocks = [0, 101, 102, 106];
    assert_eq!(index.file(0).row_offsets(), blocks.map(|n: u64| n * 512));
    assert!(index.file(1).row_offsets().is_empty());
    assert!(imported.warnings[0].contains("\"cut.tar\""));
}

#[test]
fn a_tar_file_may_have_no_members_but_no_links() {
    for kind in [tar::EntryType::Link, tar::EntryType::Symlink] {
        let mut builder = tar::Builder::new(Vec::new());
        let mut header = tar::Header::new_gnu();
        header.set_size(0);
        builder.append_data(&mut header, "1.x", &b""[..]).unwrap();
        header.set_entry_type(kind);
        builder.append_link(&mut header, "2.x", "1.x").unwrap();
        let archive = builder.into_inner().unwrap();
        assert_eq!(rows::samples(&archive[..512], 512), Some(vec![0, 1]));
        assert_eq!(rows::samples(&archive[..], archive.len() as u64), None);
    }
    let of_zeros = |length: usize| rows::samples(&vec![0; length][..], length as u64).unwrap();
    assert_eq!(of_zeros(10_240), [0]);
    assert!(of_zeros(0).is_empty() && of_zeros(20_480).is_empty());
}

#[test]
fn an_index_cannot_name_files_outside_its_folder() {
    for path in ["../a", "/a", "a//b", "a/.", ""] {
        let file = part::Stored {
            path: path.to_owned(),
            ..part::Stored::default()
        };
        let entry = part::Entry {
            file,
            packs: Vec::new(),
            digest: Digest::of(b""),
            stamp: 0,
        };
        let [bytes, _] = part::encode(vec![entry]).unwrap();
        assert!(Index::default().add_part(&bytes).is_err(), "{path}");
    }
    assert!(Folder::new(Path::new("no such folder")).is_err());
}
