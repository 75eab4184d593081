//! Tests of parsing paths.
#![allow(clippy::unwrap_used)]

use bonfire_proto::wire::PATH_BYTES_MAX;

use super::*;

#[track_caller]
fn check(path: &str, expected: Request) {
    assert_eq!(parse(path).unwrap(), expected, "{path}");
}

#[test]
fn paths_are_parsed() {
    let a = || "a-k2f".to_owned();
    check("/v1/sweeps", Request::Sweeps);
    check("/v1/sweeps/a-k2f", Request::Sweep(a()));
    check("/v1/sweeps/a-k2f/trials", Request::SweepTrials(a()));
    let next = |count| Request::SweepNext { name: a(), count };
    check("/v1/sweeps/a-k2f/next", next(1));
    check("/v1/sweeps/a-k2f/next?count=12", next(12));
    check("/v1/trials/a-k2f/17", Request::Trial("a-k2f/17".into()));
    let metrics = |keys: &[&str]| Request::TrialMetrics {
        trial: "a-k2f/17".into(),
        keys: keys.iter().map(|key| (*key).to_owned()).collect(),
    };
    check("/v1/trials/a-k2f/17/metrics", metrics(&[]));

    let two = "/v1/trials/a-k2f/17/metrics?key=train%2Eloss&key=a%26b";
    check(two, metrics(&["train.loss", "a&b"]));
    check("/v1/sweeps/a-k2f/metrics", Request::SweepMetrics(a()));
    check(
        "/v1/sweeps/%E6%97%A5%20b%2Fc",
        Request::Sweep("日 b/c".into()),
    );
    check("/v1/sweeps/%zz%4", Request::Sweep("%zz%4".into()));
    check(
        "/v1/trials/a-k2f/17/why",
        Request::TrialWhy("a-k2f/17".into()),
    );

    check(
        "/v1/checkpoints/a-k2f/17@1200",
        Request::Checkpoint {
            text: "a-k2f/17@1200".into(),
            best: false,
        },
    );
    check(
        "/v1/checkpoints/a-k2f/17?best",
        Request::Checkpoint {
            text: "a-k2f/17".into(),
            best: true,
        },
    );

    check(
        "/v1/datasets/digits@ab12",
        Request::Dataset("digits@ab12".into()),
    );
    check("/v1/fleet", Request::Fleet);
}

#[test]
fn invalid_paths_are_rejected() {
    for path in [
        "",
        "/",
        "/v1",
        "/v1/",
        "/v2/sweeps",
        "/v1/sweeps/a/b",
        "/v1/trials/a",
        "/v1/nothing",
    ] {
        assert!(
            matches!(parse(path), Err(DocumentError::NotFound(_))),
            "{path}"
        );
    }
    for count in ["0", "65", "-1", "many", ""] {
        let path = format!("/v1/sweeps/a/next?count={count}");
        assert!(
            matches!(parse(&path), Err(DocumentError::InvalidRequest(_))),
            "{path}"
        );
    }
    let long = format!("/v1/sweeps/{}", "a".repeat(PATH_BYTES_MAX));
    assert!(matches!(
        parse(&long),
        Err(DocumentError::InvalidRequest(_))
    ));
}
