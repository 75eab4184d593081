//! Jobs on Kubernetes, through `kubectl`. Each is a Job with one pod, and a Secret of the same name with its token.

use std::collections::BTreeMap;

use bonfire_domain::pool::{ClusterError, JobState};
use serde_json::{Value, json};

use super::process::{NO_ANSWER, command, last_lines, run};
use super::site::{MARK, NewJob};
use crate::config::pools::kinds::Kubernetes;

/// Labels of all objects of a job.
const POOL: &str = "bonfire-pool";
const JOB: &str = "bonfire-job";
/// The time that a worker has for saving, and a margin.
const GRACE_SECONDS: u32 = 130;
/// If no coordinator deletes a Job that has ended, Kubernetes does after this time.
const KEPT_SECONDS: u32 = 3_600;
/// Parts of the errors of an API server that restarts or is overloaded.
const BUSY: [&str; 13] = [
    NO_ANSWER,
    "was refused",
    "connection refused",
    "connection reset",
    "no route to host",
    "i/o timeout",
    "TLS handshake timeout",
    "unexpected EOF",
    "context deadline exceeded",
    "etcdserver:",
    "(ServiceUnavailable)",
    "(TooManyRequests)",
    "(Timeout)",
];
/// Where `kubectl` looks if it has no configuration.
const UNCONFIGURED: &str = "localhost:8080";

impl Kubernetes {
    async fn kubectl(&self, arguments: &[&str], input: &str) -> Result<String, String> {
        let mut kubectl = command("kubectl");
        kubectl.args(
            self.namespace
                .iter()
                .map(|name| format!("--namespace={name}")),
        );
        kubectl.args(arguments);
        run(kubectl, input).await
    }

    async fn get(&self, kinds: &str, selector: &str) -> Result<Vec<Value>, String> {
        let text = self
            .kubectl(&["get", kinds, selector, "--output=json"], "")
            .await?;
        let mut list: Value =
            serde_json::from_str(&text).map_err(|e| format!("kubectl get {kinds}: {e}"))?;
        Ok(list["items"]
            .as_array_mut()
            .map(std::mem::take)
            .unwrap_or_default())
    }

    pub(super) async fn start(&self, job: &NewJob<'_>) -> Result<(), ClusterError> {
        let objects = objects(&self.template, job).to_string();
        self.kubectl(&["create", "--filename=-"], &objects)
            .await
            .map(drop)
            .map_err(classify)
    }

    pub(super) async fn list(
        &self,
        pool: &str,
    ) -> Result<BTreeMap<String, JobState>, ClusterError> {
        let mut objects = self
            .get("jobs,pods", &format!("--selector={POOL}={pool}"))
            .await
            .map_err(classify)?;
        let states = read_list(&objects);
        if !states
            .values()
            .any(|state| *state == JobState::Queued(None))
        {
            return Ok(states);
        }
        // Only events say why a Job gets no pod, for example because of a quota.
        objects.extend(
            self.get("events", "--field-selector=reason=FailedCreate")
                .await
                .map_err(classify)?,
        );
        Ok(read_list(&objects))
    }

    pub(super) async fn last_lines(&self, job: &str) -> Option<String> {
        let pods = self
            .get("pods", &format!("--selector={JOB}={job}"))
            .await
            .ok()?;
        let mut containers = pods.iter().flat_map(|pod| {
            let worker = worker_state(pod, &self.template);
            worker.into_iter().chain(container_states(pod))
        });
        let message = containers.find_map(|state| state["terminated"]["message"].as_str())?;
        Some(last_lines(message.as_bytes()))
    }

    pub(super) async fn stop(&self, job: &str) -> Result<(), String> {
        let delete = async |kind: &str, cascade: &str| {
            let name = format!("{kind}/{MARK}{job}");
            self.kubectl(
                &[
                    "delete",
                    &name,
                    cascade,
                    "--ignore-not-found",
                    "--wait=false",
                ],
                "",
            )
            .await
        };
        // The Job stays in the list until its pod is gone.
        delete("job", "--cascade=foreground").await?;
        delete("secret", "--cascade=background").await.map(drop)
    }
}

