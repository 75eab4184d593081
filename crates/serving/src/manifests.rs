//! Manifests for running an image on Kubernetes and Amazon ECS.

use serde_json::{Value, json};

use crate::server::{DRAIN_TIME, FINISH_TIMEOUT, HEALTH_TIMEOUT};

/// The port of the server in an image.
pub const PORT: u16 = 8000;
/// A server has this many copies of the weights while it loads them: with 531 MiB of weights, it
/// was measured to need 2,658 MiB.
const COPIES_AT_START: u64 = 5;
/// What a server needs besides the weights.
const BASE_MIB: u64 = 256;
/// The sizes of Fargate's tasks: CPU units, the most memory for them in GiB, and its step.
const FARGATE_SIZES: [(u32, u64, u64); 6] = [
    (512, 4, 1),
    (1_024, 8, 1),
    (2_048, 16, 1),
    (4_096, 30, 1),
    (8_192, 60, 4),
    (16_384, 120, 8),
];
/// Kubernetes removes a pod from its service and stops it at the same time. This pause before
/// SIGTERM lets the routes change first.
const PRE_STOP_SECONDS: u64 = 5;
/// Time from SIGTERM until the server may be killed.
const STOP_SECONDS: u64 = DRAIN_TIME.as_secs() + FINISH_TIMEOUT.as_secs() + 5;

pub struct Service<'a> {
    pub name: &'a str,
    pub image: &'a str,
    pub replicas: u16,
    /// `amd64` or `arm64`.
    pub architecture: &'a str,
    pub weights_bytes: u64,
}

/// Kubernetes allows 63 characters. This leaves room for `model-` in front and `-token` at the end.
const LABEL_MAX: usize = 50;

/// Turns a text into a name that Kubernetes allows for services: a letter, followed by lower-case
/// letters, digits and dashes.
pub fn dns_label(text: &str) -> String {
    let convert = |c: char| {
        if c.is_ascii_alphanumeric() {
            c.to_ascii_lowercase()
        } else {
            '-'
        }
    };
    let label: String = text.chars().map(convert).take(LABEL_MAX).collect();
    match label.trim_matches('-') {
        "" => "model".to_owned(),
        label if label.starts_with(|c: char| c.is_ascii_digit()) => format!("model-{label}"),
        label => label.to_owned(),
    }
}

/// The account and the region of an image in Amazon's registry:
/// `ACCOUNT.dkr.ecr.REGION.amazonaws.com/NAME`.
fn account_and_region(image: &str) -> Option<(&str, &str)> {
    let host: Vec<&str> = image.split('/').next()?.split('.').collect();
    match host[..] {
        [account, "dkr", "ecr", region, "amazonaws", ..] => Some((account, region)),
        _ => None,
    }
}

