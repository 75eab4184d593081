//! Fields for models.

use serde_json::from_value;

use super::super::field::{Field, get};
use super::super::field_type::FieldType;
use super::super::{ModelSpec, Spec, layers};

/// The accessors of a setting that some models have: `setting!(Mlp | Cnn => norm)`.
macro_rules! setting {
    ($($kind:ident)|+ => $setting:ident) => {
        accessors!(Spec { model: $(ModelSpec::$kind { $setting, .. })|+, .. } => *$setting)
    };
}

/// A setting of trees, which can be searched.
macro_rules! of_trees {
    ($setting:ident, $ty:expr, $doc:literal) => {
        Field::new(
            concat!("model.", stringify!($setting)),
            $ty,
            $doc,
            accessors!(Spec { model: ModelSpec::Trees(trees), .. } => trees.$setting),
        )
        .for_kinds(&["trees"])
        .searchable()
    };
}

/// A setting of pretrained models.
macro_rules! of_pretrained {
    ($($setting:ident).+, $ty:expr, $doc:literal) => {
        Field::new(
            concat!("model", $(".", stringify!($setting)),+),
            $ty,
            $doc,
            accessors!(Spec { model: ModelSpec::Pretrained(model), .. } => model.$($setting).+),
        )
        .for_kinds(&["pretrained"])
    };
}

const VALUES: FieldType = FieldType::Map {
    of: &FieldType::Any,
};
const ENCODER: FieldType = FieldType::Record(&[
    ("family", FieldType::Any),
    ("layers", FieldType::Any),
    ("heads", FieldType::Any),
    ("width", FieldType::Any),
    ("inner_width", FieldType::Any),
    ("epsilon", FieldType::Any),
    ("dropout", FieldType::Any),
    ("attention_dropout", FieldType::Any),
    ("text", VALUES),
    ("image", VALUES),
]);
const DECODER: FieldType = FieldType::Record(&[
    ("layers", FieldType::Any),
    ("heads", FieldType::Any),
    ("key_heads", FieldType::Any),
    ("head_width", FieldType::Any),
    ("width", FieldType::Any),
    ("inner_width", FieldType::Any),
    ("vocabulary", FieldType::Any),
    ("positions", FieldType::Any),
    ("epsilon", FieldType::Any),
    ("theta", FieldType::Any),
    ("stretch", VALUES),
    ("window", FieldType::Any),
    ("has_biases", FieldType::Any),
    ("has_head_norms", FieldType::Any),
    ("is_tied", FieldType::Any),
]);
pub(super) const NETWORK: FieldType = FieldType::Record(&[
    ("source", FieldType::Text),
    ("license", FieldType::Text),
    ("weights", VALUES),
    ("tokenizer", VALUES),
    ("features_in_bf16", FieldType::Any),
    ("resnet", VALUES),
    ("transformers_resnet", VALUES),
    ("bert", VALUES),
    ("encoder", ENCODER),
    ("decoder", DECODER),
]);

const TOKENIZER_FILE: FieldType =
    FieldType::Record(&[("file", VALUES), ("vocabulary", FieldType::int(1, 1 << 22))]);

const SOURCE: FieldType = FieldType::Record(&[
    ("name", FieldType::Text),
    ("layout", VALUES),
    ("weights", VALUES),
]);

/// Options of custom models.
pub(in super::super) const OPTIONS: &str = "model.options";
const LAYER_WIDTH: FieldType = FieldType::int(1, 65_536);

