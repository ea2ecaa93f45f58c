//! What the keys of job queues need beyond their commands: a strong rule, the settling of pops, and patience (P22).

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep};

use super::database::Database;
use super::shard::UPGRADING;
use super::taken::OpenPop;
use crate::actors::requests::request::Failure;
use crate::commands::arguments::{Parsed, fixed};
use crate::commands::failures::{failure_reply, shown};
use crate::commands::grants::record_of;
use crate::commands::reply::RespReply;
use crate::commands::row::SentCommand;
use crate::dynamo::command::{KeyCommand, ListCommand, Returned, Settlement, TAKEN_MS};
use crate::dynamo::key::Key;
use crate::dynamo::ring::{DEFAULT_PREFIX, KeyTable};
use crate::security::tokens::Grant;
use crate::text::{printable, quoted};

/// The pops that are confirmed within this time share one write.
const SETTLE_PAUSE: Duration = Duration::from_millis(10);

/// The pause before a refused write of a queue is sent again.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// How long the commands of a queue's workers are retried, before their connection is closed.
const WORKER_PATIENCE: Duration = Duration::from_secs(10);

const NO_HOME: RespReply = fixed(
    "UNSUPPORTED sites share this list, so each of them would pop the same element; give its prefix a home with `quorate site home`",
);

impl Database {
    /// Refuses a key that is not strong. `feature` says what needs that.
    pub(super) fn require_strong(&self, key: &Key, feature: &str) -> Parsed<()> {
        if self.is_known_as_strong(key)? {
            return Ok(());
        } else if self.server.has_shard && self.server.view.load().key_table().upgrade.is_running()
        {
            return Err(UPGRADING);
        }
        Err(needs_strong_key(
            feature,
            key,
            self.number,
            self.server.view.load().key_table(),
        ))
    }

    /// A node without a ring does not know the rules yet, and refuses the command for now.
    fn is_known_as_strong(&self, key: &Key) -> Parsed<bool> {
        let ring = self.server.view.load().ring.clone();
        let ring = ring.ok_or_else(|| failure_reply(&Failure::NotServing))?;
        let is_on_shard =
            self.shard.is_some() && ring.key_table().in_force.is_strong(key.as_bytes());
        Ok(is_on_shard || ring.is_strong(key.as_bytes()))
    }

