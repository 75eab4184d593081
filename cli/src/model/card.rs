//! `model card`: describes a model as Markdown or as a web page, from the description that is
//! stored with the model.

use std::fmt::Write as _;
use std::path::Path;

use bonfire_client::{cannot_write, text};
use bonfire_domain::dataset::Encoding;
use bonfire_domain::view::Provenance;
use bonfire_serving::model::TrainedModel;
use bonfire_serving::model::origin::{fold_note, refit_note};
use serde_json::{Value, json};

use crate::args::Global;
use crate::output::drift::escape;
use crate::output::errors::{Exit, Outcome};
use crate::output::print;

pub async fn write(global: &Global, model: &str, file: &Path) -> Outcome {
    let (trained, link) = super::find(global, model).await?;
    let mut card = Card::of(&trained);
    if let Some(link) = link
        && let Some(provenance) = super::registry::provenance(&link, &trained).await
    {
        card.add_provenance(provenance);
    }
    if trained.is_program() {
        card.sections.retain(|section| !section.rows.is_empty());
    }
    let is_page = file
        .extension()
        .is_some_and(|extension| extension == "html" || extension == "htm");
    let text = if is_page {
        card.page()
    } else {
        card.markdown()
    };
    std::fs::write(file, text).map_err(cannot_write(file))?;
    print(&format!("{} is written", file.display()));
    Ok(Exit::Done)
}

struct Card {
    title: String,
    purpose: String,
    sections: Vec<Section>,
    /// As JSON.
    spec: String,
}

struct Section {
    title: &'static str,
    header: &'static [&'static str],
    rows: Vec<Vec<String>>,
}

/// A value as text; empty for null.
fn value_text(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        value => text::exact(value),
    }
}

/// The name of a column, the kind of its encoding, and its statistics.
fn input_row(encoding: &Encoding) -> Vec<String> {
    let (column, kind, statistics) = match encoding {
        Encoding::Standardise {
            column, mean, std, ..
        } => {
            let statistics = format!("mean {}, deviation {}", json!(mean), json!(std));
            (column, "standardise", statistics)
        }
        Encoding::Number { column, .. } => (column, "number", String::new()),
        Encoding::Date {
            column,
            number,
            parts,
            ..
        } => {
            let parts = parts.iter().map(|input| input.part.name());
            let inputs: Vec<_> = number.iter().map(|_| "number").chain(parts).collect();
            (column, "date", inputs.join(", "))
        }
        Encoding::OneHot { column, values } | Encoding::Category { column, values } => {
            let is_one_hot = matches!(encoding, Encoding::OneHot { .. });
            let names = values[..values.len().min(20)].join(", ");
            (
                column,
                if is_one_hot { "one_hot" } else { "category" },
                format!("{} values: {names}", values.len()),
            )
        }
        Encoding::Image { column, .. } => (column, "image", String::new()),
        Encoding::Bytes { column } => (column, "bytes", String::new()),
        Encoding::EncodedImage {
            column,
            preprocessing,
        } => {
            let statistics = format!("{0} by {0} pixels", preprocessing.size);
            (column, "encoded_image", statistics)
        }
        Encoding::Tokens {
            column, context, ..
        } => (column, "tokens", format!("the first {context} tokens")),
        Encoding::Embedded(embedded) => {
            let input = input_row(&embedded.input).pop().unwrap_or_default();
            let statistics = format!("{} features of {input}", embedded.centre.len());
            return vec![
                encoding.column().to_owned(),
                "embedded".to_owned(),
                statistics,
            ];
        }
    };

    vec![column.clone(), kind.to_owned(), statistics]
}

