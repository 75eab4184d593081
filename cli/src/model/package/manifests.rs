//! Manifests for running an image on Kubernetes and Amazon ECS.

use serde_json::{Value, json};

use super::PORT;

pub struct Service<'a> {
    pub name: &'a str,
    pub image: &'a str,
    pub replicas: u16,
}

/// Kubernetes allows 63 characters. This leaves room for `model-` in front and `-token` at the end.
const LABEL_MAX: usize = 50;

/// Turns a text into a name that Kubernetes allows for services: a letter, followed by lower-case letters, digits and dashes.
pub fn dns_label(text: &str) -> String {
    let convert = |c: char| match c.is_ascii_alphanumeric() {
        true => c.to_ascii_lowercase(),
        false => '-',
    };
    let label: String = text.chars().map(convert).take(LABEL_MAX).collect();
    match label.trim_matches('-') {
        "" => "model".to_owned(),
        label if label.starts_with(|c: char| c.is_ascii_digit()) => format!("model-{label}"),
        label => label.to_owned(),
    }
}

impl Service<'_> {
    /// Deployment, service, autoscaler and disruption budget.
    pub fn kubernetes(&self) -> String {
        let name = dns_label(self.name);
        let labels = json!({
            "app.kubernetes.io/name": name,
            "app.kubernetes.io/component": "model",
        });
        let metadata = json!({ "name": name, "labels": labels });
        let probe = |path: &str| json!({ "httpGet": { "path": path, "port": "http" } });
        let token = json!({ "name": format!("{name}-token"), "key": "token" });
        let container = json!({
            "name": "model",
            "image": self.image,
            "ports": [{ "name": "http", "containerPort": PORT }],
            "env": [{ "name": "BONFIRE_SERVE_TOKEN", "valueFrom": { "secretKeyRef": token } }],
            "readinessProbe": probe("/v2/health/ready"),
            "livenessProbe": probe("/v2/health/live"),
            "resources": {
                "requests": { "cpu": "250m", "memory": "256Mi" },
                "limits": { "memory": "1Gi" },
            },
            "securityContext": {
                "allowPrivilegeEscalation": false,
                "readOnlyRootFilesystem": true,
                "runAsNonRoot": true,
                "capabilities": { "drop": ["ALL"] },
            },
        });
        let selector = json!({ "matchLabels": labels });
        let documents = [
            json!({
                "apiVersion": "apps/v1",
                "kind": "Deployment",
                "metadata": metadata,
                "spec": {
                    "replicas": self.replicas,
                    "selector": selector,
                    "template": {
                        "metadata": { "labels": labels },
                        "spec": { "containers": [container] },
                    },
                },
            }),
            json!({
                "apiVersion": "v1",
                "kind": "Service",
                "metadata": metadata,
                "spec": {
                    "selector": labels,
                    "ports": [{ "name": "http", "port": 80, "targetPort": "http" }],
                },
            }),
            json!({
                "apiVersion": "autoscaling/v2",
                "kind": "HorizontalPodAutoscaler",
                "metadata": metadata,
                "spec": {
                    "scaleTargetRef": { "apiVersion": "apps/v1", "kind": "Deployment", "name": name },
                    "minReplicas": self.replicas,
                    "maxReplicas": self.replicas.saturating_mul(5),
                    "metrics": [{
                        "type": "Resource",
                        "resource": {
                            "name": "cpu",
                            "target": { "type": "Utilization", "averageUtilization": 70 },
                        },
                    }],
                },
            }),
            json!({
                "apiVersion": "policy/v1",
                "kind": "PodDisruptionBudget",
                "metadata": metadata,
                "spec": { "maxUnavailable": 1, "selector": selector },
            }),
        ];
        let text = documents.map(|document| {
            // The values are created above and can always be written.
            serde_saphyr::to_string(&document).unwrap_or_default()
        });
        let instructions = format!(
            "# First create the token that clients send, or the pods cannot start:\n\
             # kubectl create secret generic {name}-token --from-literal=token=...\n"
        );
        instructions + &text.join("---\n")
    }

    /// The inputs for `register-task-definition` and `create-service`, by file name.
    pub fn ecs(&self) -> [(&'static str, Value); 2] {
        let name = dns_label(self.name);
        let task = json!({
            "family": name,
            "networkMode": "awsvpc",
            "requiresCompatibilities": ["FARGATE"],
            "cpu": "512",
            "memory": "1024",
            "executionRoleArn": "ecsTaskExecutionRole",
            "containerDefinitions": [{
                "name": "model",
                "image": self.image,
                "essential": true,
                "portMappings": [{ "containerPort": PORT, "protocol": "tcp" }],
                "secrets": [{ "name": "BONFIRE_SERVE_TOKEN", "valueFrom": format!("{name}-token") }],
                "readonlyRootFilesystem": true,
            }],
        });
        let service = json!({
            "serviceName": name,
            "taskDefinition": name,
            "desiredCount": self.replicas,
            "launchType": "FARGATE",
            "deploymentConfiguration": {
                "minimumHealthyPercent": 100,
                "maximumPercent": 200,
                "deploymentCircuitBreaker": { "enable": true, "rollback": true },
            },
            "networkConfiguration": {
                "awsvpcConfiguration": { "subnets": ["SUBNET"], "assignPublicIp": "DISABLED" },
            },
        });
        [("task-definition.json", task), ("service.json", service)]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_allowed_by_kubernetes() {
        assert_eq!(dns_label("Iris_2 (new)"), "iris-2--new");
        assert_eq!(dns_label("3d"), "model-3d");
        assert_eq!(dns_label("_"), "model");
        let longest = format!("{}-token", dns_label(&"1".repeat(100)));
        assert!(longest.len() <= 63, "{longest}");
    }
}
