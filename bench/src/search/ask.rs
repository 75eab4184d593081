//! Measures the cost of a search: one suggestion by TPE and taking in its result, in process, after
//! many finished trials.

use std::time::Instant;

use anyhow::bail;
use bonfire_domain::search::{
    Ending, Event, Goal, Parameter, Range, Sampler, SamplerKind, Space, Suggestion, Value,
};

use crate::baseline::Script;
use crate::figure::Settings;
use crate::footprint::resident_bytes;
use crate::pairs::{measure, median};
use crate::row::Row;

/// H2: ten real parameters, compared with Optuna's TPE; both take in the results of their
/// suggestions. Also how the time grows with the number of trials, for TPE and for the Gaussian
/// process.
///
/// # Errors
/// The space is refused, the search ends, or Optuna fails.
pub fn ask(settings: &Settings) -> anyhow::Result<Vec<Row>> {
    // Measured first, before freed memory is used again.
    let bytes = bytes_per_trial()?;
    let name = "H2c bytes of memory a trial, TPE, ten real parameters, 100,000 trials";
    let mut rows = vec![Row::median(name, "bytes", &[bytes])];

    let name = "H2 ms per suggestion and result after 10,000 trials, p50";
    let ours = || Ok([ask_tell_ms(SamplerKind::Tpe, &reals()?, 10_000, 1_000)?]);
    let optuna = Script::of_peer("optuna", "optuna_ask.py");
    let row = [(name, "ms", "Optuna TPE")];
    rows.extend(measure(settings, row, ours, optuna, |optuna| {
        Ok([optuna.run(&["10000", "100"])?])
    })?);

    for finished in [100, 1_000, 10_000, 100_000] {
        let tpe = ask_tell_ms(SamplerKind::Tpe, &reals()?, finished, 1_000)?;
        let name = format!("H2b TPE, ten real parameters, {finished} trials, p50");
        rows.push(Row::median(name, "ms", &[tpe]));
        let gp = ask_tell_ms(SamplerKind::Gp, &mixed()?, finished, 100)?;
        let name = format!("H2b GP at {finished} trials, mixed parameters, p50");
        rows.push(Row::median(name, "ms", &[gp]));
    }
    Ok(rows)
}

/// The median time in milliseconds for a suggestion and its result, after so many finished random
/// trials.
///
/// - `asks`: the number of suggestions.
fn ask_tell_ms(kind: SamplerKind, space: &Space, finished: u32, asks: u32) -> anyhow::Result<f64> {
    let mut sampler = filled(kind, space, finished)?;
    let mut times = Vec::new();
    for number in (finished..).take(asks as usize) {
        let began = Instant::now();
        let suggestion = sampler.suggest(number);
        tell(&mut sampler, number, suggestion)?;
        times.push(began.elapsed().as_secs_f64() * 1e3);
    }
    Ok(median(&times))
}

/// A sampler that knows finished random trials.
fn filled(kind: SamplerKind, space: &Space, finished: u32) -> anyhow::Result<Sampler> {
    let random = Sampler::new(SamplerKind::Random, space.clone(), Goal::Minimize, 1)?;
    let mut sampler = Sampler::new(kind, space.clone(), Goal::Minimize, 0)?;
    for number in 0..finished {
        let suggestion = random.suggest(number);
        tell(&mut sampler, number, suggestion)?;
    }
    Ok(sampler)
}

/// Memory per trial that a sampler knows, in bytes.
fn bytes_per_trial() -> anyhow::Result<f64> {
    const TRIALS: u32 = 100_000;
    let before = resident_bytes(std::process::id())?;
    let sampler = filled(SamplerKind::Tpe, &reals()?, TRIALS)?;
    let grown = resident_bytes(std::process::id())? - before;
    drop(sampler);
    Ok(grown / f64::from(TRIALS))
}

/// Tells the sampler the sum of squares of a trial's numbers as its result.
fn tell(sampler: &mut Sampler, number: u32, suggestion: Suggestion) -> anyhow::Result<()> {
    let Suggestion::Trial(parameters) = suggestion else {
        bail!("the search ended at trial {number}");
    };
    let numbers = parameters.values().filter_map(Value::as_f64);
    let value = numbers.map(|x| x * x).sum();
    sampler.observe(&Event::Created { number, parameters });
    sampler.observe(&Event::Observed {
        number,
        at: 1,
        value,
    });
    let ending = Ending::Completed;
    sampler.observe(&Event::Ended { number, ending });
    Ok(())
}

fn reals() -> anyhow::Result<Space> {
    space(|_| Range::Real {
        min: -5.0,
        max: 5.0,
        log: false,
    })
}

/// Real, log real, integer, log integer and categorical parameters in turn.
fn mixed() -> anyhow::Result<Space> {
    space(|i| match i % 5 {
        0 => Range::Real {
            min: -5.0,
            max: 5.0,
            log: false,
        },
        1 => Range::Real {
            min: 1e-5,
            max: 1.0,
            log: true,
        },
        2 => Range::Integer {
            min: 1,
            max: 16,
            log: false,
        },
        3 => Range::Integer {
            min: 1,
            max: 1_024,
            log: true,
        },
        _ => Range::Choice {
            values: (0..6).map(|v| Value::Text(format!("v{v}"))).collect(),
            ordered: false,
        },
    })
}

fn space(range: impl Fn(usize) -> Range) -> anyhow::Result<Space> {
    let parameter = |i| Parameter {
        name: format!("x{i}"),
        range: range(i),
        when: vec![],
    };
    Space::new((0..10).map(parameter).collect()).map_err(|errors| anyhow::anyhow!("{errors:?}"))
}

#[test]
fn suggestions_are_timed() {
    for space in [reals(), mixed()] {
        let found = space.and_then(|space| ask_tell_ms(SamplerKind::Tpe, &space, 30, 20));
        assert!(found.is_ok_and(|ms| 0.0 < ms));
    }
}
