#![allow(clippy::unwrap_used)]
use bonfire_proto::Token;

use super::*;
use crate::config::pools::kinds::check_template;

#[track_caller]
fn check(pod_status: Value, expected: JobState) {
    let metadata = json!({ "name": "bonfire-a-1", "labels": { JOB_NAME_LABEL: "a-1" } });
    let message = "Error creating: pods \"bonfire-a-1-x\" is forbidden: exceeded quota: gpus";
    let mut objects = vec![
        json!({ "kind": "Job", "metadata": metadata, "spec": { "template": { "spec": { "containers": [{ "name": "worker" }] } } } }),
        json!({ "kind": "Event", "involvedObject": { "name": "bonfire-a-1" }, "message": message }),
    ];
    let metadata = json!({ "name": "bonfire-a-1-x", "labels": { JOB_NAME_LABEL: "a-1" } });
    objects.extend(
        (!pod_status.is_null())
            .then(|| json!({ "kind": "Pod", "metadata": metadata, "status": pod_status })),
    );
    assert_eq!(job_states(&objects), [("a-1".to_owned(), expected)].into());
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
    check(
        "request canceled (Client.Timeout exceeded)",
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
        memory: None,
        log: "".into(),
    };
    let items = &objects(&check_template(&pod).unwrap(), &job)["items"];
    assert_eq!(items[0]["stringData"]["token"], token.text());
    assert!(!items[1].to_string().contains(token.expose()));
    let pod = &items[1]["spec"]["template"];
    assert_eq!(
        pod["metadata"]["labels"],
        json!({ POOL_LABEL: "a-b", JOB_NAME_LABEL: "a-b-1" })
    );
    assert_eq!(
        pod["spec"]["containers"][0]["command"][1],
        "--labels=x=$$(A)"
    );
    assert_eq!(pod["spec"]["containers"][0]["env"][3]["name"], "A");
}

#[test]
fn evictions_for_what_a_pod_uses_have_their_reason() {
    let evicted = |reason: &str| {
        JobState::Evicted(Eviction {
            reason: reason.to_owned(),
            is_over_limit: reason.contains("OOMKilled"),
        })
    };
    let ended = |phase: &str, reason: &str, code: u8| {
        let state = json!({ "terminated": { "reason": reason, "exitCode": code } });
        json!({ "phase": phase, "containerStatuses": [{ "name": "worker", "state": state }] })
    };
    let for_reason =
        |reason: &str| json!({ "phase": "Failed", "reason": reason, "message": "Why. " });
    check(for_reason("Evicted"), evicted("its pod was evicted: Why."));
    check(
        for_reason("DeadlineExceeded"),
        evicted("its pod was evicted: Why."),
    );
    check(
        for_reason("Terminated"),
        JobState::Failed("Why. ".to_owned()),
    );
    check(
        ended("Failed", "OOMKilled", 137),
        evicted("its pod ran out of memory (OOMKilled)"),
    );
    check(ended("Succeeded", "OOMKilled", 0), JobState::Ended);

    let with_event = |status: Value| {
        let metadata = |name: &str| json!({ "name": name, "labels": { JOB_NAME_LABEL: "a-1" } });
        let objects = [
            json!({ "kind": "Job", "metadata": metadata("bonfire-a-1") }),
            json!({ "kind": "Pod", "metadata": metadata("bonfire-a-1-x"), "status": status }),
            json!({ "kind": "Event", "involvedObject": { "name": "bonfire-a-1-x" }, "message": "Why." }),
        ];
        job_states(&objects).remove("a-1").unwrap()
    };
    assert_eq!(with_event(json!({ "phase": "Running" })), JobState::Running);
    assert_eq!(
        with_event(json!({ "phase": "Succeeded" })),
        evicted("its pod was evicted: Why.")
    );
}

#[test]
fn a_full_node_and_a_drain_are_not_blamed_on_the_pod() {
    let is_over_limit = |pod: &Value, message: &str| {
        Some(eviction(pod, &Value::Null, Some(message))?.is_over_limit)
    };
    for (message, expected) in [
        (
            "Pod ephemeral local storage usage exceeds the total limit of containers 100Mi.",
            true,
        ),
        (
            "Container worker exceeded its local ephemeral storage limit \"100Mi\".",
            true,
        ),
        (
            "Usage of EmptyDir volume \"tmp\" exceeds the limit \"1Gi\".",
            true,
        ),
        (
            "The node was low on resource: memory. Container worker was using 2Gi, which exceeds its request of 1Gi.",
            false,
        ),
        (
            "Pod was active on the node longer than the specified deadline",
            false,
        ),
    ] {
        assert_eq!(
            is_over_limit(&json!({}), message),
            Some(expected),
            "{message}"
        );
    }

    let deleted = json!({ "metadata": { "deletionTimestamp": "2026-01-01T00:00:00Z" } });
    assert_eq!(is_over_limit(&deleted, "Evicted pod"), None);
}

#[test]
fn a_worker_is_told_what_its_pod_has_asked_for() {
    let sources = |resources: Value| {
        let variables = pod_variables(
            &json!({ "containers": [{ "resources": resources }] }),
            Some(7),
        );
        [&variables[0], &variables[1]].map(|variable| {
            let field = variable["valueFrom"]["resourceFieldRef"]["resource"].as_str();
            field.or(variable["value"].as_str()).unwrap().to_owned()
        })
    };
    let mixed = json!({ "requests": { "cpu": 1, "memory": "1Gi" }, "limits": { "memory": "2Gi" } });
    assert_eq!(sources(mixed), ["requests.cpu", "limits.memory"]);
    assert_eq!(sources(Value::Null), ["0", "7"]);
}

#[test]
fn shared_memory_that_others_may_use_is_not_the_workers() {
    let pod = |kind: &str, path: &str| {
        let mounts = json!([{ "name": "v", "mountPath": path }]);
        json!({ "containers": [{ "volumeMounts": mounts }], "volumes": [{ "name": "v", kind: {} }] })
    };
    assert!(has_own_shared_memory(&pod("emptyDir", "/dev/shm")));
    assert!(has_own_shared_memory(&pod("hostPath", "/data")));
    for path in ["/dev", "/dev/shm/", "/dev/shm/data"] {
        assert!(!has_own_shared_memory(&pod("hostPath", path)), "{path}");
    }
    assert!(!has_own_shared_memory(
        &json!({ "containers": [{}], "hostIPC": true })
    ));
    assert!(!has_own_shared_memory(&json!({ "containers": [{}, {}] })));
    let with_sidecar =
        json!({ "containers": [{}], "initContainers": [{ "restartPolicy": "Always" }] });
    assert!(!has_own_shared_memory(&with_sidecar));
}
