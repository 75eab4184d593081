//! The gRPC services. Only this module of the coordinator uses generated message types.

mod attach;
mod control;
mod status;
mod worker;

use bonfire_proto::pb;
use bonfire_proto::pb::control_server::ControlServer;
use bonfire_proto::pb::worker_server::WorkerServer;
use bonfire_proto::wire::{DOCUMENT_BYTES_MAX, MESSAGE_BYTES_MAX};
use tonic::server::NamedService;
use tonic::service::Routes;
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;

use crate::api::context::Context;

/// Updates the standard health service (`grpc.health.v1`), so that it agrees with `/readyz`.
pub(crate) struct Readiness {
    reporter: HealthReporter,
    is_ready: bool,
}

impl Readiness {
    /// Updates the health service if the state has changed.
    pub(crate) async fn report(&mut self, is_ready: bool) {
        if is_ready == self.is_ready {
            return;
        }
        self.is_ready = is_ready;
        let status = if is_ready {
            ServingStatus::Serving
        } else {
            ServingStatus::NotServing
        };
        for service in [
            "",
            ControlServer::<control::ControlService>::NAME,
            WorkerServer::<worker::WorkerService>::NAME,
        ] {
            self.reporter.set_service_status(service, status).await;
        }
    }
}

/// Builds the routes of all gRPC services: bonfire's own services, health and reflection.
pub(crate) async fn routes(context: &Context) -> (Routes, Readiness) {
    let attachments = attach::Attachments::default();
    let service = control::ControlService {
        attachments: attachments.clone(),
        context: context.clone(),
    };
    let control = ControlServer::new(service)
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(DOCUMENT_BYTES_MAX);
    let worker = WorkerServer::new(worker::WorkerService::new(context.clone(), attachments))
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX);

    let (reporter, health_service) = tonic_health::server::health_reporter();
    let mut readiness = Readiness {
        reporter,
        is_ready: false,
    };
    readiness.report(true).await;

    // Some clients, such as Python's, only know the older version of reflection.
    let reflection = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(pb::DESCRIPTORS)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
    };
    let has_descriptors = "the build has encoded the descriptors";

    let routes = Routes::new(control)
        .add_service(worker)
        .add_service(health_service)
        .add_service(reflection().build_v1().expect(has_descriptors))
        .add_service(reflection().build_v1alpha().expect(has_descriptors));
    (routes, readiness)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use tonic_health::pb::HealthCheckRequest;
    use tonic_health::pb::health_client::HealthClient;

    use super::*;

    #[tokio::test]
    async fn the_health_service_reports_readiness() {
        let (reporter, service) = tonic_health::server::health_reporter();
        let mut client = HealthClient::new(service);
        let mut readiness = Readiness {
            reporter,
            is_ready: false,
        };
        for (is_ready, expected) in [
            (true, ServingStatus::Serving),
            (false, ServingStatus::NotServing),
            (true, ServingStatus::Serving),
        ] {
            readiness.report(is_ready).await;
            for service in ["", ControlServer::<control::ControlService>::NAME] {
                let service = service.to_owned();
                let found = client.check(HealthCheckRequest { service }).await.unwrap();
                assert_eq!(found.into_inner().status, expected as i32);
            }
        }
    }
}
