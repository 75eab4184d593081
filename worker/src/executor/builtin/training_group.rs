//! Trains one model on several workers. Each batch is divided into a fixed number of virtual
//! shards. Each worker computes the gradients of some shards, and all workers apply the same sum of
//! gradients.
//!
//! When a worker is lost or added, the coordinator sends a new member list. The members reconnect,
//! agree on the current step, and redistribute the shards. Training workers are at most one step
//! apart. A worker that is behind or new gets the state from another worker.

mod balance;
mod state;

use std::net::TcpListener;
use std::ops::Range;
use std::time::{Duration, Instant};

use balance::Measurement;
use bonfire_collective::{Division, Group, GroupError, Identity, Member, Sums};
use bonfire_domain::messages::order::Peer;
use bonfire_domain::model::fault::{AttemptEnd, Failure, failed};
use bonfire_engine::{DeviceSums, ShardGradient, StepReport, TrainError, all_reduce_int8};
use bonfire_runtime::executor::peers;
use bonfire_runtime::executor::trial::Trial;
use bonfire_runtime::protocol::frames::MemberInfo;

use super::stopwatch::{Activity, Stopwatch};

/// After an error, how long to wait for a new member list from the coordinator before connecting to
/// the same workers again.
const MEMBER_LIST_TIMEOUT: Duration = Duration::from_secs(1);
/// The attempt ends if no step succeeds within this time after reconnecting, and no new member list
/// arrives.
const NO_PROGRESS_TIMEOUT: Duration = Duration::from_secs(60);
/// Number of steps between two checks whether all workers have the same weights.
const WEIGHT_CHECK_STEPS: u64 = 1_000;
/// Each message has a tag. This bit marks the tags of evaluations; the lower bits are the step.
const EVALUATION_BIT: u64 = 1 << 62;
/// Tags of messages that do not belong to a step.
const CHECKSUM_TAG: u64 = u64::MAX - 3;
const COMPLETED_STEPS_TAG: u64 = u64::MAX;
/// Announces a chunk of training state. The chunk's bytes follow in a message with [`CHUNK_TAG`].
const ANNOUNCEMENT_TAG: u64 = u64::MAX - 1;
const CHUNK_TAG: u64 = u64::MAX - 2;
const TIMES_TAG: u64 = u64::MAX - 4;

pub(super) struct TrainingGroup {
    /// The id of this member. Its rank among the current members may be lower.
    member_id: u16,
    listener: TcpListener,
    identity: Identity,
    /// The connections to the other members. `None` after an error.
    group: Option<Group>,
    /// The last member list from the coordinator.
    members: Vec<Peer>,
    /// Since when this member has been reconnecting without completing a step. `None` if there has
    /// been no error since the last successful step.
    failing_since: Option<Instant>,
    /// The report of the last step, for members that have missed it.
    last_report: Option<StepReport>,
    virtual_shards: u32,
    /// Which member computes which shards.
    division: Division,
    measurement: Measurement,
}

/// The numbers of steps that the members have completed.
pub(super) struct CompletedSteps {
    pub highest: u64,
    pub lowest: u64,
    /// Rank of a member that has completed `highest` steps.
    source: usize,
}

impl TrainingGroup {
    /// Listens for connections of the other workers.
    ///
    /// # Errors
    /// Returns how the attempt ends if this member cannot listen.
    pub fn new(trial: &Trial<'_>, member: &MemberInfo) -> Result<TrainingGroup, AttemptEnd> {
        let identity = Identity::new(member.encrypts).map_err(|e| failed(Failure::Io, e))?;
        let (listener, _port_claim) = peers::listen(trial, member, identity.key())?;
        Ok(TrainingGroup {
            member_id: member.id,
            listener,
            identity,
            group: None,
            members: Vec::new(),
            failing_since: None,
            last_report: None,
            virtual_shards: trial.spec.virtual_shards(),
            division: Division::even(0, 1),
            measurement: Measurement::default(),
        })
    }

    /// Waits for the current member list, and connects to the members. `None` if the attempt has to
    /// end.
    ///
    /// `error`: why the members have to connect again; `None` at the start.
    ///
    /// # Errors
    /// How the attempt ends if no step has succeeded for too long. The inner error is that of
    /// [`Group::connect`].
    pub fn connect(
        &mut self,
        trial: &Trial<'_>,
        error: Option<&GroupError>,
    ) -> Result<Option<Result<(), GroupError>>, AttemptEnd> {
        self.group = None; // members that wait for this one get an error
        match peers::wait(trial, error.map(|_| MEMBER_LIST_TIMEOUT)) {
            Ok(members) => self.members = members,
            // The attempt must end.
            Err(Some(_)) => return Ok(None),
            // No new member list has arrived in time.
            Err(None) => {
                let failing_for = self.failing_since.map(|since| since.elapsed());
                if let (Some(time), Some(error)) = (failing_for, error)
                    && time >= NO_PROGRESS_TIMEOUT
                {
                    let seconds = time.as_secs();
                    let text =
                        format!("no step succeeded for {seconds} s; the last error: {error}");
                    return Err(failed(Failure::Io, text));
                }
            }
        }

        self.failing_since.get_or_insert_with(Instant::now);
        let connected = connect(
            trial,
            self.member_id,
            &self.members,
            &self.identity,
            &self.listener,
        );
        Ok(Some(connected.map(|group| {
            self.use_group(group);
            if error.is_none() {
                self.failing_since = None; // no timeout at the start: the first step may take long
            }
        })))
    }

