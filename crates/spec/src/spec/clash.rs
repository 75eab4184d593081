//! Checks combinations of fields. Only uses the spec and not its text, so that trials are checked
//! in the same way.

mod split;

use super::{
    Augment, ClassWeights, DataSpec, DeviceSpec, EngineSpec, ImageColumn, ModelInput, ModelSpec,
    Precision, SchedulerKind, SearchSpec, Spec, Task, defaults, field, objectives, suggest,
    trial_value,
};

/// Fields with an invalid combination.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Clash {
    /// The fields. The problem is reported for the first one.
    pub(super) paths: Vec<&'static str>,
    pub(super) message: String,
}

/// Pairs of fields with invalid combinations that can both be searched.
pub(super) const PAIRS: [(&str, &str); 3] = [
    ("model.heads", "model.width"),
    ("optimizer.nesterov", "optimizer.momentum"),
    ("data.batch", "train.virtual_shards"),
];

/// Maximum number of virtual shards with local updates, since each copy of the model sends its own
/// weight changes.
const LOCAL_UPDATE_SHARDS_MAX: u32 = 64;

/// All invalid combinations in a spec.
pub(super) fn find(spec: &Spec) -> Vec<Clash> {
    let mut found = Vec::new();
    match (&spec.data, spec.task) {
        (Some(data), Some(task)) => {
            find_in_data(data, task, &mut found);
            find_in_input(&spec.model, data, task, &mut found);
            find_in_loss(spec, task, &mut found);
            if spec.virtual_shards() > data.batch {
                found.push(Clash::new(
                    &["data.batch", "train.virtual_shards"],
                    format!(
                        "{} is below train.virtual_shards {}",
                        data.batch,
                        spec.virtual_shards()
                    ),
                ));
            }
        }
        _ => {
            if spec.data.is_none() && spec.program.is_none() && spec.virtual_shards() > 1 {
                let message = "the noop model has no batches to divide into virtual shards";
                found.push(Clash::new(&["train.virtual_shards"], message));
            }
        }
    }

    let in_model = spec.model.clash();
    found.extend(in_model.map(|(paths, message)| Clash::new(paths, message)));
    super::trees::find_clashes(spec, &mut found);
    super::pretrained::find_clashes(spec, &mut found);
    super::llama::find_clashes(spec, &mut found);
    super::embed::find_clashes(spec, &mut found);
    super::warm_start::find_clashes(spec, &mut found);
    find_in_normalisation(spec, &mut found);
    find_in_training(spec, &mut found);
    find_in_objective(spec, &mut found);

    if spec.is_external() && spec.parallel_max().is_some() {
        let message = "has no effect with trials: external, where each of your clients runs one trial; remove it";
        found.push(Clash::new(&["search.limit.parallel"], message));
    }

    let is_unknown = matches!(
        spec.model,
        ModelSpec::Pretrained(_) | ModelSpec::Custom { .. }
    );
    if is_unknown && spec.optimizer.kind == super::OptimizerKind::Muon {
        let message = "muon is for the built-in networks that begin with random weights; use adamw";
        found.push(Clash::new(&["optimizer.kind", "model.kind"], message));
    }

    let unsupported = trial_value::unsupported(spec);
    found.extend(unsupported.map(|message| Clash::new(&[trial_value::PATH], message)));
    let unsupported = super::confirm::unsupported(spec);
    found.extend(unsupported.map(|message| Clash::new(&["search.confirm"], message)));
    let unsupported = super::confirm::unsupported_seeds(spec);
    found.extend(unsupported.map(|message| Clash::new(&["train.seeds"], message)));

    // An inherited setting still has its default, which the source will replace.
    found.retain(|clash| !clash.paths.iter().any(|path| spec.inherits(path)));
    found
}

