//! Checks the columns of `data.embed`.

use super::columns::{Checker, Rows};
use crate::dataset::Column;
use crate::draft::quoted;
use crate::spec::{ColumnKind, DataSpec, Embedding, Missing, ModelSpec, Task};

impl Checker<'_> {
    pub(super) fn check_embedded(&mut self, data: &DataSpec, task: Task, rows: Rows) {
        for (name, embedding) in &data.embed {
            let path = format!("data.embed.{name}");
            let Some(column) = self.find(&path, name) else {
                continue;
            };
            if let Some(problem) = problem(&column, embedding, rows) {
                self.push(&path, problem);
                continue;
            }
            self.check_missing("data.missing", data, &column);
            // The limits of the network are those of a model that reads only this column.
            let model = ModelSpec::Pretrained(embedding.as_model());
            let mut alone = Checker::new(self.columns);
            let data = &DataSpec {
                missing: Missing::Fill,
                ..data.clone()
            };
            match embedding.input(name) {
                (Some(image), _) => alone.check_image(&model, data, &image),
                (_, Some(text)) => alone.check_text(&model, data, task, &text, rows),
                _ => {}
            }
            for problem in alone.problems {
                let key = problem.path.rsplit('.').next().unwrap_or_default();
                self.push(&format!("{path}.{key}"), problem.message);
            }
        }
    }
}

/// Why the network cannot read the column.
fn problem(column: &Column, embedding: &Embedding, rows: Rows) -> Option<String> {
    let name = &column.name;
    let has_images = column.has_encoded_images();
    let (image, text) = embedding.input(name);
    let network = embedding.as_model().short_name().to_owned();
    Some(match column.kind {
        _ if rows == Rows::All(column.nulls) => format!("{name:?} has no values"),
        ColumnKind::Numeric => format!(
            "{name:?} has numbers; to read them as texts, set data.types: {{ {}: text }}",
            quoted(name)
        ),
        ColumnKind::Image if !has_images => format!(
            "{name:?} has lists of numbers, but a pretrained network needs texts, or JPEG, PNG or WebP images"
        ),
        _ if has_images && text.is_some() => {
            format!("{name:?} has images, but {network} reads texts")
        }
        _ if !has_images && image.is_some() => format!(
            "{name:?} has texts, but {network} reads images; names of files must be relative to the table, and a registered dataset needs \
             --type COLUMN=image"
        ),
        _ if has_images && embedding.context.is_some() => {
            format!("{name:?} has images, and context is for texts; remove it")
        }
        _ if !has_images && embedding.size.is_some() => {
            format!("{name:?} has texts, and size is for images; remove it")
        }
        _ => return None,
    })
}
