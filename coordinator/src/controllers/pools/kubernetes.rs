//! A pool's jobs on Kubernetes, through `kubectl`. Each job runs one worker. It consists of a
//! Kubernetes Job with one pod, and a Secret of the same name that holds the worker's token.

use std::collections::BTreeMap;
use std::path::Path;

use bonfire_domain::leader::pool::{ClusterError, JobState};
use bonfire_domain::model::allocation::{Eviction, POD_CPUS, POD_MEMORY, POD_SHM};
use serde_json::{Value, json};

use super::process::{NO_ANSWER, command, last_lines, run};
use super::site::{JOB_NAME_PREFIX, NewJob};
use crate::config::pools::kinds::Kubernetes;

/// Labels of all objects of a job.
const POOL_LABEL: &str = "bonfire-pool";
const JOB_NAME_LABEL: &str = "bonfire-job";
/// The termination grace period: the time that a worker has to save checkpoints, plus a margin.
const GRACE_SECONDS: u32 = 130;
/// Kubernetes deletes a finished Job after this time, if no coordinator has deleted it.
const FINISHED_JOB_TTL_SECONDS: u32 = 3_600;
/// The kubelet's reason for ending a pod that exceeds a limit, or whose node is full. A drain or a
/// preemption deletes the pod instead.
const EVICTED: &str = "Evicted";
/// Substrings of the errors of an API server that restarts or is overloaded.
const TRANSIENT_ERRORS: [&str; 14] = [
    NO_ANSWER,
    "was refused",
    "connection refused",
    "connection reset",
    "no route to host",
    "i/o timeout",
    "TLS handshake timeout",
    "unexpected EOF",
    "context deadline exceeded",
    "Client.Timeout",
    "etcdserver:",
    "(ServiceUnavailable)",
    "(TooManyRequests)",
    "(Timeout)",
];
/// The address that `kubectl` tries if it has no configuration. Failing to reach it is permanent.
const UNCONFIGURED_ADDRESS: &str = "localhost:8080";

impl Kubernetes {
    /// The first of `cpu` and `memory` for which the worker has neither a limit nor a request.
    pub(super) fn unrequested_resource(&self) -> Option<&'static str> {
        let container = &self.template["spec"]["containers"][0];
        ["cpu", "memory"]
            .into_iter()
            .find(|resource| resource_key(container, resource).is_none())
    }

    async fn kubectl(&self, arguments: &[&str], input: &str) -> Result<String, String> {
        let mut kubectl = command("kubectl");
        if let Some(name) = &self.namespace {
            kubectl.arg(format!("--namespace={name}"));
        }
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
        // For its own validation, `kubectl` would download the schemas each time.
        self.kubectl(&["create", "--validate=false", "--filename=-"], &objects)
            .await
            .map(drop)
            .map_err(classify)
    }

    pub(super) async fn list(
        &self,
        pool: &str,
    ) -> Result<BTreeMap<String, JobState>, ClusterError> {
        let mut objects = self
            .get("jobs,pods", &format!("--selector={POOL_LABEL}={pool}"))
            .await
            .map_err(classify)?;
        let states = job_states(&objects);

        // Events are fetched in two cases. Only an event says why a Job gets no pod, for example
        // because of a quota. And if a worker has exited successfully, the status of its pod may
        // not show that the pod was evicted.
        let has_unexplained_wait = states
            .values()
            .any(|state| *state == JobState::Queued(None));
        let is_over = states.values().any(JobState::is_over);
        for (is_needed, reason) in [(has_unexplained_wait, "FailedCreate"), (is_over, EVICTED)] {
            if is_needed {
                let selector = format!("--field-selector=reason={reason}");
                objects.extend(self.get("events", &selector).await.map_err(classify)?);
            }
        }

        Ok(job_states(&objects))
    }

    pub(super) async fn last_lines(&self, job: &str) -> Option<String> {
        let pods = self
            .get("pods", &format!("--selector={JOB_NAME_LABEL}={job}"))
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
            let name = format!("{kind}/{JOB_NAME_PREFIX}{job}");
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
    } else if TRANSIENT_ERRORS.iter().any(|part| error.contains(part))
        && !error.contains(UNCONFIGURED_ADDRESS)
    {
        ClusterError::Busy(error)
    } else {
        ClusterError::Broken(error)
    }
}

