//! The clients that wait at the leader for a key.

use std::mem::take;
use std::time::Duration;

use quorate_commands::encoder::RespVersion;
use quorate_commands::reply::RespReply;

use super::{AnswerDraft, RequestSender, ShardLeader};
use crate::effect::ShardKeyName;
use crate::protocol::{FromLeader, ShardRequest};
use crate::request::RequestStop;
use crate::span_table::SpanRole;
use crate::waiters::{AnswerAddress, ShardWaiter};

impl ShardLeader {
    pub(super) fn park(&mut self, mut waiter: ShardWaiter, now: Duration, time_spent: Duration) {
        let left = waiter.deadline.map(|time| time.saturating_sub(time_spent));
        waiter.deadline = left.and_then(|left| now.checked_add(left));
        let AnswerAddress { link, batch, .. } = waiter.address;
        if waiter.reads_stream() {
            let words = waiter.command.words.clone();
            self.turns
                .open
                .tell(link, &FromLeader::Parked(batch, words));
        }
        self.lines.add(waiter);
    }

    /// Serves the lines of the keys that have changed, in the entry of that change.
    pub(crate) fn serve_waiters(&mut self) {
        if self.lines.is_empty() {
            return self.request().changed.clear();
        }
        loop {
            let changed = take(&mut self.request().changed);
            if changed.is_empty() {
                return;
            }
            for name in changed {
                self.serve_line(&name);
            }
        }
    }

    fn serve_line(&mut self, name: &ShardKeyName) {
        let (mut ticket, mut exhausted_groups) = (0, Vec::new());
        while let Some((next, waiter)) = self.lines.behind(name, ticket) {
            ticket = next;
            let key = self.request().state.data.load(name.clone());
            if key.head.value.is_none() && !waiter.reads_stream() {
                return;
            }
            let group = waiter.group().cloned();
            if group
                .as_ref()
                .is_some_and(|it| exhausted_groups.contains(it))
            {
                continue;
            }
            let (to, grants) = (waiter.address, waiter.grants.clone());
            let request = ShardRequest::Command(waiter.command.clone().into());
            let mut draft = AnswerDraft::default();
            let sender = RequestSender {
                address: to,
                grants: grants.as_ref(),
                author: waiter.author,
                woken_by: Some(&name.key),
            };
            if self.run_request(sender, &request, &mut draft).is_none() {
                self.lines.remove(to);
                self.answer(to, draft);
            } else {
                exhausted_groups.extend(group);
            }
        }
    }

    pub(crate) fn time_out_waiters(&mut self, now: Duration) {
        while let Some(waiter) = self.lines.remove_overdue(now) {
            let mut draft = AnswerDraft::default();
            draft.push(waiter.on_timeout);
            self.answer(waiter.address, draft);
        }
    }

    /// Ends the waits for keys that the shard no longer serves. Their nodes send them again.
    pub(crate) fn dismiss_moved_waiters(&mut self) {
        let mut request = self.keys.0.borrow_mut();
        let reply = request.moved_reply();
        for to in self.lines.remove_for(|name| !request.serves(name)) {
            (self.turns.open).reply(to.link, to.batch, reply.clone());
        }
    }

    /// Ends the waits for keys that this site no longer decides.
    pub(crate) fn dismiss_waiters(&mut self) {
        let mut request = self.keys.0.borrow_mut();
        let error = RespReply::error(RequestStop::NotDecided.error(request.memory));
        let is_closed = |name: &_| request.role_of(name).is_some_and(|it| it != SpanRole::Open);
        for to in self.lines.remove_for(is_closed) {
            (self.turns.open).reply(to.link, to.batch, RespVersion::Two.encoded(error.clone()));
        }
    }
}
