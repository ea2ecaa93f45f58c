//! Ends the intents in a backup by the verdicts of their anchors, as a restored cluster would.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::current;
use crate::cli::backup::manifest::BackupDirectory;
use crate::cli::failure::CliError;
use crate::decision::OpenRecord;
use crate::dynamo::command::KeyCommand;
use crate::dynamo::node_id::Incarnation;
use crate::dynamo::quorum::Fault;
use crate::dynamo::record::{State, TimeAndLimits};
use crate::dynamo::replica_state::View;
use crate::dynamo::ring::Ring;
use crate::dynamo::version::{RequestId, WriterId};
use crate::executor::CommandExecutor;
use crate::executor::former::decode_effects;
use crate::wire::record::decode_record;
use crate::wire::state::may_have_intent;

/// No node has this writer.
const WRITER: WriterId = WriterId {
    incarnation: Incarnation(0),
    ordinal: 0,
};

fn state_of(record: &Bytes) -> Option<State> {
    Some(
        OpenRecord::decode(&decode_record(record.clone()).ok()?.state)
            .ok()?
            .head()
            .clone(),
    )
}

/// The anchor of a record's intent.
pub(super) fn anchor_of(record: &Bytes) -> Option<Bytes> {
    let state = may_have_intent(record).then(|| state_of(record))??;
    state.intent().map(|it| Bytes::copy_from_slice(&it.anchor))
}

/// The transactions that these anchors know to have committed. Only the highest state of an anchor counts, since an abort
/// may have replaced the commit of a dead holder. So this reads the backup a second time, unless there is no anchor.
pub(super) fn committed(
    backup: &BackupDirectory,
    views: &[View],
    anchors: &BTreeSet<Bytes>,
) -> Result<BTreeSet<u128>, CliError> {
    let mut highest = BTreeMap::new();
    for (node, view) in backup
        .manifest
        .nodes
        .iter()
        .zip(views)
        .filter(|_| !anchors.is_empty())
    {
        for items in backup.items(node)? {
            let copies = items?.into_iter().filter_map(|item| current(view, item));
            for (key, record) in copies.filter(|(key, _)| anchors.contains(key)) {
                let found = state_of(&record).and_then(|it| it.ledger).map(|it| {
                    (
                        it.stamp,
                        it.marks.verdicts.iter().map(|it| it.id).collect::<Vec<_>>(),
                    )
                });
                let known: &mut Option<_> =
                    highest.entry(Bytes::copy_from_slice(&key)).or_default();
                *known = known.take().max(found);
            }
        }
    }
    Ok(highest
        .into_values()
        .flatten()
        .flat_map(|(_, ids)| ids)
        .collect())
}

/// The state with the effects of its intent, if that has committed. `None` if the intent is damaged.
pub(super) fn ended(
    key: &[u8],
    state: State,
    ring: Option<&Ring>,
    committed: &BTreeSet<u128>,
) -> Option<State> {
    let Some((effects, now)) = committed_effects(&state, committed).ok()? else {
        return Some(state);
    };
    Some(with_executor(key, state, (ring, now), |it| it.run(&effects)).0)
}

/// The effects of a state's intent and their time, if it has committed.
pub(super) fn committed_effects(
    state: &State,
    committed: &BTreeSet<u128>,
) -> Result<Option<(Vec<KeyCommand>, u64)>, Fault> {
    let intent = state.intent().filter(|it| committed.contains(&it.id));
    intent
        .map(|it| Ok((decode_effects(&it.effects).ok_or(Fault::Damaged)?, it.at)))
        .transpose()
}

/// Returns the state that a job leaves, and its result.
pub(super) fn with_executor<T>(
    key: &[u8],
    state: State,
    (ring, now): (Option<&Ring>, u64),
    job: impl FnOnce(&mut CommandExecutor<'_>) -> T,
) -> (State, T) {
    let mut executor = CommandExecutor {
        state,
        own_writer: None,
        new_writer: &mut || WRITER,
        bounds: TimeAndLimits {
            now,
            written: now,
            ..TimeAndLimits::NONE
        },
        rule: &|wanted| ring.map_or(wanted, |it| it.expiry_of(key, now, wanted)),
        request: RequestId::default(),
    };
    let result = job(&mut executor);
    (executor.state, result)
}
