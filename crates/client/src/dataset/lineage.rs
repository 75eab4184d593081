//! Reports imports and computations as OpenLineage events to a catalog such as Marquez or DataHub.

use std::time::Duration;

use bonfire_domain::WallMs;
use bonfire_domain::dataset::{DatasetManifest, total_bytes};
use bonfire_domain::view::time_text;
use bonfire_web::reason;
pub use bonfire_web::variable;
use http::header;
use serde_json::{Value, json};

use crate::documents::{self, now};
use crate::{Error, Reporter, api};

/// Environment variables with the address of the catalog, its API key, and the namespace of this
/// fleet. Other clients of OpenLineage use the same ones.
const URL: &str = "OPENLINEAGE_URL";
const KEY: &str = "OPENLINEAGE_API_KEY";
const NAMESPACE: &str = "OPENLINEAGE_NAMESPACE";
const SPEC: &str = "https://openlineage.io/spec";
const PRODUCER: &str = concat!("urn:bonfire:", env!("CARGO_PKG_VERSION"));
/// Timeout for a catalog that does not answer.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Identifies a dataset in the catalog: its namespace (empty for datasets of this fleet) and its
/// name.
pub type CatalogName = (String, String);

/// Whether events are sent to a catalog.
pub fn has_catalog() -> bool {
    variable(URL).is_some()
}

/// An import or a computation.
pub struct LineageOperation {
    name: String,
    began: WallMs,
}

impl LineageOperation {
    /// - `name`: of the resulting dataset.
    pub fn begin(name: &str) -> LineageOperation {
        let name = name.to_owned();
        LineageOperation { name, began: now() }
    }

    /// Reports the result to the catalog, if one is configured. Errors are only noted.
    pub async fn end(
        self,
        inputs: Vec<CatalogName>,
        result: Result<&DatasetManifest, &Error>,
        reporter: Reporter,
    ) {
        let Some(url) = variable(URL) else {
            return;
        };
        let namespace = variable(NAMESPACE).unwrap_or_else(|| "bonfire".to_owned());
        let sent = async {
            let run = run_id(now(), documents::random_id()?, documents::random_id()?);
            for event in self.events(&namespace, &run, inputs, result) {
                post(&url, variable(KEY), &event).await?;
            }
            Ok::<_, Error>(())
        };
        let sent = tokio::time::timeout(TIMEOUT, sent).await;
        match sent {
            Ok(Ok(())) => {}
            Ok(Err(failure)) => reporter.note(&format!("{URL}: {}", failure.text)),
            Err(_) => reporter.note(&format!("{URL}: {url} does not answer")),
        }
    }

    /// Events for the start and the end.
    fn events(
        &self,
        namespace: &str,
        run: &str,
        inputs: Vec<CatalogName>,
        result: Result<&DatasetManifest, &Error>,
    ) -> [Value; 2] {
        let input = |(server, name): CatalogName| {
            // Datasets of the fleet use the namespace under which they were first reported.
            let server = if server.is_empty() {
                namespace
            } else {
                &server
            };
            json!({ "namespace": server, "name": name })
        };
        let inputs: Vec<Value> = inputs.into_iter().map(input).collect();
        let mut output = json!({ "namespace": namespace, "name": self.name });
        let event = |kind: &str, at: WallMs, output: &Value| {
            json!({
                "eventType": kind,
                "eventTime": time_text(at),
                "producer": PRODUCER,
                "schemaURL": format!("{SPEC}/2-0-2/OpenLineage.json#/$defs/RunEvent"),
                "run": { "runId": run },
                "job": { "namespace": namespace, "name": self.name },
                "inputs": inputs,
                "outputs": [output],
            })
        };
        let began = event("START", self.began, &output);

        let mut ended = match result {
            Ok(dataset) => {
                let (of_dataset, of_output) = facets(dataset);
                output["facets"] = of_dataset;
                output["outputFacets"] = of_output;
                event("COMPLETE", now(), &output)
            }
            Err(_) => event("FAIL", now(), &output),
        };

        if let Err(failure) = result {
            ended["run"]["facets"] = json!({ "errorMessage": facet("1-0-1", "ErrorMessageRunFacet", json!({
                "message": bonfire_domain::model::password::hide_in(&failure.text), "programmingLanguage": "none",
            })) });
        }

        [began, ended]
    }
}

/// A UUID of version 7, which sorts by time.
fn run_id(now: WallMs, high: u64, low: u64) -> String {
    let time = now.0 & 0xFFFF_FFFF_FFFF;
    let high = (time << 16) | 0x7000 | (high & 0x0FFF);
    let low = (low >> 2) | (1 << 63);
    let text = format!("{high:016x}{low:016x}");
    let parts = [
        &text[..8],
        &text[8..12],
        &text[12..16],
        &text[16..20],
        &text[20..],
    ];
    parts.join("-")
}

fn facet(version: &str, name: &str, mut content: Value) -> Value {
    content["_producer"] = json!(PRODUCER);
    content["_schemaURL"] = json!(format!("{SPEC}/facets/{version}/{name}.json#/$defs/{name}"));
    content
}

/// Describes the rows: facets of the dataset, and of this version of it.
fn facets(dataset: &DatasetManifest) -> (Value, Value) {
    let column = |column: &bonfire_domain::dataset::Column| {
        let kind = serde_json::to_value(column.kind).unwrap_or_default();
        json!({ "name": column.name, "type": kind })
    };
    let fields: Vec<Value> = dataset.columns.iter().map(column).collect();
    let version = json!({ "datasetVersion": dataset.version.hex() });
    let dataset_facets = json!({
        "schema": facet("1-1-1", "SchemaDatasetFacet", json!({ "fields": fields })),
        "version": facet("1-0-1", "DatasetVersionDatasetFacet", version),
    });
    let size = json!({ "rowCount": dataset.rows, "size": total_bytes(&dataset.files) });
    let output_facets = json!({
        "outputStatistics": facet("1-0-2", "OutputStatisticsOutputDatasetFacet", size),
    });
    (dataset_facets, output_facets)
}

async fn post(url: &str, key: Option<String>, event: &Value) -> Result<(), Error> {
    let url = format!("{}/api/v1/lineage", url.trim_end_matches('/'));
    let mut request = api::client()?.post(&url);
    if let Some(key) = key {
        request = request.bearer_auth(key);
    }
    let request = request.header(header::CONTENT_TYPE, "application/json");
    let response = request
        .body(event.to_string())
        .send()
        .await
        .map_err(|e| Error::unreachable(format!("{url}: {}", reason(&e))))?;
    response
        .status()
        .is_success()
        .ok_or_else(|| Error::failed(format!("{url} answered {}", response.status())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_have_ids_that_sort_by_time() {
        let id = run_id(WallMs(0x0123_4567_89AB), u64::MAX, 0);
        assert_eq!(id, "01234567-89ab-7fff-8000-000000000000");
        assert!(id < run_id(WallMs(0x0123_4567_89AC), 0, u64::MAX));
    }
}
