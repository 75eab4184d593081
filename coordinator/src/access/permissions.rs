//! Authorization. One table puts each route and call into a group, and a second table says which
//! callers may use each group. No I/O.

use http::Method;

use crate::access::paths::{decode, is_page};
use crate::access::tokens::Role;

/// For whom a request is made.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Principal {
    /// The fleet's own token.
    Owner,
    /// A named token.
    Token(Role),
    /// The program of a running attempt, whose worker forwards the request.
    Trial { run: String },
    /// A running attempt that serves a model.
    Server {
        model: String,
        deployment: Option<String>,
    },
    /// A running retraining task of a deployment.
    Job { deployment: String },
    /// The running hand-over job of a step of a pipeline.
    HandOver { step: String },
}

/// Routes and calls that need the same permission.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Group {
    /// Needs no token.
    Public,
    /// Greet the coordinator, and download blobs and manifests by their digests.
    Connect,
    /// Take orders and report results.
    Work,
    UploadBlobs,
    /// Read sweeps, datasets and the fleet, and ask deployments for predictions.
    Read,
    /// Read runs, models and features.
    ReadModels,
    /// Log runs and register models.
    Log,
    /// Report the statistics of a served model, which the path names.
    ReportModel,
    /// Announce a server of the deployment that the path names.
    Announce,
    /// Add versions of datasets and feature views.
    AddRows,
    /// Send the result of a retraining task for the deployment that the path names.
    ReportJob,
    /// Set the rows of the pipeline step that the path names.
    ReportRows,
    /// Submit work, and change or delete sweeps, datasets, runs and models. A submitter may only
    /// change their own work: see `api/owners.rs` and `tracking/owners.rs`.
    Change,
    /// Change what all users share: workers, deployments, rollouts and experiments.
    Control,
    /// Change the group of coordinators, and read the webhook URLs for alerts.
    Administer,
}

