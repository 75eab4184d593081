#![allow(clippy::unwrap_used)]

use bonfire_client::ErrorKind;
use serde_json::{Value, json};

use super::*;

const DATASET: &str = "kind: dataset\nname: a\n";
const VIEW: &str = "kind: feature_view\nname: a\nentity: id\ntime: at\n";

fn read(text: &str) -> Result<File, Error> {
    let folder = tempfile::tempdir().unwrap();
    let spec = folder.path().join("a.yaml");
    std::fs::write(&spec, text).unwrap();
    let overrides = Vec::new();
    File::read(&SpecArgs { spec, overrides })
}

/// `expected`: the beginning of each problem.
#[track_caller]
fn check(text: &str, expected: &[&str]) {
    let failure = read(text).err().unwrap();
    assert_eq!(failure.kind, ErrorKind::Invalid);
    let lines = failure.details.lines();
    let found: Vec<&str> = lines
        .filter_map(|line| Some(line.split_once("a.yaml:")?.1))
        .collect();
    assert_eq!(found.len(), expected.len(), "{found:#?}");
    for (found, expected) in found.iter().zip(expected) {
        assert!(found.starts_with(expected), "{found}");
    }
}

fn resolved(text: &str) -> Value {
    match read(text).unwrap() {
        File::Dataset(file) => json!(file.resolved()),
        File::FeatureView(view) => json!(view),
        File::Pipeline(_) => panic!("the text has several specs"),
        File::Sweep(file) => file.spec.resolved(),
        File::Deployment(spec) => json!(spec.resolved()),
    }
}

#[test]
fn the_kind_must_be_known() {
    let kinds = "one of dataset, feature_view, sweep, deployment";
    check(
        "kind: datset\n",
        &[&format!(
            "1:7: kind: expected {kinds}, found \"datset\"; did you mean dataset?"
        )],
    );
    check(
        "name: a\nsource: { url: a.csv }\n",
        &[&format!("1:1: kind: is required: {kinds}")],
    );
    check(
        "name: a\nmodel: { kind: noop }\n",
        &["1:1: kind: is required: sweep", "1:1: version: is required"],
    );
}

#[test]
fn all_problems_of_a_dataset_are_reported() {
    check(
        "kind: dataset
name: last
source:
  url: mysql://db/shop
  tabel: orders
  cursor: at
  pages: link
types: { zip: categorial }
quarantine_max: 5
checks:
  - { sql: a > 0, otherwise: quarantin }
  - { otherwise: warn }
",
        &[
            "2:7: name: last always means the newest dataset",
            "3:1: source.table: mysql://db/shop needs a table or a query",
            "5:3: source.tabel: unknown key; did you mean source.table?",
            "6:11: source.cursor: cursor needs a key",
            "7:10: source.pages: mysql://db/shop: pages is only for HTTP APIs; leave pages out",
            "8:15: types.zip: expected one of numeric, categorical, text, image, found \"categorial\"; did you mean categorical?",
            "9:17: quarantine_max: expected a number at least 0 and at most 1, found 5",
            "11:30: checks[0].otherwise: expected one of refuse, warn, quarantine",
            "12:5: checks[1].sql: is required",
        ],
    );
}

#[test]
fn each_mistake_in_a_source_is_one_problem() {
    for (rest, expected) in [
        ("", "1:1: source: there is neither a url nor a command"),
        (
            "source: a.csv",
            "3:9: source: expected a map of url, command,",
        ),
        (
            "source: { url: [a], table: t }",
            "3:16: source.url: expected text, found a list",
        ),
        (
            "source: { command: ls }",
            "3:20: source.command: expected a list",
        ),
        (
            "source: { url: 'ftp://a/b' }",
            "3:16: source.url: ftp://a/b: ftp is unknown",
        ),
        (
            "source: { url: 'http://a/b' }\nincremental: true",
            "4:14: incremental: http://a/b: this source does not say",
        ),
        (
            "source: { url: 'http://a', pages: lnk }",
            "3:35: source.pages: expected one of link, one, or a map with one of url, page, offset, cursor, found \"lnk\"; did you mean link?",
        ),
        (
            "source: { url: 'http://a', pages: { page: p, url: u } }",
            "3:35: source.pages: expected a map with one of url, page, offset, cursor, found 2 keys",
        ),
        (
            "source: { url: 'http://a', pages: { cursor: { from: a } } }",
            "3:45: source.pages.cursor.parameter: is required",
        ),
        (
            "source: { url: 'http://a', table: t, query: q }",
            "3:35: source.table: http://a is not a database",
        ),
        (
            "source: { url: 'http://a', cursor: at }",
            "3:36: source.cursor: http://a: cursor is not supported here",
        ),
        (
            "source: { url: 'http://a', headers: { A: $FOO, B: $BONFIRE_SOURCE_B } }",
            "3:28: source.headers: the header A: only variables whose names begin with",
        ),
        (
            "source: { url: a.csv }\nsource.url: b.csv",
            "4:1: source.url: is already set in line 3",
        ),
    ] {
        check(&format!("{DATASET}{rest}\n"), &[expected]);
    }
}