fn classify(error: String) -> ClusterError {
    if error.contains("exceeded quota") {
        ClusterError::Full(error)
    } else if BUSY.iter().any(|part| error.contains(part)) && !error.contains(UNCONFIGURED) {
        ClusterError::Busy(error)
    } else {
        ClusterError::Broken(error)
    }
}

/// The Secret and the Job.
fn objects(template: &Value, job: &NewJob<'_>) -> Value {
    let name = format!("{MARK}{}", job.name);
    let pool = job.name.rsplit_once('-').map(|(pool, _)| pool);
    let mut pod = template.clone();
    pod["metadata"]["labels"][POOL] = json!(pool);
    pod["metadata"]["labels"][JOB] = json!(job.name);
    // Queues such as Kueue read the labels of the Job.
    let metadata = json!({ "name": name, "labels": pod["metadata"]["labels"] });
    let spec = &mut pod["spec"];
    spec["restartPolicy"] = json!("Never");
    if spec["terminationGracePeriodSeconds"].is_null() {
        spec["terminationGracePeriodSeconds"] = json!(GRACE_SECONDS);
    }
    let container = &mut spec["containers"][0];
    // Kubernetes would replace `$(NAME)` by a variable.
    container["command"] = job
        .worker
        .iter()
        .map(|word| word.replace('$', "$$"))
        .collect();
    // The status of a pod that has failed then has its last lines.
    container["terminationMessagePolicy"] = json!("FallbackToLogsOnError");
    let mut variables = container["env"].as_array().cloned().unwrap_or_default();
    variables.push(json!({ "name": "BONFIRE_TOKEN", "valueFrom": { "secretKeyRef": { "name": name, "key": "token" } } }));
    container["env"] = variables.into();
    let secret = json!({ "apiVersion": "v1", "kind": "Secret", "metadata": metadata, "stringData": { "token": job.token.text() } });
    let spec =
        json!({ "backoffLimit": 0, "ttlSecondsAfterFinished": KEPT_SECONDS, "template": pod });
    let job =
        json!({ "apiVersion": "batch/v1", "kind": "Job", "metadata": metadata, "spec": spec });
    json!({ "apiVersion": "v1", "kind": "List", "items": [secret, job] })
}

/// `objects`: Jobs, their pods, and events.
fn read_list(objects: &[Value]) -> BTreeMap<String, JobState> {
    let of_kind = |kind: &'static str| objects.iter().filter(move |object| object["kind"] == kind);
    let pods: BTreeMap<_, _> = of_kind("Pod").map(|pod| (job_name(pod), pod)).collect();
    let events = of_kind("Event").map(|event| {
        (
            event["involvedObject"]["name"].as_str(),
            event["message"].as_str(),
        )
    });
    let events: BTreeMap<_, _> = events.collect();
    let read = |job: &Value| {
        let (name, full_name) = (job_name(job), job["metadata"]["name"].as_str());
        let state = match pods.get(&name) {
            Some(pod) => pod_state(pod, &job["spec"]["template"]),
            // Somebody has deleted the pod.
            None if ["Failed", "Complete"]
                .iter()
                .any(|kind| condition(job, kind, "True").is_some()) =>
            {
                JobState::Ended
            }
            None if job["spec"]["suspend"] == true => {
                JobState::Queued(Some("the Job is suspended".to_owned()))
            }
            // Without the name of the pod, equal reasons are shown once.
            None => JobState::Queued(events.get(&full_name).copied().flatten().map(|message| {
                message
                    .split_once("is forbidden: ")
                    .map_or(message, |(_, reason)| reason)
                    .to_owned()
            })),
        };
        Some((name?.to_owned(), state))
    };
    of_kind("Job").filter_map(read).collect()
}

fn job_name(object: &Value) -> Option<&str> {
    object["metadata"]["labels"][JOB].as_str()
}

