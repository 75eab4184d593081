//! Files with new columns, and lists that are written as text.

use super::*;

#[test]
fn later_files_may_have_new_columns() {
    let files = [
        ("a.csv", "x\n1\n"),
        ("b.csv", "town,x\nulm,2\n"),
        ("c.csv", "x,size\n3,1.5\n"),
    ];
    let expected = "x:numeric town:categorical-2 size:numeric-2 3";
    check_many(&files, "*.csv", Ok(expected));
}

#[test]
fn new_columns_may_come_after_many_rows_or_be_refused() {
    let directory = tempfile::tempdir().unwrap();
    let folder = directory.path();
    let files = directory.path().join("d");
    fs::create_dir(&files).unwrap();
    fs::write(files.join("a.csv"), format!("x\n{}", "1\n".repeat(5_000))).unwrap();
    fs::write(files.join("b.csv"), "x,y\n1,ulm\n").unwrap();
    let mut options = ImportOptions::default();
    let (dataset, notices, _) = crate::import(&files, &options, folder, &mut |_| true).unwrap();
    let new = &dataset.columns[1];
    assert_eq!((new.kind, new.nulls), (ColumnKind::Categorical, 5_000));
    assert!(notices.iter().any(|n| n.text.starts_with("new in b.csv")));
    options.refuses_new_columns = true;
    let error = crate::import(&files, &options, folder, &mut |_| true).unwrap_err();
    assert!(error.to_string().ends_with("a.csv, and evolve is false"));
}

#[test]
fn written_lists_of_one_length_are_lists() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("a.csv");
    let options = ImportOptions {
        texts: ["v".to_owned()].into(),
        lists: ["v".to_owned()].into(),
        ..ImportOptions::default()
    };
    for (last, expected) in [
        ("[3, 4e-2]", "image-1"),
        ("{3}", "categorical-1"),
        ("{3,NULL}", "categorical-1"),
        ("{3,NaN}", "categorical-1"),
    ] {
        fs::write(&path, format!("id,v\n1,\"{{1,2}}\"\n2,\n3,\"{last}\"\n")).unwrap();
        let found = describe(&path, &options, directory.path());
        assert_eq!(found, Ok(format!("id:numeric v:{expected} 3")), "{last}");
    }
    let rows = "id,v\n1,\"[1,2]\"\n2,\"[3,4]\"\n";
    check("a.csv", rows, Ok("id:numeric v:categorical 2"));
    let types = [("v", ColumnKind::Image)];
    check_typed("a.csv", rows, &types, Ok("id:numeric v:image 2"));
}
