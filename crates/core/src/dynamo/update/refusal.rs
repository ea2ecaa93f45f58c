//! A write that its record does not allow. The refusal keeps this one form from the deciding owner to the client.

use crate::dynamo::record::{State, Unfit};
use crate::dynamo::version::Clock;

/// Nothing was written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WriteRefusal {
    pub kind: RefusalKind,
    /// The state that was judged. It may be empty where no client is shown it.
    pub state: Box<State>,
}

/// Why a write is refused.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RefusalKind {
    /// The write's condition does not hold.
    ConditionFailed,
    /// The same for a create. Only its coordinator tells these two apart.
    AlreadyExists,
    /// A delete or a renewal has found no value. Its client may write with this clock.
    NotFound(Box<Clock>),
    /// The values would be too many, or too long together.
    TooManySiblings,
    /// A change does not fit the key.
    Unfit(Unfit),
    /// The request's id was used for something else.
    RequestReused,
}

impl RefusalKind {
    /// The refusal that has judged this state.
    pub fn of(self, state: State) -> WriteRefusal {
        let state = Box::new(state);
        WriteRefusal { kind: self, state }
    }

    /// The stable error code.
    pub fn code(&self) -> &'static str {
        match self {
            Self::ConditionFailed => "condition_failed",
            Self::AlreadyExists => "already_exists",
            Self::NotFound(_) => "not_found",
            Self::TooManySiblings => "too_many_siblings",
            Self::Unfit(Unfit::WrongType { .. } | Unfit::NoNumber(_)) => "wrong_type",
            Self::Unfit(Unfit::Overflow) => "overflow",
            Self::Unfit(Unfit::TooManyEntries) => "too_many_entries",
            Self::RequestReused => "idempotency_key_reused",
        }
    }
}

impl From<RefusalKind> for WriteRefusal {
    fn from(kind: RefusalKind) -> Self {
        kind.of(State::default())
    }
}

impl WriteRefusal {
    /// The refusal for want of a value in this state.
    pub fn not_found(state: State) -> Self {
        RefusalKind::NotFound(Clock::of(&state).into()).of(state)
    }

    /// The same with what its client may see at `now`.
    #[must_use]
    pub fn shown_at(self, now: u64) -> Self {
        let shown = || self.state.at(now).into_owned();
        match self.kind {
            RefusalKind::NotFound(_) => RefusalKind::NotFound(Clock::of(&shown()).into()).into(),
            RefusalKind::Unfit(_) | RefusalKind::RequestReused => self.kind.into(),
            RefusalKind::ConditionFailed
            | RefusalKind::AlreadyExists
            | RefusalKind::TooManySiblings => self.kind.of(shown()),
        }
    }
}
