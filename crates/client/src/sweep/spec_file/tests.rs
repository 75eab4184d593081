#![allow(clippy::unwrap_used)]
use super::*;

fn read(path: &Path) -> SpecFile {
    SpecFile::of_text(path, std::fs::read(path).unwrap(), &[]).unwrap()
}

#[track_caller]
fn check_source(written: &str, expected: Result<SpecRows, &str>) {
    match (find_source(Path::new("configs"), written), expected) {
        (Ok(found), Ok(expected)) => assert_eq!(found, expected, "{written}"),
        (Err(found), Err(part)) => assert!(found.contains(part), "{found}"),
        (found, expected) => panic!("{found:?}, expected {expected:?}"),
    }
}

#[test]
fn paths_and_names_of_datasets_are_distinguished() {
    let files = |path: &str| Ok(SpecRows::Files(PathBuf::from(path)));
    let registered = |name: &str, version: Option<&str>| {
        Ok(SpecRows::Registered {
            name: name.into(),
            version: version.map(Into::into),
        })
    };
    check_source("./data/d.csv", files("configs/data/d.csv"));
    check_source("d.parquet", files("configs/d.parquet"));
    check_source("*.csv", files("configs/*.csv"));
    check_source("/data/d", files("/data/d"));
    check_source("digits", registered("digits", None));
    check_source(
        "digits@0123456789ab",
        registered("digits", Some("0123456789ab")),
    );
    check_source("https://a.b/c.csv", Err("add it with bonfire dataset add"));
}

#[test]
fn validation_rows_need_no_column_that_is_not_used() {
    let dir = tempfile::tempdir().unwrap();
    let row = |i: u32| format!("{i},n{i},{}\n", i % 2);
    let rows: String = (0..20).map(row).collect();
    let text = "kind: sweep\nversion: 1\nname: a\ntask: classification\nmodel: { kind: linear }\ndata: { dataset: d.csv, valid: v.csv, label: y }\n";
    for (name, content) in [
        ("d.csv", format!("x,name,y\n{rows}")),
        ("v.csv", "x,y\n3,0\n5,1\n".to_owned()),
        ("a.yaml", text.to_owned()),
    ] {
        std::fs::write(dir.path().join(name), content).unwrap();
    }
    read(&dir.path().join("a.yaml")).check_data().unwrap();
}

#[test]
fn validation_rows_are_checked_before_a_join() {
    let dir = tempfile::tempdir().unwrap();
    let row = |i: u32| format!("{i},2024-01-{},n{i},{}\n", i + 10, i % 2);
    let rows: String = (0..20).map(row).collect();
    let text = "kind: sweep\nversion: 1\nname: a\ntask: classification\nmodel: { kind: linear }\ndata: { dataset: d.csv, valid: v.csv, label: y, join: [f], entity: id, time: at }\n";
    std::fs::write(dir.path().join("d.csv"), format!("id,at,name,y\n{rows}")).unwrap();
    std::fs::write(dir.path().join("a.yaml"), text).unwrap();
    let check = |valid: &str| {
        std::fs::write(dir.path().join("v.csv"), valid).unwrap();
        let checked = read(&dir.path().join("a.yaml")).check_data();
        checked.err().map_or_else(String::new, |e| e.to_string())
    };
    // The column `name` is not used, since it is different in each row.
    assert_eq!(check("id,at,y\n3,2024-02-01,0\n5,2024-02-02,1\n"), "");
    for (valid, missing) in [
        ("id,y\n3,0\n5,1\n", "at"),
        ("id,at\n3,2024-02-01\n5,2024-02-02\n", "y"),
    ] {
        let expected = format!("a.yaml:6:32: data.valid: has no column {missing:?}");
        let found = check(valid);
        assert!(found.contains(&expected), "{found}");
    }
}

#[test]
fn problems_with_the_data_have_a_position_in_the_spec() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("a.yaml");
    let text = "kind: sweep\nversion: 1\nname: a\ntask: classification\nmodel: { kind: linear }\ndata:\n  dataset: none.csv\n  label: y\n";
    std::fs::write(&path, text).unwrap();
    let found = read(&path).check_data().unwrap_err().to_string();
    assert!(
        found.contains("a.yaml:7:12: data.dataset: cannot read"),
        "{found}"
    );
    std::fs::write(dir.path().join("none.csv"), "x,z\n1,a\n2,b\n").unwrap();
    let found = read(&path).check_data().unwrap_err().to_string();
    assert!(found.contains("a.yaml:8:10: data.label"), "{found}");
}
