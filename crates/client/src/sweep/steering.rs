//! Settings that only decide when trials run and which checkpoints they keep, so that a sweep can
//! continue with other ones.

use bonfire_domain::spec::{CheckpointSpec, Spec, SpecText};

/// How a spec differs from a sweep in these settings.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Steering {
    /// Whether a new sweep of the spec would run otherwise. A limit of parallel trials that only
    /// the sweep has does not count.
    pub differs: bool,
    /// The edit that gives the sweep those that the spec sets. The others stay, since an operator
    /// may have changed them.
    pub edits: Vec<(String, String)>,
}

/// Gives `wanted`, the spec of the text `written`, these settings of the `stored` spec, so that the
/// two can be compared.
pub fn take(wanted: &mut Spec, stored: &Spec, written: &SpecText) -> Steering {
    let parallel = |spec: &Spec| spec.search.as_ref()?.limit.parallel;
    let texts = |spec: &Spec| {
        let resources = &spec.resources;
        let preemptible = resources.preemptible.map(|is| is.to_string());
        let parallel = parallel(spec).map(|count| count.to_string());
        let checkpoint = &spec.checkpoint;
        let every = checkpoint.keep_every.map(|count| count.to_string());
        let trials = checkpoint.keep_trials.map(|count| count.to_string());
        [
            ("checkpoint.keep.last", checkpoint.keep_last.to_string()),
            ("checkpoint.keep.best", checkpoint.keep_best.to_string()),
            ("checkpoint.keep.every", every.unwrap_or("none".into())),
            ("checkpoint.keep.trials", trials.unwrap_or("all".into())),
            ("resources.priority", resources.priority.to_string()),
            ("resources.preempt", resources.preempt.to_string()),
            (
                "resources.preemptible",
                preemptible.unwrap_or("auto".into()),
            ),
            ("search.limit.parallel", parallel.unwrap_or("none".into())),
        ]
    };
    let mut steering = Steering::default();
    for ((path, new), (_, old)) in texts(wanted).into_iter().zip(texts(stored)) {
        steering.differs |= new != old && new != "none";
        if new != old && written.contains(path) {
            steering.edits.push((path.to_owned(), new));
        }
    }
    wanted.checkpoint = CheckpointSpec {
        every: wanted.checkpoint.every,
        ..stored.checkpoint
    };
    wanted.resources.priority = stored.resources.priority;
    wanted.resources.preempt = stored.resources.preempt;
    wanted.resources.preemptible = stored.resources.preemptible;
    if let Some(search) = &mut wanted.search {
        search.limit.parallel = parallel(stored);
    }
    steering
}
