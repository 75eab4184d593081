//! Writes and reads runs and registered models.
#![allow(clippy::unwrap_used)]

use bonfire_records::*;
use rusqlite::Connection;

struct Log {
    _dir: tempfile::TempDir,
    db: Connection,
}

impl Log {
    fn new() -> Log {
        let dir = tempfile::tempdir().unwrap();
        let db = open(&dir.path().join("runs.db")).unwrap();
        Log { _dir: dir, db }
    }

    fn write(&self, write: Write) -> Result<WriteResult, String> {
        write.apply(&self.db).map_err(|error| error.to_string())
    }

    fn run(&self, id: &str, started: i64) {
        let run = NewRun {
            id: id.to_owned(),
            started,
            ..NewRun::default()
        };
        self.write(Write::CreateRun(run)).unwrap();
    }

    fn log(
        &self,
        run: &str,
        metrics: &[(&str, i64, f64)],
        parameters: &[(&str, &str)],
    ) -> Result<WriteResult, String> {
        let metric = |(key, step, value): &(&str, i64, f64)| Metric {
            key: (*key).to_owned(),
            value: *value,
            time: 100 + step,
            step: *step,
            ..Metric::default()
        };
        self.write(Write::Log {
            run: run.to_owned(),
            metrics: metrics.iter().map(metric).collect(),
            parameters: pairs(parameters),
            tags: vec![],
        })
    }

    #[track_caller]
    fn check(&self, filter: &str, order: &[&str], expected: &str) {
        let search = Search {
            filter: filter.to_owned(),
            order: order.iter().map(|text| (*text).to_owned()).collect(),
            ..Search::default()
        };
        let found: Vec<String> = runs(&self.db, &[0], &search)
            .unwrap()
            .entries
            .into_iter()
            .map(|run| run.info.run_id)
            .collect();
        assert_eq!(found.join(" "), expected, "{filter} {order:?}");
    }
}

fn pairs(texts: &[(&str, &str)]) -> Vec<Pair> {
    let pair = |(key, value): &(&str, &str)| Pair {
        key: (*key).to_owned(),
        value: (*value).to_owned(),
    };
    texts.iter().map(pair).collect()
}

#[test]
fn searches_find_and_sort_runs() {
    let log = Log::new();
    for (started, id) in [(1, "a"), (2, "b"), (3, "c"), (4, "d")] {
        log.run(id, started);
    }
    log.log("a", &[("loss", 1, 0.5)], &[("net", "cnn")])
        .unwrap();
    log.log(
        "b",
        &[("loss", 1, 0.1), ("loss", 0, 9.0)],
        &[("net", "CNN")],
    )
    .unwrap();
    log.log("c", &[("loss", 1, f64::NAN)], &[]).unwrap();
    log.check("", &[], "d c b a");
    log.check("metrics.loss < 0.3", &[], "b");
    log.check("metrics.loss != 0.5", &[], "c b");
    log.check("params.net LIKE 'c%'", &[], "a");
    log.check("params.net ILIKE 'c%'", &[], "b a");
    log.check("params.net IS NULL", &[], "d c");
    log.check("run_id IN ('a', 'd') AND start_time > 1", &[], "d");
    log.check("Run_ID IN ('a', 'd')", &[], "d a");
    // Runs without the metric come last in both directions, after NaN.
    log.check("", &["metrics.loss"], "b a c d");
    log.check("", &["metrics.loss DESC"], "a b c d");
    log.check("", &["attributes.run_name ASC"], "a b c d");
}

#[test]
fn experiments_are_sorted_and_found_by_number() {
    let log = Log::new();
    for id in 1..=10 {
        let write = Write::CreateExperiment {
            name: format!("e{id}"),
            location: None,
            tags: vec![],
            time: 0,
        };
        assert_eq!(log.write(write), Ok(WriteResult::Number(id)));
    }
    let find = |filter: &str| {
        let search = Search {
            filter: filter.to_owned(),
            order: vec!["experiment_id DESC".to_owned()],
            ..Search::default()
        };
        let found = experiments(&log.db, &search).unwrap().entries.into_iter();
        let ids: Vec<String> = found.map(|experiment| experiment.experiment_id).collect();
        ids.join(" ")
    };
    assert_eq!(find(""), "10 9 8 7 6 5 4 3 2 1 0");
    assert_eq!(find("experiment_id = '10'"), "10");
    assert_eq!(find("experiment_id IN ('2', '10', '3')"), "10 3 2");
}