pub(in super::super) const FIELDS: &[Field] = &[
    Field::custom(
        "model.kind",
        FieldType::Choice {
            words: &["trees", "linear", "mlp", "cnn", "transformer", "llama", "pretrained", "custom", "noop"],
            unsupported: &["torchscript", "command"],
        },
        "model type; trees are gradient-boosted; llama is a language model with random weights; pretrained is a published network with a new last layer, or a published language model; a search can compare trees, mlp and linear; noop is a dummy model without data, for testing a fleet",
        |s| get(&s.model.kind()),
        |s, v| {
            let model = v.as_str().and_then(ModelSpec::of_kind);
            if let Some(model) = model.filter(|model| model.kind() != s.model.kind()) {
                s.model = model;
            }
        },
    )
    .required()
    .searchable(),
    Field::new(
        "model.from",
        FieldType::Text,
        "a network to fine-tune, from whose weights each trial starts: a checkpoint, a trial or sweep for its best checkpoint, a registered model, an exported file, or {inputs.NAME}; see forks-and-warm-starts.md",
        accessors!(continuation.from),
    ),
    Field::new(
        "model.source",
        SOURCE,
        "the name and the files of that network; set when the spec is submitted, which replaces what the spec says",
        accessors!(continuation.source),
    ),
    Field::unsupported("model.argv").for_kinds(&["command"]),
    Field::new(
        "model.name",
        FieldType::Name,
        "name under which your own model is registered, see your-own-model.md",
        setting!(Custom => name),
    )
    .for_kinds(&["custom"]),
    Field::new(
        OPTIONS,
        FieldType::Map {
            of: &FieldType::AnyScalarAsText,
        },
        "settings of your own model; to search one, use model.options.NAME in search.parameters",
        setting!(Custom => options),
    )
    .for_kinds(&["custom"]),
    Field::new(
        "model.hidden",
        FieldType::List {
            of: &LAYER_WIDTH,
            min: 1,
            max: 64,
        },
        "widths of the hidden layers",
        setting!(Mlp => hidden),
    )
    .for_kinds(&["mlp"])
    .searchable(),
    Field::new(
        "model.channels",
        FieldType::List {
            of: &FieldType::int(1, 4_096),
            min: 1,
            max: 16,
        },
        "output channels of the convolution blocks",
        setting!(Cnn => channels),
    )
    .for_kinds(&["cnn"])
    .searchable(),
    Field::new(
        "model.kernel",
        FieldType::int(1, 31),
        "kernel size, an odd number",
        setting!(Cnn => kernel),
    )
    .for_kinds(&["cnn"])
    .searchable(),
    Field::new(
        "model.hidden",
        LAYER_WIDTH,
        "width of the dense layer before the output",
        setting!(Cnn => hidden),
    )
    .for_kinds(&["cnn"])
    .searchable(),
    Field::custom(
        "model.layers",
        FieldType::int(1, 64),
        "number of hidden layers; if model.hidden has fewer entries, its last entry is repeated",
        |_| None, // stored as the length of the list
        |s, v| layers::set(&mut s.model, from_value(v).unwrap_or(1)),
    )
    .for_kinds(&["mlp"])
    .searchable(),
    Field::custom(
        "model.layers",
        FieldType::int(1, 16),
        "number of blocks; if model.channels has fewer entries, its last entry is repeated",
        |_| None, // stored as the length of the list
        |s, v| layers::set(&mut s.model, from_value(v).unwrap_or(1)),
    )
    .for_kinds(&["cnn"])
    .searchable(),
    Field::new(
        "model.layers",
        FieldType::int(1, 128),
        "number of transformer layers",
        setting!(Transformer | Llama => layers),
    )
    .for_kinds(&["transformer", "llama"])
    .searchable(),
    Field::new(
        "model.heads",
        FieldType::int(1, 128),
        "attention heads per layer; model.width must be a multiple of this number",
        setting!(Transformer | Llama => heads),
    )
    .for_kinds(&["transformer", "llama"])
    .searchable(),
    Field::new(
        "model.width",
        FieldType::int(1, 16_384),
        "embedding dimension",
        setting!(Transformer | Llama => width),
    )
    .for_kinds(&["transformer", "llama"])
    .searchable(),
    Field::new(
        "model.tokenizer",
        FieldType::Text,
        "a model of the Hugging Face Hub as NAME or NAME@REVISION, or a folder relative to this file, whose tokenizer.json divides the text; default: bytes",
        setting!(Llama => tokenizer),
    )
    .for_kinds(&["llama"]),
    Field::new(
        "model.tokenizer_file",
        TOKENIZER_FILE,
        "the file and the size of that tokenizer; set when the spec is submitted, which replaces what the spec says",
        setting!(Llama => tokenizer_file),
    )
    .for_kinds(&["llama"]),
    Field::new(
        "model.activation",
        FieldType::choice(&["relu", "gelu", "tanh", "silu"]),
        "activation function",
        setting!(Mlp | Cnn => activation),
    )
    .for_kinds(&["mlp", "cnn"])
    .searchable(),
    Field::new(
        "model.dropout",
        FieldType::below(0.0, 1.0),
        "dropout probability",
        setting!(Mlp | Cnn | Transformer => dropout),
    )
    .for_kinds(&["mlp", "cnn", "transformer"])
    .searchable(),
    Field::new(
        "model.norm",
        FieldType::choice(&["none", "batch", "layer"]),
        "normalisation: batch, layer or none",
        setting!(Mlp | Cnn => norm),
    )
    .for_kinds(&["mlp", "cnn"])
    .searchable(),
    of_trees!(learning_rate, FieldType::above(0.0, 1.0), "factor for each new tree; a smaller one needs more rounds (train.epochs)"),
    of_trees!(depth, FieldType::int(1, 16), "maximum depth of a tree"),
    of_trees!(min_leaf_weight, FieldType::real(1e-3, 1e9), "minimum weight of a leaf. A row weighs 1 in a regression, and p * (1 - p) in a classification, where p is its predicted probability"),
    of_trees!(l2, FieldType::real(0.0, 1e9), "L2 penalty on the values of leaves"),
    of_trees!(row_share, FieldType::above(0.0, 1.0), "share of the rows that each round draws at random"),
    of_trees!(column_share, FieldType::above(0.0, 1.0), "share of the features that each tree draws at random"),
    of_pretrained!(name, FieldType::Text, "a model of the Hugging Face Hub as NAME or NAME@REVISION, or a folder relative to this file; see pretrained.md"),
    of_pretrained!(train, FieldType::choice(&["head", "all", "lora"]), "what is trained: only the new last layer, or also the network; of a language model, by default only adapters (lora)"),
    of_pretrained!(lora.rank, FieldType::int(1, 1_024), "rank of the adapters of a language model").searchable(),
    of_pretrained!(lora.alpha, FieldType::above(0.0, 1e6), "the output of an adapter is multiplied by alpha / rank").searchable(),
    of_pretrained!(lora.dropout, FieldType::below(0.0, 1.0), "dropout probability before each adapter").searchable(),
    of_pretrained!(dropout, FieldType::below(0.0, 1.0), "dropout probability before the last layer").searchable(),
    of_pretrained!(network, NETWORK, "the files, sizes and licence of the network; set when the spec is submitted, which replaces what the spec says"),
    Field::new(
        "model.x",
        FieldType::real(-1e6, 1e6),
        "determines the result: valid.loss = (x - 0.3)^2 + 1/e at epoch e",
        setting!(Noop => x),
    )
    .for_kinds(&["noop"])
    .searchable(),
    Field::new(
        "model.sleep",
        FieldType::Duration { min_ms: 0 },
        "time per epoch",
        setting!(Noop => sleep_ms),
    )
    .for_kinds(&["noop"])
    .searchable(),
];
