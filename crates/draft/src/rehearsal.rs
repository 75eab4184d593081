//! Follows the starts of a rehearsal, and judges a spec by what they have shown.

pub mod evidence;
pub mod follow;
pub mod verdict;
