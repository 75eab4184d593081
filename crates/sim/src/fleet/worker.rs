//! A simulated worker with one slot: the real session, a run in virtual time, and the time of its
//! next failure.

use bonfire_domain::WorkerId;
use bonfire_domain::model::worker::{SlotInfo, WorkerInfo};
use bonfire_domain::placement::{GpuSupport, PROGRAMS, TORCH, describe_gpu, model_label};
use bonfire_domain::session::{Session, SessionConfig};
use bonfire_domain::spec::{DeviceSpec, ModelSpec, Spec};
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

use super::trainer::Run;

pub(super) struct TableWorker {
    pub id: WorkerId,
    pub session: Session,
    pub run: Option<Run>,
    /// When this process fails.
    pub fails_ms: Option<u64>,
    number: usize,
    /// Each worker has its own random numbers, so that failures do not depend on the trials.
    rng: ChaCha8Rng,
}

impl TableWorker {
    pub fn new(seed: u64, number: usize) -> TableWorker {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        rng.set_stream(number as u64);
        TableWorker {
            id: WorkerId(0),
            session: Session::new(SessionConfig::new(WorkerId(0), 1)),
            run: None,
            fails_ms: None,
            number,
            rng,
        }
    }

    /// Starts a new process, which knows nothing of the previous one, and returns its description.
    /// It has all resources that the spec needs.
    pub fn start(&mut self, id: WorkerId, spec: &Spec) -> WorkerInfo {
        self.id = id;
        self.session = Session::new(SessionConfig::new(id, 1));
        let device = match &spec.train.device {
            DeviceSpec::Cuda(n) => format!("cuda:{n}"),
            DeviceSpec::Auto if spec.resources.gpu > 0.0 => "cuda:0".to_owned(),
            DeviceSpec::Gpu(n) => format!("cuda:{}", n.unwrap_or(0)),
            DeviceSpec::Auto | DeviceSpec::Cpu => "cpu".to_owned(),
        };

        let mut capabilities = vec![PROGRAMS.to_owned(), TORCH.to_owned()];
        if let ModelSpec::Custom { name, .. } = &spec.model {
            capabilities.push(model_label(name));
        }

        let mut labels = spec.resources.labels.clone();
        labels.extend(
            capabilities
                .into_iter()
                .map(|label| (label, "yes".to_owned())),
        );
        let support = GpuSupport {
            numerics: Some("a simulated GPU".to_owned()),
            has_bf16: true,
            problem: None,
        };
        labels.extend(support.labels(&device));

        labels.extend(describe_gpu(&device, None, spec.resources.gpu_memory));
        WorkerInfo {
            worker: id,
            name: format!("worker-{}", self.number + 1),
            slots: vec![SlotInfo { device }],
            labels,
            memory: u64::MAX,
            version: "simulated".to_owned(),
            numerics: "simulated".to_owned(),
        }
    }

    /// Milliseconds until the next failure, at least 1, from an exponential distribution.
    pub fn draw_failure(&mut self, mean_ms: u64) -> u64 {
        let positive = (self.rng.next_u64() >> 11) + 1;
        let share = positive as f64 / (1_u64 << 53) as f64;
        ((-libm::log(share) * mean_ms as f64) as u64).max(1)
    }
}