/// A sidecar keeps a pod in the phase `Running` before and after its worker runs, so the worker's container counts first.
fn pod_state(pod: &Value, template: &Value) -> JobState {
    let text = |value: &Value| value.as_str().map(str::to_owned);
    let (status, worker) = (&pod["status"], worker_state(pod, template));
    let is_taken_away = condition(pod, "DisruptionTarget", "True").is_some()
        || !pod["metadata"]["deletionTimestamp"].is_null();
    let states = || worker.into_iter().chain(container_states(pod));
    let exit_code = |state: &Value| state["terminated"]["exitCode"].as_i64();
    let phase = match (status["phase"].as_str(), worker.and_then(exit_code)) {
        (Some("Failed"), _) => "Failed",
        (_, Some(0)) => "Succeeded",
        (_, Some(_)) => "Failed",
        _ if worker.is_some_and(|state| state["running"].is_object()) => "Running",
        _ if worker.is_some_and(|state| state["waiting"].is_object()) => "Pending",
        (phase, None) => phase.unwrap_or_default(),
    };
    let waits_for =
        |state: &Value| text(&state["waiting"]["message"]).or(text(&state["waiting"]["reason"]));
    match phase {
        "Running" => JobState::Running,
        "Succeeded" => JobState::Ended,
        "Failed" if is_taken_away => JobState::Ended,
        "Failed" => {
            let code = states().filter_map(exit_code).find(|code| *code != 0);
            let code = code.map(|code| format!("its container has ended with exit code {code}"));
            JobState::Failed(
                text(&status["message"])
                    .or(code)
                    .unwrap_or_else(|| "its pod has failed".to_owned()),
            )
        }
        _ => {
            // Unlike an image that cannot be pulled, this never heals.
            let invalid = states().find(|state| state["waiting"]["reason"] == "InvalidImageName");
            match (
                invalid.and_then(waits_for),
                condition(pod, "PodScheduled", "False"),
            ) {
                (Some(reason), _) => JobState::Failed(reason),
                (None, Some(condition)) => JobState::Queued(text(&condition["message"])),
                (None, None) => JobState::Queued(container_states(pod).find_map(waits_for)),
            }
        }
    }
}

/// The worker has the first container of the template. In the pod, an injected sidecar may come before it.
fn worker_state<'a>(pod: &'a Value, template: &Value) -> Option<&'a Value> {
    let name = &template["spec"]["containers"][0]["name"];
    let mut containers = pod["status"]["containerStatuses"].as_array()?.iter();
    Some(&containers.find(|container| container["name"] == *name)?["state"])
}

fn condition<'a>(object: &'a Value, kind: &str, status: &str) -> Option<&'a Value> {
    let mut conditions = object["status"]["conditions"].as_array()?.iter();
    conditions.find(|condition| condition["type"] == kind && condition["status"] == status)
}

