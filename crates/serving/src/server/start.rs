//! Loads a model, and opens the port of its server.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use bonfire_client::api::Api;
use bonfire_client::{Connection, Error, Reporter};
use bonfire_proto::bodies::Announcement;
use parking_lot::RwLock;
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, watch};

use super::access::Access;
use super::batches::{BatchLimits, ServedModel};
use super::body::UNPACKING_MAX;
use super::follow::Follower;
use super::tls::Certificate;
use super::traces::Traces;
use super::versions::Versions;
use super::{Server, listen, random_hex};
use crate::model::{Threshold, TrainedModel};

pub struct ServerSettings {
    /// The model as the user has named it. A server of `NAME@ALIAS` follows the alias.
    pub model: String,
    /// The name for clients, if it is not that of the model.
    pub name: Option<String>,
    pub listen: SocketAddr,
    pub limits: BatchLimits,
    /// Also applies to later versions.
    pub threshold: Option<Threshold>,
    /// The deployment to which the server belongs.
    pub deployment: Option<String>,
}

/// The fleet in which a model is registered.
pub struct Registry {
    pub api: Api,
    /// `None` in a trial, whose worker keeps the connection.
    pub connection: Option<Box<dyn Connection>>,
}

impl Registry {
    fn is_encrypted(&self) -> bool {
        match &self.connection {
            Some(connection) => connection.client().fleet.token().authority().is_some(),
            None => std::env::var_os("BONFIRE_ENCRYPTED").is_some(),
        }
    }
}

/// A server whose port is open. It answers once [`Listening::serve`] is called.
pub struct Listening {
    address: SocketAddr,
    /// The token that requests need, if the server has made it and nobody else knows it.
    pub new_token: Option<Arc<str>>,
    /// Whether the body of a request is an image.
    pub takes_images: bool,
    pub(super) listener: TcpListener,
    /// Set for the server of a deployment in an encrypted fleet.
    pub(super) certificate: Option<Certificate>,
    pub(super) server: Server,
    pub(super) follower: Option<Follower>,
    pub(super) reporter: Reporter,
}

impl Listening {
    /// The start of the server's URLs.
    pub fn url(&self) -> String {
        let scheme = self.certificate.as_ref().map_or("http", |_| "https");
        format!("{scheme}://{}", self.address)
    }

    /// # Errors
    /// The model cannot be served, or the port cannot be opened.
    pub async fn open(
        trained: TrainedModel,
        fleet: Option<Registry>,
        settings: &ServerSettings,
        reporter: Reporter,
    ) -> Result<Listening, Error> {
        let (model, alias) = settings
            .model
            .split_once('@')
            .unwrap_or((&settings.model, ""));
        let model = model.to_owned();
        let alias = alias.to_owned();
        let name = match (&settings.name, &fleet) {
            (Some(name), _) => name.clone(),
            (None, Some(_)) => model.clone(),
            (None, None) => trained.name.split('/').next().unwrap_or("model").to_owned(),
        };
        let started = ServedModel::start(&trained, settings.limits, reporter)?;
        let takes_images = started.model.columns.encoded_images().is_some();

        drop(trained); // its weights have been copied
        let first_model = Arc::clone(&started.model);
        let versions = Arc::new(RwLock::new(Versions::only(started)));
        // The address at which the coordinator reaches this server, if it belongs to a deployment.
        let host = settings
            .deployment
            .as_ref()
            .map(|_| std::env::var("BONFIRE_HOST").unwrap_or_else(|_| "127.0.0.1".to_owned()));
        let ports = std::env::var("BONFIRE_PORTS")
            .ok()
            .and_then(|ports| ports.parse().ok());
        let (listener, address) = listen::open(settings.listen, host.as_deref(), ports).await?;
        let own_token = std::env::var("BONFIRE_SERVE_TOKEN").unwrap_or_default();
        let token: Option<Arc<str>> = if !own_token.is_empty() {
            Some(own_token.as_str().into())
        } else if address.ip().is_loopback() && host.is_none() {
            None
        } else {
            Some(random_hex(32)?.into())
        };

        let encrypts = host.is_some() && fleet.as_ref().is_some_and(Registry::is_encrypted);
        let certificate = encrypts.then(Certificate::create).transpose()?;
        let deployment = settings.deployment.clone().zip(host).map(|(name, host)| {
            let address = listen::host_and_port(&host, address.port());
            let announcement = Announcement {
                address,
                token: token.as_deref().unwrap_or_default().to_owned(),
                certificate: certificate.as_ref().map(|own| own.fingerprint.clone()),
                trial: current_trial(),
                ..Announcement::default()
            };
            (name, announcement)
        });

        let shared_api = fleet
            .as_ref()
            .map(|fleet| watch::channel(fleet.api.clone()));
        let (shared_api, current_api) = shared_api.unzip();
        let server = Server {
            versions: versions.clone(),
            counts: Arc::default(),
            recent: Arc::default(),
            traces: Traces::start(&model),
            id_prefix: random_hex(4)?.into(),
            requests: Arc::default(),
            name: name.into(),
            access: Access {
                token: token.clone(),
                port: address.port(),
            },
            fleet: current_api,
            is_stopping: Arc::default(),
            unpacking: Arc::new(Semaphore::new(UNPACKING_MAX)),
        };

        let new_token = token.filter(|_| deployment.is_none() && own_token.is_empty());
        let follower = fleet.zip(shared_api).map(|(fleet, shared_api)| Follower {
            api: fleet.api,
            shared_api,
            connection: fleet.connection,
            model,
            alias,
            models: vec![first_model],
            versions,
            limits: settings.limits,
            threshold: settings.threshold,
            deployment,
            rejected: None,
            may_report: true,
            last_report: Instant::now(),
            reporter,
        });

        Ok(Listening {
            address,
            new_token,
            takes_images,
            listener,
            certificate,
            server,
            follower,
            reporter,
        })
    }
}

/// The trial in which this process runs; empty if there is none.
fn current_trial() -> String {
    #[derive(serde::Deserialize)]
    struct Plan {
        trial: String,
    }

    let text = std::env::var_os("BONFIRE_PARAMS").and_then(|path| std::fs::read(path).ok());
    let plan = text.and_then(|text| serde_json::from_slice::<Plan>(&text).ok());
    plan.map(|plan| plan.trial).unwrap_or_default()
}
