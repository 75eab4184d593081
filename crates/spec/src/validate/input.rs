//! Finds and checks the column of a model that reads an image or a text.

use super::Rows;
use super::columns::Checker;
use crate::dataset::Column;
use crate::network::NetworkInput;
use crate::spec::language_model::{MESSAGES, answer_column};
use crate::spec::{
    Augment, ColumnKind, DataSpec, ImageColumn, Missing, ModelInput, ModelSpec, Task, TextColumn,
};

/// The size of encoded images for a model that is not pretrained, if the spec has no `data.image`.
const IMAGE_SIZE: u32 = 64;
/// A tokenizer adds one token before a text, and one after it.
const TOKENS_MIN: u32 = 3;

/// Sets the column with the images or the texts of a model, if the dataset has only one.
pub(super) fn complete_input(
    model: &ModelSpec,
    task: Option<Task>,
    data: &mut DataSpec,
    columns: &[Column],
) {
    if let (ModelSpec::Pretrained(_), Some(Task::LanguageModel), Some(text)) =
        (model, task, &mut data.text)
    {
        let names = columns.iter().map(|column| column.name.as_str());
        let names: Vec<&str> = names
            .filter(|name| !data.drop.iter().any(|dropped| dropped == name))
            .collect();
        if let (MESSAGES, Some(name)) = (text.column.as_str(), answer_column(&names)) {
            name.clone_into(&mut text.column);
        }
        return;
    }

    let only = |kind: ColumnKind| {
        let is_used = |column: &&Column| column.kind == kind && !data.drop.contains(&column.name);
        let mut used = columns.iter().filter(is_used);
        used.next().filter(|_| used.next().is_none())
    };
    let images = only(ColumnKind::Image);
    let texts = only(ColumnKind::Text);
    let exists = |name: &str| columns.iter().any(|column| column.name == name);
    let has_images = data.image.is_some() || images.is_some_and(Column::has_encoded_images);
    let input = match model.input() {
        ModelInput::ImagesOrText if has_images && data.text.is_none() => ModelInput::Images,
        ModelInput::ImagesOrText => ModelInput::Text,
        input => input,
    };
    match (&mut data.image, &mut data.text) {
        (None, None) if input == ModelInput::Images => {
            data.image = images.and_then(|column| image_settings(model, column));
        }
        (None, None) if input == ModelInput::Text => {
            data.text = texts.map(|column| TextColumn {
                column: column.name.clone(),
                context: 128,
            });
        }
        // The default names, which a table may not have.
        (Some(image), _) if image.is_encoded() && image.column == "image" && !exists("image") => {
            images.inspect(|column| image.column.clone_from(&column.name));
        }
        (_, Some(text))
            if input == ModelInput::Text && text.column == "text" && !exists("text") =>
        {
            texts.inspect(|column| text.column.clone_from(&column.name));
        }
        _ => {}
    }
}

fn image_settings(model: &ModelSpec, column: &Column) -> Option<ImageColumn> {
    let (shape, size) = if column.has_encoded_images() {
        ([0; 3], (!model.is_pretrained()).then_some(IMAGE_SIZE))
    } else {
        (square_shape(column.width)?, None)
    };
    Some(ImageColumn {
        column: column.name.clone(),
        shape,
        size,
    })
}

