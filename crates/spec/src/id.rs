//! Types for ids and quantities, so that they cannot be mixed up.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Two lower-case hexadecimal digits for each byte.
pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// A sweep, numbered in the order of creation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SweepId(pub u32);

/// A trial: its sweep, and its number from 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct TrialId {
    pub sweep: SweepId,
    pub number: u32,
}

/// Incremented each time a trial is (re)started. Messages with an older attempt are refused.
///
/// If several workers train a trial together, each member has its own id: the number of the attempt
/// in the lower 20 bits, and that of the member in the upper 12. The first member has number 0, so
/// its id is the number of the attempt.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Default,
)]
#[serde(transparent)]
pub struct Attempt(pub u32);

impl Attempt {
    /// A trial that was never started.
    pub const NONE: Attempt = Attempt(0);

    /// Bits for the number of the attempt. `retry.lost` ends a trial before they are used up.
    const NUMBER_BITS: u32 = 20;
    const NUMBER_MAX: u32 = (1 << Attempt::NUMBER_BITS) - 1;

    /// The next attempt.
    #[must_use]
    pub fn next(self) -> Attempt {
        Attempt((self.without_member().0 + 1).min(Attempt::NUMBER_MAX))
    }

    /// The id of a member, counted from 0.
    #[must_use]
    pub fn of_member(self, member: u16) -> Attempt {
        Attempt(self.without_member().0 | u32::from(member) << Attempt::NUMBER_BITS)
    }

    /// The number of the member.
    pub fn member(self) -> u16 {
        (self.0 >> Attempt::NUMBER_BITS) as u16
    }

    /// The id without the number of the member.
    #[must_use]
    pub fn without_member(self) -> Attempt {
        Attempt(self.0 & Attempt::NUMBER_MAX)
    }
}

/// An attempt of a trial, or one member of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct AttemptId {
    pub trial: TrialId,
    pub attempt: Attempt,
}

impl AttemptId {
    /// The id of a member, counted from 0.
    #[must_use]
    pub fn of_member(self, member: u16) -> AttemptId {
        let attempt = self.attempt.of_member(member);
        AttemptId { attempt, ..self }
    }

    /// The id without the number of the member.
    #[must_use]
    pub fn without_member(self) -> AttemptId {
        let attempt = self.attempt.without_member();
        AttemptId { attempt, ..self }
    }
}

/// A worker process. The id is random, so a restarted worker is a new one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct WorkerId(pub u64);

impl fmt::Display for WorkerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// The number of a slot on its worker, from 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Slot(pub u16);

/// A slot of a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct SlotId {
    pub worker: WorkerId,
    pub slot: Slot,
}

/// An index in the replicated log.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Default,
)]
#[serde(transparent)]
pub struct LogIndex(pub u64);

/// Milliseconds since 1970, for times that are recorded. Durations are measured with [`Now`].
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Default,
)]
#[serde(transparent)]
pub struct WallMs(pub u64);

/// Milliseconds of a monotonic clock. Only differences are meaningful.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Default,
)]
#[serde(transparent)]
pub struct Now(pub u64);

impl Now {
    /// Milliseconds since `earlier`, or 0 if the clock went back.
    pub fn since(self, earlier: Now) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

/// A BLAKE3 digest, which identifies content.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Digest(pub [u8; 32]);

impl Digest {
    /// The digest of some bytes.
    pub fn of(bytes: &[u8]) -> Digest {
        Digest(*blake3::hash(bytes).as_bytes())
    }

    /// 64 lower-case hexadecimal digits.
    pub fn hex(&self) -> String {
        blake3::Hash::from_bytes(self.0).to_hex().to_string()
    }

    /// Parses the result of [`Digest::hex`].
    pub fn parse(text: &str) -> Option<Digest> {
        let hash = blake3::Hash::from_hex(text).ok()?;
        Some(Digest(*hash.as_bytes()))
    }

    /// The first 12 digits, for users.
    pub fn short(&self) -> String {
        self.hex()[..12].to_owned()
    }
}

impl fmt::Debug for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.short())
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.hex())
    }
}

impl Serialize for Digest {
    fn serialize<S: serde::Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
        if s.is_human_readable() {
            s.serialize_str(&self.hex())
        } else {
            self.0.serialize(s)
        }
    }
}

impl<'de> Deserialize<'de> for Digest {
    fn deserialize<D: serde::Deserializer<'de>>(d: D) -> Result<Digest, D::Error> {
        if d.is_human_readable() {
            let text = String::deserialize(d)?;
            Digest::parse(&text).ok_or_else(|| {
                serde::de::Error::custom(format!("not a digest of 64 hexadecimal digits: {text:?}"))
            })
        } else {
            <[u8; 32]>::deserialize(d).map(Digest)
        }
    }
}