/// The group of each route, by methods and path. In a path, `*` stands for one segment and `**` for
/// the rest. The first match wins.
#[rustfmt::skip]
const ROUTES: &[(Group, &str, &str)] = &[
    (Group::Public,      "GET",        "/healthz"),
    (Group::Public,      "GET",        "/readyz"),
    (Group::Public,      "POST",       "/grpc.health.v1.Health/Check"),
    (Group::Connect,     "POST",       "/bonfire.v1.Control/Hello"),
    (Group::Connect,     "POST",       "/bonfire.v1.Worker/FetchPrepared|FetchDataset"),
    (Group::Connect,     "GET",        "/v1/blobs/*"),
    (Group::Read,        "POST",       "/v1/blobs/bundle"),
    (Group::UploadBlobs, "PUT",        "/v1/blobs/*"),
    (Group::UploadBlobs, "POST",       "/v1/blobs/*/pieces"),
    (Group::Work,        "POST",       "/bonfire.v1.Worker/Session|Report|FindUnused|Lease|Answer"),
    (Group::Connect,     "POST",       "/v1/ranges/places"),
    (Group::Work,        "POST",       "/v1/ranges/addresses|read"),
    (Group::Work,        "POST",       "/v1/outputs|inputs"),
    (Group::Work,        "POST",       "/v1/outputs/terms"),
    (Group::Work,        "POST",       "/v1/inputs/values"),
    (Group::Read,        "POST",       "/v1/steps/content"),
    (Group::Read,        "POST",       "/bonfire.v1.Control/Get|Read|Watch"),
    (Group::Read,        "POST",       "/grpc.health.v1.Health|grpc.reflection.v1.ServerReflection/*"),
    (Group::Read,        "POST",       "/grpc.reflection.v1alpha.ServerReflection/*"),
    (Group::Read,        "GET",        "/metrics"),
    (Group::Read,        "GET",        "/show|download/**"),
    (Group::Read,        "GET",        "/v1/sweeps|trials|checkpoints|datasets|fleet|queue|deployments/**"),
    (Group::Read,        "GET",        "/v1/runs|logged-models/*/files"),
    (Group::Read,        "GET",        "/v1/runs|experiments|curves|caller|comparison"),
    (Group::Read,        "GET",        "/v1/runs/*"),
    (Group::Read,        "GET",        "/v1/experiments/*/keys"),
    (Group::Read,        "*",          "/serve/**"),
    (Group::ReadModels,  "GET POST",   "/v1/features"),
    (Group::ReadModels,  "GET",        "/v1/rollouts|monitoring/*"),
    (Group::ReadModels,  "GET",        "/api/2.0|3.0/mlflow|mlflow-artifacts/**"),
    (Group::ReadModels,  "POST",       "/api/2.0/mlflow/*/search|get-latest-versions"),
    (Group::Log,         "POST",       "/api/2.0/mlflow/experiments/create|set-experiment-tag"),
    (Group::Log,         "POST",       "/api/2.0/mlflow/runs/create|update|set-tag|delete-tag|outputs"),
    (Group::Log,         "POST",       "/api/2.0/mlflow/runs/log-batch|log-metric|log-parameter|log-inputs|log-model"),
    (Group::Log,         "POST PATCH", "/api/2.0/mlflow/logged-models/**"),
    (Group::Log,         "POST PATCH", "/api/2.0/mlflow/registered-models|model-versions/create|update|set-tag"),
    (Group::Log,         "PUT",        "/api/2.0/mlflow-artifacts/artifacts/**"),
    // For rollouts, `ReportModel` only covers the reports of servers. Other changes also need
    // `Control`. This table cannot check that, because only the body shows the kind of change.
    (Group::ReportModel, "POST",       "/v1/rollouts|monitoring/*"),
    (Group::Announce,    "POST",       "/v1/deployments/*/replicas"),
    (Group::ReportJob,   "POST",       "/v1/deployments/*/retrainings/*"),
    (Group::AddRows,     "POST",       "/bonfire.v1.Control/AddDataset"),
    (Group::AddRows,     "PUT",        "/v1/features/*"),
    (Group::Control,     "POST",       "/v1/deployments/*/retrainings"),
    (Group::Change,      "POST",       "/bonfire.v1.Control/Submit|ControlSweep|ControlTrial|Fork|Change|Ask|Tell"),
    (Group::Change,      "POST",       "/bonfire.v1.Control/AddArtifact|DeleteCheckpoint|Attach"),
    (Group::Control,     "POST",       "/bonfire.v1.Control/Admit"),
    (Group::Change,      "POST",       "/v1/sweeps|trials/**"),
    (Group::Change,      "POST",       "/v1/steps"),
    (Group::Change,      "POST",       "/v1/steps/runs|resume"),
    (Group::ReportRows,  "POST",       "/v1/steps/*/rows"),
    (Group::Control,     "PUT DELETE", "/v1/deployments/*"),
    (Group::Change,      "DELETE",     "/v1/datasets|features/*"),
    // The address of a source may contain a secret key. So a source also needs `Change`, unless it
    // is the result of a feature view.
    (Group::AddRows,     "GET PUT",    "/v1/sources/*"),
    (Group::Change,      "GET",        "/v1/sources/*/consent"),
    (Group::Control,     "POST",       "/api/2.0/mlflow/experiments/update|delete|restore|delete-experiment-tag"),
    (Group::Change,      "POST",       "/api/2.0/mlflow/runs/delete|restore"),
    (Group::Change,      "DELETE",     "/api/2.0/mlflow/logged-models/**"),
    (Group::Control,     "POST",       "/v1/gc"),
    (Group::Change,      "POST",       "/api/2.0/mlflow/registered-models/rename|alias"),
    (Group::Change,      "POST",       "/api/2.0/mlflow/model-versions/transition-stage"),
    (Group::Change,      "DELETE",     "/api/2.0/mlflow/registered-models|model-versions/delete|delete-tag|alias"),
    (Group::Change,      "DELETE",     "/api/2.0/mlflow-artifacts/artifacts/**"),
    (Group::Administer,  "DELETE",     "/v1/coordinators/*"),
    (Group::Administer,  "*",          "/v1/peers/**"),
    (Group::Administer,  "*",          "/files/**"),
];

