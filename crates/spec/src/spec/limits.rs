//! Limits of a search, and how to raise them.

use serde::{Deserialize, Serialize};

use super::{Millis, Spec, clash, is_default};

/// At least one limit must be set, except for a grid or a population.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SearchLimit {
    /// Number of trials, including forks in a population but not those of users.
    pub trials: Option<u32>,
    pub time: Option<Millis>,
    /// Number of failed trials that ends the sweep.
    pub failed_trials: u32,
    /// `auto`: the sweep only ends if more than half of its trials have failed, too. `false` in old
    /// sweeps.
    #[serde(default, skip_serializing_if = "is_default")]
    pub majority: bool,
    /// Failed trials that do not count, because the sweep was resumed after them. Not for users.
    #[serde(default, skip_serializing_if = "is_default")]
    pub forgiven: u32,
    /// Number of trials that may run at the same time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parallel: Option<u32>,
}

/// New limits of a sweep. `None` does not change a limit; the inner `None` removes it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// `search.limit.trials`
    #[serde(with = "nested")]
    pub trials: Option<Option<u32>>,
    /// `search.limit.time`, in milliseconds
    #[serde(with = "nested")]
    pub time_ms: Option<Option<u64>>,
    /// `search.limit.failed_trials`; the inner `None` is `auto`.
    #[serde(with = "nested")]
    pub failed_trials: Option<Option<u32>>,
    /// `train.epochs`
    pub epochs: Option<u32>,
    /// `search.scheduler.max`
    pub scheduler_max: Option<u64>,
}

impl SearchLimit {
    /// The end of each [`SearchLimit::failed_reason`]. Stored sweeps are recognised by it, so it
    /// must not change.
    pub const FAILED: &str = "trials failed (limit.failed_trials)";

    /// Number of failed trials that ends the sweep; `None` is `auto`.
    pub fn failed(&self) -> Option<u32> {
        (!self.majority).then_some(self.failed_trials)
    }

    /// Sets the result of [`SearchLimit::failed`].
    pub fn set_failed(&mut self, limit: Option<u32>) {
        self.majority = limit.is_none();
        self.failed_trials = limit.unwrap_or(super::defaults::FAILED_TRIALS);
    }

    /// Why a sweep ends after this many failed trials; `None` if it continues.
    pub fn failed_reason(&self, failed: u32, tried: u32) -> Option<String> {
        let failed = failed.saturating_sub(self.forgiven);
        let tried = tried.saturating_sub(self.forgiven);
        let limit = self.failed_trials;
        if failed < limit {
            None
        } else if !self.majority {
            Some(format!("{limit} {}", Self::FAILED))
        } else if failed.saturating_mul(2) > tried {
            Some(format!("{failed} of {tried} {}", Self::FAILED))
        } else {
            None
        }
    }
}

impl Spec {
    /// `search.limit.parallel`
    pub fn parallel_max(&self) -> Option<u32> {
        self.search.as_ref()?.limit.parallel
    }
}

/// MessagePack stores `Some(None)` like `None`, so the inner option is wrapped in a tuple.
mod nested {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub fn serialize<T: Serialize, S: Serializer>(
        limit: &Option<T>,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        limit.as_ref().map(|inner| (inner,)).serialize(to)
    }

    pub fn deserialize<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
        from: D,
    ) -> Result<Option<T>, D::Error> {
        Ok(Option::<(T,)>::deserialize(from)?.map(|(inner,)| inner))
    }
}

impl Limits {
    pub fn is_empty(&self) -> bool {
        *self == Limits::default()
    }

    /// Whether the trials that have already trained may get more epochs.
    pub fn trains_longer(&self) -> bool {
        self.epochs.is_some() || self.scheduler_max.is_some()
    }

    /// The limits of `new` that differ from those of `old`.
    pub fn between(old: &Spec, new: &Spec) -> Limits {
        fn changed<T: PartialEq>(old: T, new: T) -> Option<T> {
            (old != new).then_some(new)
        }
        let mut limits = Limits {
            epochs: changed(old.train.epochs, new.train.epochs),
            ..Limits::default()
        };
        if let (Some(old), Some(new)) = (&old.search, &new.search) {
            limits.trials = changed(old.limit.trials, new.limit.trials);
            let ms = |limit: &SearchLimit| limit.time.map(|time| time.0);
            limits.time_ms = changed(ms(&old.limit), ms(&new.limit));
            limits.failed_trials = changed(old.limit.failed(), new.limit.failed());
            limits.scheduler_max = changed(old.scheduler.max(), new.scheduler.max()).flatten();
        }
        limits
    }