fn container_states(pod: &Value) -> impl Iterator<Item = &Value> {
    let lists =
        ["initContainerStatuses", "containerStatuses"].map(|key| pod["status"][key].as_array());
    lists
        .into_iter()
        .flatten()
        .flatten()
        .map(|container| &container["state"])
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use bonfire_proto::Token;

    use super::*;
    use crate::config::pools::kinds::check_template;

    #[track_caller]
    fn check(pod_status: Value, expected: JobState) {
        let metadata = json!({ "name": "bonfire-a-1", "labels": { JOB: "a-1" } });
        let message = "Error creating: pods \"bonfire-a-1-x\" is forbidden: exceeded quota: gpus";
        let mut objects = vec![
            json!({ "kind": "Job", "metadata": metadata, "spec": { "template": { "spec": { "containers": [{ "name": "worker" }] } } } }),
            json!({ "kind": "Event", "involvedObject": { "name": "bonfire-a-1" }, "message": message }),
        ];
        objects.extend(
            (!pod_status.is_null())
                .then(|| json!({ "kind": "Pod", "metadata": metadata, "status": pod_status })),
        );
        assert_eq!(read_list(&objects), [("a-1".to_owned(), expected)].into());
    }

    #[test]
    fn eviction_is_no_failure_and_reasons_are_passed_on() {
        let queued = |reason: &str| JobState::Queued(Some(reason.to_owned()));
        check(Value::Null, queued("exceeded quota: gpus"));
        let unscheduled =
            json!({ "type": "PodScheduled", "status": "False", "message": "Insufficient cpu" });
        check(
            json!({ "phase": "Pending", "conditions": [unscheduled] }),
            queued("Insufficient cpu"),
        );
        let container = |state| json!([{ "state": state }]);
        let waiting = container(json!({ "waiting": { "reason": "ImagePullBackOff" } }));
        check(
            json!({ "phase": "Pending", "containerStatuses": waiting }),
            queued("ImagePullBackOff"),
        );
        let failed = JobState::Failed("its container has ended with exit code 2".to_owned());
        let ended = container(json!({ "terminated": { "exitCode": 2 } }));
        check(
            json!({ "phase": "Failed", "containerStatuses": ended }),
            failed,
        );
        let evicted = json!({ "type": "DisruptionTarget", "status": "True" });
        check(
            json!({ "phase": "Failed", "conditions": [evicted] }),
            JobState::Ended,
        );
    }

    #[test]
    fn the_container_of_the_worker_counts_and_not_a_sidecar() {
        let pod = |proxy: &Value, worker: &Value| {
            let containers =
                json!([{ "name": "proxy", "state": proxy }, { "name": "worker", "state": worker }]);
            json!({ "phase": "Running", "containerStatuses": containers })
        };
        let running = json!({ "running": {} });
        let ended = |code: u8| json!({ "terminated": { "exitCode": code } });
        let waiting = |reason: &str| json!({ "waiting": { "reason": reason } });
        let failed = |reason: &str| JobState::Failed(reason.to_owned());
        check(pod(&ended(1), &running), JobState::Running);
        check(pod(&running, &ended(0)), JobState::Ended);
        check(
            pod(&ended(1), &ended(2)),
            failed("its container has ended with exit code 2"),
        );
        check(
            pod(&running, &waiting("ErrImagePull")),
            JobState::Queued(Some("ErrImagePull".to_owned())),
        );
        check(
            pod(&running, &waiting("InvalidImageName")),
            failed("InvalidImageName"),
        );
    }

    #[test]
    fn quotas_and_silence_are_no_lasting_faults() {
        let check = |text: &str, kind: fn(String) -> ClusterError| {
            assert_eq!(classify(text.to_owned()), kind(text.to_owned()));
        };
        check("is forbidden: exceeded quota: jobs", ClusterError::Full);
        check(
            "The connection to the server k8s:6443 was refused",
            ClusterError::Busy,
        );
        check("Error from server (TooManyRequests)", ClusterError::Busy);
        check(
            "The connection to the server localhost:8080 was refused",
            ClusterError::Broken,
        );
        check(
            "Unable to connect to the server: tls: failed to verify certificate",
            ClusterError::Broken,
        );
    }

    #[test]
    fn only_the_secret_has_the_token() {
        let pod = json!({ "spec": { "containers": [{ "image": "bonfire:1", "env": [{ "name": "A", "value": "b" }] }] } });
        let token = Token::from_bits([7; 32]);
        let job = NewJob {
            name: "a-b-1",
            worker: vec!["bonfire".to_owned(), "--labels=x=$(A)".to_owned()],
            token: &token,
            log: "".into(),
        };
        let items = &objects(&check_template(&pod).unwrap(), &job)["items"];
        assert_eq!(items[0]["stringData"]["token"], token.text());
        assert!(!items[1].to_string().contains(token.expose()));
        let pod = &items[1]["spec"]["template"];
        assert_eq!(
            pod["metadata"]["labels"],
            json!({ POOL: "a-b", JOB: "a-b-1" })
        );
        assert_eq!(
            pod["spec"]["containers"][0]["command"][1],
            "--labels=x=$$(A)"
        );
        assert_eq!(pod["spec"]["containers"][0]["env"][0]["name"], "A");
    }
}