#[test]
fn all_problems_of_a_feature_view_are_reported() {
    check(
        "kind: feature_view\nversion: 2\nname: a b\ntime: at\nttl: 3 days\nincremental: true\n",
        &[
            "1:1: entity: is required",
            "1:1: sql: there is neither sql nor a dataset",
            "2:10: version: expected 1, found 2",
            "3:7: name: \"a b\" must consist of",
            "5:6: ttl: \"3 days\" is not a duration",
            "6:14: incremental: a feature view cannot be incremental",
        ],
    );

    for (rest, expected) in [
        (
            "sql: select 1\ndataset: b",
            "6:10: dataset: there is both sql and a dataset",
        ),
        (
            "dataset: a",
            "2:7: name: a view cannot have the name of its dataset",
        ),
        (
            "dataset: b\nsql: [a]",
            "6:6: sql: expected text, found a list",
        ),
        ("sql: selec x frm", "5:6: sql: near \"selec\": syntax error"),
        (
            "sql: select x from b wher x",
            "5:6: sql: near \"x\": syntax error",
        ),
        ("sql: delete from b", "5:6: sql: is not a query"),
        ("sql: create table b (x)", "5:6: sql: is not a query"),
        ("dataset: [b]", "5:10: dataset: expected text, found a list"),
    ] {
        check(&format!("{VIEW}{rest}\n"), &[expected]);
    }
}