#[test]
fn trials_of_deleted_sweeps_are_hidden() {
    let log = Log::new();
    let trial = |sweep: &str| TrialRun {
        id: sweep.to_owned(),
        experiment: "Default".to_owned(),
        sweep: sweep.to_owned(),
        ..TrialRun::default()
    };
    for (trials, sweeps, expected) in [
        (vec![trial("a"), trial("b")], vec!["a", "b"], "a b"),
        (vec![], vec!["b"], "b"),
    ] {
        let sweeps = sweeps.into_iter().map(str::to_owned).collect();
        log.write(Write::Trials { trials, sweeps }).unwrap();
        log.check("", &[], expected);
    }
}

#[test]
fn a_page_continues_after_the_previous_one() {
    let log = Log::new();
    for started in 0..5 {
        log.run(&format!("r{started}"), started);
    }
    let mut search = Search {
        limit: Some(2),
        ..Search::default()
    };
    let mut found = Vec::new();
    loop {
        let page = runs(&log.db, &[0], &search).unwrap();
        found.extend(page.entries.into_iter().map(|run| run.info.run_id));
        let Some(next) = page.next else { break };
        search.page = next;
    }
    assert_eq!(found, ["r4", "r3", "r2", "r1", "r0"]);
}

#[test]
fn a_metric_keeps_its_history_and_its_latest_value() {
    let log = Log::new();
    log.run("a", 1);
    for _ in 0..2 {
        log.log("a", &[("loss", 2, 0.2), ("loss", 1, 0.4)], &[])
            .unwrap();
    }
    log.log("a", &[("loss", 0, f64::INFINITY)], &[]).unwrap();
    let page = history(&log.db, "a", "loss", None, "").unwrap();
    let found: Vec<(i64, f64)> = page.entries.iter().map(|m| (m.step, m.value)).collect();
    assert_eq!(found, [(0, f64::INFINITY), (1, 0.4), (2, 0.2)]);
    assert_eq!(run(&log.db, "a").unwrap().data.metrics[0].value, 0.2);
}

#[test]
fn a_refused_batch_changes_nothing() {
    let log = Log::new();
    log.run("a", 1);
    log.log("a", &[], &[("lr", "0.1")]).unwrap();
    log.log("a", &[], &[("lr", "0.1")]).unwrap();
    let refused = log.log("a", &[("loss", 1, 1.0)], &[("new", "1"), ("lr", "0.2")]);
    assert!(refused.unwrap_err().contains("lr is \"0.1\""));
    let data = run(&log.db, "a").unwrap().data;
    assert_eq!(data.params, pairs(&[("lr", "0.1")]));
    assert_eq!(data.metrics, []);
    for key in ["", "a//b", "../a", "/a", "a\nb", &"a".repeat(251)] {
        assert!(log.log("a", &[(key, 1, 1.0)], &[]).is_err(), "{key:?}");
    }
    assert!(log.log("b", &[], &[]).unwrap_err().contains("no run b"));
}

fn new_logged_model(id: &str) -> Write {
    Write::CreateLoggedModel {
        id: id.to_owned(),
        experiment: 0,
        name: "a".to_owned(),
        run: None,
        kind: None,
        parameters: vec![],
        tags: vec![],
        time: 0,
    }
}

#[test]
fn logged_models_are_found_by_status_and_later_parameters() {
    let log = Log::new();
    let states = ["LOGGED_MODEL_READY", "LOGGED_MODEL_UPLOAD_FAILED"];
    for (id, status) in ["a", "b"].into_iter().zip(states) {
        log.write(new_logged_model(id)).unwrap();
        log.write(Write::UpdateLoggedModel {
            id: id.to_owned(),
            status: Some(status.to_owned()),
            parameters: pairs(&[("lr", "0.1")]),
            tags: vec![],
            time: 1,
        })
        .unwrap();
    }
    log.write(new_logged_model("c")).unwrap();
    let find = |filter: &str| {
        let search = Search {
            filter: filter.to_owned(),
            ..Search::default()
        };
        let found = logged_models(&log.db, &[0], &search).unwrap().entries;
        let id = |model: &LoggedModel| model.info["model_id"].as_str().unwrap().to_owned();
        found.iter().map(id).collect::<Vec<_>>().join(" ")
    };
    assert_eq!(find("status = 'READY'"), "a");
    assert_eq!(find("status IN ('FAILED', 'PENDING')"), "b c");
    assert_eq!(find("params.lr = '0.1'"), "a b");
}

