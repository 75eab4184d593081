//! Finds the checkpoint that is the best one if the order of saves and reports was misjudged. All values are then off by one checkpoint, so
//! it is a neighbour of the one that is listed as the best. No I/O.

use super::evaluations::{Doubt, Place};

/// `T` stands for a copy of a checkpoint.
pub(super) struct Rival<T> {
    pub found: Option<T>,
    /// The last checkpoint, if the value of the next one may be its own.
    last: Option<T>,
    is_next: bool,
}

impl<T> Rival<T> {
    pub fn new() -> Rival<T> {
        Rival {
            found: None,
            last: None,
            is_next: false,
        }
    }

    /// Must be called for each checkpoint. `keep` makes a copy of it. Returns the copies that are no longer needed.
    pub fn add(
        &mut self,
        place: &Place,
        is_best: bool,
        keep: impl FnOnce() -> Option<T>,
    ) -> Vec<T> {
        let doubt = match place {
            Place::At(own) => own.doubt,
            Place::Start => Some(Doubt::MayBeLater),
            Place::After(_) => None,
        };
        let mut unused = Vec::new();
        if is_best {
            unused.extend(self.found.take());
            self.found = self.last.take_if(|_| doubt == Some(Doubt::MayBeLater));
        }
        unused.extend(self.last.take());
        if self.is_next && !is_best {
            self.found = keep();
        } else if doubt == Some(Doubt::MayBeLater) {
            self.last = keep();
        }
        self.is_next = is_best && doubt == Some(Doubt::MayBeEarlier);
        unused
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::evaluations::Evaluation;
    use super::*;
    use crate::executor::trial::Position;

    /// The number of the rival among checkpoints of which those with `*` are the best so far.
    fn rival(doubt: Option<Doubt>, checkpoints: &str) -> Option<usize> {
        let place = Place::At(Evaluation {
            time: Duration::ZERO,
            position: Position {
                step: 1,
                epoch: 1,
                epoch_ends: true,
                last: false,
            },
            value: Some(0.5),
            is_repeat: false,
            is_at_rung: false,
            is_after_rung: false,
            doubt,
        });
        let mut rival = Rival::new();
        for (number, sign) in checkpoints.chars().enumerate() {
            rival.add(&place, sign == '*', || Some(number));
        }
        rival.found
    }

    #[test]
    fn the_rival_is_the_neighbour_to_which_the_best_value_may_belong() {
        assert_eq!(rival(Some(Doubt::MayBeLater), "*.*.."), Some(1));
        assert_eq!(rival(Some(Doubt::MayBeEarlier), "*.*.."), Some(3));
        assert_eq!(rival(Some(Doubt::MayBeEarlier), "*.*"), None);
        assert_eq!(rival(None, "*.*.."), None);
    }
}