    /// Starts to use new connections, with the shards divided evenly among the members.
    fn use_group(&mut self, group: Group) {
        #[cfg(debug_assertions)]
        let group = install_failpoint(group);

        match self.members.len() {
            1 => eprintln!("one worker trains it"),
            several => eprintln!("{several} workers train it"),
        }
        if let local @ 1.. = group.local_members() {
            eprintln!("{} of them exchange through shared memory", local + 1);
        }

        self.division = Division::even(self.virtual_shards, group.size());
        self.measurement = Measurement::default();
        self.group = Some(group);
    }

    fn group(&mut self) -> Result<&mut Group, GroupError> {
        let not_connected = || GroupError::Connect(std::io::ErrorKind::NotConnected.into());
        self.group.as_mut().ok_or_else(not_connected)
    }

    /// The virtual shards of this member, in the order in which it computes them.
    pub fn own_shards(&self) -> Vec<u32> {
        let group = self.group.as_ref();
        group.map_or_else(Vec::new, |group| self.division.shards(group.rank()))
    }

    /// Sums the gradients of all members. Returns `None` if no member has any gradients.
    ///
    /// - `parameters`: the number of trainable parameters.
    /// - `length`: the number of all values, including batch statistics.
    /// - `gradients`: this member's gradients, each with its node in the reduction tree.
    ///
    /// # Errors
    /// The outer error: the GPU cannot be read. The inner error: the connection to another member
    /// has failed.
    pub fn reduce(
        &mut self,
        step: u64,
        parameters: usize,
        length: usize,
        mut gradients: Vec<(Range<u32>, ShardGradient)>,
        stopwatch: &mut Stopwatch,
    ) -> Result<Result<Option<ShardGradient>, GroupError>, TrainError> {
        let started = Instant::now();
        let mut read_time = Duration::ZERO;
        let virtual_shards = self.virtual_shards;
        let on_gpu: Vec<DeviceSums> = gradients
            .iter_mut()
            .filter_map(|(_, gradient)| gradient.on_device.take())
            .collect();
        let sums = gradients
            .into_iter()
            .map(|(tree_node, gradient)| (tree_node, gradient.into_sums()));

        let sum = match self.group() {
            Err(error) => Err(error),
            Ok(group) if on_gpu.is_empty() => {
                group.all_reduce_shards(step, virtual_shards, length, sums.collect())
            }
            Ok(group) => {
                let scalars = sums.map(|(node, sums)| (node, sums.scalars)).collect();
                let read = |chunk: Range<usize>| {
                    let read_start = Instant::now();
                    let chunks = on_gpu
                        .iter()
                        .map(|sums| sums.read(chunk.clone()))
                        .collect::<Result<_, _>>();
                    read_time += read_start.elapsed();
                    chunks
                };
                group.all_reduce_while_reading(step, virtual_shards, length, scalars, read)?
            }
        };

        // A read waits for the GPU to finish, so the time spent reading counts as computing.
        stopwatch.count_as(Activity::Computing, read_time);
        self.record_work(read_time, Duration::ZERO);
        self.record_exchange(started.elapsed().saturating_sub(read_time));
        Ok(sum.map(|sum| sum.map(|sum| ShardGradient::from_sums(sum, parameters))))
    }

    /// Like [`TrainingGroup::reduce`], with gradients quantised to int8. Quantised gradients cannot
    /// be summed before they are sent.
    ///
    /// # Errors
    /// The connection to another member has failed.
    pub fn reduce_quantised(
        &mut self,
        step: u64,
        parameters: usize,
        length: usize,
        gradients: Vec<(u32, Sums)>,
    ) -> Result<Option<ShardGradient>, GroupError> {
        let started = Instant::now();
        let shards = self.virtual_shards;
        let sum = all_reduce_int8(self.group()?, step, shards, parameters, length, gradients);
        self.record_exchange(started.elapsed());
        sum
    }

    /// Current number of members.
    pub fn size(&self) -> usize {
        self.group.as_ref().map_or(1, Group::size)
    }

    /// This member's range of rows. `shares` has one range for each member, in rank order.
    pub fn own_share(&self, shares: &[Range<u64>]) -> Range<u64> {
        let rank = self.group.as_ref().map_or(0, Group::rank);
        shares.get(rank).cloned().unwrap_or(0..0)
    }

    /// Receives the other members' predictions for their rows, with `per_row` numbers each. Empty
    /// if a member is lost; the next step then fails.
    pub fn receive_predictions(
        &mut self,
        step: u64,
        per_row: usize,
        shares: &[Range<u64>],
    ) -> Vec<f32> {
        let length = |share: &Range<u64>| (share.end - share.start) as usize * per_row;
        let lengths: Vec<usize> = shares.iter().map(length).collect();
        self.exchange_predictions(step, &[], &lengths)
    }

