//! The symptoms of the shard, and their wording.

use std::collections::{BTreeMap, BTreeSet};

use super::CLUSTER;
use crate::dynamo::node_id::NodeId;
use crate::text::bytes;
use crate::wire::figures::Figures;
use crate::wire::findings::{FindingKind as Kind, Severity, Symptom};
use crate::wire::shard_figures::{ReplicaFigures, ShardRole};

/// The shortest stall that is reported. A script may compute for this long.
const STALL_MS: u64 = 1000;

pub(super) fn shard_symptoms(node: &str, own: &ReplicaFigures) -> Vec<Symptom> {
    // A further voter is no problem until the shard relies on it.
    let is_relied_on = own.voters.iter().any(|voter| voter.as_str() == node);
    let is_lost = is_relied_on && own.role == ShardRole::None;
    let lack = match own.copied_bytes {
        Some(copied) => format!("has copied {} from another replica", bytes(copied)),
        None if is_lost => "has lost its files, and waits to be rebuilt".to_owned(),
        None => format!("lacks {} of the log's entries", own.entries_behind),
    };
    let behind = Symptom::new(Kind::ShardBehind, node).saying(lack);
    let behind = behind.rated(if is_relied_on {
        Severity::Problem
    } else {
        Severity::Notice
    });
    let stalled = Symptom::new(Kind::ShardStalled, node).rated(Severity::Notice);
    let found = [
        (own.leader.is_none()).then(|| Symptom::new(Kind::ShardUnavailable, CLUSTER)),
        (is_lost || own.is_behind()).then_some(behind),
        (own.stall_ms >= STALL_MS).then_some(stalled),
    ];
    found.into_iter().flatten().collect()
}

/// The advice for a shard whose leader some member does not hear.
pub(super) fn lack_of_leader(figures: &BTreeMap<&str, &Figures>) -> String {
    let all = || figures.values().filter_map(|it| it.shard.as_ref());
    let silent: BTreeSet<&str> = all()
        .flat_map(|it| &it.silent)
        .map(NodeId::as_str)
        .collect();
    let silent = Vec::from_iter(silent).join(", ");
    let effect = "commands on Redis keys wait, and then get LOADING or 503";
    let has_backup = |it: &Figures| it.shard.as_ref().is_some_and(|it| it.has_backup);
    if let Some((node, _)) = figures.iter().find(|(_, it)| has_backup(it)) {
        format!(
            "{effect}. {node} has the keys of a backup, and waits for all members. Start the missing ones, \
             with an empty directory if the backup left them out. Or go on without them: quorate shards recover"
        )
    } else if all().all(|it| it.voters.is_empty()) {
        format!("{effect}. The shard is founded once all members run")
    } else if all().any(ReplicaFigures::hears_majority) {
        format!("{effect}. A majority of the voters runs, so check their disks and the network")
    } else {
        format!(
            "{effect}. These voters are silent or have lost their replicas: {silent}. Start them again. \
             If their data is permanently lost: quorate shards recover"
        )
    }
}
