//! The list of benchmarks by group and id.

use crate::row::Row;
use crate::search::{ask, early_stopping, optuna, parallel, time_to_best};
use crate::{
    checkpoint, collective, data, dispatch, footprint, heartbeats, late_steps, queue, replication,
    runs, serving, together, tracker, training,
};

/// How much to measure.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    pub pairs: u32,
}

/// The group of a benchmark, its ID, and the function that runs it. It may return several rows.
pub type Figure = (
    &'static str,
    &'static str,
    fn(&Settings) -> anyhow::Result<Vec<Row>>,
);

const FIGURES: &[Figure] = &[
    ("dispatch", "D1", dispatch::trials_per_second),
    ("dispatch", "D3", dispatch::start_latency),
    ("dispatch", "D4", dispatch::programs),
    ("dispatch", "D5", queue::waiting_sweeps),
    ("training", "T1", training::steps),
    ("training", "T2", training::engines),
    ("training", "T2b", late_steps::compare),
    ("checkpoint", "C1", checkpoint::overhead),
    ("tracker", "M1", tracker::points_per_second),
    ("tracker", "M2", runs::logging),
    ("serving", "S1", serving::requests_per_second),
    ("data", "I1", data::rows_from_csv),
    ("data", "J1", data::features_in_time),
    ("footprint", "B1", footprint::footprint),
    ("footprint", "B2", footprint::restart),
    ("collective", "G1", collective::over_tcp),
    ("collective", "G2", collective::through_memory),
    ("collective", "G5", together::killed),
    ("collective", "G6", together::efficiency),
    ("replication", "R1", replication::changes_per_second),
    ("replication", "R2", replication::takeover),
    ("replication", "R3", heartbeats::heartbeats),
    ("search", "H1", optuna::regret),
    ("search", "H4", parallel::parallel),
    ("search", "H4t", time_to_best::time_to_best),
    ("search", "H5", early_stopping::regret),
    ("search", "H2", ask::ask),
];

/// The benchmarks of a group, or those with the given ids. All if no group is given.
///
/// # Errors
/// The group or an id does not exist. The error lists what there is.
pub fn choose(group: Option<&str>, ids: &[String]) -> Result<Vec<Figure>, String> {
    let Some(group) = group else {
        return Ok(FIGURES.to_vec());
    };
    let mut chosen = FIGURES.to_vec();
    chosen.retain(|(name, ..)| *name == group);
    if chosen.is_empty() {
        let mut groups: Vec<&str> = FIGURES.iter().map(|(name, ..)| *name).collect();
        groups.dedup();
        return Err(format!("no group {group}; there are {}", groups.join(", ")));
    }
    let known: Vec<&str> = chosen.iter().map(|(_, id, _)| *id).collect();
    if let Some(unknown) = ids.iter().find(|id| !known.contains(&id.as_str())) {
        let known = known.join(", ");
        return Err(format!("no figure {unknown} in {group}; there are {known}"));
    }
    chosen.retain(|(_, id, _)| ids.is_empty() || ids.iter().any(|chosen| chosen == id));
    Ok(chosen)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(group: Option<&str>, ids: &[&str], expected: Result<&[&str], &str>) {
        let ids: Vec<String> = ids.iter().map(|id| (*id).to_owned()).collect();
        let found = choose(group, &ids);
        let names = found
            .as_ref()
            .map(|f| f.iter().map(|(_, id, _)| *id).collect::<Vec<_>>());
        match expected {
            Ok(expected) => assert_eq!(names.as_deref(), Ok(expected)),
            Err(words) => assert!(
                found.as_ref().is_err_and(|e| e.contains(words)),
                "{names:?}"
            ),
        }
    }

    #[test]
    fn groups_and_ids_are_chosen() {
        check(
            None,
            &[],
            Ok(&[
                "D1", "D3", "D4", "D5", "T1", "T2", "T2b", "C1", "M1", "M2", "S1", "I1", "J1",
                "B1", "B2", "G1", "G2", "G5", "G6", "R1", "R2", "R3", "H1", "H4", "H4t", "H5",
                "H2",
            ]),
        );
        check(Some("dispatch"), &[], Ok(&["D1", "D3", "D4", "D5"]));
        check(Some("dispatch"), &["D3"], Ok(&["D3"]));
        check(
            Some("dispatch"),
            &["M1"],
            Err("no figure M1 in dispatch; there are D1, D3, D4, D5"),
        );
        check(
            Some("nothing"),
            &[],
            Err(
                "dispatch, training, checkpoint, tracker, serving, data, footprint, collective, replication, search",
            ),
        );
    }
}