    /// Checks that a key may have these commands on lists and streams. A pop of an ordinary key becomes final.
    pub(super) fn admit_to_queue<'a>(
        &self,
        key: &Key,
        commands: &'a [KeyCommand],
    ) -> Parsed<(Cow<'a, [KeyCommand]>, Option<OpenPop>)> {
        let is_on_stream = |it: &KeyCommand| matches!(it, KeyCommand::Stream(_));
        let is_on_queue = |it: &&KeyCommand| is_on_stream(it) || matches!(it, KeyCommand::List(_));
        let count @ 1.. = commands.iter().filter(is_on_queue).count() else {
            return Ok((commands.into(), None));
        };
        if commands.iter().any(is_on_stream) {
            self.require_strong(key, "streams")?;
        }
        (self.server.in_flight.sample()).note_queue(key.as_bytes(), count as u64);
        let mut commands = Cow::Borrowed(commands);
        if !commands.iter().any(KeyCommand::pops_list) {
            return Ok((commands, None));
        }
        let view = self.server.view.load();
        let mut lists = view.linking().into_iter().map(|it| &it.list);
        if lists.any(|it| it.shared.has(key.as_bytes()) && it.home_of(key.as_bytes()).is_none()) {
            return Err(NO_HOME);
        }
        if !self.is_known_as_strong(key)? {
            self.node.noted_keys().note_pop(key);
            commands
                .to_mut()
                .iter_mut()
                .for_each(KeyCommand::make_final);
            return Ok((commands, None));
        }
        self.note_worker(key.as_bytes());
        if self.scope.is_some() {
            return Ok((commands, None));
        }
        let open = self.server.pops.open().ok_or(RespReply::HangUp)?;
        Ok((commands, Some(open)))
    }

    /// Notes that this client takes jobs from a record, if that is strong.
    fn note_worker(&self, record: &[u8]) {
        let view = self.server.view.load();
        if let Some(prefix) = view.ring.as_ref().and_then(|it| it.strong_rule_of(record)) {
            self.server
                .workers
                .note(prefix, &mut self.client.state().worked);
        }
    }

    /// Makes the reply to a result. If that has taken elements, the reply holds them until it has been sent.
    pub(super) fn holding(
        &self,
        key: &[u8],
        returned: Returned,
        answer: impl FnOnce(Returned) -> Parsed<RespReply>,
    ) -> Parsed<RespReply> {
        let Returned::Taken(pop) = returned else {
            return answer(returned);
        };
        let taken = self
            .server
            .pops
            .hold(self.key(key, Grant::Write)?, pop.undo);
        let reply = answer(Returned::Tree(pop.elements))?;
        Ok(RespReply::Taken(reply.into(), Arc::new(taken)))
    }

    /// Writes the settlements of this node's pops, for as long as the node runs.
    pub(super) async fn settle_pops(self) {
        loop {
            self.server.pops.await_due().await;
            sleep(SETTLE_PAUSE).await;
            for (key, due) in self.server.pops.take_due() {
                actix::spawn(self.clone().settle(key, due));
            }
        }
    }

    /// It gives up when the elements are overdue, and so return by themselves.
    async fn settle(self, key: Key, due: Vec<(Settlement, OpenPop)>) {
        let (settlements, _open): (Vec<_>, Vec<_>) = due.into_iter().unzip();
        let (db, command) = (
            self.with_new_patience(),
            ListCommand::Settle(settlements).into(),
        );
        let until = Instant::now() + Duration::from_millis(TAKEN_MS);
        while db.run_joined(key.clone(), &command).await.is_err() && Instant::now() < until {
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Whether these commands use a prefix from which a client of this node has lately taken jobs, or now tries to.
    /// While the node has no ring, any pop may be such a try.
    pub(super) fn serves_workers(&self, commands: &[SentCommand]) -> bool {
        for (command, args) in commands.iter().filter(|it| it.0.is_alone) {
            if self.server.view.load().ring.is_none() {
                return true;
            }
            let keys = command.all_keys_of(args).take(1);
            keys.for_each(|key| self.note_worker(&record_of(self.number, key)));
        }
        if self.server.workers.is_empty() {
            return false;
        }
        let view = self.server.view.load();
        let is_worked = |key: &Bytes| {
            let record = record_of(self.number, key);
            let rule = view.ring.as_ref().and_then(|it| it.strong_rule_of(&record));
            rule.is_some_and(|prefix| self.server.workers.has(prefix))
        };
        let mut keys = commands.iter().flat_map(|(it, args)| it.all_keys_of(args));
        keys.any(is_worked) || is_worked(&Bytes::new())
    }

    /// Whether a worker's command has used up a noticeable part of the time for which it is retried.
    pub(super) fn has_waited(&self) -> bool {
        self.patient_until
            .is_some_and(|until| until + RETRY_PAUSE <= Instant::now() + WORKER_PATIENCE)
    }

    pub(super) fn with_new_patience(self) -> Self {
        let patient_until = Some(Instant::now() + WORKER_PATIENCE);
        Self {
            patient_until,
            ..self
        }
    }

    /// Runs the commands of a queue's workers, which an error would end. What is refused for a passing reason runs
    /// again. If that does not help, or an outcome stays unknown, the connection is closed. Workers survive that.
    pub(super) async fn with_patience(
        &self,
        run: impl AsyncFn(&Self) -> Vec<RespReply>,
    ) -> Vec<RespReply> {
        let patient = self.clone().with_new_patience();
        let mut replies = run(&patient).await;
        while replies.iter().all(RespReply::is_passing_refusal)
            && Some(Instant::now()) < patient.patient_until
            && !self.client.has_left()
            && !self.server.pops.is_stopping()
        {
            sleep(RETRY_PAUSE).await;
            replies = run(&patient).await;
        }
        for reply in replies
            .iter_mut()
            .filter(|it| it.is_passing_refusal() || it.is_doubt())
        {
            *reply = RespReply::HangUp;
        }
        replies
    }
}

/// The refusal of a feature for a key of this database that is not strong.
pub(super) fn needs_strong_key(
    feature: &str,
    key: &Key,
    database: u8,
    table: &KeyTable,
) -> RespReply {
    let exception = table
        .in_force
        .deciding(key.as_bytes())
        .filter(|it| !it.1 && it.0 != DEFAULT_PREFIX);
    let prefix = exception.map_or_else(
        || format!("redis/{database}/"),
        |it| quoted(&printable(it.0)),
    );
    RespReply::error(format!(
        "UNSUPPORTED {feature} need a strong key, and {} is ordinary: run `quorate strong set {prefix}`, or name a longer prefix that covers all keys of the queue",
        shown(key)
    ))
}
