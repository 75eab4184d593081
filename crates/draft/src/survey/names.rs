//! Names rank candidates; only a run decides among them.

/// The parts of a name, in lower case and without digits.
pub fn words(name: &str) -> Vec<String> {
    name.split(|c: char| !c.is_alphabetic())
        .filter(|word| !word.is_empty())
        .map(str::to_lowercase)
        .collect()
}

/// `wanted`: words with spaces between them.
pub fn has_word(name: &str, wanted: &str) -> bool {
    words(name)
        .iter()
        .any(|word| wanted.split(' ').any(|one| one == word))
}

/// The hyperparameters that `bonfire_training.py` can see in a training.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Hyperparameter {
    Lr,
    WeightDecay,
    Dropout,
    Momentum,
    Batch,
}

impl Hyperparameter {
    pub const ALL: [Hyperparameter; 5] = [
        Self::Lr,
        Self::WeightDecay,
        Self::Dropout,
        Self::Momentum,
        Self::Batch,
    ];

    /// How usual a name is for this hyperparameter: 0 for the most usual one.
    pub fn rank(self, name: &str) -> Option<usize> {
        position_in(
            match self {
                Self::Lr => "learningrate lr lr0 baselr initlr maxlr",
                Self::WeightDecay => "weightdecay wd",
                Self::Dropout => "dropout drop droprate dropoutrate",
                Self::Momentum => "momentum",
                Self::Batch => "batchsize batch trainbatchsize perdevicetrainbatchsize",
            },
            name,
        )
    }
}

/// Looks for the last part of a dotted name, without its separators, among words with spaces
/// between them.
pub fn position_in(names: &str, name: &str) -> Option<usize> {
    let last = name
        .rsplit('.')
        .next()?
        .to_lowercase()
        .replace(['_', '-'], "");
    names.split(' ').position(|name| name == last)
}
