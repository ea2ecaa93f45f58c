//! Answering a message later: an actor's handler returns a [`Deferred`], keeps the [`Reply`], and
//! answers when the work is done, at the price of one allocation and no task.

use std::cell::Cell;
use std::fmt;
use std::rc::Rc;

use actix::dev::{MessageResponse, OneshotSender};
use actix::{Actor, Message};

/// A handler's result that is delivered later.
pub struct Deferred<T>(Rc<Cell<ReplySlot<T>>>);

/// The other end of a [`Deferred`]. Dropped unused, it tells the sender that the mailbox is
/// closed.
pub struct Reply<T>(Rc<Cell<ReplySlot<T>>>);

enum ReplySlot<T> {
    Empty,
    Asked(OneshotSender<T>),
    Answered(T),
}

impl<T> Deferred<T> {
    /// Creates both ends.
    pub fn new() -> (Reply<T>, Self) {
        let slot = Rc::new(Cell::new(ReplySlot::Empty));
        (Reply(Rc::clone(&slot)), Self(slot))
    }
}

impl<T> Reply<T> {
    /// Answers, whether or not the sender still waits.
    pub fn send(self, value: T) {
        drop(self.deliver(value));
    }

    /// Answers, and reports whether the sender was still waiting.
    ///
    /// # Errors
    /// The answer itself, if the sender no longer waits.
    pub fn deliver(self, value: T) -> Result<(), T> {
        match self.0.replace(ReplySlot::Empty) {
            ReplySlot::Asked(sender) => sender.send(value),
            ReplySlot::Empty | ReplySlot::Answered(_) => {
                self.0.set(ReplySlot::Answered(value));
                Ok(())
            }
        }
    }

    /// Whether the sender may still be waiting.
    pub fn is_awaited(&self) -> bool {
        let slot = self.0.replace(ReplySlot::Empty);
        let gone = matches!(&slot, ReplySlot::Asked(sender) if sender.is_closed());
        self.0.set(slot);
        !gone
    }
}

impl<T> fmt::Debug for Reply<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Reply")
    }
}

impl<A, M> MessageResponse<A, M> for Deferred<M::Result>
where
    A: Actor,
    M: Message,
{
    fn handle(self, _: &mut A::Context, sender: Option<OneshotSender<M::Result>>) {
        match (self.0.replace(ReplySlot::Empty), sender) {
            (ReplySlot::Answered(value), Some(sender)) => drop(sender.send(value)),
            (ReplySlot::Empty | ReplySlot::Asked(_), Some(sender)) => {
                self.0.set(ReplySlot::Asked(sender));
            }
            (_, None) => {}
        }
    }
}