#[test]
fn a_full_disk_is_reported() {
    let log = Log::new();
    // SQLite uses the current size if it is larger.
    log.db.pragma_update(None, "max_page_count", 1).unwrap();
    let write = Write::CreateExperiment {
        name: "a".to_owned(),
        location: Some("x".repeat(1 << 20)),
        tags: vec![],
        time: 0,
    };
    let error = log.write(write).unwrap_err();
    assert!(error.contains("full"), "{error}");
}

#[test]
fn folders_are_listed_one_level_at_a_time() {
    let log = Log::new();
    for path in ["r/a.txt", "r/a/b.txt", "r/a/c/d.txt", "r/a-b", "r/z", "s/a"] {
        log.write(Write::File {
            path: path.to_owned(),
            content: Some(("00".repeat(32), 3)),
            time: 0,
        })
        .unwrap();
    }
    let list = |folder: &str| {
        let entry =
            |entry: FileEntry| format!("{}{}", entry.path, if entry.is_dir { "/" } else { "" });
        files(&log.db, folder)
            .unwrap()
            .into_iter()
            .map(entry)
            .collect::<Vec<_>>()
            .join(" ")
    };
    assert_eq!(list(""), "r/ s/");
    assert_eq!(list("r"), "a/ a-b a.txt z");
    assert_eq!(list("r/a"), "b.txt c/");
    assert_eq!(list("r/z"), "");
}

#[test]
fn prompts_are_only_found_if_the_filter_asks_for_them() {
    let log = Log::new();
    let is_prompt = [("mlflow.prompt.is_prompt", "true")];
    for (name, tags) in [("model", &[][..]), ("prompt", &is_prompt[..])] {
        let name = name.to_owned();
        let description = String::new();
        let tags = pairs(tags);
        let create = ModelWrite::Create {
            name: name.clone(),
            description: description.clone(),
            tags: tags.clone(),
            time: 1,
        };
        log.write(Write::Model(create)).unwrap();
        let version = ModelWrite::CreateVersion {
            name,
            source: "x".to_owned(),
            run: String::new(),
            description,
            tags,
            time: 2,
        };
        log.write(Write::Model(version)).unwrap();
    }

    for (filter, expected) in [
        ("", "model"),
        ("tags.`mlflow.prompt.is_prompt` != 'true'", "model"),
        ("tags.`mlflow.prompt.is_prompt` = 'true'", "prompt"),
    ] {
        let search = Search {
            filter: filter.to_owned(),
            ..Search::default()
        };
        let found = models(&log.db, &search).unwrap().entries;
        let names: Vec<&str> = found.iter().map(|model| model.name.as_str()).collect();
        assert_eq!(names, [expected], "{filter}");
        let found = versions(&log.db, &search).unwrap().entries;
        let names: Vec<&str> = found.iter().map(|version| version.name.as_str()).collect();
        assert_eq!(names, [expected], "{filter}");
    }
}