    /// Sends this member's predictions to the first member.
    pub fn send_predictions(&mut self, step: u64, predictions: &[f32]) {
        self.exchange_predictions(step, predictions, &[]);
    }

    fn exchange_predictions(
        &mut self,
        step: u64,
        predictions: &[f32],
        lengths: &[usize],
    ) -> Vec<f32> {
        let Some(group) = &mut self.group else {
            return Vec::new();
        };
        let tag = EVALUATION_BIT | step;

        match group.gather(tag, predictions, lengths) {
            Ok(received) => {
                // After the last step, a member that exits early would interrupt the first member,
                // which would then have to download all rows.
                if group.barrier(tag).is_err() {
                    self.group = None; // if there is a next step, it fails
                }
                received
            }
            Err(error) => {
                eprintln!("{error}");
                self.group = None;
                Vec::new()
            }
        }
    }

    /// Regularly compares the weights of all members. If the weights differ, the most common
    /// version counts as correct. A tie goes to the version of the member with the lowest rank.
    ///
    /// `checksum`: computes the checksum of this member's weights, if needed.
    ///
    /// # Errors
    /// The attempt ends on a member with wrong weights.
    pub fn check_weights(
        &mut self,
        step: u64,
        checksum: impl FnOnce() -> u64,
    ) -> Result<(), AttemptEnd> {
        if !step.is_multiple_of(WEIGHT_CHECK_STEPS) {
            return Ok(());
        }

        let checksum = checksum();
        // An f64 can represent each half exactly.
        let halves = [checksum >> 32, checksum & u64::from(u32::MAX)].map(|half| half as f64);
        let gathered = self
            .group()
            .and_then(|group| group.all_gather(CHECKSUM_TAG, &halves));
        let Ok(checksums) = gathered else {
            return Ok(()); // the next step fails with the same error
        };

        let votes =
            |candidate: &Vec<f64>| checksums.iter().filter(|vote| *vote == candidate).count();
        let most_votes = checksums.iter().map(votes).max();
        let winner = checksums
            .iter()
            .find(|candidate| Some(votes(candidate)) == most_votes);
        if winner.is_none_or(|winner| *winner == halves) {
            Ok(())
        } else {
            Err(failed(
                Failure::Io,
                format!(
                    "after step {step} the weights of this worker differ from those of the others: test the memory and the processor of its machine"
                ),
            ))
        }
    }

    /// Keeps the report of a completed step for members that have missed it.
    pub fn keep_report(&mut self, report: Option<StepReport>) {
        self.last_report = report;
        self.failing_since = None;
    }

    pub fn last_report(&self) -> Option<&StepReport> {
        self.last_report.as_ref()
    }

    /// Finds out how many steps each member has completed. `step` is this member's count.
    ///
    /// # Errors
    /// The connection to another member has failed.
    pub fn gather_steps(&mut self, step: u64) -> Result<CompletedSteps, GroupError> {
        let steps = self
            .group()?
            .all_gather(COMPLETED_STEPS_TAG, &[step as f64])?;
        let steps: Vec<u64> = steps.iter().flatten().map(|step| *step as u64).collect();
        let highest = steps.iter().copied().max().unwrap_or(step);
        Ok(CompletedSteps {
            highest,
            lowest: steps.iter().copied().min().unwrap_or(step),
            source: steps.iter().position(|step| *step == highest).unwrap_or(0),
        })
    }
}

/// For tests: `BONFIRE_FAILPOINT=HalfSent@30` kills this process in that phase of step 30.
#[cfg(debug_assertions)]
fn install_failpoint(mut group: Group) -> Group {
    if let Ok(point) = std::env::var("BONFIRE_FAILPOINT") {
        group.set_test_probe(move |phase, step| {
            if point == format!("{phase:?}@{step}") {
                let _ = nix::sys::signal::raise(nix::sys::signal::Signal::SIGKILL);
            }
        });
    }
    group
}

fn connect(
    trial: &Trial<'_>,
    member_id: u16,
    peers: &[Peer],
    identity: &Identity,
    listener: &TcpListener,
) -> Result<Group, GroupError> {
    let members: Vec<Member> = peers
        .iter()
        .filter_map(|peer| Member::parse(&peer.address))
        .collect();
    let rank = match peers.iter().position(|peer| peer.number == member_id) {
        Some(rank) if members.len() == peers.len() => rank,
        _ => {
            let text = "the member list from the coordinator is invalid";
            return Err(GroupError::Connect(std::io::Error::other(text)));
        }
    };

    trial.set_reporter(rank == 0);

    // A new member list or an order to end interrupts an exchange of data. Waiting for other
    // members counts as progress.
    let inbox = trial.inbox.clone();
    let report_progress = trial.outbox.progress_reporter();
    let is_interrupted = Box::new(move || {
        report_progress();
        inbox.has_interrupt()
    });
    peers::connect(trial, rank, &members, identity, listener, is_interrupted)
}
