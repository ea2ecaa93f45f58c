//! The outcome of a write that is decided, and how it is put into the record.

use crate::decision::editor::RecordEditor;
use crate::dynamo::command::Returned;
use crate::dynamo::record::{State, TimeAndLimits};
use crate::dynamo::update::{AppliedWrite, Claim};
use crate::dynamo::version::{Clock, WriterId};
use crate::wire::state::encode_state;

/// What a write has made of a record, or of an excerpt.
pub(super) struct NewState {
    pub(super) state: State,
    pub(super) own_writer: Option<WriterId>,
    pub(super) answer: Clock,
    pub(super) returned: Vec<Returned>,
    pub(super) claim: Option<Claim>,
}

impl NewState {
    /// Stores a whole state.
    pub(super) fn replace(
        self,
        editor: &mut RecordEditor<'_>,

        bounds: TimeAndLimits,
    ) -> AppliedWrite {
        let siblings = self.state.at(bounds.now).value_count();
        editor.set_decided(self.state, self.own_writer);
        AppliedWrite {
            state: editor.record.encode().1,
            is_excerpt: false,
            answer: self.answer,
            siblings,
            wraps: false,
            returned: self.returned,
            claim: self.claim,
        }
    }

    /// Stores what has become of an excerpt.
    pub(super) fn change(
        self,
        editor: &mut RecordEditor<'_>,
        before: &State,
        bounds: TimeAndLimits,
    ) -> AppliedWrite {
        editor.replace(before, &self.state);
        editor.record.own_writer = self.own_writer;
        AppliedWrite {
            state: encode_state(&self.state),
            is_excerpt: true,
            answer: self.answer,
            siblings: self.state.at(bounds.now).value_count(),
            wraps: false,
            returned: self.returned,
            claim: self.claim,
        }
    }
}
