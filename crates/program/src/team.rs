//! Coordinates the members of an attempt while the program runs and when the program ends. The
//! members use separate connections for this, so that the upload of a checkpoint delays nothing.
//!
//! The first member regularly broadcasts the states of all members, and each other member answers
//! with its own state. In the same exchange, the first member can ask for the other members' files.

pub(super) mod link;
pub(super) mod machines;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

use bonfire_runtime::executor::inbox::Inbox;
use bonfire_runtime::executor::trial::Trial;
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};

use self::link::{MemberLink, decode, encode};

/// Maximum time between two exchanges of the states.
const EXCHANGE_INTERVAL: Duration = Duration::from_millis(50);
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(10);
/// An order that the leader gives to all members arrives everywhere within this time.
const ORDER_DELAY_MAX: Duration = Duration::from_secs(2);

/// The state of a member's program.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum MemberProgramState {
    Running,
    /// The program must end, but may still finish a checkpoint.
    Ending,
    Signalled,
    Ended,
    /// The program has ended after a signal, or was killed after an order to end.
    Interrupted,
    Failed,
}

/// A callback with which a member answers the questions of the first member.
pub type QuestionHandler = Box<dyn FnMut(&[u8]) -> io::Result<Vec<u8>> + Send>;
/// An encoded question of the first member, and the channel that gets the other members' answers.
type QueuedQuestion = (Vec<u8>, Sender<Vec<Vec<u8>>>);

/// Shared flags that decide when the blocking calls of a [`MemberLink`] are cancelled. The rule
/// changes when the program starts.
#[derive(Clone, Default)]
pub struct LinkCancellation {
    has_started: Arc<AtomicBool>,
    is_over: Arc<AtomicBool>,
}

/// This member's part in an attempt with several members: shares the state of the local program,
/// and waits for the other members at the end. Dropping the value closes the connections.
pub struct TeamMembership {
    handle: TeamHandle,
    phase: LinkCancellation,
}

/// Lets any thread read the members' states and send questions to the other members.
#[derive(Clone)]
pub struct TeamHandle {
    rank: usize,
    status: Arc<Mutex<TeamStatus>>,
    questions: Sender<QueuedQuestion>,
}

/// What this member knows about the programs of all members.
struct TeamStatus {
    /// By rank.
    states: Vec<MemberProgramState>,
    /// Whether a member has left. The states are not updated after that.
    is_broken: bool,
    /// When this member was told to end.
    told_to_end_at: Option<Instant>,
}

impl MemberProgramState {
    /// `is_told`: whether the program had to end. The first member may miss the short time between
    /// a signal and the end.
    fn after_end(self, is_success: bool, is_told: bool) -> MemberProgramState {
        if self == MemberProgramState::Signalled || (is_told && !is_success) {
            MemberProgramState::Interrupted
        } else if is_success {
            MemberProgramState::Ended
        } else {
            MemberProgramState::Failed
        }
    }

    fn has_ended(self) -> bool {
        matches!(
            self,
            MemberProgramState::Ended
                | MemberProgramState::Interrupted
                | MemberProgramState::Failed
        )
    }
}

impl TeamStatus {
    /// Whether this member's order to end is so old that the same order would have reached the
    /// other members by now.
    fn is_late(&self) -> bool {
        self.told_to_end_at
            .is_some_and(|time| time.elapsed() >= ORDER_DELAY_MAX)
    }
}

impl LinkCancellation {
    /// The function that cancels the calls of a link. The function reports progress while the other
    /// members unpack their files.
    pub fn canceller(&self, trial: &Trial<'_>) -> Box<dyn Fn() -> bool + Send> {
        let phase = self.clone();
        let inbox = trial.inbox.clone();
        let progress = trial.outbox.progress_reporter();
        Box::new(move || {
            if phase.has_started.load(Ordering::Relaxed) {
                return phase.is_over.load(Ordering::Relaxed)
                    || inbox.requested_end() == Some(false);
            }
            progress();
            inbox.requested_end().is_some()
        })
    }
}

