//! Finds the images on which a model is most wrong.

use bonfire_client::text;
use bonfire_data::{Cell, ModelColumns, Table};
use bonfire_domain::dataset::{InputShape, OutputShape};
use bonfire_engine::Batch;
use bonfire_serving::model::{ClassRule, width};

/// Number of pictures in a report.
const MISTAKES_MAX: usize = 24;

#[derive(Debug)]
pub struct Mistake {
    /// The name of the file, or the number of the row.
    pub name: String,
    /// An address for a web page.
    pub picture: String,
    pub label: String,
    pub prediction: String,
    /// Higher is worse.
    error: f64,
}

/// The worst mistakes so far, the worst one first.
#[derive(Debug, Default)]
pub struct Mistakes(pub Vec<Mistake>);

/// Rows with their predictions.
pub struct Predicted<'a> {
    pub batch: &'a Batch,
    /// The number of rows before these.
    pub first: u64,
    /// Has the names of the files, if the rows are files.
    pub names: &'a Table,
    pub labels: &'a [f64],
    pub predictions: &'a [f64],
}

impl Mistakes {
    /// `None` if the model reads no images.
    pub fn of(columns: &ModelColumns) -> Option<Mistakes> {
        matches!(columns.input, InputShape::Image(_)).then(Mistakes::default)
    }

    pub fn add(&mut self, columns: &ModelColumns, rule: ClassRule, rows: &Predicted<'_>) {
        let predictions = rows.predictions.chunks(width(&columns.output));
        for (row, (label, predicted)) in rows.labels.iter().zip(predictions).enumerate() {
            let (error, label, prediction) = match &columns.output {
                OutputShape::Classes { names, .. } => {
                    let label = *label as usize;
                    let class = rule.class(predicted);
                    if class == label {
                        continue;
                    }
                    let prediction =
                        format!("{} ({:.0} %)", names[class], 100.0 * predicted[class]);
                    (-predicted[label], names[label].clone(), prediction)
                }
                _ => {
                    let [shown_label, shown] = [*label, predicted[0]].map(text::number);
                    ((label - predicted[0]).abs(), shown_label, shown)
                }
            };

            let place = self.0.partition_point(|worse| worse.error >= error);
            if place == MISTAKES_MAX {
                continue;
            }

            let name = match rows.names.first().map(|(_, cells)| &cells[row]) {
                Some(Cell::Text(file)) => file.clone(),
                _ => format!("row {}", rows.first + row as u64 + 1),
            };
            let picture = columns.picture(rows.batch, row).unwrap_or_default();
            self.0.insert(
                place,
                Mistake {
                    name,
                    picture,
                    label,
                    prediction,
                    error,
                },
            );
            self.0.truncate(MISTAKES_MAX);
        }
    }
}
