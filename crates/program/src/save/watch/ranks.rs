//! Recognises by their names the files that several processes write side by side for one
//! checkpoint, such as `rank0.pt` and `rank1.pt`.

use std::path::Path;

use bonfire_runtime::protocol::spool::RANK_WORDS;

/// A number after one of these words counts the training.
const PROGRESS_WORDS: [&str; 7] = ["epoch", "ep", "e", "step", "iter", "iteration", "it"];

/// For two paths that differ only in one number: how certain it is that the number is a rank.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RankEvidence {
    /// The word before the number says so, as in `rank0.pt`.
    Named,
    /// The number may also count epochs.
    Possible,
}

/// `processes`: the number of processes in the whole trial.
pub(super) fn compare(a: &Path, b: &Path, processes: u32) -> Option<RankEvidence> {
    let a = pieces(a.to_str()?);
    let b = pieces(b.to_str()?);
    let mut different = (0..a.len().min(b.len())).filter(|i| a[*i] != b[*i]);
    let at = different.next()?;
    let is_rank = |piece: &str| piece.parse::<u32>().is_ok_and(|rank| rank < processes);
    if a.len() != b.len() || different.next().is_some() || !is_rank(a[at]) || !is_rank(b[at]) {
        return None;
    }
    meaning(a[..at].last().map_or("", |text| text))
}

/// Whether a path says that it is the part of one process.
pub(super) fn is_named(path: &Path) -> bool {
    let pieces = pieces(path.to_str().unwrap_or_default());
    let mut pairs = pieces.windows(2);
    pairs.any(|pair| meaning(pair[0]) == Some(RankEvidence::Named))
}

pub(super) fn without_numbers(path: &Path) -> String {
    path.to_string_lossy()
        .replace(|letter: char| letter.is_ascii_digit(), "")
}

/// What a number after this text counts.
fn meaning(before: &str) -> Option<RankEvidence> {
    let before = before.trim_end_matches(['-', '_', '=', '.']);
    let word = before.rsplit(|c: char| !c.is_ascii_alphabetic()).next()?;
    let is_among = |words: &[&str]| words.iter().any(|one| one.eq_ignore_ascii_case(word));
    if is_among(&RANK_WORDS) {
        Some(RankEvidence::Named)
    } else {
        (!is_among(&PROGRESS_WORDS)).then_some(RankEvidence::Possible)
    }
}

/// The numbers of a text, and what is between them.
fn pieces(mut text: &str) -> Vec<&str> {
    let mut pieces = Vec::new();
    while let Some(first) = text.chars().next() {
        let end = text.find(|c: char| c.is_ascii_digit() != first.is_ascii_digit());
        let (piece, rest) = text.split_at(end.unwrap_or(text.len()));
        pieces.push(piece);
        text = rest;
    }
    pieces
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranks_are_small_numbers_that_count_no_epochs() {
        for (a, b, expected) in [
            ("out/rank0.pt", "out/rank3.pt", Some(RankEvidence::Named)),
            ("e7-Shard_00/a", "e7-Shard_01/a", Some(RankEvidence::Named)),
            ("model_1.pt", "model_0.pt", Some(RankEvidence::Possible)),
            ("0.pt", "1.pt", Some(RankEvidence::Possible)),
            ("rank0.pt", "rank4.pt", None),
            ("rank0.pt", "rank0.pt", None),
            ("rank0.pt", "rank1.pt2", None),
            ("epoch=0.pt", "epoch=1.pt", None),
            ("1-rank0.pt", "2-rank1.pt", None),
        ] {
            assert_eq!(compare(Path::new(a), Path::new(b), 4), expected, "{a} {b}");
        }
    }
}
