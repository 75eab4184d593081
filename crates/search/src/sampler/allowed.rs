//! Applies the requirements (`search.require`) to points.

use serde::{Deserialize, Serialize};

use super::tried::TriedPoints;
use super::{SamplerError, SamplerKind, random};
use crate::{Assignment, Requirements, Space};

/// In spaces with at most this many points, all are checked at the start, so that the allowed ones
/// can be counted.
const CHECKED_MAX: u128 = 1 << 18;
/// Number of random points that are drawn to find an allowed one before the search gives up.
pub(super) const DRAWS_MAX: u32 = 10_000;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Allowed {
    pub(super) require: Requirements,
    /// Whether the requirements can refuse a point.
    pub(super) restricts_points: bool,
    /// The number of refused points, if all points have been checked.
    refused: Option<u128>,
}

impl Allowed {
    /// If the space is small enough, its refused points are added to `tried`.
    ///
    /// # Errors
    /// No allowed point was found, or a grid has too many points to check them.
    pub(super) fn new(
        require: Requirements,
        kind: SamplerKind,
        space: &Space,
        seed: u64,
        tried: &mut TriedPoints,
    ) -> Result<Allowed, SamplerError> {
        let restricts_points = require.constrain_parameters();
        let mut allowed = Allowed {
            require,
            restricts_points,
            refused: None,
        };
        if !restricts_points {
            return Ok(allowed);
        }

        match space.size() {
            Some(size) if size <= CHECKED_MAX => {
                let is_refused = |index: &u128| {
                    let point = space.point(*index);
                    point.is_some_and(|point| !allowed.require.allow(&point))
                };
                let mut refused = 0;
                for index in (0..size).filter(is_refused) {
                    tried.insert(index);
                    refused += 1;
                }
                if refused == size {
                    return Err(SamplerError::NoAllowedPoint { points: size });
                }
                allowed.refused = Some(refused);
                Ok(allowed)
            }
            Some(size) if kind == SamplerKind::Grid => {
                let max = CHECKED_MAX;
                Err(SamplerError::ConstrainedGridTooLarge { size, max })
            }
            _ => {
                let is_allowed = |point: &Assignment| allowed.require.allow(point);
                let given = Assignment::new();
                let point = random::draw(space, &given, seed, 0, DRAWS_MAX, is_allowed);
                if allowed.require.allow(&point) {
                    Ok(allowed)
                } else {
                    Err(SamplerError::NoAllowedPointFound { draws: DRAWS_MAX })
                }
            }
        }
    }

    pub(super) fn allows(&self, point: &Assignment) -> bool {
        !self.restricts_points || self.require.allow(point)
    }

    /// The number of refused points, or 0 if they have not been counted.
    pub(super) fn refused(&self) -> u128 {
        self.refused.unwrap_or(0)
    }

    /// Whether all points have been checked, so that the refused ones are in `tried`.
    pub(super) fn is_checked(&self) -> bool {
        self.refused.is_some()
    }
}
