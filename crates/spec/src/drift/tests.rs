//! Tests bins, and the drift of values and of missing values.
#![allow(clippy::unwrap_used)]
use super::*;

fn column(kind: ColumnKind, top: &[(&str, u64)], distribution: Vec<(f64, f64)>) -> Column {
    let top = top
        .iter()
        .map(|(value, count)| ((*value).to_owned(), *count));
    Column {
        name: "x".to_owned(),
        kind,
        width: 1,
        nulls: 0,
        first_null: None,
        first_infinite: None,
        dates: false,
        min: None,
        max: None,
        mean: None,
        std: None,
        distinct: Some(top.len() as u64),
        top: top.collect(),
        distribution,
        bytes: None,
    }
}

/// Numbers that are distributed evenly from 0 to `max`.
fn uniform(max: f64) -> Column {
    let points = (0..=20).map(|at| f64::from(at) / 20.0);
    column(
        ColumnKind::Numeric,
        &[],
        points.map(|p| (p * max, p)).collect(),
    )
}

#[test]
fn equal_columns_have_no_drift() {
    let baseline = BaselineColumn::of(&uniform(1.0), 100).unwrap();
    assert_eq!(baseline.shares.len(), 10);
    let same = baseline.drift_of(&uniform(1.0), 100).unwrap();
    assert!(same.psi < 1e-9 && same.distance < 1e-9, "{same:?}");
    let counts = vec![100; 10];
    let later = BinCounts {
        rows: 1_000,
        counts,
        ..BinCounts::default()
    };
    assert!(baseline.drift(&later).unwrap().psi < 1e-9);
    assert_eq!(baseline.drift(&BinCounts::default()), None);
}

#[test]
fn chance_alone_causes_no_drift() {
    let categories: Vec<String> = (0..30).map(|name| name.to_string()).collect();
    let baseline = BaselineColumn::of_classes("x", &categories, &[10; 30]);
    let drift = |counts: &[u64]| {
        let later = BinCounts {
            rows: counts.iter().sum(),
            counts: [counts, &[0]].concat(),
            ..BinCounts::default()
        };
        baseline.drift(&later)
    };
    assert_eq!(drift(&[3; 30]), None);
    // Typical counts of a random sample of about 100 rows.
    let sample = [
        0, 1, 1, 1, 2, 2, 2, 2, 2, 2, 3, 3, 3, 3, 3, 3, 4, 4, 4, 4, 4, 4, 5, 5, 5, 5, 6, 6, 7, 8,
    ];
    let found = drift(&sample).unwrap();
    assert!(found.psi < 0.1, "{found:?}");
}

#[test]
fn shifted_numbers_have_drift() {
    let baseline = BaselineColumn::of(&uniform(1.0), 100).unwrap();
    let moved = baseline.drift_of(&uniform(2.0), 100).unwrap();
    // Up to the end of the ninth bin (0.9) there are 45 % of the new values and 90 % of the old
    // ones.
    assert!((moved.distance - 0.45).abs() < 1e-9, "{moved:?}");
    assert!(moved.psi > 0.2, "{moved:?}");
    assert_eq!(baseline.bin_of_number(0.05), Some(0));
    assert_eq!(baseline.bin_of_number(7.0), Some(9));
}

#[test]
fn drift_of_categories_matches_values_computed_by_hand() {
    let before = column(ColumnKind::Categorical, &[("a", 50), ("b", 50)], vec![]);
    let baseline = BaselineColumn::of(&before, 100).unwrap();
    let now = column(ColumnKind::Categorical, &[("c", 100)], vec![]);
    // Distributions without common values have the largest distance.
    let drift = baseline.drift_of(&now, 100).unwrap();
    assert!((drift.distance - 1.0).abs() < 1e-9, "{drift:?}");
    let now = column(ColumnKind::Categorical, &[("a", 75), ("b", 25)], vec![]);
    let drift = baseline.drift_of(&now, 100).unwrap();
    let psi = 0.25 * 1.5f64.ln() - 0.25 * 0.5f64.ln();
    assert!((drift.psi - psi).abs() < 1e-9, "{drift:?}");
    assert_eq!(baseline.categories().find("z"), None);
}

