//! `/cluster/cache`: the cache rules, and what each cache holds.

use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Value, json};

use super::answered;
use super::plan::{mark_dry_run, next_ring};
use super::proposing::propose_on_latest;
use crate::actors::handles::cluster_query::ClusterQuery;
use crate::dynamo::eviction::{CacheFigures, CacheRefusal};
use crate::dynamo::key::{MAX_KEY_BYTES, PARTITIONS, further_databases};
use crate::dynamo::node_id::NodeId;
use crate::dynamo::ring::{CacheRule, Change, Ring, SCRIPTS_RECORD};
use crate::dynamo::usage::{CacheForecast, UsageQuery};
use crate::http::admin_api::api::{ActingOperator, Answer, Api, Json, names};
use crate::http::admin_api::status::extend;
use crate::http::admin_api::usage::survey;
use crate::http::answer::line;
use crate::http::api_error::{ApiError, Code};

/// A smaller size is probably a mistake: a missing unit, or the 0 that means no limit in Redis.
const LEAST_SIZE: u64 = 1024;

pub(super) async fn list(api: Api) -> Answer {
    let ring = api.ring()?;
    let answers = api.node.survey(ClusterQuery::caches);
    let on_shard = api.node.survey(ClusterQuery::shard_caches);
    let (answers, mut behind, on_shard) =
        tokio::try_join!(answers, api.node.members_behind(), on_shard)?;
    let table = api.node.boards.has_shard().then(|| ring.key_table());
    let has_counted = |member: &NodeId| {
        let own = answers.iter().filter(|(node, _)| node == member);
        let mut pools = own.flat_map(|(_, pools)| pools).flatten();
        pools.any(|pool| pool.figures.partitions > 0)
    };
    behind.retain(has_counted);
    let shown = |rule: &CacheRule| {
        let (mut figures, mut refusing) = (CacheFigures::default(), Vec::new());
        for (node, pools) in &answers {
            for pool in pools.iter().flatten().filter(|it| it.prefix == rule.prefix) {
                figures.add(pool.figures);
                refusing.extend(pool.refusal.map(|why| json!({"node": node, "reason": why})));
            }
        }
        let (mut shown, mut all) = (json!(rule), figures.of_cluster());
        let mut is_estimated =
            all.is_some_and(|it| it.partitions != u64::from(PARTITIONS) || !behind.is_empty());
        if let Some(table) = table.filter(|it| it.has_cache(&ring, rule)) {
            if table.is_all_on_shard(rule.prefix.as_bytes()) {
                (all, is_estimated) = (Some(CacheFigures::default()), false);
            }
            let (leader, caches) = on_shard.clone().unwrap_or_default();
            let own = caches.into_iter().find(|it| it.prefix == rule.prefix);
            all = all.zip(own.as_ref()).map(|(all, own)| CacheFigures {
                keys: all.keys + own.keys,
                bytes: all.bytes + own.bytes,
                ..all
            });
            is_estimated |= own.as_ref().is_some_and(|it| !it.is_counted);
            let refusal = json!({"node": leader, "reason": CacheRefusal::Overfull});
            refusing.extend(own.filter(|it| it.refuses_writes).map(|_| refusal));
        }
        let more = json!({
            "keys": all.map(|it| it.keys),
            "bytes": all.map(|it| it.bytes),
            "tombstone_bytes": all.map(|it| it.tombstone_bytes),
            "estimated": is_estimated,
            "refusing": refusing,
            "shared": ring.is_shared(rule.prefix.as_bytes()),
        });
        extend(&mut shown, more);
        shown
    };
    let rules: Vec<_> = ring.membership.caches.iter().map(shown).collect();
    Ok(line(
        &json!({"rules": rules, "silent": answered(&answers, false), "behind": names(&behind)}),
    ))
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "they are the fields of a request"
)]
pub(super) struct WantedCache {
    prefix: String,
    size: Option<u64>,
    #[serde(default)]
    only_expiring: bool,
    #[serde(default)]
    exempt: bool,
    #[serde(default)]
    remove: bool,
    #[serde(default)]
    dry_run: bool,
}

