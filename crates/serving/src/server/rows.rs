//! `/v1/predict` and `/v1/labels`: predictions for plain JSON rows or an image, and their labels.

use std::sync::atomic::Ordering;

use axum::Json;
use axum::extract::State;
use bonfire_data::is_encoded_image;
use bonfire_domain::dataset::OutputShape;
use http::StatusCode;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::body::Unpacked;
use super::limits::{self, Limited, RequestId};
use super::tensors::read::bytes_value;
use super::{Problem, Server, features, recent};

pub(super) async fn predict(
    State(server): State<Server>,
    Unpacked(body): Unpacked,
) -> Result<Json<Value>, Problem> {
    #[derive(Deserialize)]
    struct Body {
        #[serde(default)]
        id: RequestId,
        rows: Limited<Map<String, Value>>,
    }

    let versions = server.versions();
    let (id, mut rows) = match versions.current.model.columns.encoded_images() {
        Some(column) if is_encoded_image(&body) => {
            let row = Map::from_iter([(column.to_owned(), bytes_value(&body))]);
            (RequestId::default(), vec![row])
        }
        images => {
            let body = limits::standard_json(&body);
            let Body { id, rows } = limits::parse(&body).map_err(|e| {
                let or_image = images.map_or("", |_| "must be a JPEG, PNG or WebP image, or ");
                Problem::bad_request(format!(
                    "the body {or_image}needs \"rows\", a list of objects: {e}"
                ))
            })?;
            (id, rows.0)
        }
    };

    let fleet = server.fleet.as_ref();
    let mut of_candidate = None;
    let candidate = versions.candidate.as_ref().map(|one| &one.served.model);
    if let Some(model) = candidate.filter(|model| model.joined.is_some()) {
        // Its views may have other features of the same names. Without them, its predictions fail,
        // which is counted.
        let _ = features::fill(fleet, model, of_candidate.insert(rows.clone())).await;
    }

    features::fill(fleet, &versions.current.model, &mut rows).await?;
    let prediction = versions.predict_each(rows, of_candidate).await?;

    let id = match id.0 {
        Some(id) if !id.is_empty() => id,
        _ => {
            let number = server.requests.fetch_add(1, Ordering::Relaxed);
            format!("{}-{number}", server.id_prefix)
        }
    };
    server.recent.put(&id, &prediction);

    let mut response = json!({
        "id": id,
        "model": &*server.name,
        "version": prediction.model.version,
        "predictions": prediction.as_json(),
    });

    if !prediction.notes.is_empty() {
        response["notes"] = prediction.notes.into();
    }

    Ok(Json(response))
}

/// Receives the labels for an earlier request: `{"id": "...", "labels": [...]}`.
pub(super) async fn label(
    State(server): State<Server>,
    Unpacked(body): Unpacked,
) -> Result<Json<Value>, Problem> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Labels {
        id: RequestId,
        labels: Limited<Value>,
    }
    let body = limits::standard_json(&body);
    let Labels { id, labels } = limits::parse(&body).map_err(|e| {
        Problem::bad_request(format!("the body must have \"id\" and \"labels\": {e}"))
    })?;
    let id =
        id.0.ok_or_else(|| Problem::bad_request("the id must be a text"))?;
    if matches!(
        server.versions().current.model.columns.output,
        OutputShape::NextByte
    ) {
        return Err(Problem::bad_request("a language model takes no labels"));
    }
    let rows = server.recent.compare(&id, &labels.0);
    match rows.map_err(Problem::bad_request)? {
        Some(rows) => Ok(Json(json!({ "rows": rows }))),
        None => Err(Problem::new(
            StatusCode::NOT_FOUND,
            format!(
                "the request {id:?} is unknown; only the last {} rows are remembered",
                recent::ROWS_MAX
            ),
        )),
    }
}
