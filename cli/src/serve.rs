//! `serve`: serves a model until a signal.

use std::time::Duration;

use bonfire_client::Error;
use bonfire_client::api::Api;
use bonfire_serving::model::{Threshold, TrainedModel, registered};
use bonfire_serving::server::{self, BatchLimits, Ending, Listening, Registry, ServerSettings};

use crate::args::{Global, Serve};
use crate::connect::signals::Signals;
use crate::connect::{IfMissing, Link};
use crate::output::errors::{Exit, Outcome};
use crate::output::{REPORTER, note, notices, print, say};

pub async fn serve(global: &Global, args: &Serve) -> Outcome {
    if args.health_check {
        return server::check_health(args.listen).await.map(|()| Exit::Done);
    }

    let mut signals = Signals::watch()?;
    let (trained, fleet) = find_model(global, &args.model, args.threshold).await?;
    notices(trained.threshold_note().as_slice());
    let description = describe(&trained);
    let settings = ServerSettings {
        model: args.model.clone(),
        name: args.name.clone(),
        listen: args.listen,
        limits: BatchLimits {
            rows: args.batch.max(1),
            delay: Duration::from_millis(args.delay),
        },
        threshold: args.threshold,
        deployment: args.deployment.clone(),
    };
    let listening = Listening::open(trained, fleet, &settings, REPORTER).await?;
    let url = listening.url();
    print(&format!("{} {description} is served at {url}", args.model));

    let example = if listening.takes_images {
        "--data-binary @IMAGE.jpg"
    } else {
        r#"-d '{"rows": [{...}]}'"#
    };
    note(&format!("try: curl {url}/v1/predict {example}"));

    if let Some(token) = &listening.new_token {
        // Also with --quiet, because nothing else shows it.
        say(&format!(
            "requests need the header Authorization: Bearer {token}"
        ));
    }

    let end = async {
        signals.next().await;
        if signals.is_sigterm() {
            Ending::Drain
        } else {
            Ending::Now
        }
    };
    listening.serve(end).await.map(|()| Exit::Done)
}

/// Finds a model, and the fleet in which it is registered.
async fn find_model(
    global: &Global,
    name: &str,
    threshold: Option<Threshold>,
) -> Result<(TrainedModel, Option<Registry>), Error> {
    if let Some(mut trained) = TrainedModel::from_files(name)? {
        trained.set_threshold(None, threshold).await?;
        return Ok((trained, None));
    }

    if global.addresses().is_empty()
        && let Some(api) = Api::of_trial()
    {
        let mut trained = registered(&api, name).await?;
        trained.set_threshold(None, threshold).await?;
        trained.check_views(&api).await?;
        trained.fetch_image(&api, None).await?;
        return Ok((
            trained,
            Some(Registry {
                api,
                connection: None,
            }),
        ));
    }

    let link = Link::open(global, IfMissing::Fail).await?;
    let mut trained = TrainedModel::from_fleet(&link, name).await?;
    trained.set_threshold(Some(&link), threshold).await?;
    // For other models, no features are looked up.
    if trained.version.is_some() {
        trained.check_views(&link.api()).await?;
    }

    trained.fetch_image(&link.api(), Some(&link)).await?;
    let fleet = trained.version.is_some().then(|| {
        link.share();
        Registry {
            api: link.api(),
            connection: Some(Box::new(link)),
        }
    });
    Ok((trained, fleet))
}

fn describe(trained: &TrainedModel) -> String {
    match &trained.version {
        Some(version) => format!("(version {version})"),
        None => format!("({})", trained.name),
    }
}
