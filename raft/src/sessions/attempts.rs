//! Retries of one command, until there is a response.

use std::{
    future::{Future, poll_fn},
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use super::{
    error::SessionError,
    response::{SessionRefusal, SessionResponse},
};
use crate::{
    env::Instant,
    runtime::{Outcome, Refusal, RefusalReason, StillPending, Ticket, UnknownReason},
    task::{Sleep, block_on_timeout, sleep},
    util::backoff::Backoff,
};

/// The pause after the first attempt. It is shorter than an election, and long enough for a short overload to pass.
const FIRST_PAUSE: Duration = Duration::from_millis(10);
/// The first pause if the leader may be transferring its leadership, which takes only two flushes and a few messages.
const TRANSFER_PAUSE: Duration = Duration::from_millis(2);
/// The longest pause. A pause for want of a leader ends earlier if the route reports that one was elected.
const LAST_PAUSE: Duration = Duration::from_millis(200);
/// If there is no time left for a pause of this length, no further attempt is made.
const PAUSE_MIN: Duration = Duration::from_millis(4);

/// How many pauses of a command may end early. A server that has just started refuses commands although it knows a leader,
/// so without a limit, the attempts would follow each other without any pause.
const SHORT_PAUSES_MAX: u8 = 3;

/// A command that may be in the log more than once.
pub(crate) trait Repeatable<R> {
    /// Proposes it, for the first time or again.
    fn propose(&self) -> Ticket<SessionResponse<R>>;

    /// Moves the command to another session for the next attempt. Called when its session has ended, and the command
    /// was certainly not applied there.
    fn leave_session(&self) {}

    /// See [`Route::await_leader`](super::Route::await_leader).
    fn await_leader(&self) -> Option<Ticket<()>> {
        None
    }

    /// Returns whether a later attempt may succeed after the command was refused for this reason.
    fn is_retryable(&self, reason: RefusalReason) -> bool {
        reason.is_retryable()
    }
}

/// All attempts to have one command applied. A thread can [wait](Self::wait) for the response, and a task can
/// [poll](Self::poll) for it. Both may be used one after the other.
pub(crate) struct Attempts<R, C> {
    command: C,
    /// The current attempt, while its outcome is not known.
    ticket: Option<Ticket<SessionResponse<R>>>,
    /// The pause of a task before the next attempt.
    pause: Option<Sleep>,
    /// Ends the pause early, if the last attempt has failed for want of a leader.
    leader: Option<Ticket<()>>,
    /// How many pauses have ended early.
    short_pauses: u8,
    /// Whether the outcome of an earlier attempt is unknown, so that the command may have been applied.
    is_in_doubt: bool,
    /// The reason why the last attempt was refused, if the reason is temporary.
    refusal: Option<Refusal>,
    backoff: Backoff,
}

impl<R, C: Repeatable<R>> Attempts<R, C> {
    /// Makes the first attempt.
    pub(crate) fn begin(command: C, seed: u64) -> Self {
        let ticket = Some(command.propose());
        let backoff = Backoff::new(FIRST_PAUSE, LAST_PAUSE, seed);
        Self {
            command,
            ticket,
            pause: None,
            leader: None,
            short_pauses: 0,
            is_in_doubt: false,
            refusal: None,
            backoff,
        }
    }

    pub(crate) fn command(&self) -> &C {
        &self.command
    }

    pub(crate) fn command_mut(&mut self) -> &mut C {
        &mut self.command
    }

    /// Ends the attempts. Returns the command, and the attempt that is in progress.
    pub(crate) fn into_parts(self) -> (C, Option<Ticket<SessionResponse<R>>>) {
        (self.command, self.ticket)
    }

    /// Returns whether the command may have been applied, although there is no response.
    pub(crate) fn is_in_doubt(&self) -> bool {
        self.is_in_doubt || self.ticket.is_some()
    }

    /// Waits for a response, at most for `timeout`. The caller may call this again after an error.
    pub(crate) fn wait(&mut self, timeout: Duration) -> Result<SessionResponse<R>, SessionError> {
        let begin = Instant::now();
        let remaining = || timeout.saturating_sub(begin.elapsed());
        self.pause = None;
        loop {
            let attempted = Instant::now();
            let ticket = self.ticket.take().unwrap_or_else(|| self.command.propose());
            match ticket.wait(remaining()) {
                Ok(outcome) => {
                    if let Some(end) = self.classify(outcome) {
                        return end;
                    }
                }
                Err(StillPending { ticket }) => {
                    self.ticket = Some(ticket);
                    return Err(SessionError::TimedOut);
                }
            }
            // Make the pauses shorter near the deadline, so that the last attempt is not made long before it.
            let pause = self.backoff.next().min(remaining() / 2);
            // If the deadline comes during an attempt, it is unknown whether the command will be applied. So make
            // another attempt only if there is enough time for it, judging by how long this one took. If there is
            // no refusal to report instead, there is nothing to lose.
            let is_refused = matches!(self.timeout_error(), SessionError::Refused(_));
            let took = if is_refused { attempted.elapsed() } else { Duration::ZERO };
            if remaining() / 2 < PAUSE_MIN || pause + took > remaining() {
                return Err(self.timeout_error());
            }
            block_on_timeout(poll_fn(|context| self.poll_leader(context)), pause);
        }
    }

    /// Returns the error for a timeout that passed while no attempt was in progress.
    fn timeout_error(&self) -> SessionError {
        match self.refusal {
            Some(refusal) if !self.is_in_doubt => refusal.into(),
            _ => SessionError::TimedOut,
        }
    }

    /// Polls for a response, like [`wait`](Self::wait) but without a timeout.
    pub(crate) fn poll(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<SessionResponse<R>, SessionError>> {
        loop {
            if self.pause.is_some()
                && self.poll_leader(context).is_pending()
                && let Some(pause) = &mut self.pause
            {
                ready!(Pin::new(pause).poll(context));
            }
            self.pause = None;
            let ticket = self.ticket.get_or_insert_with(|| self.command.propose());
            let outcome = ready!(Pin::new(ticket).poll(context));
            self.ticket = None;
            if let Some(end) = self.classify(outcome) {
                return Poll::Ready(end);
            }
            self.pause = Some(sleep(self.backoff.next()));
        }
    }

    /// Is ready when the ticket in `leader` reports a leader. Removes a ticket that is done.
    fn poll_leader(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let Some(ticket) = &mut self.leader else { return Poll::Pending };
        let elected = ready!(Pin::new(ticket).poll(context)).applied();
        self.leader = None;
        self.short_pauses += u8::from(elected.is_some());
        elected.map_or(Poll::Pending, Poll::Ready)
    }

    /// Evaluates the outcome of an attempt. Returns a response, or an error that another attempt would not change.
    /// Returns `None` if another attempt should be made.
    fn classify(
        &mut self,
        outcome: Outcome<SessionResponse<R>>,
    ) -> Option<Result<SessionResponse<R>, SessionError>> {
        if !self.lacks_leader(&outcome) {
            self.leader = None;
        } else if self.leader.is_none() && self.short_pauses < SHORT_PAUSES_MAX {
            self.leader = self.command.await_leader();
        }
        match outcome {
            Outcome::Applied(SessionResponse::Refused(refusal)) => self.classify_refusal(refusal).map(Err),
            Outcome::Applied(response) => Some(Ok(response)),
            Outcome::NotAccepted(refusal) if self.command.is_retryable(refusal.reason) => {
                // A follower does not learn why its leader has refused a command.
                let may_transfer = matches!(
                    refusal.reason,
                    RefusalReason::TransferringLeadership | RefusalReason::RefusedByLeader
                );
                if self.refusal.replace(refusal).is_none() && may_transfer {
                    self.backoff.restart_at(TRANSFER_PAUSE);
                }
                None
            }
            Outcome::NotAccepted(refusal) if self.is_in_doubt => {
                Some(Err(SessionError::RefusedInDoubt(refusal)))
            }
            Outcome::NotAccepted(refusal) => Some(Err(refusal.into())),
            Outcome::Unknown(_) => {
                self.is_in_doubt = true;
                None
            }
        }
    }

    /// Returns whether an attempt has probably failed because the leader has. Only the first lost answer counts, because
    /// the command itself may be the reason for it.
    fn lacks_leader(&self, outcome: &Outcome<SessionResponse<R>>) -> bool {
        match outcome {
            Outcome::NotAccepted(refusal) => refusal.reason == RefusalReason::NoLeader,
            Outcome::Unknown(UnknownReason::Disconnected | UnknownReason::ForwardUnanswered) => {
                !self.is_in_doubt
            }
            Outcome::Applied(_) | Outcome::Unknown(_) => false,
        }
    }

    fn classify_refusal(&mut self, refusal: SessionRefusal) -> Option<SessionError> {
        match refusal {
            SessionRefusal::WindowFull => {
                self.refusal = Some(Refusal { reason: RefusalReason::Busy, leader: None });
                None
            }
            // An earlier attempt may have been applied. A new session would not know that, and would apply the command
            // again.
            SessionRefusal::Expired if self.is_in_doubt => Some(SessionError::InDoubt),
            SessionRefusal::Expired => {
                self.command.leave_session();
                None
            }
            SessionRefusal::Acknowledged => Some(SessionError::Answered),
            SessionRefusal::ResponseDiscarded => Some(SessionError::ResponseDiscarded),
            SessionRefusal::NotUnderstood => Some(SessionError::NotUnderstood),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{
        cell::{Cell, RefCell},
        task::Waker,
    };

    use super::*;
    use crate::{consensus::NodeId, runtime::Completion, sessions::tests::block_on};

    const PATIENCE: Duration = Duration::from_secs(60);

    type End = Result<SessionResponse<u64>, SessionError>;

    /// A command whose attempts have the given outcomes, one after the other.
    struct Scripted {
        outcomes: RefCell<std::vec::IntoIter<Outcome<SessionResponse<u64>>>>,
        sessions_left: Cell<usize>,
    }

    impl<F: Fn() -> Ticket<SessionResponse<u64>>> Repeatable<u64> for F {
        fn propose(&self) -> Ticket<SessionResponse<u64>> {
            self()
        }
    }

    impl Repeatable<u64> for Scripted {
        fn propose(&self) -> Ticket<SessionResponse<u64>> {
            let (completion, ticket) = Completion::ticket();
            completion.complete(self.outcomes.borrow_mut().next().unwrap());
            ticket
        }

        fn leave_session(&self) {
            self.sessions_left.update(|left| left + 1);
        }
    }

    /// Returns the result of a command whose attempts have these outcomes, whether it is in doubt then, and how many
    /// sessions it has left. Checks that the result is the same for a thread that waits and for a task that polls.
    fn end(script: &[Outcome<SessionResponse<u64>>]) -> (End, bool, usize) {
        let run = |wait: fn(&mut Attempts<u64, Scripted>) -> End| {
            let outcomes = RefCell::new(Vec::from(script).into_iter());
            let mut attempts = Attempts::begin(Scripted { outcomes, sessions_left: Cell::new(0) }, 1);
            let end = wait(&mut attempts);
            assert_eq!(attempts.command().outcomes.borrow().len(), 0, "there were fewer attempts");
            (end, attempts.is_in_doubt(), attempts.command().sessions_left.get())
        };
        let of_thread = run(|attempts| attempts.wait(PATIENCE));
        let of_task = run(|attempts| block_on(poll_fn(|context| attempts.poll(context))));
        assert_eq!(of_thread, of_task);
        of_thread
    }

    fn refused(reason: RefusalReason) -> Outcome<SessionResponse<u64>> {
        Outcome::refused(reason, Some(NodeId(2)))
    }

    const APPLIED: Outcome<SessionResponse<u64>> = Outcome::Applied(SessionResponse::Applied(7));
    const EXPIRED: Outcome<SessionResponse<u64>> =
        Outcome::Applied(SessionResponse::Refused(SessionRefusal::Expired));

    #[test]
    fn what_was_refused_for_now_or_is_unknown_is_tried_again() {
        let window_full = Outcome::Applied(SessionResponse::Refused(SessionRefusal::WindowFull));
        let (no_leader, unreachable) = (RefusalReason::NoLeader, RefusalReason::Unreachable);
        let script = [refused(no_leader), refused(unreachable), window_full, APPLIED];
        assert_eq!(end(&script), (Ok(SessionResponse::Applied(7)), false, 0));

        let unknown = Outcome::Unknown(UnknownReason::Disconnected);
        assert_eq!(end(&[unknown, APPLIED]), (Ok(SessionResponse::Applied(7)), true, 0));
    }

    #[test]
    fn what_waiting_does_not_mend_is_told_at_once() {
        for reason in
            [RefusalReason::Stopped, RefusalReason::NotLeader, RefusalReason::TooLarge { size: 9, max: 8 }]
        {
            let (result, is_in_doubt, _) = end(&[refused(reason)]);
            assert!(matches!(result, Err(SessionError::Refused(refusal)) if refusal.reason == reason));
            assert!(!is_in_doubt);
        }
    }

    #[test]
    fn an_error_tells_whether_an_earlier_attempt_may_have_been_applied() {
        let (unknown, stopped) =
            (Outcome::Unknown(UnknownReason::Disconnected), refused(RefusalReason::Stopped));
        let (result, is_in_doubt, _) = end(&[unknown.clone(), stopped]);
        assert!(matches!(result, Err(SessionError::RefusedInDoubt(_))) && is_in_doubt);

        // The timeout passes while every attempt is refused.
        let no_time = |outcome: Outcome<SessionResponse<u64>>| {
            let propose = || {
                let (completion, ticket) = Completion::ticket();
                completion.complete(outcome.clone());
                ticket
            };
            Attempts::begin(propose, 1).wait(Duration::from_millis(1))
        };
        let no_leader = no_time(refused(RefusalReason::NoLeader));
        assert!(
            matches!(no_leader, Err(SessionError::Refused(refusal)) if refusal.reason == RefusalReason::NoLeader)
        );
        assert_eq!(no_time(unknown), Err(SessionError::TimedOut));
    }

    #[test]
    fn another_session_is_tried_only_if_the_command_was_surely_not_applied_in_the_first() {
        let overwritten = refused(RefusalReason::Overwritten);
        let applied = Ok(SessionResponse::Applied(7));
        assert_eq!(end(&[EXPIRED, overwritten, EXPIRED, APPLIED]), (applied, false, 2));
        let unknown = Outcome::Unknown(UnknownReason::Undecided);
        assert_eq!(end(&[unknown, EXPIRED]), (Err(SessionError::InDoubt), true, 0));
    }

    #[test]
    fn a_command_whose_session_has_expired_is_sent_again_however_long_that_attempt_took() {
        let (timeout, has_expired) = (Duration::from_secs(4), Cell::new(false));
        let propose = || {
            let (completion, ticket) = Completion::ticket();
            if has_expired.replace(true) {
                completion.complete(APPLIED);
            } else {
                std::thread::spawn(move || {
                    std::thread::sleep(timeout / 20 * 11);
                    completion.complete(EXPIRED);
                });
            }
            ticket
        };
        assert_eq!(Attempts::begin(propose, 1).wait(timeout), Ok(SessionResponse::Applied(7)));
    }

    /// A scripted command whose route reports a leader with this ticket.
    impl Repeatable<u64> for (Scripted, Cell<Option<Ticket<()>>>) {
        fn propose(&self) -> Ticket<SessionResponse<u64>> {
            self.0.propose()
        }

        fn await_leader(&self) -> Option<Ticket<()>> {
            self.1.take()
        }
    }

    #[test]
    fn only_a_pause_for_want_of_a_leader_ends_when_one_is_elected() {
        let lost = Outcome::Unknown(UnknownReason::Disconnected);
        for (first, ends) in
            [(refused(RefusalReason::NoLeader), true), (lost, true), (refused(RefusalReason::Busy), false)]
        {
            let (elected, leader) = Completion::ticket();
            let outcomes = RefCell::new(vec![first, APPLIED].into_iter());
            let command = (Scripted { outcomes, sessions_left: Cell::new(0) }, Cell::new(Some(leader)));
            let mut attempts = Attempts::begin(command, 1);
            attempts.backoff = Backoff::new(PATIENCE, PATIENCE, 1);
            let mut context = Context::from_waker(Waker::noop());
            assert!(attempts.poll(&mut context).is_pending());
            elected.complete(Outcome::Applied(()));
            assert_eq!(attempts.poll(&mut context).is_ready(), ends);
        }
    }

    #[test]
    fn only_the_first_pause_during_a_transfer_of_leadership_is_short() {
        let pauses = |reason| {
            let mut attempts = Attempts::begin(|| Completion::ticket().1, 1);
            [(); 4].map(|()| {
                assert_eq!(attempts.classify(refused(reason)), None);
                attempts.backoff.next()
            })
        };
        let [first, .., last] = pauses(RefusalReason::TransferringLeadership);
        assert!(first <= TRANSFER_PAUSE && last > 2 * TRANSFER_PAUSE, "{first:?}, then {last:?}");
        assert!(pauses(RefusalReason::Busy)[0] > TRANSFER_PAUSE);
    }

    #[test]
    fn an_attempt_under_way_is_kept_over_the_end_of_a_wait() {
        let (completion, ticket) = Completion::ticket();
        let only = Cell::new(Some(ticket));
        let mut attempts = Attempts::begin(|| only.take().expect("there is one under way"), 1);
        assert_eq!(attempts.wait(Duration::ZERO), Err(SessionError::TimedOut));
        assert!(attempts.is_in_doubt());
        completion.complete(APPLIED);
        assert_eq!(block_on(poll_fn(|context| attempts.poll(context))), Ok(SessionResponse::Applied(7)));
    }
}