impl TeamMembership {
    /// Must be called before the program starts. `phase`: the flags that cancel the calls of
    /// `link`.
    ///
    /// # Errors
    /// No thread can be started.
    pub fn start(
        trial: &Trial<'_>,
        link: MemberLink,
        phase: LinkCancellation,
        handler: Option<QuestionHandler>,
    ) -> io::Result<TeamMembership> {
        phase.has_started.store(true, Ordering::Relaxed);
        let (questions, received) = channel();
        let handle = TeamHandle {
            rank: link.rank(),
            status: Arc::new(Mutex::new(TeamStatus {
                states: vec![MemberProgramState::Running; link.size()],
                is_broken: false,
                told_to_end_at: None,
            })),
            questions,
        };
        let mut exchange = TeamStateExchange {
            link,
            handle: handle.clone(),
            inbox: trial.inbox.clone(),
            phase: phase.clone(),
        };
        let thread = std::thread::Builder::new().name("team".to_owned());
        thread.spawn(move || {
            // This is how each attempt ends. If the end is too early, the member that has left
            // reports why.
            let _ = match exchange.handle.rank {
                0 => exchange.lead(&received),
                _ => exchange.follow(handler),
            };
            exchange.handle.lock().is_broken = true;
        })?;
        Ok(TeamMembership { handle, phase })
    }

    pub fn handle(&self) -> TeamHandle {
        self.handle.clone()
    }

    /// Must be called before the program gets a signal, since the other members may fail once this
    /// program is gone.
    pub fn announce_signal(&self) {
        let own = &mut self.handle.lock().states[self.handle.rank];
        if !own.has_ended() {
            *own = MemberProgramState::Signalled;
        }
    }

    /// Whether this member delays its signal, because the first member still waits for a checkpoint
    /// to which all members contribute.
    pub fn follows_first(&self) -> bool {
        let status = self.handle.lock();
        let is_open = match status.states[0] {
            MemberProgramState::Running => !status.is_late(),
            state => state == MemberProgramState::Ending,
        };
        self.handle.rank > 0 && is_open && !status.is_broken
    }

    /// Must be called when the processes of this member have ended.
    ///
    /// - `is_told`: whether the program was told to end, or has reached a rung.
    pub fn end_program(&self, is_success: bool, is_told: bool) {
        let rank = self.handle.rank;
        if is_told {
            self.handle.note_order();
        }
        let mut status = self.handle.lock();
        status.states[rank] = status.states[rank].after_end(is_success, is_told);
    }

    /// Whether this is the first member, and waits for the other members' programs, which may still
    /// write parts of a checkpoint.
    pub fn awaits_programs(&self) -> bool {
        self.handle.rank == 0 && self.is_waiting()
    }

    /// The other members stay until the first member has fetched their files, and until nobody
    /// works in their folders any more.
    ///
    /// Returns whether another member is ending or gone. That may be why the program of this member
    /// has failed.
    pub fn leave(self, trial: &Trial<'_>) -> bool {
        let rank = self.handle.rank;
        let progress = trial.outbox.progress_reporter();
        while rank > 0 && self.is_waiting() {
            progress();
            std::thread::sleep(CHECK_INTERVAL);
        }
        let status = self.handle.lock();
        let mut others = status.states.iter().enumerate().filter(|(i, _)| *i != rank);
        status.is_broken
            || others.any(|(_, state)| {
                !matches!(
                    state,
                    MemberProgramState::Running | MemberProgramState::Failed
                )
            })
    }

    fn is_waiting(&self) -> bool {
        let status = self.handle.lock();
        !status.is_broken && must_wait(&status.states, self.handle.rank, status.is_late())
    }
}

impl Drop for TeamMembership {
    fn drop(&mut self) {
        self.phase.is_over.store(true, Ordering::Relaxed);
    }
}

/// Whether a member whose program has ended waits for the other members. `is_late`: the member was
/// told to end a while ago.
fn must_wait(states: &[MemberProgramState], rank: usize, is_late: bool) -> bool {
    // After a failure, and if only this member was told to end, the leader stops the other members
    // on learning of this end.
    if states[rank] == MemberProgramState::Failed
        || (is_late && states.contains(&MemberProgramState::Running))
    {
        return false;
    }
    // The other members wait until the first member closes the connections.
    rank > 0 || !states.iter().all(|state| state.has_ended())
}

impl TeamHandle {
    /// On the first member: the answers of all other members. `None` if a member has left.
    pub fn ask(&self, question: Vec<u8>) -> Option<Vec<Vec<u8>>> {
        let (sender, answers) = channel();
        self.questions.send((question, sender)).ok()?;
        answers.recv().ok()
    }

