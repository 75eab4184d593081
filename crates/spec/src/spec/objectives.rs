//! `search.objectives`: several objectives instead of `search.objective`.

use bonfire_search::{Goal, OBJECTIVES_MAX};

use super::clash::unknown_metric;
use super::problem::{Pos, Problem, Sink};
use super::tree::{Content, Entry, Node};
use super::{Objective, Spec, Task, defaults, suggest};

pub(super) const PATH: &str = "search.objectives";
const OBJECTIVE: &str = "search.objective";

/// Whether the text has several objectives.
pub(super) fn has_several(root: &Node) -> bool {
    root.find(PATH).is_some()
}

/// The usual goal for a metric, if it is known.
pub(super) fn known_goal(spec: &Spec, metric: &str) -> Option<Goal> {
    let tasks = [Task::Classification, Task::Regression, Task::LanguageModel];
    if !spec.allows_any_names() {
        let mut metrics = defaults::metrics(spec.task).into_iter();
        return metrics
            .find(|(name, _)| name == metric)
            .map(|(_, goal)| goal);
    }
    let mut metrics = tasks.iter().flat_map(|task| defaults::metrics(Some(*task)));
    let found =
        metrics.find(|(name, _)| name == metric || name.strip_prefix("valid.") == Some(metric));
    found.map(|(_, goal)| goal)
}

/// Warns about unusual goals. They are allowed, because somebody may look for the worst result.
pub fn warnings(spec: &Spec) -> Vec<Problem> {
    let several = !spec.other_objectives().is_empty();
    let warning = |(at, objective): (usize, &Objective)| {
        let metric = &objective.metric;
        let (better, goal, written) = match (known_goal(spec, metric)?, objective.goal) {
            (Goal::Maximize, Goal::Minimize) => ("higher", "maximize", "minimize"),
            (Goal::Minimize, Goal::Maximize) => ("lower", "minimize", "maximize"),
            _ => return None,
        };
        let path = if several {
            format!("{PATH}[{at}].goal")
        } else {
            format!("{OBJECTIVE}.goal")
        };
        let message = format!(
            "{written} looks for the worst trials, because a {better} {metric} is better; use goal: {goal}, or remove goal"
        );
        Some(Problem::at_path(path, message))
    };
    let goals = spec.objectives().enumerate().filter_map(warning);

    let others = [
        super::confirm::warning(spec),
        super::shards::warning(spec),
        super::gpu_share::warning(spec),
        super::gpu_share::group_warning(spec),
        super::gpu_share::numbers_warning(spec),
    ];
    let ranges = super::space::warnings(spec);
    goals
        .chain(others.into_iter().flatten())
        .chain(ranges)
        .collect()
}

/// Reads the objectives. The first one is stored as the main objective.
pub(super) fn read(root: &Node, spec: &mut Spec, sink: &mut Sink) {
    let Some(node) = root.find(PATH) else {
        return;
    };

    if root.find(OBJECTIVE).is_some() {
        let message = "cannot be combined with search.objectives; remove one of them";
        sink.refuse(root, OBJECTIVE, message);
    }

    let Content::List(items) = &node.content else {
        return; // already reported
    };

    if sink.has_problem(PATH) {
        return;
    }

    let mut objectives: Vec<Objective> = Vec::new();
    for (i, item) in items.iter().enumerate() {
        let path = format!("{PATH}[{i}]");
        let Some(objective) = read_one(item, &path, spec, sink) else {
            continue;
        };
        let has_same_metric = |other: &Objective| other.metric == objective.metric;
        if let Some(first) = objectives.iter().position(has_same_metric) {
            let message = format!("repeats the metric of {PATH}[{first}]");
            sink.push(item.at, path, message);
        }
        objectives.push(objective);
    }

    debug_assert!(objectives.len() <= OBJECTIVES_MAX);
    let mut objectives = objectives.into_iter();
    if let (Some(first), Some(search)) = (objectives.next(), &mut spec.search) {
        spec.objective = first;
        search.other_objectives = objectives.collect();
    }
}

/// A metric with its goal, which is optional for known metrics.
fn read_one(item: &Node, path: &str, spec: &Spec, sink: &mut Sink) -> Option<Objective> {
    let mut metric = None;
    let mut goal = None;
    for Entry { key, at, value } in item.entries() {
        let path = format!("{path}.{key}");
        let Content::Scalar(_, text) = &value.content else {
            let message = format!("expected text, found {}", value.describe());
            sink.push(value.at, path, message);
            continue;
        };
        match key.as_str() {
            "metric" if text.is_empty() => sink.push(value.at, path, "must not be empty"),
            "metric" => match unknown_metric(spec, text) {
                Some(message) => sink.push(value.at, path, message),
                None => metric = Some(text.clone()),
            },
            "goal" => goal = parse_goal(text, value.at, &path, sink),
            "stop_at" => {
                let message = "is not supported with several objectives; remove it";
                sink.push(*at, path, message);
            }
            key => {
                let hint = suggest::hint(key, ["metric", "goal"]);
                let message = format!("unknown key; expected metric or goal{hint}");
                sink.push(*at, path, message);
            }
        }
    }

    if sink.has_problem(path) {
        return None;
    }

    let Some(metric) = metric else {
        let path = format!("{path}.metric");
        sink.push(item.at, path, "is required: the metric to optimise");
        return None;
    };

    let goal = goal.or_else(|| known_goal(spec, &metric));
    if goal.is_none() && (spec.allows_any_names() || spec.has_custom_metrics()) {
        let path = format!("{path}.goal");
        sink.push(item.at, path, "is required: minimize or maximize");
    }

    let goal = goal.unwrap_or(Goal::Minimize); // the unknown metric was already reported
    Some(Objective::new(metric, goal))
}

fn parse_goal(text: &str, at: Pos, path: &str, sink: &mut Sink) -> Option<Goal> {
    match text {
        "minimize" => Some(Goal::Minimize),
        "maximize" => Some(Goal::Maximize),
        _ => {
            let hint = suggest::hint(text, ["minimize", "maximize"]);
            let message = format!("expected minimize or maximize, found {text:?}{hint}");
            sink.push(at, path, message);
            None
        }
    }
}