impl Clash {
    pub(super) fn new(paths: &[&'static str], message: impl Into<String>) -> Clash {
        Clash {
            paths: paths.to_vec(),
            message: message.into(),
        }
    }
}

fn find_in_data(data: &DataSpec, task: Task, found: &mut Vec<Clash>) {
    let sources = [
        ("data.dataset", Some(&data.dataset)),
        ("data.valid", data.valid.as_ref()),
        ("data.test", data.test.as_ref()),
    ];
    for (path, _) in sources
        .into_iter()
        .filter(|(_, s)| s.is_some_and(|s| s.contains("://")))
    {
        let message =
            "URLs are not supported; use a file, a folder, a pattern or the name of a dataset";
        found.push(Clash::new(&[path], message));
    }

    split::find(data, task, found);
    let mut push = |paths: &[&'static str], message: String| found.push(Clash::new(paths, message));
    match (&data.label, task) {
        (None, Task::Classification | Task::Regression) => {
            let message = "is required: the column to predict";
            push(&["data.label", "task", "model.kind"], message.into());
        }
        (Some(_), Task::LanguageModel) => {
            let message = "a language model predicts the text itself; remove data.label";
            push(&["data.label"], message.into());
        }
        _ => {}
    }

    if let Some(label) = &data.label {
        for (path, columns) in [("data.drop", &data.drop), ("data.features", &data.features)] {
            if columns.contains(label) {
                push(&[path], format!("{label:?} is the label"));
            }
        }
    }

    for (path, column, content) in [
        ("data.entity", &data.entity, "entity key"),
        ("data.time", &data.time, "time"),
    ] {
        match (data.join.is_empty(), column) {
            (false, None) => push(
                &[path, "data.join"],
                format!("is required with data.join: the column with the {content} of each row"),
            ),
            (true, Some(_)) => push(
                &[path, "data.join"],
                "only works together with data.join; list the feature views there".into(),
            ),
            _ => {}
        }
    }

    if let Some(both) = data
        .features
        .iter()
        .find(|column| data.drop.contains(column))
    {
        push(&["data.drop"], format!("{both:?} is also in data.features"));
    }

    if let Some(image) = &data.image {
        let values: u64 = image.shape.iter().map(|side| u64::from(*side)).product();
        if image.size.is_some() && !image.is_encoded() {
            let message = "is for JPEG, PNG and WebP images, and data.image.shape for lists of pixels; remove one of the two";
            push(&["data.image.size", "data.image.shape"], message.into());
        } else if values > IMAGE_VALUES_MAX {
            let message = format!("{values} values per image, more than {IMAGE_VALUES_MAX}");
            push(&["data.image.shape"], message);
        }
        if data.text.is_some() {
            push(
                &["data.image", "data.text"],
                "a model reads an image or a text, not both".into(),
            );
        }
    }
}

/// Maximum number of values in an image.
const IMAGE_VALUES_MAX: u64 = 1 << 24;

/// Checks that the model supports this kind of input.
fn find_in_input(model: &ModelSpec, data: &DataSpec, task: Task, found: &mut Vec<Clash>) {
    if data.image.is_some() && data.text.is_some() {
        return; // already reported by `find_in_data`
    }

    let kind = model.kind();
    let lacks_size = |image: &ImageColumn| image.is_encoded() && image.size.is_none();
    if data.image.as_ref().is_some_and(lacks_size) && !model.is_pretrained() {
        found.push(Clash::new(
            &["data.image.shape", "data.image.size"],
            "is required with data.image: [channels, height, width]; for JPEG, PNG and WebP images, set data.image.size instead",
        ));
    }

    if data.augment != Augment::default() && model.is_trees() {
        let message = "has no effect on trees, which read each row only once; remove it";
        found.push(Clash::new(&["data.augment", "model.kind"], message));
    }

    match model.input() {
        // Its input is checked together with the data.
        _ if model.is_pretrained() => {}
        ModelInput::Text if data.image.is_some() => found.push(Clash::new(
            &["model.kind", "data.image"],
            format!("{kind} needs text; use cnn or mlp for images, or remove data.image"),
        )),
        ModelInput::Text | ModelInput::Any | ModelInput::Nothing => {}
        _ if task == Task::LanguageModel => found.push(Clash::new(
            &["model.kind", "task"],
            format!("{kind} cannot be a language model; use llama or transformer"),
        )),
        _ if data.text.is_some() => found.push(Clash::new(
            &["model.kind", "data.text"],
            format!("{kind} does not support text; use transformer, or remove data.text"),
        )),
        _ => {}
    }
}

fn find_in_loss(spec: &Spec, task: Task, found: &mut Vec<Clash>) {
    let weighted = spec.data.as_ref().filter(|data| data.weight.is_some());
    let problem = weighted.and_then(|data| match task {
        Task::LanguageModel => Some("is for classification and regression only"),
        _ if data.weight == data.label => Some("is the label; name another column"),
        _ => (spec.train.engine == EngineSpec::Torch).then_some("needs train.engine: burn"),
    });
    found.extend(problem.map(|problem| Clash::new(&["data.weight"], problem)));
    if task == Task::Classification {
        return;
    }
    let mut push = |path| found.push(Clash::new(&[path, "task"], "is for classification only"));
    if spec.positive().is_some() {
        push("data.positive");
    }
    if spec.loss.label_smoothing > 0.0 {
        push("loss.label_smoothing");
    }
    if spec.loss.class_weights != ClassWeights::None {
        push("loss.class_weights");
    }
}

/// Batch normalisation needs at least two samples in each virtual shard.
fn find_in_normalisation(spec: &Spec, found: &mut Vec<Clash>) {
    let Some(data) = spec.data.as_ref().filter(|_| spec.model.uses_batch_norm()) else {
        return;
    };
    let shards = spec.virtual_shards();
    if data.batch / shards == 1 {
        let message = format!(
            "a batch of {} in {shards} virtual shards leaves a shard with one sample; batch normalisation needs 2, so use at least {}",
            data.batch,
            shards.saturating_mul(2)
        );
        found.push(Clash::new(
            &["data.batch", "train.virtual_shards", "model.norm"],
            message,
        ));
    }
}

fn find_in_training(spec: &Spec, found: &mut Vec<Clash>) {
    let mut push = |paths: &[&'static str], message: String| found.push(Clash::new(paths, message));
    let optimizer = &spec.optimizer;
    if optimizer.nesterov && optimizer.momentum == 0.0 {
        let message = "needs a momentum above 0".into();
        push(&["optimizer.nesterov", "optimizer.momentum"], message);
    }

    let gpu = spec.resources.gpu;
    let url = &spec.tracking.notify.url;
    if !url.is_empty()
        && !["http://", "https://"]
            .iter()
            .any(|scheme| url.starts_with(scheme))
    {
        let message = "must begin with http:// or https://".to_owned();
        push(&["notify.url"], message);
    }

    let is_program = spec.program.is_some();
    if !is_program && gpu != 0.0 && gpu != 1.0 {
        let message = format!("only your own programs can use {gpu}; built-in models use 0 or 1");
        push(&["resources.gpu"], message);
    }

    if is_program && gpu > 1.0 && gpu.fract() != 0.0 {
        let message = format!("{gpu} is neither a fraction of one GPU nor a whole number of GPUs");
        push(&["resources.gpu"], message);
    }

    if gpu > 0.0 && spec.has_slots_for_model() {
        let message = "has no effect on a GPU, which comes with its share of the cores; remove it";
        push(&["resources.slots"], message.to_owned());
    }

    let workers = spec.resources.workers;
    let shards = spec.virtual_shards();
    if spec.resources.min_workers() != workers && !is_program && spec.data.is_none() {
        let message = "must be a single number for the noop model";
        push(&["resources.workers"], message.to_owned());
    }

    if (is_program || spec.data.is_some()) && u32::from(workers) > shards {
        let message =
            format!("need at least {workers} virtual shards, one per worker; found {shards}");
        push(&["resources.workers", "train.virtual_shards"], message);
    }

    if spec.train.strategy.is_some() {
        if spec.data.is_none() {
            push(
                &["train.strategy"],
                "has no effect on the noop model, which is not trained; remove it".to_owned(),
            );
        }
        if shards > LOCAL_UPDATE_SHARDS_MAX {
            let message = format!(
                "at most {LOCAL_UPDATE_SHARDS_MAX} are possible with local updates, found {shards}"
            );
            push(&["train.virtual_shards", "train.strategy"], message);
        }
    }

    let on_cpu = gpu == 0.0 && matches!(spec.train.device, DeviceSpec::Auto | DeviceSpec::Cpu);
    let is_custom = matches!(spec.model, ModelSpec::Custom { .. });
    if spec.train.engine == EngineSpec::Torch
        && (!on_cpu
            || is_custom
            || spec.train.strategy.is_some()
            || spec.train.precision != Precision::F32)
    {
        let message = "torch only supports built-in models on the CPU in f32, without local updates; use burn";
        let paths = [
            "train.engine",
            "train.precision",
            "train.device",
            "resources.gpu",
            "train.strategy",
            "model.kind",
        ];
        push(&paths, message.to_owned());
    }

    match spec.train.device {
        // Trees refuse any GPU, so advice on how to get one would mislead.
        DeviceSpec::Cuda(_) | DeviceSpec::Gpu(_) if spec.model.is_trees() => {}
        DeviceSpec::Cuda(index) if gpu == 0.0 => {
            push(
                &["train.device", "resources.gpu"],
                format!("cuda:{index} needs resources.gpu: 1"),
            );
        }
        DeviceSpec::Gpu(_) if gpu == 0.0 => {
            let message = "gpu needs resources.gpu: 1".to_owned();
            push(&["train.device", "resources.gpu"], message);
        }
        DeviceSpec::Cpu if gpu > 0.0 => {
            let message =
                format!("cpu cannot be combined with resources.gpu {gpu}; remove one of the two");
            push(&["train.device", "resources.gpu"], message);
        }
        _ => {}
    }

    let requires_metrics = |search: &SearchSpec| !search.require.metrics().is_empty();
    if spec.is_mean_over_instances() && spec.search.as_ref().is_some_and(requires_metrics) {
        let message = "wilcoxon does not support metrics in search.require; remove them, or use another scheduler";
        push(&["search.require", "search.scheduler.kind"], message.into());
    }

    let Some(scheduler) = spec.search.as_ref().map(|search| search.scheduler) else {
        return;
    };

    if !spec.other_objectives().is_empty() && scheduler != SchedulerKind::None {
        let message = "early stopping does not support search.objectives; use kind: none";
        push(&["search.scheduler.kind", objectives::PATH], message.into());
    }

    let epochs = spec.budget();
    match (scheduler.min(), scheduler.max()) {
        (_, Some(max)) if max > epochs => {
            let paths = ["search.scheduler.max", "train.epochs"];
            push(&paths, format!("{max} is above train.epochs {epochs}"));
        }
        (Some(min), Some(max)) if min > max => {
            let paths = ["search.scheduler.min", "search.scheduler.max"];
            push(&paths, format!("{min} is above max {max}"));
        }
        (Some(min), None) if min > epochs => {
            let paths = ["search.scheduler.min", "train.epochs"];
            push(&paths, format!("{min} is above train.epochs {epochs}"));
        }
        _ => {}
    }

    if let SchedulerKind::Plateau { patience, .. } = scheduler
        && patience > epochs
    {
        let paths = ["search.scheduler.patience", "train.epochs"];
        push(&paths, format!("{patience} is above train.epochs {epochs}"));
    }

    if let SchedulerKind::Pbt {
        population,
        interval,
        ..
    } = scheduler
    {
        find_in_population(spec, population, interval, found);
        return;
    }

    if scheduler.averages() && !spec.is_external() {
        let message = "wilcoxon compares results on folds or seeds, so it needs trials: external; use median or plateau to stop by epochs";
        push(&["search.scheduler.kind", "trials"], message.to_owned());
    }
}

/// A population needs checkpoints at the ends of its intervals.
fn find_in_population(spec: &Spec, population: u32, interval: u64, found: &mut Vec<Clash>) {
    let mut push = |paths: &[&'static str], message: String| found.push(Clash::new(paths, message));
    if spec.is_external() {
        let message = "pbt needs checkpoints, which external trials do not have; use auto, median, asha or plateau";
        push(&["search.scheduler.kind", "trials"], message.to_owned());
        return;
    }

    let epochs = spec.budget();
    if interval >= epochs {
        let message = format!("must be below train.epochs ({epochs}), found {interval}");
        push(&["search.scheduler.interval", "train.epochs"], message);
    }

    let Some(search) = &spec.search else {
        return;
    };

    if let Some(limit) = search.limit.trials.filter(|limit| *limit < population) {
        let paths = ["search.limit.trials", "search.scheduler.population"];
        let message = format!(
            "{limit} is below search.scheduler.population ({population}); remove the limit, pbt ends by itself"
        );
        push(&paths, message);
    }

    let mut parameters = search.space.parameters().iter().peekable();
    if parameters.peek().is_some() && parameters.all(|p| is_kept_by_forks(&p.name)) {
        let message = "pbt changes parameters during training, and none of these can change then; add one that can, such as \
                       optimizer.lr, or use auto";
        push(
            &["search.scheduler.kind", "search.parameters"],
            message.to_owned(),
        );
    }
}

/// Whether a fork within a population must keep the value of a field. The exact check compares the
/// specs when a fork is created; this one only looks at the field's name.
pub fn is_kept_by_forks(path: &str) -> bool {
    let changeable_model_fields = [
        "model.dropout",
        "model.lora.dropout",
        "model.x",
        "model.sleep",
    ];
    if field::at(path).any(|field| field.kinds == ["trees"]) {
        return false;
    }
    let fixed_groups = ["data", "task", "model"];
    let group = path.split(['.', '[']).next().unwrap_or(path);
    let fixed_fields = ["optimizer.kind", "train.seed", "train.virtual_shards"];
    (fixed_groups.contains(&group) && !changeable_model_fields.contains(&path))
        || fixed_fields.contains(&path)
}

fn find_in_objective(spec: &Spec, found: &mut Vec<Clash>) {
    if !spec.has_validation() && !spec.allows_any_names() {
        let message = "none leaves no validation rows, which a search needs to compare its trials; remove one of the two";
        let search = spec.search.as_ref();
        return found.extend(search.map(|_| Clash::new(&["data.split.by", "search"], message)));
    }
    let mut metrics = spec.objectives().map(|objective| objective.metric.as_str());
    let Some(message) = metrics.find_map(|metric| unknown_metric(spec, metric)) else {
        return;
    };
    let path = match spec.other_objectives() {
        [] => "search.objective.metric",
        _ => objectives::PATH,
    };
    found.push(Clash::new(&[path, "task", "model.kind"], message));
}

/// Reports a metric that trials of this spec do not have.
pub(super) fn unknown_metric(spec: &Spec, metric: &str) -> Option<String> {
    if spec.allows_any_names() {
        return None; // external clients and programs choose their own metric names
    }
    if spec.task.is_none() && spec.data.is_some() {
        return None; // the invalid task was already reported
    }
    let is_from_model = metric.starts_with("valid.") || metric.starts_with("train.");
    if is_from_model && spec.has_custom_metrics() {
        return None; // the trial fails if its model does not report it
    }
    let metrics = defaults::metrics(spec.task);
    if metrics.iter().any(|(name, _)| name == metric) {
        return None;
    }
    let names: Vec<&str> = metrics.iter().map(|(name, _)| name.as_str()).collect();
    let owner = spec.task.map_or("the noop model", Task::name);
    // Compares names without `valid.`.
    fn last_part(name: &str) -> &str {
        name.rsplit('.').next().unwrap_or(name)
    }
    let word = last_part(metric);
    let nearest = suggest::nearest(word, names.iter().map(|name| last_part(name)))
        .and_then(|word| names.iter().find(|name| last_part(name) == word));
    let hint = nearest.map_or_else(String::new, |name| format!("; did you mean {name}?"));
    Some(format!(
        "{metric:?} is not a metric of {owner}, which has {}{hint}",
        names.join(", ")
    ))
}