/// The group of a request. `None` if no row of `ROUTES` matches, in which case only the fleet's own
/// token reaches a handler.
pub(crate) fn group(method: &Method, path: &str) -> Option<Group> {
    if is_page(path) {
        return Some(Group::Public);
    }
    let method = match *method {
        Method::HEAD => "GET",
        _ => method.as_str(),
    };
    let has_method = |methods: &str| methods == "*" || methods.split(' ').any(|m| m == method);
    ROUTES
        .iter()
        .find(|(_, methods, pattern)| has_method(methods) && matches(pattern, path))
        .map(|(group, ..)| *group)
}

fn matches(pattern: &str, path: &str) -> bool {
    let mut parts = path.split('/');
    for segment_pattern in pattern.split('/') {
        if segment_pattern == "**" {
            return true;
        }
        let is_match =
            |part| segment_pattern == "*" || segment_pattern.split('|').any(|word| word == part);
        if !parts.next().is_some_and(is_match) {
            return false;
        }
    }
    parts.next().is_none()
}

impl Principal {
    /// Whether this principal may use a group.
    pub(crate) fn may(&self, group: Group) -> bool {
        use Group::{
            AddRows, Announce, Change, Connect, Control, Log, Public, Read, ReadModels, ReportJob,
            ReportModel, ReportRows, UploadBlobs, Work,
        };
        #[rustfmt::skip]
        let groups: &[Group] = match self {
            Principal::Owner                  => return true,
            Principal::Token(Role::User)      => &[Connect, UploadBlobs, Read, ReadModels, Log, ReportModel, Announce, AddRows, Change, Control],
            Principal::Token(Role::Submitter) => &[Connect, UploadBlobs, Read, ReadModels, Log, AddRows, Change],
            Principal::Token(Role::Read)      => &[Connect, Read, ReadModels],
            Principal::Token(Role::Worker)    => &[Connect, UploadBlobs, Work],
            Principal::Trial { .. }           => &[ReadModels, Log],
            Principal::Server { .. }          => &[ReadModels, ReportModel, Announce],
            Principal::Job { .. }             => &[Connect, UploadBlobs, Read, ReadModels, Log, AddRows, ReportJob],
            Principal::HandOver { .. }        => &[Connect, UploadBlobs, Read, ReadModels, AddRows, ReportRows],
        };
        group == Public || groups.contains(&group)
    }

