//! `/sites`: the links to other sites, and the changes of their list. Each change answers with the status.

use std::sync::Arc;
use std::time::Duration;

use actix_web::http::uri::Authority;
use actix_web::web;
use serde::Deserialize;
use tokio::time::{Instant, sleep};

use super::api::{ActingOperator, Answer, Api, Json, resource};
use super::cluster::plan::next_ring;
use super::cluster::proposing::{on_latest_ring, propose_as, propose_on_latest};
use crate::dynamo::key::{MAX_KEY_BYTES, fmix64};
use crate::dynamo::ring::{Change, KeyChange, LACK_OF_HOME, PlanError, Ring, Strength};
use crate::dynamo::shard_scope::ShardRefusal;
use crate::dynamo::sites::{Linking, SharedPrefixes, SiteChange, SiteChangeError, SiteName};
use crate::http::admin_api::api::AdminApi;
use crate::http::answer::line;
use crate::http::api_error::{ApiError, Code};
use crate::verdict::site_event;

/// How long a ring that another member has may take to reach this node.
const RING_ARRIVAL: Duration = Duration::from_millis(500);

/// How long the homes of a site that is alone may take to open.
const OPENING_TIME: Duration = Duration::from_secs(3);

/// Mounts the routes.
pub(super) fn configure(config: &mut web::ServiceConfig) {
    config
        .service(resource("/sites", "GET").get(status))
        .service(resource("/sites/create", "POST").post(create))
        .service(resource("/sites/add", "POST").post(add))
        .service(resource("/sites/join", "POST").post(join))
        .service(resource("/sites/forget", "POST").post(forget))
        .service(resource("/sites/close", "POST").post(close))
        .service(resource("/sites/rejoin", "POST").post(rejoin))
        .service(resource("/sites/home", "POST").post(home));
}

