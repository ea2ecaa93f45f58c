//! `/shards`: the replicas of the shard, and its recovery after the loss of a majority.

use std::time::Duration;

use serde::Deserialize;
use serde_json::json;
use tokio::time::{Instant, timeout_at};

use super::api::{ActingOperator, Answer, Api, Json};
use crate::actors::handles::cluster_query::Answers;
use crate::dynamo::node_id::NodeId;
use crate::http::answer::line;
use crate::http::api_error::{ApiError, Code};
use crate::wire::events::{ClusterEvent, EventGroup};
use crate::wire::shard_figures::{ReplicaFigures, ShardRole};

/// When a recovery answers without a leader, which is before the command gives up. The replica goes on after that, since
/// it may have a long log to apply.
const RECOVERY_TIME: Duration = Duration::from_secs(4);

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct WantedRecovery {
    /// The node that a dry run has named. Without it, the call is a dry run.
    from: Option<NodeId>,
}

async fn replicas(api: &Api) -> Result<Answers<ReplicaFigures>, ApiError> {
    if !api.has_shard() {
        return Err(Code::NoSuchResource.about("this cluster has no shard"));
    }
    let answers = api.node.surveyed_figures().await?.into_iter();
    let mut replicas = Vec::from_iter(answers.map(|(node, it)| (node, it.and_then(|it| it.shard))));
    replicas.sort_unstable_by(|a, b| a.0.cmp(&b.0));
    Ok(replicas)
}

pub(super) async fn list(api: Api) -> Answer {
    if !api.has_shard() {
        return Ok(line(&json!({"shards": []})));
    }
    let replicas = replicas(&api).await?;
    let known = || replicas.iter().filter_map(|it| it.1.as_ref());
    let latest = known().max_by_key(|it| (it.role == ShardRole::Leader, it.term, it.reach));
    let latest = latest.cloned().unwrap_or_default();
    let members = replicas
        .iter()
        .map(|(node, it)| json!({"name": node, "replica": it}));
    Ok(line(&json!({"shards": [{
        "leader": latest.leader,
        "term": latest.term,
        "voters": latest.voters,
        "learners": latest.learners,
        "silent": latest.silent,
        "settled": known().all(ReplicaFigures::is_settled),
        "members": Vec::from_iter(members),
    }]})))
}

/// The replica with the most advanced log among those that have all their rows, or else the rows of a backup.
fn survivor(replicas: &Answers<ReplicaFigures>) -> Result<(&NodeId, &ReplicaFigures), ApiError> {
    let known = || {
        replicas
            .iter()
            .filter_map(|(node, it)| Some((node, it.as_ref()?)))
    };
    if let Some((node, _)) = known().find(|(_, it)| it.hears_majority()) {
        return Err(Code::ChangeRefused.saying(format!(
            "{node} hears a majority of the shard's voters, so the shard needs no recovery; see quorate shards"
        )));
    }
    let whole = known().filter(|(_, it)| it.reach.entries > 0 && it.copied_bytes.is_none());
    let restored = || known().find(|(_, it)| it.has_backup);
    let why = "no member that answers has a whole replica of the shard; start one that has, or restore a backup";
    let found = whole.max_by_key(|(_, it)| it.reach).or_else(restored);
    found.ok_or_else(|| Code::ChangeRefused.saying(why.to_owned()))
}

pub(super) async fn recover(
    api: Api,
    by: ActingOperator,
    Json(wanted): Json<WantedRecovery>,
) -> Answer {
    let deadline = Instant::now() + RECOVERY_TIME;
    let replicas = replicas(&api).await?;
    let (node, replica) = survivor(&replicas)?;
    let mut has_leader = false;
    if let Some((from, shard)) = wanted.from.as_ref().zip(api.node.shard.as_ref()) {
        if from != node || !shard.recover_at(node, replica.reach.generation).await {
            let why = format!(
                "the replica on {from} does not answer, or is not the most advanced; repeat the command"
            );
            return Err(Code::ChangeRefused.saying(why));
        }
        let text = format!("the shard was recovered from the replica on {node}");
        (api.node).record_act(
            ClusterEvent::new(EventGroup::Change, "shard-recovered", text),
            &by.0,
        );
        let mut leadership = shard.leadership();
        has_leader = timeout_at(deadline, leadership.wait_for(Option::is_some))
            .await
            .is_ok();
    }
    Ok(line(&json!({
        "dry_run": wanted.from.is_none(),
        "from": node,
        "entries": replica.reach.entries,
        "from_backup": replica.has_backup,
        "keys": replica.keys,
        "lost": replica.silent,
        "has_leader": has_leader,
        "ring_lacks_majority": 2 * replicas.iter().filter(|it| it.1.is_some()).count() <= replicas.len(),
    })))
}