#[test]
fn checks_are_checked_without_rows() {
    check(
        "kind: dataset
name: a
source: { url: a.csv }
checks:
  - amount >>> (
  - { sql: sum(amount) > 0, otherwise: quarantine }
  - lenght(name) > 0
",
        &[
            "5:5: checks[0]: near \">\": syntax error",
            "6:5: checks[1]: is about all rows together",
            "7:5: checks[2]: no such function: lenght",
        ],
    );
}

#[test]
fn sql_that_fits_some_data_is_valid() {
    for sql in [
        "[unit price] > 0 and Größe < sqrt(größe) -- why",
        "amount < (select avg(amount) + 3 * stddev(amount) from rows)",
        "id in (select * from rows)",
    ] {
        let check = json!({ "sql": sql, "otherwise": "quarantine" });
        resolved(&format!(
            "{DATASET}source: {{ url: a.csv }}\nchecks: [{check}]"
        ));
    }
    for sql in [
        "with b as (select * from orders) select * from b;",
        "select 1 as id, ln(2) as at; -- why",
    ] {
        resolved(&format!("{VIEW}sql: {sql}"));
    }
}

#[test]
fn names_are_not_taken_for_flags_of_a_server() {
    use bonfire_domain::spec::StoredDeploymentSpec;
    use clap::Parser;

    use crate::args::{Cli, Command};

    for (name, model) in [("d", "m@1"), ("-y", "m@1"), ("--", "m"), ("d", "--help")] {
        let stored = StoredDeploymentSpec::from(json!({ "model": model }));
        let program = stored.servers(name).unwrap().program.unwrap();
        let Command::Serve(serve) = Cli::try_parse_from(program.command).unwrap().command else {
            panic!("{name} does not serve {model}");
        };
        assert_eq!(serve.deployment.as_deref(), Some(name));
        assert_eq!(serve.model, model);
    }
}

#[test]
fn the_sweep_of_a_deployment_must_exist() {
    check(
        "kind: deployment\nname: a\nmodel: m\nreplicas: -1\nmonitor: { drift: 0.2, on_drift: { run: b.yaml } }\n",
        &[
            "4:11: replicas: expected",
            "5:41: monitor.on_drift.run: cannot read",
        ],
    );
}

#[test]
fn secrets_in_addresses_are_not_shown() {
    for url in [
        "mysql://ann:TOP-secret-and-longer-than-most-passwords@db/shop",
        "nats://TOP@host/orders",
        "https://host/orders?key=TOP",
    ] {
        let in_map = format!("{DATASET}source: {{ url: '{url}', cursor: [a] }}\n");
        let shown = read(&in_map).err().unwrap().to_string();
        assert!(!shown.contains("TOP"), "{shown}");
        let shown = read(&format!("{DATASET}source: '{url}'\n"))
            .err()
            .unwrap()
            .to_string();
        assert!(!shown.contains("TOP"), "{shown}");
    }
    let text = format!("{DATASET}source: {{ url: 'mysql://ann:T/O#P@db/shop', table: t }}\n");
    assert_eq!(resolved(&text)["source"]["url"], "mysql://ann@db/shop");
}

/// Released versions read these files with `serde_saphyr`.
#[test]
fn unusual_notations_keep_their_meaning() {
    // The library of that time also read booleans and numbers in quotes.
    let unquoted = |text: &str| {
        let values = ["no", "0.5", "1"].iter();
        values.fold(text.to_owned(), |text, it| {
            text.replace(&format!("'{it}'"), it)
        })
    };
    for rest in [
        "source: { command: [sleep, 1.50, yes, ''], url: '' }\nkey: [007, n]\nevolve: off\nversion: 7",
        "source: { url: 'sqlite:a.db', table: 2024, query: , cursor: ~ }\nincremental: 'no'\nquarantine_max: '0.5'",
        "source: { url: 'http://a', pages: !page p, headers: { 1: 0x10, b: !!binary aGk= } }",
        "source: { url: 'http://a', pages: !cursor { parameter: 1, from: on }, rows: !!str null }",
        "source: { url: 'http://a', pages: { link: } }\nchecks: [{ sql: a, otherwise: { warn: } }]",
        "source: { url: a.csv }\ntypes: &t { a: text, b: text }\nschema: { <<: [*t, { b: image, c: image }], a: numeric }",
    ] {
        let text = format!("%YAML 1.2\n---\n{DATASET}{rest}\n");
        let released: DatasetFile = serde_saphyr::from_str(&unquoted(&text)).unwrap();
        assert_eq!(resolved(&text), json!(released.resolved()), "{rest}");
    }
    let text = "kind: feature_view\nname: _1\nentity: 1\ntime: y\nsql: ''\ndataset: 2\nttl:\nincremental: no\nversion: '1'";
    let released: View = serde_saphyr::from_str(&unquoted(text)).unwrap();
    assert_eq!(resolved(text), json!(released));
}

#[test]
fn keys_may_have_dots() {
    let head = "kind: deployment\nname: a\nmodel: m\n";
    for (head, dotted, nested) in [
        (DATASET, "source.url: a.csv", "source: { url: a.csv }"),
        (head, "resources.slots: 2", "resources: { slots: 2 }"),
    ] {
        let expected = resolved(&format!("{head}{nested}"));
        assert_eq!(resolved(&format!("{head}{dotted}")), expected);
    }
}

#[test]
fn resolved_files_are_read_again() {
    for text in [
        format!(
            "{DATASET}source: {{ url: 'http://a', pages: {{ cursor: {{ parameter: a, from: b }} }} }}\nchecks: [a > 0]"
        ),
        format!("{VIEW}sql: |\n  select *\n  from b\nttl: 2w"),
        "kind: deployment\nname: a\nmodel: m\nresources: { slots: 2 }\nenv: { A: 1 }".to_owned(),
    ] {
        let first = resolved(&text);
        assert_eq!(resolved(&serde_saphyr::to_string(&first).unwrap()), first);
    }
}
