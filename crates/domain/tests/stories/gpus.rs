//! Built-in models on GPUs that their workers have tested.

use bonfire_domain::leader::Input;
use bonfire_domain::model::worker::WorkerInfo;
use bonfire_domain::placement::{GpuSupport, model_label};
use bonfire_domain::{SweepId, WorkerId};

use super::story::{Story, worker_info};

/// A worker with a slot for the CPU, and one for each GPU.
pub fn worker(number: u64, gpus: &[GpuSupport]) -> WorkerInfo {
    let mut info = worker_info(number, 1 + gpus.len());
    for (index, (slot, gpu)) in info.slots[1..].iter_mut().zip(gpus).enumerate() {
        slot.device = format!("cuda:{index}");
        info.labels.extend(gpu.labels(&slot.device));
    }
    info.labels.insert(model_label("own"), "yes".to_owned());
    info
}

pub fn usable(model: &str) -> GpuSupport {
    GpuSupport {
        numerics: Some(model.to_owned()),
        ..GpuSupport::default()
    }
}

fn spec(model: &str, rest: &str) -> String {
    format!(
        "kind: sweep\nversion: 1\nname: story\ndata: {{ dataset: d, label: y }}\ntask: classification\nmodel: {{ kind: {model} }}\n{rest}\n"
    )
}

/// `expected`: the slots of the trial's members, or why it waits.
#[track_caller]
fn check(gpus: &[GpuSupport], rest: &str, expected: &str) {
    let mut story = Story::new();
    story.join_as(worker(1, gpus), None);
    story.submit(&spec("mlp", rest));
    let attempts = story.cluster.worker(WorkerId(1)).unwrap().attempts();
    let slots: Vec<String> = attempts.map(|(slot, _)| slot.0.to_string()).collect();
    let sweep = story.cluster.sweep(SweepId(0)).unwrap();
    let found = if slots.is_empty() {
        story.leader.why_sweep(&story.cluster, sweep).unwrap()
    } else {
        slots.join(" ")
    };
    assert_eq!(found, expected);
}

#[test]
fn models_get_only_gpus_that_they_can_use() {
    let broken = || GpuSupport {
        problem: Some("install NVRTC".to_owned()),
        ..GpuSupport::default()
    };
    let by_vulkan = || GpuSupport {
        numerics: Some("A".to_owned()),
        ..broken()
    };
    let modern = GpuSupport {
        has_bf16: true,
        ..usable("B")
    };
    let waits = |problem: &str| format!("waits: built-in models cannot use cuda:0: {problem}");
    let gpu = "resources: { gpu: 1 }";
    check(&[broken(), usable("A")], gpu, "2");
    check(&[broken()], gpu, &waits("install NVRTC"));
    check(&[by_vulkan()], gpu, "1");
    let cuda = format!("{gpu}\ntrain: {{ device: cuda }}");
    check(&[by_vulkan()], &cuda, &waits("install NVRTC"));
    let bf16 = format!("{gpu}\ntrain: {{ precision: bf16 }}");
    check(&[usable("A"), modern], &bf16, "2");
    let emulated = "A has no bf16 in hardware; set train.precision to f16 or f32";
    check(&[usable("A")], &bf16, &waits(emulated));
    let old = "its worker has not checked it";
    check(&[GpuSupport::default()], gpu, &waits(old));
}

#[test]
fn only_gpus_of_one_class_train_together() {
    let pair = "resources: { gpu: 1, workers: 2 }";
    check(&["A", "B", "A"].map(usable), pair, "1 3");
    let waits = "waits: it needs 2 workers at once (resources.workers), and there are free slots for 1; \
         other free ones have another GPU model or numerics class";
    check(&["A", "B"].map(usable), pair, waits);
}

/// The trial saves on a GPU of model A, and continues on the worker that replaces the first one.
#[track_caller]
fn check_exact(model: &str, second_gpu: &str, expected: bool) {
    let mut story = Story::new();
    story.join_as(worker(1, &[usable("A")]), None);
    story.submit(&spec(model, "resources: { gpu: 1 }"));
    story.save(1, 0, 1, 0.5);
    let first = WorkerId(1);
    story.event("w1 disconnects", Input::Disconnected { worker: first });
    story.join_as(worker(2, &[usable(second_gpu)]), Some(1));
    story.pass(2_000);
    let trial = story.cluster.trial(story.current(0).trial).unwrap();
    assert_eq!(
        (trial.attempt.0, trial.exact),
        (2, expected),
        "{}",
        story.text
    );
}

#[test]
fn a_trial_is_exact_only_on_the_same_model_of_gpu() {
    check_exact("cnn", "A", true);
    check_exact("cnn", "B", false);
    check_exact("custom, name: own", "A", false);
}