#[test]
fn categories_may_be_too_rare_to_be_listed() {
    let many = |top: &[(&str, u64)]| Column {
        distinct: Some(100),
        ..column(ColumnKind::Categorical, top, vec![])
    };
    let baseline = BaselineColumn::of(&many(&[("a", 20), ("b", 20)]), 1_000).unwrap();
    let same = baseline.drift_of(&many(&[("b", 20), ("c", 20)]), 1_000);
    assert!(same.unwrap().psi < 1e-9, "{same:?}");
    let frequent = BaselineColumn::of(&many(&[("a", 500), ("b", 20)]), 1_000).unwrap();
    let rare = frequent.drift_of(&many(&[("b", 20), ("c", 20)]), 1_000);
    assert!(rare.unwrap().psi > 0.1, "{rare:?}");
    let complete = column(ColumnKind::Categorical, &[("b", 20), ("c", 980)], vec![]);
    assert!(baseline.drift_of(&complete, 1_000).unwrap().psi > 0.1);
}

#[test]
fn each_of_a_few_values_has_its_own_bin() {
    let counted = column(
        ColumnKind::Numeric,
        &[("0", 60), ("1", 30), ("2", 10)],
        vec![],
    );
    let baseline = BaselineColumn::of(&counted, 100).unwrap();
    assert_eq!(baseline.bins, Bins::Ends(vec![0.0, 1.0]));
    let shares = [0.6, 0.3, 0.1];
    let is_near = |(a, b): (&f64, f64)| (a - b).abs() < 1e-9;
    assert!(
        baseline.shares.iter().zip(shares).all(is_near),
        "{baseline:?}"
    );
    let without_one = column(ColumnKind::Numeric, &[("0", 50), ("2", 50)], vec![]);
    let found = baseline.shares_of(&without_one, 100);
    assert_eq!(found, Some(vec![0.5, 0.0, 0.5]));
}

#[test]
fn missing_values_count_as_drift() {
    let psi = |before: f64, missing: u64| {
        let mut baseline = BaselineColumn::of(&uniform(1.0), 100).unwrap();
        baseline.missing = before;
        let later = BinCounts {
            rows: 1_000,
            missing,
            counts: vec![(1_000 - missing) / 10; 10],
            ..BinCounts::default()
        };
        baseline.drift(&later).map(|drift| drift.psi)
    };
    for (before, missing) in [(0.0, 500), (0.0, 1_000), (0.6, 1_000), (0.5, 0)] {
        assert!(psi(before, missing).unwrap() > 0.2, "{before} {missing}");
    }
    for (before, missing) in [(0.0, 0), (0.0, 10), (0.5, 520)] {
        assert!(psi(before, missing).unwrap() < 0.1, "{before} {missing}");
    }
    assert_eq!(psi(0.95, 950), None);
    let baseline = BaselineColumn::of(&uniform(1.0), 100).unwrap();
    for nulls in [50, 100] {
        let other = Column {
            nulls,
            ..uniform(1.0)
        };
        assert!(baseline.drift_of(&other, 100).unwrap().psi > 0.2);
    }
}

#[test]
fn unknown_values_in_the_usual_bin_are_drift() {
    let constant = column(ColumnKind::Numeric, &[("0", 100)], vec![]);
    let later = BinCounts {
        rows: 100,
        unknown: 60,
        counts: vec![100],
        ..BinCounts::default()
    };
    let baseline = BaselineColumn::of(&constant, 100).unwrap();
    assert!(baseline.drift(&later).unwrap().psi > 0.2);
}

#[test]
fn other_spellings_are_no_drift() {
    let before = [(" a", 40), ("4", 30), ("4.0", 30)];
    let baseline = BaselineColumn::of(&column(ColumnKind::Categorical, &before, vec![]), 100);
    let now = column(ColumnKind::Categorical, &[("4.0", 60), ("a", 40)], vec![]);
    assert!(baseline.unwrap().drift_of(&now, 100).unwrap().psi < 1e-9);
}