    /// Whether another member has failed, or has left while its program ran.
    pub fn misses_member(&self) -> bool {
        let status = self.lock();
        let is_missed = |state: &MemberProgramState| match state {
            MemberProgramState::Running
            | MemberProgramState::Ending
            | MemberProgramState::Signalled => status.is_broken,
            MemberProgramState::Ended | MemberProgramState::Interrupted => false,
            MemberProgramState::Failed => true,
        };
        status.states.iter().skip(1).any(is_missed)
    }

    /// Whether the program of this member has ended by itself, without an error.
    pub fn has_ended_well(&self) -> bool {
        self.lock().states[self.rank] == MemberProgramState::Ended
    }

    /// Whether a signal may have interrupted the program of another member.
    pub fn has_signal(&self) -> bool {
        let is_signalled = |state: &MemberProgramState| {
            matches!(
                state,
                MemberProgramState::Signalled | MemberProgramState::Interrupted
            )
        };
        self.lock().states[1..].iter().any(is_signalled)
    }

    fn note_order(&self) {
        let mut status = self.lock();
        status.told_to_end_at.get_or_insert_with(Instant::now);
        if status.states[self.rank] == MemberProgramState::Running {
            status.states[self.rank] = MemberProgramState::Ending;
        }
    }

    fn lock(&self) -> MutexGuard<'_, TeamStatus> {
        self.status.lock()
    }
}

/// The thread that owns the link and exchanges states with the other members. Each message has
/// states, and then a question or an answer, which may be empty.
struct TeamStateExchange {
    link: MemberLink,
    handle: TeamHandle,
    inbox: Inbox,
    phase: LinkCancellation,
}

impl TeamStateExchange {
    fn lead(&mut self, questions: &Receiver<QueuedQuestion>) -> io::Result<()> {
        while self.should_continue() {
            let (question, asker) = questions.recv_timeout(EXCHANGE_INTERVAL).ok().unzip();
            let states = encode(&self.handle.lock().states)?;
            let message = [states, question.unwrap_or_default()].concat();
            let mut answers = Vec::new();
            for (rank, message) in (1..).zip(self.link.ask(&message)?) {
                let (state, answer) = decode::<MemberProgramState>(&message)?;
                self.handle.lock().states[rank] = state;
                answers.push(answer.to_vec());
            }
            // Fails only if the asking thread has ended.
            let _ = asker.map(|asker| asker.send(answers));
        }
        Ok(())
    }

    fn follow(&mut self, mut handler: Option<QuestionHandler>) -> io::Result<()> {
        while self.should_continue() {
            let handle = &self.handle;
            self.link.answer(|message| {
                let (states, question) = decode::<Vec<MemberProgramState>>(message)?;
                let mut status = handle.lock();
                let own = status.states[handle.rank];
                for (known, state) in status.states.iter_mut().zip(states) {
                    *known = state;
                }
                status.states[handle.rank] = own;
                drop(status);
                let handler = handler.as_mut().filter(|_| !question.is_empty());
                let answer = handler.map(|handler| handler(question)).transpose()?;
                Ok([encode(&own)?, answer.unwrap_or_default()].concat())
            })?;
        }
        Ok(())
    }

    /// Also notes an order to end.
    fn should_continue(&self) -> bool {
        let end = self.inbox.requested_end();
        if end.is_some() {
            self.handle.note_order();
        }
        end != Some(false) && !self.phase.is_over.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::MemberProgramState::{Ended, Ending, Failed, Interrupted, Running, Signalled};
    use super::*;

    #[test]
    fn a_signal_still_shows_after_the_end() {
        assert_eq!(Signalled.after_end(true, true), Interrupted);
        assert_eq!(Ending.after_end(false, true), Interrupted);
        assert_eq!(Ending.after_end(true, true), Ended);
        assert_eq!(Running.after_end(false, false), Failed);
    }

    #[test]
    fn members_wait_only_for_programs_that_will_end() {
        for (states, rank, is_late, expected) in [
            ([Ended, Running], 0, false, true),
            ([Ended, Running], 0, true, false),
            ([Ended, Ending], 0, true, true),
            ([Ended, Failed], 0, false, false),
            ([Failed, Running], 0, false, false),
            ([Ended, Ended], 0, false, false),
            ([Ended, Ended], 1, true, true),
            ([Running, Ended], 1, false, true),
            ([Running, Ended], 1, true, false),
            ([Ending, Ended], 1, true, true),
            ([Running, Failed], 1, false, false),
        ] {
            let found = must_wait(&states, rank, is_late);
            assert_eq!(found, expected, "{states:?} {rank} {is_late}");
        }
    }
}