    /// Whether this principal may make a request of this group. Servers, retraining tasks and
    /// hand-over jobs may only report about their own model, deployment or step.
    pub(crate) fn may_request(&self, group: Group, path: &str) -> bool {
        let name_in_path = || path.split('/').nth(3).map(decode);
        self.may(group)
            && match (self, group) {
                (Principal::Server { model, .. }, Group::ReportModel) => {
                    name_in_path().as_ref() == Some(model)
                }
                (Principal::Server { deployment, .. }, Group::Announce) => {
                    name_in_path() == *deployment
                }
                (Principal::HandOver { step }, Group::ReportRows) => {
                    name_in_path().as_ref() == Some(step)
                }
                (Principal::Job { deployment }, Group::ReportJob) => {
                    name_in_path().as_ref() == Some(deployment)
                }
                _ => true,
            }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    /// `expected`: who may make the request, apart from the owner.
    #[track_caller]
    fn check(request: &str, expected: &str) {
        let (method, path) = request.split_once(' ').unwrap();
        let path = path.replace('~', "/api/2.0/mlflow");
        let server = Principal::Server {
            model: "my model".to_owned(),
            deployment: Some("d".to_owned()),
        };
        let parties = [
            ("user", Principal::Token(Role::User)),
            ("read", Principal::Token(Role::Read)),
            ("worker", Principal::Token(Role::Worker)),
            ("trial", Principal::Trial { run: String::new() }),
            ("server", server),
        ];
        let group = group(&method.parse().unwrap(), &path);
        let may =
            |principal: &Principal| group.is_some_and(|group| principal.may_request(group, &path));
        let allowed = parties.iter().filter(|(_, principal)| may(principal));
        let found: Vec<&str> = allowed.map(|(name, _)| *name).collect();
        assert_eq!(found.join(" "), expected, "{request}");
    }

    #[test]
    fn only_users_decide_what_is_served_and_delete() {
        for request in [
            "POST ~/registered-models/alias",
            "DELETE ~/registered-models/alias",
            "DELETE ~/registered-models/delete",
            "POST ~/registered-models/rename",
            "DELETE ~/model-versions/delete",
            "POST ~/model-versions/transition-stage",
            "POST ~/experiments/delete",
            "POST ~/runs/delete",
            "DELETE ~/logged-models/m-1",
            "POST /v1/gc",
            "DELETE ~-artifacts/artifacts/0/a/search",
            "PUT /v1/deployments/d",
            "PUT /v1/features/f",
            "DELETE /v1/features/f",
            "DELETE /v1/datasets/d@1f3a",
            "GET /v1/sources/s",
            "HEAD /v1/sources/s",
            "GET /v1/sources/s/consent",
            "POST /v1/sweeps",
            "POST /v1/sweeps/a/ask",
            "POST /v1/sweeps/a/edit",
            "POST /bonfire.v1.Control/Submit",
        ] {
            check(request, "user");
        }
        check("DELETE /v1/coordinators/a:1", "");
        check("GET /v1/peers/tokens", "");
    }

    #[test]
    fn each_party_has_what_it_needs() {
        check("POST /bonfire.v1.Worker/Session", "worker");
        check("POST /bonfire.v1.Control/Hello", "user read worker");
        check("POST /bonfire.v1.Worker/FetchDataset", "user read worker");
        check("PUT /v1/blobs/00", "user worker");
        check("POST /v1/blobs/00/pieces", "user worker");
        check("POST /bonfire.v1.Control/Get", "user read");
        check("GET /v1/sweeps", "user read");
        check("GET /metrics", "user read");
        check("POST /serve/d/v1/predict", "user read");
        check("POST ~/runs/search", "user read trial server");
        check("POST /v1/features", "user read trial server");
        check("POST ~/runs/create", "user trial");
        check("POST ~/model-versions/create", "user trial");
        check("PUT ~-artifacts/artifacts/0/a/search", "user trial");
    }

    #[test]
    fn servers_only_report_about_themselves() {
        check("POST /v1/monitoring/my%20model", "user server");
        check("POST /v1/monitoring/other", "user");
        check("POST /v1/rollouts/my%20model", "user server");
        check("POST /v1/rollouts/other", "user");
        check("POST /v1/deployments/d/replicas", "user server");
        check("POST /v1/deployments/e/replicas", "user");
    }

    #[test]
    fn jobs_add_rows_and_report_but_decide_nothing() {
        let job = Principal::Job {
            deployment: "d".to_owned(),
        };
        for (request, is_allowed) in [
            ("POST /bonfire.v1.Control/AddDataset", true),
            ("POST /v1/deployments/d/retrainings/1", true),
            ("POST /v1/deployments/e/retrainings/1", false),
            ("POST /v1/deployments/d/retrainings", false),
            ("POST /bonfire.v1.Control/Submit", false),
            ("POST /api/2.0/mlflow/registered-models/alias", false),
            ("GET /v1/sources/s/consent", false),
        ] {
            let (method, path) = request.split_once(' ').unwrap();
            let group = group(&method.parse().unwrap(), path).unwrap();
            assert_eq!(job.may_request(group, path), is_allowed, "{request}");
        }
        check("POST /v1/deployments/d/retrainings", "user");
        check("POST /v1/deployments/d/retrainings/1", "");
    }

    #[test]
    fn other_spellings_of_a_path_have_no_row() {
        check("POST ~/registered-models/alias/", "");
        check("POST ~/runs/search/../delete", "");
        check("GET /v1/%73ources/s", "");
        check("GET /v1//sources/s", "");
    }
}