async fn status(api: Api) -> Answer {
    Ok(line(&serde_json::json!(api.node.sites.status(true).await?)))
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct CreateSiteRequest {
    name: SiteName,
    share: Vec<String>,
}

async fn create(api: Api, by: ActingOperator, Json(wanted): Json<CreateSiteRequest>) -> Answer {
    wanted
        .share
        .iter()
        .try_for_each(|prefix| check_prefix(prefix))?;
    check_members(&api).await?;
    apply(
        api,
        by,
        SiteChange::Create(wanted.name, SharedPrefixes::new(wanted.share)),
        false,
    )
    .await
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct SiteAtRequest {
    name: SiteName,
    addresses: Vec<String>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct AddSiteRequest {
    name: SiteName,
    addresses: Vec<String>,
    #[serde(default)]
    make_ordinary: bool,
}

/// Fails while shared keys without a home are strong by default, or are moving to the ring.
async fn check_default_keys(
    api: &Api,
    by: &ActingOperator,
    may_change: bool,
) -> Result<(), ApiError> {
    let rules = api.ring()?.rules_for_sharing();
    if let Some(KeyChange::Rule(prefix, _)) = rules.last().filter(|_| !may_change) {
        return Err(Code::StillStrong.saying(format!(
            "The shared keys under {prefix:?} have no home, so they must become ordinary: each site then takes their writes by itself, and they are not safe for locks, ids, queues or scripts on several keys. To keep them strong, first run `quorate site home {prefix:?} SITE`"
        )));
    }
    for rule in rules {
        propose_on_latest(api, by, &Change::Keys(rule)).await?;
    }
    let ring = api.ring()?;
    let is_ending = |it: &&str| ring.key_table().strength(it.as_bytes()) == Strength::Ending;
    let mut ending = ring.key_table().borders().filter(is_ending);
    if ending.any(|it| ring.is_shared(it.as_bytes())) {
        let why = "The shared keys are still moving to the ring; `quorate strong list` says what that waits for";
        return Err(Code::StillStrong.saying(why.to_owned()));
    }
    Ok(())
}

async fn add(api: Api, by: ActingOperator, Json(wanted): Json<AddSiteRequest>) -> Answer {
    check_addresses(&wanted.addresses, 1)?;
    for (node, report) in api.node.sites.survey().await?.reports {
        if let Some(own) = report.address.filter(|it| wanted.addresses.contains(it)) {
            return Err(refused(format!(
                "{own} is the address of {node} in this site; name a node of {}",
                wanted.name
            )));
        }
    }
    check_default_keys(&api, &by, wanted.make_ordinary).await?;
    // A home that has just been named opens within a moment, but afterwards only once the new site has joined.
    let is_opening = |it: &Linking| it.others().count() == 0 && !it.opening.is_empty();
    let until = Instant::now() + OPENING_TIME;
    while api.node.view().linking().is_some_and(is_opening) && Instant::now() < until {
        sleep(RING_ARRIVAL / 10).await;
    }
    apply(
        api,
        by,
        SiteChange::Add(wanted.name, wanted.addresses),
        false,
    )
    .await
}

async fn join(api: Api, by: ActingOperator, Json(wanted): Json<SiteAtRequest>) -> Answer {
    check_addresses(&wanted.addresses, 1)?;
    check_members(&api).await?;
    let invitation = api
        .node
        .sites
        .invitation(wanted.name.clone(), wanted.addresses)
        .await?
        .map_err(refused)?;
    if invitation.from == wanted.name {
        return Err(refused(format!(
            "that address belongs to site {}; name this site, and an address of another one",
            wanted.name
        )));
    }
    let own = api.node.view().linking().cloned();
    let is_inviting = |it: &Linking| it.name == invitation.from && it.list == invitation.list;
    if own.as_ref().is_some_and(is_inviting) {
        let (from, name) = (&invitation.from, &wanted.name);
        return Err(refused(format!(
            "this is site {from}; run the command in {name}"
        )));
    }
    let is_linked = own.is_some_and(|it| it.others().count() > 0);
    if !is_linked && api.node.sites.holds_any(&invitation.list.shared).await? {
        return Err(refused(format!(
            "this cluster has keys under the shared prefixes {:?}; export and delete them, and import them after the join. A deleted key that was strong counts until its tombstone is removed. A former site runs `quorate site rejoin HOST:PORT` instead",
            invitation.list.shared.all()
        )));
    }
    apply(api, by, SiteChange::Join(wanted.name, invitation), false).await
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct ForgetSiteRequest {
    name: SiteName,
}

async fn forget(api: Api, by: ActingOperator, Json(wanted): Json<ForgetSiteRequest>) -> Answer {
    let is_listed = |it: &Linking| it.list.sites.contains(&wanted.name);
    // The list would remember a mistyped name, and so differ from that of the others for good.
    let change = if api.node.view().linking().is_some_and(is_listed)
        && api.node.sites.is_only_added(wanted.name.clone()).await?
    {
        SiteChange::Withdraw(wanted.name)
    } else {
        SiteChange::Forget(wanted.name)
    };
    apply(api, by, change, false).await
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct RejoinRequest {
    #[serde(default)]
    addresses: Vec<String>,
    #[serde(default)]
    dry_run: bool,
}

async fn rejoin(api: Api, by: ActingOperator, Json(wanted): Json<RejoinRequest>) -> Answer {
    check_addresses(&wanted.addresses, 0)?;
    let own = api.node.view().linking().map(|it| it.name.clone());
    let own = own.ok_or_else(|| refused(SiteChangeError::NoSite))?;
    check_members(&api).await?;
    let invitation = api
        .node
        .sites
        .invitation(own.clone(), wanted.addresses)
        .await?
        .map_err(refused)?;
    if invitation.from == own {
        return Err(refused(
            "that address belongs to this site; name one of another site",
        ));
    }
    apply(api, by, SiteChange::Rejoin(invitation), wanted.dry_run).await
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct CloseSiteRequest {}

async fn close(
    api: Api,
    by: ActingOperator,
    Json(CloseSiteRequest {}): Json<CloseSiteRequest>,
) -> Answer {
    apply(api, by, SiteChange::Close, false).await
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct SetHomeRequest {
    prefix: String,
    site: Option<SiteName>,
}

async fn home(api: Api, by: ActingOperator, Json(wanted): Json<SetHomeRequest>) -> Answer {
    check_prefix(&wanted.prefix)?;
    apply(api, by, SiteChange::Home(wanted.prefix, wanted.site), false).await
}

async fn apply(api: Api, by: ActingOperator, change: SiteChange, dry_run: bool) -> Answer {
    let attempt = async |ring| apply_to(&api, &by, ring, change.clone(), dry_run).await;
    on_latest_ring(&api, attempt).await?;
    status(api).await
}

async fn apply_to(
    api: &Api,
    by: &ActingOperator,
    ring: Arc<Ring>,
    change: SiteChange,
    dry_run: bool,
) -> Result<(), ApiError> {
    let before = ring.membership.linking.as_deref();
    let event = Some(site_event(&change));
    let removes_home = matches!(change, SiteChange::Home(_, None));
    let mut next = change.clone().after(before).map_err(refused)?;
    let wanted = next_ring(&ring, &Change::Link(next.clone().into()))?;
    if let Some(why) = wanted.and_then(|it| AdminApi::refusal_for_shard(&ring, &it)) {
        return Err(refused(advice_on_sharing(why, &change, &next)));
    }

    if removes_home
        && before.is_some_and(|it| *it != next)
        && let Some(why) = api.node.sites.objection_to(next.clone()).await?
    {
        return Err(refused(why));
    }
    if before != Some(&next) && !dry_run {
        next.renew(fmix64(ring.hash().0 ^ getrandom::u64().unwrap_or_default()));
        propose_as(api, by, ring, Change::Link(next.into()), event).await?;
    }
    Ok(())
}

/// Says how to avoid that shared keys of the shard have no home after a change.
fn advice_on_sharing(why: ShardRefusal, change: &SiteChange, next: &Linking) -> String {
    if why != LACK_OF_HOME {
        return why.to_string();
    }
    let is_homeless = |it: &&String| next.list.home_of(it.as_bytes()).is_none();
    let prefix = next.list.on_shard.all().iter().find(is_homeless);
    match (change, prefix) {
        (SiteChange::Home(prefix, None), _) => format!(
            "the strong keys under {prefix:?} are shared, and need a home; to move it, name another site"
        ),
        (_, Some(prefix)) => format!(
            "the strong keys under {prefix:?} are shared, and need a home; first run `quorate site home {prefix:?} SITE` in each linked site, or make them ordinary with `quorate strong remove {prefix:?}`"
        ),
        (_, None) => "that site is the home of strong keys; first run `quorate site home PREFIX SITE` with another site, in each remaining site".to_owned(),
    }
}

fn refused(why: impl std::fmt::Display) -> ApiError {
    Code::ChangeRefused.saying(format!("The change is not allowed: {why}"))
}

/// Every member sends its own writes, so each needs the listener and this release.
async fn check_members(api: &Api) -> Result<(), ApiError> {
    if api.ring()?.awaits_level() {
        return Err(refused(PlanError::LacksStrongLevel));
    }
    let survey = on_latest_ring(api, async |ring| {
        let survey = api.node.sites.survey().await?;
        // A member that has a newer ring seems silent.
        if !survey.silent.is_empty() {
            sleep(RING_ARRIVAL).await;
            if api.ring()?.epoch != ring.epoch {
                return Err(Code::RingChanged.into());
            }
        }
        Ok(survey)
    })
    .await?;
    if let Some(silent) = survey.silent.first() {
        return Err(refused(format!(
            "{silent} does not answer; start it, or remove it from the cluster"
        )));
    }
    match survey
        .reports
        .iter()
        .find(|(_, report)| report.address.is_none())
    {
        Some((node, _)) => Err(refused(format!(
            "{node} has no site listener; restart every member with --site-listen and --site-secret-file"
        ))),
        None => Ok(()),
    }
}

fn check_prefix(prefix: &str) -> Result<(), ApiError> {
    let why = "a prefix must be at most 1024 bytes";
    (prefix.len() <= MAX_KEY_BYTES)
        .then_some(())
        .ok_or_else(|| Code::FieldInvalid.about(why))
}

fn check_addresses(addresses: &[String], least: usize) -> Result<(), ApiError> {
    let has_port = |address: &String| {
        address
            .parse::<Authority>()
            .is_ok_and(|it| it.port_u16() > Some(0) && !address.contains('@'))
    };
    let is_valid = addresses.len() >= least && addresses.iter().all(has_port);
    let why = "`addresses` must name site listeners by host and port, such as node1:8084";
    is_valid
        .then_some(())
        .ok_or_else(|| Code::FieldInvalid.about(why))
}