#[test]
fn aliases_can_be_moved_and_keep_a_history() {
    let log = Log::new();
    let model = |write| log.write(Write::Model(write));
    let create = |name: &str| ModelWrite::Create {
        name: name.to_owned(),
        description: String::new(),
        tags: vec![],
        time: 1,
    };
    model(create("digits")).unwrap();
    assert!(
        model(create("digits"))
            .unwrap_err()
            .contains("there is a registered model")
    );

    assert!(model(create("a/b")).is_err());
    let version = |source: &str| ModelWrite::CreateVersion {
        name: "digits".into(),
        source: source.to_owned(),
        run: String::new(),
        description: String::new(),
        tags: vec![],
        time: 2,
    };
    assert_eq!(model(version("x")), Ok(WriteResult::Number(1)));
    assert_eq!(model(version("y")), Ok(WriteResult::Number(2)));

    let archive = ModelWrite::StageVersion {
        name: "digits".into(),
        version: 1,
        stage: "Archived".into(),
        archives_others: false,
        time: 2,
    };
    model(archive).unwrap();
    let newest = bonfire_records::model(&log.db, "digits")
        .unwrap()
        .latest_versions;
    assert_eq!(newest[0].version, "2");

    let resolve = |source: &str| resolve_source(&log.db, source.to_owned()).ok();
    assert_eq!(resolve("models:/digits/2").as_deref(), Some("y"));
    assert_eq!(resolve("models:/digits/3"), None);
    assert_eq!(resolve("models:/m-1").as_deref(), Some("models:/m-1"));
    let alias = |alias: &str, version| ModelWrite::Alias {
        name: "digits".into(),
        alias: alias.to_owned(),
        version,
        expected: None,
        time: 3,
        user: String::new(),
    };
    model(alias("best", Some(1))).unwrap();

    model(alias("best", Some(2))).unwrap();
    assert!(model(alias("best", Some(3))).is_err());
    assert!(model(alias("v2", Some(2))).is_err());
    let found = Version::by_alias(&log.db, "digits", "best").unwrap();
    assert_eq!((found.version.as_str(), found.source.as_str()), ("2", "y"));
    let delete = ModelWrite::DeleteVersion {
        name: "digits".into(),
        version: 2,
        time: 3,
    };
    model(delete).unwrap();
    assert!(Version::by_alias(&log.db, "digits", "best").is_err());

    let stale = ModelWrite::Alias {
        name: "digits".into(),
        alias: "best".into(),
        version: Some(1),
        expected: Some(2),
        time: 4,
        user: "ann".into(),
    };

    assert!(
        model(stale)
            .unwrap_err()
            .contains("points to nothing, not to version 2")
    );
    let history = alias_history(&log.db, "digits").unwrap();
    assert_eq!(
        history
            .iter()
            .map(|change| change.version)
            .collect::<Vec<_>>(),
        [Some(2), Some(1)]
    );

    // Numbers are never reused.
    assert_eq!(model(version("z")), Ok(WriteResult::Number(3)));
}

#[test]
fn a_rollout_does_not_overwrite_an_alias_that_was_moved_meanwhile() {
    let answers = "version 2 answers 100 % of the requests";
    let compared =
        "version 2 is compared on 100 % of the requests; clients get the predictions of version 1";
    for (moved, shadow, started, state, expected) in [
        (None, false, answers, "promoted", "2"),
        (Some(3), true, compared, "aborted", "3"),
    ] {
        let log = Log::new();
        let model = |write| log.write(Write::Model(write)).unwrap();
        model(ModelWrite::Create {
            name: "digits".into(),
            description: String::new(),
            tags: vec![],
            time: 1,
        });
        for source in ["x", "y", "z"] {
            model(ModelWrite::CreateVersion {
                name: "digits".into(),
                source: source.into(),
                run: String::new(),
                description: String::new(),
                tags: vec![],
                time: 2,
            });
        }
        let point_to = |version| {
            model(ModelWrite::Alias {
                name: "digits".into(),
                alias: "live".into(),
                version: Some(version),
                expected: None,
                time: 3,
                user: String::new(),
            })
        };
        point_to(1);
        let write = |write| log.write(Write::Rollout(write)).unwrap();
        write(RolloutWrite::Start {
            model: "digits".into(),
            alias: "live".into(),
            version: 2,
            steps: vec![100],
            shadow,
            differ: 0.1,
            step_time_ms: None,
            time: 4,
            user: String::new(),
        });
        assert_eq!(rollout(&log.db, "digits").unwrap().events[0].what, started);
        moved.map(point_to);
        // The rollout continues under the new name.
        model(ModelWrite::Rename {
            name: "digits".into(),
            new: "numbers".into(),
            time: 5,
        });
        write(RolloutWrite::Act {
            model: "numbers".into(),
            action: "promote".into(),
            time: 6,
            user: String::new(),
        });
        assert_eq!(rollout(&log.db, "numbers").unwrap().state.name(), state);
        let found = Version::by_alias(&log.db, "numbers", "live").unwrap();
        assert_eq!(found.version, expected);
    }
}
