//! What the holder of a strong key does for the steps of a commit on several keys. Each step except the commit can be
//! repeated without a further effect.

use super::transaction::unchanged;
use super::{Decider, check_room};
use crate::decision::editor::RecordEditor;
use crate::dynamo::command::Returned;
use crate::dynamo::coordinator::DecideReply;
use crate::dynamo::quorum::{Fault, LockRefusal};
use crate::dynamo::record::TimeAndLimits;
use crate::dynamo::ring::Strength;
use crate::dynamo::update::{DecideRequest, IntentStep, WriteOp};
use crate::dynamo::version::{AnchorVerdict, Intent, TransactionMarks};
use crate::wire::strong::{decode_effects, encode_effects};

const CHANGED: Fault = Fault::Locked(LockRefusal::Changed);

impl Decider<'_> {
    /// Changes `marks` only if the step succeeds.
    pub(super) fn take_step(
        &mut self,
        editor: &mut RecordEditor<'_>,
        (write, step): (&DecideRequest, &IntentStep),
        bounds: TimeAndLimits,
        marks: &mut TransactionMarks,
    ) -> Result<DecideReply, Fault> {
        let own = |id: u128| marks.intent.clone().filter(|it| it.id == id);
        let mut reply = unchanged(Vec::new());
        match step {
            IntentStep::Check { .. } | IntentStep::Inspect => {}
            IntentStep::Prepare { id, .. } if own(*id).is_some() => {}
            IntentStep::Prepare {
                id,
                anchor,
                at,
                version,
                finished,
            } => {
                // A rule ends only when no intent is open, so its keys take no new one.
                let mut rings = self.view.ring.iter();
                let is_ending =
                    rings.any(|it| it.strength(editor.key.as_bytes()) == Strength::Ending);
                if is_ending
                    || marks.intent.is_some()
                    || *version != editor.record.head().strong_version()
                {
                    return Err(CHANGED);
                }
                marks.verdicts.retain(|it| !finished.contains(&it.id));
                marks.intent = Some(Intent {
                    id: *id,
                    anchor: anchor.clone(),
                    at: *at,
                    effects: encode_effects(write.op.commands()),
                });
            }
            IntentStep::Commit { id, others, .. } => {
                reply = self.apply_intent(editor, write, bounds, &own(*id).ok_or(CHANGED)?)?;
                marks.intent = None;
                if !others.is_empty() {
                    marks.verdicts.push(AnchorVerdict {
                        id: *id,
                        others: others.clone(),
                    });
                }
            }
            IntentStep::End { id, applies } => {
                if let Some(intent) = own(*id).filter(|_| *applies) {
                    reply = self.apply_intent(editor, write, bounds, &intent)?;
                }
                marks.intent.take_if(|it| it.id == *id);
            }
            IntentStep::Abort { id } => {
                let has_committed = marks.has_verdict(*id);
                if !has_committed {
                    marks.intent.take_if(|it| it.id == *id);
                    marks.aborts += 1;
                }
                reply = unchanged(vec![Returned::Number(has_committed.into())]);
            }
            IntentStep::Forget(finished) => marks.verdicts.retain(|it| !finished.contains(&it.id)),
        }
        if let DecideReply::Applied(applied) = &mut reply {
            applied.returned.push(Returned::Lock(Box::default()));
        }
        Ok(reply)
    }

    /// The transaction has run the effects on the same state, and at the same time, so none of them is refused.
    fn apply_intent(
        &mut self,
        editor: &mut RecordEditor<'_>,
        write: &DecideRequest,
        mut bounds: TimeAndLimits,
        intent: &Intent,
    ) -> Result<DecideReply, Fault> {
        check_room(intent.effects.len(), self.room)?;
        let effects = decode_effects(&intent.effects).or(Err(Fault::Damaged))?;
        if intent.at > 0 {
            (bounds.now, bounds.written) = (intent.at, intent.at);
        }
        // The key's limits may have been higher then.
        (bounds.entries, bounds.entry_bytes) = (usize::MAX, usize::MAX);
        let write = DecideRequest {
            op: WriteOp::Commands(effects),
            ..write.clone()
        };
        let mut reply = self.apply(editor, &write, bounds)?;
        if let DecideReply::Applied(applied) = &mut reply {
            applied.returned.clear();
        }
        Ok(reply)
    }
}
