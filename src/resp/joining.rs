//! Joins the pushes and pops that the connections of one worker send to the same strong key.
//!
//! The writes of one key are decided one after the other, and each carries the receipts of all that are under way. So
//! commands that arrive during a write wait for its end, and then share the next one.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Semaphore, oneshot};
use tokio::time::timeout;

use super::database::Database;
use super::space::is_refusal;
use crate::actors::requests::request::Applied;
use crate::commands::arguments::Parsed;
use crate::commands::failures::UNKNOWN;
use crate::dynamo::command::{KeyCommand, Returned};
use crate::dynamo::key::Key;
use crate::threads::PerThread;

/// The longest wait for the write that is under way. Slow links and failures therefore add no more than this to a command.
const JOIN_TIME: Duration = Duration::from_millis(10);

/// The most bytes of the commands in one joined write.
const JOINED_BYTES: usize = 256 << 10;

/// What the commands of one write have in common. A write is logged under one caller, and has one deadline.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct JoinTerms {
    key: Key,
    caller: Option<Arc<str>>,
    is_patient: bool,
}

/// A command's result. `None` means that the joined write had no effect, and that the command must run alone.
type JoinedResult = Option<Parsed<Returned>>;

type JoinedCommand = (KeyCommand, oneshot::Sender<JoinedResult>);

struct JoinedWrites {
    /// The write that is under way has the only permit.
    turn: Semaphore,
    /// The commands of the next write, and their size.
    next: RefCell<(Vec<JoinedCommand>, usize)>,
}

thread_local! {
    static WRITES: PerThread<BTreeMap<JoinTerms, Rc<JoinedWrites>>> = const { PerThread::empty() };
}

fn with_writes<T>(work: impl FnOnce(&mut BTreeMap<JoinTerms, Rc<JoinedWrites>>) -> T) -> T {
    WRITES.with(|it| it.with(BTreeMap::new, work))
}

impl Database {
    /// Runs a command that [may join](KeyCommand::may_join) others.
    pub(super) async fn run_joined(&self, key: Key, command: &KeyCommand) -> Parsed<Returned> {
        if let Some(answered) = self.join_write(&key, command)
            && let Some(result) = answered.await.or(Err(UNKNOWN))?
        {
            return result;
        }
        let results = self.run_on(key, std::slice::from_ref(command)).await;
        results?.pop().ok_or(UNKNOWN)
    }

    /// Adds a command to the next joined write of its key. `None` if it must be a write of its own.
    fn join_write(
        &self,
        key: &Key,
        command: &KeyCommand,
    ) -> Option<oneshot::Receiver<JoinedResult>> {
        let is_alike = self.scope.is_none() && !self.has_allowance && !self.has_waited();
        let is_strong_here = self.server.view.load().is_strong(key) && self.home_of(key).is_none();
        // Full disks refuse a write that has a push, but must accept pops.
        if !is_alike || !is_strong_here || self.are_disks_full() {
            return None;
        }
        let terms = JoinTerms {
            key: key.clone(),
            caller: self.caller.as_ref().map(|it| it.name.clone()),
            is_patient: self.patient_until.is_some(),
        };
        let new = || {
            Rc::new(JoinedWrites {
                turn: Semaphore::new(1),
                next: RefCell::default(),
            })
        };
        let writes = with_writes(|all| all.entry(terms.clone()).or_insert_with(new).clone());
        let (answer, answered) = oneshot::channel();
        let (next, bytes) = &mut *writes.next.borrow_mut();
        if next.is_empty() {
            actix::spawn(self.clone().write_joined(terms, writes.clone()));
        } else if *bytes + command.size() > JOINED_BYTES || self.check_token().is_err() {
            return None;
        }
        *bytes += command.size();
        next.push((command.clone(), answer));
        Some(answered)
    }

    async fn write_joined(self, terms: JoinTerms, writes: Rc<JoinedWrites>) {
        let _turn = timeout(JOIN_TIME, writes.turn.acquire()).await;
        let (commands, answers): (Vec<_>, Vec<_>) = writes.next.take().0.into_iter().unzip();
        let mut results = self
            .run_on(terms.key.clone(), &commands)
            .await
            .map(Vec::into_iter);
        let lacks_space = results
            .as_ref()
            .is_err_and(|error| is_refusal(error, Applied::No));
        for answer in answers {
            let result = results.as_mut().map_err(|error| error.clone());
            let result = result.and_then(|all| all.next().ok_or(UNKNOWN));
            drop(answer.send((!lacks_space).then_some(result)));
        }
        // The map has one reference, and every write that is waiting or under way has another.
        if Rc::strong_count(&writes) == 2 {
            with_writes(|all| all.remove(&terms));
        }
    }
}
