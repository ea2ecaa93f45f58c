//! `/cluster/strong`: the strong rules, and what a change of them waits for.

use std::collections::BTreeSet;

use actix_web::web;
use serde::Deserialize;
use serde_json::json;

use super::answered;
use super::cache::cache_of;
use super::plan::{mark_dry_run, next_ring};
use super::proposing::propose_on_latest;
use crate::actors::handles::cluster_query::Answers;
use crate::actors::peers::client::PeerClient;
use crate::dynamo::key::MAX_KEY_BYTES;
use crate::dynamo::ring::{
    Change, DEFAULT_PREFIX, KeyChange, KeyTable, Ring, SCRIPTS_RECORD, Strength,
};
use crate::http::admin_api::api::AdminApi;
use crate::http::admin_api::api::{ActingOperator, Answer, Api, Json};
use crate::http::admin_api::status::extend;
use crate::http::answer::line;
use crate::http::api_error::Code;
use crate::verdict::{StrongPrefix, awaited_steps};
use crate::wire::figures::Figures;

pub(super) async fn list(api: Api) -> Answer {
    let ring = api.ring()?;
    let answers = api.node.surveyed_figures().await?;
    let mut waiting_for = awaited(&ring, &answers);
    if !ring.has_shard() {
        waiting_for.push("all members to be upgraded (see quorate status)".to_owned());
    }
    let figures = || answers.iter().filter_map(|it| Some(&it.1.as_ref()?.strong));
    let (mut rules, table) = (StrongPrefix::all(&ring), ring.key_table());
    if let Err(at) = rules.binary_search_by_key(&DEFAULT_PREFIX, |it| &it.prefix) {
        let (prefix, state) = (
            DEFAULT_PREFIX.to_owned(),
            table.strength_of_rule(DEFAULT_PREFIX),
        );
        rules.insert(at, StrongPrefix { prefix, state });
    }
    let rules = rules.into_iter().map(|it| {
        json!({"prefix": it.prefix, "state": it.state, "caches": caches_within(&ring, &it.prefix)})
    });
    let shown = json!({ "stage": table.stage, "epoch": ring.epoch, "rules": rules.collect::<Vec<_>>(),
        "pending": !waiting_for.is_empty(),
        "waiting_for": waiting_for,
        "keys_with_siblings": figures().map(|it| it.keys_with_siblings).max(),
        "silent": answered(&answers, false),
    });
    Ok(line(&shown))
}

/// What must happen until the rules are known to be in force on all members. A silent member may lack the ring that has
/// settled them, and a newer ring than this node's may have changed them again.
fn awaited(ring: &Ring, answers: &Answers<Figures>) -> Vec<String> {
    let figures = || answers.iter().filter_map(|it| it.1.as_ref());
    let newest = figures().map(|it| it.epoch).fold(ring.epoch, u64::max);
    let lagging = answers.iter().filter_map(|(id, figures)| match figures {
        None => Some(format!("{id} to answer")),
        Some(it) => (it.epoch < newest).then(|| format!("{id} to get the ring of epoch {newest}")),
    });
    let mut steps: Vec<_> = lagging.collect();
    let is_moving = |it: &KeyTable| it.upgrade.is_running() || !it.moving_prefixes().is_empty();
    if !ring.pending_prefixes().is_empty() || ring.membership.keys.as_deref().is_some_and(is_moving)
    {
        let mut reported = awaited_steps(figures());
        reported.retain(|it| !steps.contains(it));
        steps.extend(reported);
    } else if steps.is_empty() && ring.epoch < newest {
        steps.push(format!("the asked node to get the ring of epoch {newest}"));
    }
    steps
}

/// The prefixes of the cache rules that evict keys with this prefix, and are not shorter than it.
fn caches_within<'a>(ring: &'a Ring, prefix: &str) -> Vec<&'a str> {
    let sized = ring.membership.caches.iter().filter(|it| it.size.is_some());
    let prefixes = sized.map(|it| it.prefix.as_str());
    prefixes.filter(|it| it.starts_with(prefix)).collect()
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct WantedStrong {
    prefix: String,
    #[serde(default)]
    remove: bool,
    #[serde(default)]
    dry_run: bool,
}

