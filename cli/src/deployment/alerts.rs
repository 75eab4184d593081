//! Warns of limits in `monitor` that can never raise an alert.

use bonfire_client::api::{Api, escape};
use bonfire_client::text;
use bonfire_domain::description::ModelDescription;
use bonfire_domain::spec::{DeploymentSpec, Monitor};
use bonfire_serving::model::TrainedModel;
use bonfire_serving::server::compares_requests;
use serde::Deserialize;

use crate::output::warn_always;

/// What the servers of a model can measure.
struct Measured {
    /// Why there is nothing to compare requests with.
    no_drift: Option<String>,
    predicts_numbers: bool,
}

/// A server's description of its model.
#[derive(Deserialize)]
struct Metadata {
    inputs: Vec<Tensor>,
    outputs: Vec<Tensor>,
}

#[derive(Deserialize)]
struct Tensor {
    name: String,
}

/// Call it when the servers answer: only a running program says what it reads and predicts.
pub(super) async fn warn(api: &Api, deployment: &DeploymentSpec, trained: &TrainedModel) {
    let Some(monitor) = &deployment.monitor else {
        return;
    };
    let measured = if let Ok(columns) = trained.labelled_columns() {
        let compares = compares_requests(trained.description.statistics(), &columns);
        Measured {
            no_drift: (!compares).then(|| {
                "has no statistics of its inputs or labels to compare requests with".to_owned()
            }),
            predicts_numbers: columns.output.classes().is_empty(),
        }
    } else {
        let name = escape(&deployment.name);
        let model = escape(&trained.name);
        let served = match deployment.replicas {
            0 => None,
            _ => api
                .get(&format!("/serve/{name}/v2/models/{model}"))
                .await
                .ok(),
        };
        of_program(&trained.description, served.as_ref())
    };
    for warning in warnings(monitor, &trained.label(), &measured) {
        warn_always(&warning);
    }
}

fn of_program(model: &ModelDescription, served: Option<&Metadata>) -> Measured {
    let names: Vec<&str> = model
        .statistics()
        .iter()
        .map(|column| column.name.as_str())
        .collect();
    let is_known = |input: &Tensor| names.contains(&input.name.as_str());
    let no_drift = if names.is_empty() {
        Some("has no training data to compare requests with; name it in data.dataset of its spec, and train again".to_owned())
    } else if served.is_some_and(|served| !served.inputs.iter().any(is_known)) {
        let names = text::cut(&names.join(", "), 200);
        Some(format!(
            "reads none of the columns of its training data ({names})"
        ))
    } else {
        None
    };
    let has_classes =
        |served: &Metadata| served.outputs.iter().any(|tensor| tensor.name == "class");
    Measured {
        no_drift,
        predicts_numbers: served.is_some_and(|served| !has_classes(served)),
    }
}

fn warnings(monitor: &Monitor, model: &str, measured: &Measured) -> Vec<String> {
    let never = |key: &str, why: &str| format!("monitor.{key} can never raise an alert: {why}");
    let mut warnings = Vec::new();
    if let (Some(_), Some(why)) = (monitor.drift, &measured.no_drift) {
        warnings.push(never("drift", &format!("{model} {why}")));
    }
    match monitor.accuracy {
        Some(_) if measured.predicts_numbers => {
            let why = format!("{model} predicts numbers, which have no accuracy");
            warnings.push(never("accuracy", &why));
        }
        Some(limit) if limit <= 0.0 => warnings.push(never("accuracy", "no accuracy is below 0")),
        _ => {}
    }
    warnings
}
