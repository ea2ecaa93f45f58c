//! `/cluster/cache`: the cache rules, and what each cache holds.

use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Value, json};

use super::plan::{mark_dry_run, next_ring};
use super::proposing::propose_on_latest;
use crate::actors::handles::cluster_query::ClusterQuery;
use crate::dynamo::key::{MAX_KEY_BYTES, PARTITIONS, further_databases};
use crate::dynamo::ring::{CacheRule, Change, Ring, SCRIPTS_RECORD};
use crate::dynamo::usage::CacheRefusal;
use crate::dynamo::usage::{CacheForecast, UsageQuery};
use crate::http::admin_api::api::AdminApi;
use crate::http::admin_api::api::{ActingOperator, Answer, Api, Json};
use crate::http::admin_api::status::extend;
use crate::http::admin_api::usage::survey;
use crate::http::answer::line;
use crate::http::api_error::{ApiError, Code};

/// A smaller size is probably a mistake: a missing unit, or the 0 that means no limit in Redis.
const LEAST_SIZE: u64 = 1024;

pub(super) async fn list(api: Api) -> Answer {
    let ring = api.ring()?;
    let on_shard = api.node.survey(ClusterQuery::shard_caches).await?;
    let (leader, caches) = on_shard.unwrap_or_default();
    let shown = |rule: &CacheRule| {
        let (mut shown, own) = (
            json!(rule),
            caches.iter().find(|it| it.prefix == rule.prefix),
        );
        let refusal = json!({"node": leader, "reason": CacheRefusal::Overfull});
        let is_moving = ring.key_table().strength_of_rule(&rule.prefix).is_pending();
        let more = json!({
            "keys": own.map(|it| it.keys),
            "bytes": own.map(|it| it.bytes),
            "estimated": own.is_some_and(|it| !it.is_counted || is_moving),
            "refusing": Vec::from_iter(own.filter(|it| it.refuses_writes).map(|_| refusal)),
            "shared": ring.is_shared(rule.prefix.as_bytes()),
        });
        extend(&mut shown, more);
        shown
    };
    let rules: Vec<_> = ring.membership.caches.iter().map(shown).collect();
    Ok(line(&json!({"rules": rules})))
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
    if let Some(why) = AdminApi::refusal_for_shard(&ring, after) {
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
/// the prefix's own rule was removed, the rule of a shorter prefix applies.
pub(super) async fn cache_of(api: &Api, ring: &Ring, prefix: &str) -> Result<Value, ApiError> {
    let Some(rule) = ring.cache_rule_of(prefix.as_bytes()) else {
        return Ok(Value::Null);
    };
    let longer = ring.membership.caches.iter().map(|it| &it.prefix);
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
    let all = survey.total();
    let forecast = CacheForecast::of(rule, &all);
    let is_further = |group: &Bytes| further_databases(&rule.prefix).any(|it| it == *group);
    let further = all.groups.iter().filter(|(group, _)| is_further(group));
    let mut shown = json!(rule);
    let more = json!({
        "keys": all.total().keys,
        "bytes": all.total().bytes,
        "excess_bytes": forecast.evicted_bytes,
        "would_refuse": forecast.is_blocked,
        "keys_of_further_databases": further.map(|(_, sum)| sum.keys).sum::<u64>(),
        "estimated": all.partitions != u64::from(PARTITIONS) || !survey.behind.is_empty(),
    });
    extend(&mut shown, more);
    Ok(shown)
}