/// Makes the first epoch of a change. A dry run also reports how the change meets the other rules.
pub(super) async fn change(
    api: Api,
    by: ActingOperator,
    peers: web::Data<PeerClient>,
    Json(wanted): Json<WantedStrong>,
) -> Answer {
    let prefix = &wanted.prefix;
    if prefix.len() > MAX_KEY_BYTES {
        return Err(Code::FieldInvalid.about("`prefix` must be at most 1024 bytes"));
    } else if prefix.as_bytes() == SCRIPTS_RECORD {
        let why = "`prefix` must not be redis/scripts, since the loaded scripts are never strong";
        return Err(Code::FieldInvalid.about(why));
    }
    let ring = api.ring()?;
    let change = Change::Keys(ring.key_table().change_for(prefix, !wanted.remove));
    if !wanted.dry_run {
        let (ring, changed) = propose_on_latest(&api, &by, &change).await?;
        return Ok(line(&json!({"epoch": ring.epoch, "changed": changed})));
    }
    let next = next_ring(&ring, &change)?;
    let after = next.as_ref().unwrap_or(&ring);
    if let Some(why) = AdminApi::refusal_for_shard(&ring, after) {
        return Err(Code::ChangeRefused.about(why));
    }
    let table = after.key_table();
    let rule = table
        .wanted
        .deciding(prefix.as_bytes())
        .filter(|it| it.1)
        .map(|it| it.0);
    let mut queues = BTreeSet::new();
    if wanted.remove {
        let reports = api.node.all_tops(&peers, &ring).await.into_iter();
        let busy = reports
            .filter_map(|it| it.1)
            .flat_map(|it| it.queues)
            .map(|it| it.key);
        queues.extend(busy.filter(|key| table.strength(key) == Strength::Ending));
    }
    let mut caches = caches_within(&ring, prefix);
    caches.retain(|it| it == prefix);
    let mut shown = json!({
        "epoch": ring.epoch,
        "changed": next.is_some(),
        "state": table.strength_of_rule(prefix),
        "rule": rule,
        "replicas": ring.replicas,
        "busy_queues": queues.len(),
        "caches": caches,
        "cache": match &next {
            Some(next) => cache_of(&api, next, prefix).await?,
            None => serde_json::Value::Null,
        },
    });
    // A removal that leaves an entry adds an exception, and a `set` that leaves none ends one.
    if matches!(change, Change::Keys(KeyChange::Rule(_, rule)) if rule.is_some() == wanted.remove) {
        extend(&mut shown, json!({"exception": true}));
    }
    mark_dry_run(&mut shown, true);
    Ok(line(&shown))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dynamo::fixture::{id, ring};
    use crate::dynamo::ring::plan;

    #[test]
    fn a_change_is_pending_until_every_member_has_the_ring_that_settled_it() {
        let first = plan(Some(&ring(&["a", "b"])), &Change::Strong("x".into())).unwrap();
        let second = plan(Some(&first), &Change::SettleStrong).unwrap();
        let [old, new] = [first.epoch, second.epoch];
        let of = |ring: &Ring, own, other: Option<u64>| {
            let figures = |epoch| Figures {
                epoch,
                ..Figures::default()
            };
            let answers = vec![(id("a"), Some(figures(own))), (id("b"), other.map(figures))];
            awaited(ring, &answers).join(", ")
        };
        assert_eq!(of(&second, new, Some(new)), "");
        assert!(of(&first, old, Some(old)).contains("the move of the keys"));
        assert_eq!(of(&second, new, None), "b to answer");
        assert!(of(&second, new, Some(old)).starts_with("b to get the ring"));
        assert!(of(&second, new, Some(new + 1)).starts_with("a to get the ring"));
        assert!(of(&second, new + 1, Some(new + 1)).starts_with("the asked node"));
    }
}