impl Card {
    fn of(trained: &TrainedModel) -> Card {
        let description = &trained.description;
        let version = trained
            .version
            .as_ref()
            .map_or_else(String::new, |version| format!(", version {version}"));
        let model = &description.spec["model"];
        let is_pretrained = description.model_kind() == Some("pretrained");
        let of_network = |value: &Value, otherwise: &str| {
            if is_pretrained {
                value.as_str().unwrap_or(otherwise).into()
            } else {
                Value::Null
            }
        };

        let positive = description
            .output
            .as_ref()
            .and_then(|output| output.classes().get(trained.positive(output)?.class));
        let (unit, length) = match description.epoch {
            0 if trained.is_program() => ("Steps", description.step),
            epoch => ("Epochs", epoch),
        };
        let results = description.results.clone().unwrap_or_default();
        let facts = [
            ("Task", &description.spec["task"]),
            ("Model", &model["kind"]),
            ("Network", &of_network(&model["name"], "")),
            (
                "Source of the network",
                &of_network(&model["network"]["source"], "a folder"),
            ),
            (
                "Licence of the network",
                &of_network(&model["network"]["license"], "not stated"),
            ),
            ("Trained part", &model["train"]),
            ("Predicts", &description.spec["data"]["label"]),
            ("Positive class", &json!(positive)),
            ("Threshold", &json!(trained.threshold_note())),
            ("Cross-validation", &json!(fold_note(description))),
            ("Refit", &json!(refit_note(description))),
            ("Mean over new seeds", &json!(results.mean)),
            (
                "Not as asked for",
                &json!((!results.caveats.is_empty()).then(|| results.caveats.join("; "))),
            ),
            ("Trial", &json!(description.trial)),
            (unit, &json!(length)),
            (
                "Value of the checkpoint",
                &json!(description.value.filter(|_| trained.is_program())),
            ),
            ("Dataset", &description.spec["data"]["dataset"]),
            (
                "Version of the dataset",
                &json!(description.dataset_version),
            ),
            ("Build and processor", &json!(description.numerics)),
        ];
        let facts = facts.iter().filter(|(_, value)| !value.is_null());

        let embed = description.spec["data"]["embed"].as_object();
        let networks = embed.into_iter().flatten().map(|(column, embedding)| {
            let network = &embedding["network"];
            let text = format!(
                "{}; source: {}; licence: {}",
                value_text(&embedding["name"]),
                network["source"].as_str().unwrap_or("a folder"),
                network["license"].as_str().unwrap_or("not stated")
            );
            vec![format!("Network of {column}"), text]
        });

        let mut metrics = description.metrics.clone();
        metrics.extend(
            results
                .test
                .iter()
                .map(|(name, value)| (name.clone(), json!(value))),
        );
        let metrics = metrics.iter();
        let section = |title, header, rows| Section {
            title,
            header,
            rows,
        };

        Card {
            title: format!("{}{version}", trained.name),
            purpose: value_text(&description.spec["description"]),
            sections: vec![
                section(
                    "Facts",
                    &["", ""],
                    facts
                        .map(|(name, value)| vec![(*name).to_owned(), value_text(value)])
                        .chain(networks)
                        .collect(),
                ),
                section(
                    match trained.threshold_class() {
                        Some(_) => "Results without the threshold",
                        None => "Results",
                    },
                    &["metric", "value"],
                    metrics
                        .map(|(name, value)| vec![trained.metric_title(name), value_text(value)])
                        .collect(),
                ),
                section(
                    "Input",
                    &["column", "kind", "statistics of the training rows"],
                    description.preprocessing.iter().map(input_row).collect(),
                ),
            ],
            spec: serde_json::to_string_pretty(&description.spec).unwrap_or_default(),
        }
    }

    fn add_provenance(&mut self, mut provenance: Provenance) {
        provenance.source.append(&mut provenance.data);
        for (title, header, facts) in [
            ("Parameters", &["parameter", "value"], provenance.parameters),
            ("What made it", &["", ""], provenance.source),
            (
                "Python packages",
                &["package", "version"],
                provenance.packages,
            ),
        ] {
            let rows: Vec<_> = facts
                .into_iter()
                .map(|(name, value)| vec![name, value])
                .collect();
            if !rows.is_empty() {
                self.sections.push(Section {
                    title,
                    header,
                    rows,
                });
            }
        }
    }

    fn markdown(&self) -> String {
        let mut out = format!("# {}\n", escape_markdown(&self.title));
        if !self.purpose.is_empty() {
            let lines: Vec<String> = self.purpose.lines().map(escape_line).collect();
            // Writing to a string cannot fail.
            let _ = writeln!(out, "\n{}", lines.join("\n"));
        }
        for Section {
            title,
            header,
            rows,
        } in &self.sections
        {
            let line = "---|".repeat(header.len());
            let _ = writeln!(out, "\n## {title}\n\n| {} |\n|{line}", header.join(" | "));
            for row in rows {
                let cells = row.iter().map(|cell| escape_markdown(cell));
                let _ = writeln!(out, "| {} |", cells.collect::<Vec<_>>().join(" | "));
            }
        }
        let _ = writeln!(out, "\n## Training\n\n```json\n{}\n```", self.spec);
        out
    }