    /// The spec with these limits.
    ///
    /// # Errors
    /// Limits that would be lowered, or that the spec does not have.
    pub fn raise(&self, spec: &Spec) -> Result<Spec, String> {
        let mut raised = spec.clone();
        let mut lowered = Vec::new();
        let mut check = |path: &str, old: Option<u64>, new: Option<u64>| {
            if new.unwrap_or(u64::MAX) < old.unwrap_or(u64::MAX) {
                let text = |limit: Option<u64>| limit.map_or("none".to_owned(), |n| n.to_string());
                lowered.push(format!("{path} is {} and not {}", text(old), text(new)));
            }
        };

        if let Some(epochs) = self.epochs {
            let old = spec.train.epochs.into();
            check("train.epochs", Some(old), Some(epochs.into()));
            raised.train.epochs = epochs;
        }

        if let Some(search) = &mut raised.search {
            let limit = &mut search.limit;
            if let Some(trials) = self.trials {
                let old = limit.trials.map(u64::from);
                let new = trials.map(u64::from);
                check("search.limit.trials", old, new);
                limit.trials = trials;
            }

            if let Some(time) = self.time_ms {
                let seconds = |ms: Option<u64>| ms.map(|ms| ms / 1_000);
                let old = limit.time.map(|time| time.0);
                check("search.limit.time (seconds)", seconds(old), seconds(time));
                limit.time = time.map(Millis);
            }

            if let Some(failed) = self.failed_trials {
                // `auto` allows more failures than its number.
                if let (Some(old), Some(new)) = (limit.failed(), failed) {
                    let path = "search.limit.failed_trials";
                    check(path, Some(old.into()), Some(new.into()));
                }
                limit.set_failed(failed);
            }

            if let Some(max) = self.scheduler_max {
                check("search.scheduler.max", search.scheduler.max(), Some(max));
                search.scheduler = search.scheduler.with_max(max);
            }
        }

        if !lowered.is_empty() {
            let lowered = lowered.join(", ");
            return Err(format!(
                "the limits of a sweep can be raised, not lowered: {lowered}"
            ));
        }

        let search = raised.search.as_ref();
        let is_population = search.is_some_and(|search| search.scheduler.population().is_some());
        if self.epochs.is_some() && is_population {
            return Err(
                "train.epochs of a population (pbt) cannot change: submit a new sweep".to_owned(),
            );
        }

        match clash::find(&raised).first() {
            Some(clash) => Err(format!("{}: {}", clash.paths[0], clash.message)),
            None => Ok(raised),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn spec(epochs: u32, search: &str) -> Spec {
        let text = format!(
            "kind: sweep\nversion: 1\nname: a\nmodel: {{ kind: noop }}\ntrain: {{ epochs: {epochs} }}\nsearch:\n  \
             parameters: {{ model.x: {{ min: 0.0, max: 1.0 }} }}\n  {search}\n"
        );
        super::super::check(text.as_bytes(), &[]).unwrap()
    }

    /// Raises the limits of `old` to those of `new`, which are pairs of epochs and search.
    ///
    /// - `error`: a part of the expected error.
    #[track_caller]
    fn check(old: (u32, &str), new: (u32, &str), error: Option<&str>) {
        let old = spec(old.0, old.1);
        let new = spec(new.0, new.1);
        let found = Limits::between(&old, &new).raise(&old);
        match error {
            None => assert_eq!(found, Ok(new)),
            Some(part) => assert!(found.as_ref().is_err_and(|e| e.contains(part)), "{found:?}"),
        }
    }

    #[test]
    fn limits_are_raised_and_never_lowered() {
        let six = "limit: { trials: 6 }";
        check((2, six), (2, six), None);
        check((2, six), (2, "limit: { trials: 10 }"), None);
        check(
            (2, six),
            (4, "limit: { trials: 6, time: 1h }"),
            Some("time"),
        );
        check((2, "limit: { time: 1m }"), (4, "limit: { time: 1h }"), None);
        check(
            (2, six),
            (2, "limit: { trials: 5 }"),
            Some("trials is 6 and not 5"),
        );
        check((2, six), (1, six), Some("train.epochs is 2 and not 1"));
        let few = "limit: { trials: 9, failed_trials: 3 }";
        let many = "limit: { trials: 9, failed_trials: 5 }";
        check((1, few), (1, many), None);
        check((1, "limit: { trials: 9 }"), (1, many), None);
        check((1, many), (1, few), Some("failed_trials is 5 and not 3"));
    }

    #[test]
    fn rungs_follow_the_epochs() {
        let asha = "limit: { trials: 6 }\n  scheduler: { kind: asha }";
        check((9, asha), (27, asha), None);
        let max = asha.replace("asha", "asha, max: 9");
        check((9, &max), (27, &max), None);
        let pbt = "limit: { trials: 99 }\n  scheduler: { kind: pbt, population: 4 }";
        check((9, pbt), (27, pbt), Some("cannot change"));
    }

    #[track_caller]
    fn check_failed(limit: &str, failed: u32, tried: u32, ends: bool) {
        let spec = spec(1, &format!("limit: {{ trials: 99{limit} }}"));
        let limit = spec.search.unwrap().limit;
        let reason = limit.failed_reason(failed, tried);
        assert_eq!(reason.is_some(), ends, "{failed} of {tried}: {reason:?}");
    }

    #[test]
    fn a_sweep_ends_when_most_trials_or_the_given_number_have_failed() {
        check_failed("", 7, 7, false);
        check_failed("", 8, 8, true);
        check_failed("", 8, 16, false);
        check_failed("", 33, 100, false);
        check_failed("", 51, 100, true);
        check_failed(", failed_trials: 8", 8, 100, true);
        check_failed(", failed_trials: 9", 8, 8, false);
        check_failed(", failed_trials: auto", 8, 100, false);
    }
}