impl WantedCache {
    fn to_change(&self) -> Result<Change, ApiError> {
        let choices = [self.size.is_some(), self.exempt, self.remove];
        let why = if self.prefix.len() > MAX_KEY_BYTES {
            "`prefix` must be at most 1024 bytes"
        } else if choices.iter().filter(|it| **it).count() != 1 {
            "give exactly one of `size`, `exempt` and `remove`"
        } else if self.size.is_some_and(|size| size < LEAST_SIZE) {
            "`size` must be at least 1024 bytes; in `quorate cache set`, write a unit, as in 512MiB"
        } else if self.only_expiring && self.size.is_none() {
            "`only_expiring` requires a `size`"
        } else if self.remove {
            return Ok(Change::Uncache(self.prefix.clone()));
        } else {
            return Ok(Change::Cache(CacheRule {
                prefix: self.prefix.clone(),
                size: self.size,
                only_expiring: self.only_expiring,
            }));
        };
        Err(Code::FieldInvalid.about(why))
    }
}

/// Sets or removes the rule of a prefix. A dry run also reports the rule that would then apply to the
/// prefix, the keys and bytes that this rule would cover, and whether they become strong or ordinary.
pub(super) async fn change(
    api: Api,
    by: ActingOperator,
    Json(wanted): Json<WantedCache>,
) -> Answer {
    let (change, ring) = (wanted.to_change()?, api.ring()?);
    if !wanted.dry_run {
        let (ring, changed) = propose_on_latest(&api, &by, &change).await?;
        return Ok(line(&json!({"epoch": ring.epoch, "changed": changed})));
    }
    let next = next_ring(&ring, &change)?;
    let after = next.as_ref().unwrap_or(&ring);
    let cache = cache_of(&api, after, &wanted.prefix).await?;
    let mut shown = json!({"epoch": ring.epoch, "changed": next.is_some(), "cache": cache});
    let prefix = wanted.prefix.as_bytes();
    if let Some(why) = api.refusal_for_shard(&ring, after) {
        return Err(Code::ChangeRefused.about(why));
    }
    let state = after.key_table().strength_of_rule(&wanted.prefix);
    if state.is_pending() {
        let rule = after.key_table().wanted.deciding(prefix).map(|it| it.0);
        extend(
            &mut shown,
            json!({"strong": {"rule": rule, "state": state}}),
        );
    }
    mark_dry_run(&mut shown, true);
    Ok(line(&shown))
}

/// The rule that applies to the keys with `prefix`, with figures for all keys that this rule covers. If
/// the prefix's own rule was removed, the rule of a shorter prefix applies. Pending changes of the strong
/// rules count as settled.
pub(super) async fn cache_of(api: &Api, ring: &Ring, prefix: &str) -> Result<Value, ApiError> {
    let settled = next_ring(ring, &Change::SettleStrong)?;
    let ring = settled.as_ref().unwrap_or(ring);
    let Some(rule) = ring.cache_rule_of(prefix.as_bytes()) else {
        return Ok(Value::Null);
    };
    let longer = ring.membership.caches.iter().map(|it| &it.prefix);
    let longer = longer.chain(&ring.membership.strong.prefixes);
    let strong = ring.key_table().wanted.all().iter().filter(|it| it.1);
    let longer = longer.chain(strong.map(|it| &it.0));
    let longer = longer.filter(|it| it.len() > rule.prefix.len());
    let shared = ring
        .membership
        .linking
        .iter()
        .flat_map(|it| it.list.shared.all());
    let except = longer.chain(shared).map(|it| Bytes::from(it.clone()));
    let query = UsageQuery {
        prefix: rule.prefix.clone().into(),
        delimiters: "/:".into(),
        except: except.chain([SCRIPTS_RECORD.into()]).collect(),
    };
    let survey = survey(api, query).await?;
    let (all, mut forecast) = (survey.total(), CacheForecast::of(rule, &survey.reports));
    if let Some(mut report) = survey.on_shard {
        // The shard has the whole size, like a member that decides all partitions.
        report.partitions = PARTITIONS.into();
        let on_shard = CacheForecast::of(rule, &[report]);
        forecast.evicted_bytes += on_shard.evicted_bytes;
        forecast.is_blocked |= on_shard.is_blocked;
    }
    let is_further = |group: &Bytes| further_databases(&rule.prefix).any(|it| it == *group);
    let further = all.groups.iter().filter(|(group, _)| is_further(group));
    let mut shown = json!(rule);
    let more = json!({
        "keys": all.total().keys,
        "bytes": all.total().bytes,
        "excess_bytes": forecast.evicted_bytes,
        "share_bytes": forecast.exceeded_share,
        "would_refuse": forecast.is_blocked,
        "keys_of_further_databases": further.map(|(_, sum)| sum.keys).sum::<u64>(),
        "estimated": all.partitions != u64::from(PARTITIONS) || !survey.behind.is_empty(),
    });
    extend(&mut shown, more);
    Ok(shown)
}