impl Checker<'_> {
    /// Checks that the spec names the kind of input that its model needs.
    pub(super) fn check_kind_of_input(&mut self, model: &ModelSpec, data: &DataSpec) {
        let name = match model {
            ModelSpec::Pretrained(model) => model.short_name().to_owned(),
            model => format!("a {}", model.kind()),
        };
        let image = if model.is_pretrained() {
            "data.image: { column: image }"
        } else {
            "data.image: { column: image, shape: [1, 28, 28] }"
        };
        let text = "data.text: { column: body, context: 128 }";
        let (path, need, example) = match (model.input(), &data.image, &data.text) {
            (ModelInput::Images, None, _) => ("data.image", "images", image.to_owned()),
            (ModelInput::Text, _, None) => ("data.text", "text", text.to_owned()),
            (ModelInput::ImagesOrText, None, None) => {
                ("data", "images or text", format!("{image} or {text}"))
            }
            (_, None, _) if data.augment != Augment::default() => {
                let message = "only has an effect on images; remove it, or set data.image";
                return self.push("data.augment", message);
            }
            _ => return,
        };
        self.push(
            path,
            format!("{name} needs {need}; choose the column, for example {example}"),
        );
    }

    pub(super) fn check_image(&mut self, model: &ModelSpec, data: &DataSpec, image: &ImageColumn) {
        if let Some(column) = self.find("data.image.column", &image.column) {
            let [channels, height, width] = image.shape.map(u64::from);
            let values = channels * height * width;
            if column.kind != ColumnKind::Image {
                let kind = column.kind.name();
                let message = format!(
                    "{:?} is {kind}, not an image ({})",
                    image.column,
                    if image.is_encoded() {
                        "to store the files that it names, add the dataset with --type COLUMN=image"
                    } else {
                        "a list of numbers of one length, or bytes"
                    }
                );
                self.push("data.image.column", message);
            } else if column.has_encoded_images() {
                if !image.is_encoded() {
                    let message = format!(
                        "{:?} has JPEG, PNG or WebP images, whose shapes may differ; set data.image.size instead",
                        image.column
                    );
                    self.push("data.image.shape", message);
                }
            } else if image.is_encoded() || model.is_pretrained() {
                let hint = if model.is_pretrained() {
                    "a pretrained model needs JPEG, PNG or WebP images; save them as files, or use model.kind: cnn"
                } else {
                    "they cannot be resized; set data.image.shape instead of data.image.size"
                };
                let message = format!("{:?} has lists of pixels, but {hint}", image.column);
                self.push("data.image", message);
            } else if u64::from(column.width) != values {
                let found = column.width;
                let message = format!(
                    "[{channels}, {height}, {width}] has {values} values, but an image in {:?} has {found}{}",
                    image.column,
                    square_hint(found)
                );
                self.push("data.image.shape", message);
            }

            self.check_missing("data.image.column", data, &column);
            self.check_finite("data.image.column", &column);
        }

        if let Some((network, size)) = model.network().zip(image.size)
            && let Some(message) = network.architecture.refuses_size(size)
        {
            self.push("data.image.size", message);
        }

        let [_, height, width] = image.sides();
        if let Some(kernel) = model.kernel_if_larger_than(height, width) {
            let message = format!("{kernel} is larger than the image, {height} by {width}");
            self.push("model.kernel", message);
        }
    }

    pub(super) fn check_text(
        &mut self,
        model: &ModelSpec,
        data: &DataSpec,
        task: Task,
        text: &TextColumn,
        rows: Rows,
    ) {
        const PATH: &str = "data.text.column";
        let reads_examples = model.is_pretrained() && task == Task::LanguageModel;
        if reads_examples
            && text.column == MESSAGES
            && self.columns.iter().all(|column| column.name != MESSAGES)
        {
            let message = "a language model reads the column messages, the columns prompt and completion, or plain text; rename your columns, or name the one with the text here";
            return self.push(PATH, message);
        }
        let Some(column) = self.find(PATH, &text.column) else {
            return;
        };
        if !matches!(column.kind, ColumnKind::Text | ColumnKind::Categorical) {
            let kind = column.kind.name();
            self.push(PATH, format!("{:?} is {kind}, not text", column.name));
        }
        self.check_missing(PATH, data, &column);
        if reads_examples {
            return;
        }
        if let Some(NetworkInput::Text { positions, .. }) =
            model.network().map(|network| network.architecture.input())
            && !(TOKENS_MIN..=positions).contains(&text.context)
        {
            let context = text.context;
            let message = format!(
                "is {context}, but the network reads from {TOKENS_MIN} to {positions} tokens"
            );
            self.push("data.text.context", message);
        }
        if let (Task::LanguageModel, Rows::All(rows), Some(bytes)) = (task, rows, column.bytes) {
            let dropped = match data.missing {
                Missing::Drop => column.nulls,
                _ => 0,
            };
            // Texts are joined with line breaks.
            let line_breaks = rows.saturating_sub(dropped).saturating_sub(1);
            self.check_windows(data, text, bytes + line_breaks);
        }
    }

    /// Checks that each part of a language model's text is long enough for the context and the next
    /// byte.
    fn check_windows(&mut self, data: &DataSpec, text: &TextColumn, bytes: u64) {
        const PATH: &str = "data.text.context";
        let context = u64::from(text.context);
        let shares = data.split.byte_shares(bytes);
        let parts = [
            ("train", data.split.train, shares.train),
            ("valid", data.split.valid, shares.valid),
            ("test", data.split.test, shares.test),
        ]
        .into_iter()
        .filter(|(_, share, _)| *share > 0.0);
        let Some((part, _, part_bytes)) = parts.min_by_key(|(_, _, bytes)| *bytes) else {
            return;
        };
        if part_bytes > context {
            return;
        }
        let hint = match part_bytes {
            0 | 1 => "use a longer text".into(),
            _ => format!("use at most {}", part_bytes - 1),
        };
        let message = format!(
            "a context of {context} needs {} bytes, but {part} has only {part_bytes} of {bytes}; {hint}",
            context + 1
        );
        self.push(PATH, message);
    }
}

fn square_hint(values: u32) -> String {
    square_shape(values).map_or_else(String::new, |shape| format!("; did you mean {shape:?}?"))
}

/// Channels, height and width of a square grey or colour image with this number of values.
pub(crate) fn square_shape(values: u32) -> Option<[u32; 3]> {
    [1, 3].into_iter().find_map(|channels| {
        let side = (values / channels).isqrt();
        (side > 1 && channels * side * side == values).then_some([channels, side, side])
    })
}