    fn page(&self) -> String {
        let title = escape(&self.title);
        let mut out = format!(
            "<!doctype html>\n<html lang=\"en\"><head><meta charset=\"utf-8\"><title>{title}</title>\n\
             <style>body {{ font: 15px system-ui, sans-serif; max-width: 60rem; margin: 2rem auto; padding: 0 1rem }} \
             td, th {{ padding: .2rem .8rem; text-align: left; border-bottom: 1px solid #ddd }}</style>\n\
             </head><body><h1>{title}</h1>\n<p>{}</p>\n",
            escape(&self.purpose)
        );
        for section in &self.sections {
            let _ = writeln!(out, "<h2>{}</h2>\n<table>", section.title);
            let header = section.header.iter().map(|&name| name.to_owned()).collect();
            for (row, tag) in
                std::iter::once((&header, "th")).chain(section.rows.iter().map(|row| (row, "td")))
            {
                out.push_str("<tr>");
                for cell in row {
                    let _ = write!(out, "<{tag}>{}</{tag}>", escape(cell));
                }
                out.push_str("</tr>\n");
            }
            out.push_str("</table>\n");
        }
        let _ = writeln!(
            out,
            "<h2>Training</h2>\n<pre>{}</pre>\n</body></html>",
            escape(&self.spec)
        );
        out
    }
}

/// Text that Markdown shows as it is, on one line. It cannot add links, images, HTML or cells.
fn escape_markdown(text: &str) -> String {
    let letters: Vec<char> = text.chars().collect();
    let is_in_word = |i: usize| {
        i > 0
            && letters[i - 1].is_alphanumeric()
            && letters
                .get(i + 1)
                .is_some_and(|next| next.is_alphanumeric())
    };
    let mut out = String::new();
    for (i, letter) in letters.iter().copied().enumerate() {
        match letter {
            // Not all converters accept a backslash before these.
            '<' => out.push_str("&lt;"),
            '>' => out.push_str("&gt;"),
            '&' => out.push_str("&amp;"),
            '_' if is_in_word(i) => out.push(letter),
            '\\' | '`' | '*' | '_' | '[' | ']' | '|' | '~' | '#' | '$' => {
                out.extend(['\\', letter])
            }
            _ if letter.is_control() => out.push(' '),
            _ => out.push(letter),
        }
    }
    out
}

/// As [`escape_markdown`], for text that begins a line. There it could also start a list or code,
/// or make the line above a heading.
fn escape_line(line: &str) -> String {
    let mut line = escape_markdown(line).trim().to_owned();
    let digits = line.bytes().take_while(u8::is_ascii_digit).count();
    let marks: &[char] = if digits > 0 {
        &['.', ')']
    } else {
        &['-', '+', '=', ':']
    };
    if line[digits..].starts_with(marks) {
        line.insert(digits, '\\');
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_of_users_adds_nothing_to_the_markdown() {
        let cells = [
            "![a](b.png) <img src=b>",
            "a\\|b\r\n# c",
            "petal_width *_x_* `y` &amp;",
        ];

        let card = Card {
            title: "<b>".to_owned(),
            purpose: "Finds churn.\n===\n    ```\n1. [a](b)".to_owned(),
            sections: vec![Section {
                title: "Input",
                header: &["a", "b", "c"],
                rows: vec![cells.map(str::to_owned).to_vec()],
            }],
            spec: "{}".to_owned(),
        };

        let expected = r"# &lt;b&gt;

Finds churn.
\===
\`\`\`
1\. \[a\](b)

## Input

| a | b | c |
|---|---|---|
| !\[a\](b.png) &lt;img src=b&gt; | a\\\|b  \# c | petal_width \*\_x\_\* \`y\` &amp;amp; |

## Training

```json
{}
```
";
        assert_eq!(card.markdown(), expected);
    }
}