/// The manifests of a job's Secret and Job.
fn objects(template: &Value, job: &NewJob<'_>) -> Value {
    let name = format!("{JOB_NAME_PREFIX}{}", job.name);
    let pool = job.name.rsplit_once('-').map(|(pool, _)| pool);
    let mut pod = template.clone();
    pod["metadata"]["labels"][POOL_LABEL] = json!(pool);
    pod["metadata"]["labels"][JOB_NAME_LABEL] = json!(job.name);

    // Queues such as Kueue read the labels of the Job.
    let metadata = json!({ "name": name, "labels": pod["metadata"]["labels"] });
    let spec = &mut pod["spec"];
    spec["restartPolicy"] = json!("Never");
    if spec["terminationGracePeriodSeconds"].is_null() {
        spec["terminationGracePeriodSeconds"] = json!(GRACE_SECONDS);
    }

    let mut variables = pod_variables(spec, job.memory);
    let container = &mut spec["containers"][0];
    // Escape `$`, because Kubernetes would expand `$(NAME)` as a variable.
    container["command"] = job
        .worker
        .iter()
        .map(|word| word.replace('$', "$$"))
        .collect();

    // With this policy, the status of a failed pod contains the last lines of its log.
    container["terminationMessagePolicy"] = json!("FallbackToLogsOnError");
    variables.extend(container["env"].as_array().into_iter().flatten().cloned());
    variables.push(json!({ "name": "BONFIRE_TOKEN", "valueFrom": { "secretKeyRef": { "name": name, "key": "token" } } }));
    container["env"] = variables.into();

    let secret = json!({ "apiVersion": "v1", "kind": "Secret", "metadata": metadata, "stringData": { "token": job.token.text() } });
    let spec = json!({ "backoffLimit": 0, "ttlSecondsAfterFinished": FINISHED_JOB_TTL_SECONDS, "template": pod });
    let job =
        json!({ "apiVersion": "batch/v1", "kind": "Job", "metadata": metadata, "spec": spec });
    json!({ "apiVersion": "v1", "kind": "List", "items": [secret, job] })
}

/// Environment variables that tell the worker which resources its pod has requested. If the pod has
/// no limit, the worker would otherwise see the whole node. The template can override them.
///
/// - `offered`: the pool's setting `offers.memory`. Used if the pod asks for no memory.
fn pod_variables(spec: &Value, offered: Option<u64>) -> Vec<Value> {
    let container = &spec["containers"][0];
    let variable = |name: &str, resource: &str, default: Option<u64>| {
        let Some(kind) = resource_key(container, resource) else {
            return json!({ "name": name, "value": default.unwrap_or(0).to_string() });
        };
        json!({ "name": name, "valueFrom": { "resourceFieldRef": { "resource": format!("{kind}.{resource}") } } })
    };

    let mut variables = vec![
        variable(POD_CPUS, "cpu", None),
        variable(POD_MEMORY, "memory", offered),
    ];
    if has_own_shared_memory(spec) {
        variables.push(json!({ "name": POD_SHM, "value": "/dev/shm" }));
    }
    variables
}

/// The key under which a container specifies a resource: `limits`, or else `requests`.
fn resource_key(container: &Value, resource: &str) -> Option<&'static str> {
    ["limits", "requests"]
        .into_iter()
        .find(|kind| !container["resources"][*kind][resource].is_null())
}

/// Whether the worker's container is the only user of its `/dev/shm`.
fn has_own_shared_memory(spec: &Value) -> bool {
    let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
    let mounts = list(&spec["containers"][0]["volumeMounts"]);
    let overlaps_shm = |mount: &&Value| {
        let path = mount["mountPath"].as_str().unwrap_or_default();
        Path::new("/dev/shm").starts_with(path) || Path::new(path).starts_with("/dev/shm")
    };
    let is_empty_dir = |mount: &Value| {
        let mut volumes = list(&spec["volumes"]).into_iter();
        volumes.any(|volume| volume["name"] == mount["name"] && volume["emptyDir"].is_object())
    };
    let is_sidecar = |container: &Value| container["restartPolicy"] == "Always";

    spec["hostIPC"] != true
        && !list(&spec["initContainers"]).iter().any(is_sidecar)
        && list(&spec["containers"]).len() == 1
        && mounts.iter().filter(overlaps_shm).all(is_empty_dir)
}

/// The state of each job, by name. `objects` holds Jobs, their pods, and events.
fn job_states(objects: &[Value]) -> BTreeMap<String, JobState> {
    let of_kind = |kind: &'static str| objects.iter().filter(move |object| object["kind"] == kind);
    let pods: BTreeMap<_, _> = of_kind("Pod").map(|pod| (job_name(pod), pod)).collect();
    let events: BTreeMap<_, _> = of_kind("Event")
        .map(|event| {
            (
                event["involvedObject"]["name"].as_str(),
                event["message"].as_str(),
            )
        })
        .collect();

    of_kind("Job")
        .filter_map(|job| {
            let name = job_name(job);
            let state = job_state(job, pods.get(&name).copied(), &events);
            Some((name?.to_owned(), state))
        })
        .collect()
}