impl Service<'_> {
    /// The memory that a server needs to start.
    fn start_mib(&self) -> u64 {
        BASE_MIB + COPIES_AT_START * (self.weights_bytes >> 20)
    }

    /// The most that it may use, with room for requests.
    fn limit_gib(&self) -> u64 {
        (self.start_mib() + BASE_MIB).div_ceil(1_024)
    }

    /// The smallest task with enough memory, or the largest one: its CPU units, and its memory in
    /// MiB.
    fn fargate_size(&self) -> (u32, u64) {
        let gib = self.limit_gib();
        let [.., largest] = FARGATE_SIZES;
        let mut sizes = FARGATE_SIZES.into_iter();
        let (cpu, most, step) = sizes.find(|(_, most, _)| gib <= *most).unwrap_or(largest);
        (cpu, gib.next_multiple_of(step).min(most) * 1_024)
    }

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
            // A large model may need minutes to load.
            "startupProbe": { "httpGet": { "path": "/v2/health/live", "port": "http" }, "periodSeconds": 2, "failureThreshold": 300 },
            "readinessProbe": probe("/v2/health/ready"),
            "livenessProbe": probe("/v2/health/live"),
            // The image has no program `sleep`.
            "lifecycle": { "preStop": { "sleep": { "seconds": PRE_STOP_SECONDS } } },
            "resources": {
                "requests": { "cpu": "250m", "memory": format!("{}Mi", self.start_mib()) },
                "limits": { "memory": format!("{}Gi", self.limit_gib()) },
            },
            "securityContext": {
                "allowPrivilegeEscalation": false,
                "readOnlyRootFilesystem": true,
                "runAsNonRoot": true,
                "capabilities": { "drop": ["ALL"] },
                "seccompProfile": { "type": "RuntimeDefault" },
            },
        });

        let selector = json!({ "matchLabels": labels });
        let documents = [
            json!({
                "apiVersion": "apps/v1",
                "kind": "Deployment",
                "metadata": metadata,
                "spec": {
                    // Without `replicas`: each `kubectl apply` would undo what the autoscaler has
                    // decided.
                    "strategy": { "rollingUpdate": { "maxUnavailable": 0, "maxSurge": "25%" } },
                    "selector": selector,
                    "template": {
                        "metadata": { "labels": labels },
                        "spec": {
                            "nodeSelector": { "kubernetes.io/arch": self.architecture },
                            "terminationGracePeriodSeconds": PRE_STOP_SECONDS + STOP_SECONDS,
                            "containers": [container],
                        },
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
        let (account, region) = account_and_region(self.image).unwrap_or(("ACCOUNT", "REGION"));
        let partition = match region {
            _ if region.starts_with("cn-") => "aws-cn",
            _ if region.starts_with("us-gov-") => "aws-us-gov",
            _ => "aws",
        };
        let token = format!("arn:{partition}:ssm:{region}:{account}:parameter/{name}-token");
        let architecture = match self.architecture {
            "arm64" => "ARM64",
            _ => "X86_64",
        };

        let address = format!("127.0.0.1:{PORT}");
        let container = json!({
            "name": "model",
            "image": self.image,
            "essential": true,
            "portMappings": [{ "containerPort": PORT, "protocol": "tcp" }],
            "secrets": [{ "name": "BONFIRE_SERVE_TOKEN", "valueFrom": token }],
            "readonlyRootFilesystem": true,
            "stopTimeout": STOP_SECONDS,
            "healthCheck": {
                // The image has neither a shell nor curl.
                "command": ["CMD", "/bonfire", "serve", "/model", "--health-check", "--listen", address],
                "interval": 15,
                "timeout": HEALTH_TIMEOUT.as_secs() + 1,
                "retries": 3,
                "startPeriod": 60,
            },
            "logConfiguration": {
                "logDriver": "awslogs",
                "options": {
                    "awslogs-group": format!("/ecs/{name}"),
                    "awslogs-create-group": "true",
                    "awslogs-region": region,
                    "awslogs-stream-prefix": name,
                },
            },
        });

        let (cpu, memory) = self.fargate_size();
        let task = json!({
            "family": name,
            "networkMode": "awsvpc",
            "requiresCompatibilities": ["FARGATE"],
            "cpu": cpu.to_string(),
            "memory": memory.to_string(),
            "runtimePlatform": { "operatingSystemFamily": "LINUX", "cpuArchitecture": architecture },
            "executionRoleArn": format!("arn:{partition}:iam::{account}:role/ecsTaskExecutionRole"),
            "containerDefinitions": [container],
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
                "awsvpcConfiguration": {
                    "subnets": ["SUBNET"],
                    "securityGroups": ["SECURITY_GROUP"],
                    "assignPublicIp": "DISABLED",
                },
            },
        });
        [("task-definition.json", task), ("service.json", service)]
    }

    /// What the user must do before ECS can run the documents. JSON has no comments for this.
    pub fn ecs_instructions(&self) -> String {
        let name = dns_label(self.name);
        let unknown = match account_and_region(self.image) {
            Some(_) => "",
            None => "ACCOUNT, REGION, ",
        };
        format!(
            "for ECS, fill in {unknown}SUBNET and SECURITY_GROUP, allow the role ecsTaskExecutionRole ssm:GetParameters and \
             logs:CreateLogGroup, and store the token: aws ssm put-parameter --name {name}-token --type SecureString --value ..."
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ecs_gets_the_architecture_and_the_account_of_the_image() {
        for (image, architecture, token, platform) in [
            ("m:1", "amd64", "arn:aws:ssm:REGION:ACCOUNT", "X86_64"),
            (
                "12.dkr.ecr.eu-west-1.amazonaws.com/m:1",
                "arm64",
                "arn:aws:ssm:eu-west-1:12",
                "ARM64",
            ),
            (
                "12.dkr.ecr.cn-north-1.amazonaws.com.cn/m",
                "amd64",
                "arn:aws-cn:ssm:cn-north-1:12",
                "X86_64",
            ),
        ] {
            let service = Service {
                name: "m",
                image,
                replicas: 2,
                architecture,
                weights_bytes: 0,
            };
            let [(_, task), _] = service.ecs();
            assert_eq!(task["runtimePlatform"]["cpuArchitecture"], platform);
            let secret = &task["containerDefinitions"][0]["secrets"][0];
            assert_eq!(secret["valueFrom"], format!("{token}:parameter/m-token"));
        }
    }

    #[test]
    fn tasks_have_memory_for_the_model_and_a_size_that_fargate_offers() {
        let size = |mib: u64| {
            let service = Service {
                name: "m",
                image: "m:1",
                replicas: 2,
                architecture: "amd64",
                weights_bytes: mib << 20,
            };
            service.fargate_size()
        };
        assert_eq!(size(1), (512, 1_024));
        assert_eq!(size(531), (512, 4_096));
        assert_eq!(size(1_200), (1_024, 7_168));
        assert_eq!(size(6_600), (8_192, 36 * 1_024));
        assert_eq!(size(100_000), (16_384, 120 * 1_024));
    }

    #[test]
    fn names_are_allowed_by_kubernetes() {
        assert_eq!(dns_label("Iris_2 (new)"), "iris-2--new");
        assert_eq!(dns_label("3d"), "model-3d");
        assert_eq!(dns_label("_"), "model");
        let longest = format!("{}-token", dns_label(&"1".repeat(100)));
        assert!(longest.len() <= 63, "{longest}");
    }
}