/// The state of a Job.
///
/// - `events`: the messages of events, by the name of the Job or pod that the event is about.
fn job_state<'a>(
    job: &'a Value,
    pod: Option<&'a Value>,
    events: &BTreeMap<Option<&'a str>, Option<&'a str>>,
) -> JobState {
    if let Some(pod) = pod {
        let template = &job["spec"]["template"];
        let state = pod_state(pod, template);
        let event = events
            .get(&pod["metadata"]["name"].as_str())
            .copied()
            .flatten();
        return match eviction(pod, template, event) {
            Some(eviction) if state.is_over() => JobState::Evicted(eviction),
            _ => state,
        };
    }

    // If a finished Job has no pod, somebody has deleted the pod.
    let is_finished = ["Failed", "Complete"]
        .iter()
        .any(|kind| condition(job, kind, "True").is_some());
    if is_finished {
        return JobState::Ended;
    }

    if job["spec"]["suspend"] == true {
        return JobState::Queued(Some("the Job is suspended".to_owned()));
    }

    // The pod's name is stripped from the message, so that equal reasons are shown once.
    let event = events
        .get(&job["metadata"]["name"].as_str())
        .copied()
        .flatten();
    JobState::Queued(event.map(|message| {
        message
            .split_once("is forbidden: ")
            .map_or(message, |(_, reason)| reason)
            .to_owned()
    }))
}

fn job_name(object: &Value) -> Option<&str> {
    object["metadata"]["labels"][JOB_NAME_LABEL].as_str()
}

/// Why the kubelet has ended a pod, if that was for disk, memory or time. `event`: the message of
/// the pod's event `Evicted`.
fn eviction(pod: &Value, template: &Value, event: Option<&str>) -> Option<Eviction> {
    // The event of a deleted pod is ignored. It comes from an autoscaler such as Karpenter that
    // drains the node, because the kubelet does not delete the pods that it evicts.
    let is_deleted = !pod["metadata"]["deletionTimestamp"].is_null();
    let event = if is_deleted { None } else { event };

    let status = &pod["status"];
    let is_ended_by_kubelet = status["reason"] == EVICTED || status["reason"] == "DeadlineExceeded";
    let status_message = if is_ended_by_kubelet {
        status["message"].as_str()
    } else {
        None
    };
    if let Some(message) = status_message.or(event) {
        return Some(Eviction {
            reason: format!("its pod was evicted: {}", message.trim()),
            // The kubelet's messages about the limits of a container, a pod or a volume contain
            // both words; its messages about a full node do not.
            is_over_limit: message.contains("exceed") && message.contains("limit"),
        });
    }

    // The reason `OOMKilled` is not enough: it is also given if the kernel has only killed a trial,
    // and the worker exits much later. Exit code 137 (SIGKILL) shows that the worker was killed.
    let end = &worker_state(pod, template)?["terminated"];
    (end["reason"] == "OOMKilled" && end["exitCode"] == 137).then(|| Eviction {
        reason: "its pod ran out of memory (OOMKilled)".to_owned(),
        is_over_limit: true,
    })
}

/// The state of a job, from its pod. A sidecar keeps a pod in the phase `Running` before and after
/// the worker runs, so the state of the worker's container takes precedence.
fn pod_state(pod: &Value, template: &Value) -> JobState {
    let text = |value: &Value| value.as_str().map(str::to_owned);
    let status = &pod["status"];
    let worker = worker_state(pod, template);
    let is_disrupted = condition(pod, "DisruptionTarget", "True").is_some()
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

    let waiting_reason =
        |state: &Value| text(&state["waiting"]["message"]).or(text(&state["waiting"]["reason"]));
    match phase {
        "Running" => JobState::Running,
        "Succeeded" => JobState::Ended,
        "Failed" if is_disrupted => JobState::Ended,
        "Failed" => {
            let code = states()
                .filter_map(exit_code)
                .find(|code| *code != 0)
                .map(|code| format!("its container has ended with exit code {code}"));
            JobState::Failed(
                text(&status["message"])
                    .or(code)
                    .unwrap_or_else(|| "its pod has failed".to_owned()),
            )
        }
        _ => {
            // Unlike a failed image pull, an invalid image name never recovers.
            let invalid = states().find(|state| state["waiting"]["reason"] == "InvalidImageName");
            match (
                invalid.and_then(waiting_reason),
                condition(pod, "PodScheduled", "False"),
            ) {
                (Some(reason), _) => JobState::Failed(reason),
                (None, Some(condition)) => JobState::Queued(text(&condition["message"])),
                (None, None) => JobState::Queued(container_states(pod).find_map(waiting_reason)),
            }
        }
    }
}

/// The state of the worker's container, which is the first container of the template. In the pod,
/// an injected sidecar may come before the worker's container.
fn worker_state<'a>(pod: &'a Value, template: &Value) -> Option<&'a Value> {
    let name = &template["spec"]["containers"][0]["name"];
    let container = pod["status"]["containerStatuses"]
        .as_array()?
        .iter()
        .find(|container| container["name"] == *name)?;
    Some(&container["state"])
}

fn condition<'a>(object: &'a Value, kind: &str, status: &str) -> Option<&'a Value> {
    object["status"]["conditions"]
        .as_array()?
        .iter()
        .find(|condition| condition["type"] == kind && condition["status"] == status)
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
mod tests;
