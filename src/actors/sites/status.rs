//! The links of a site, as operators see them.

use std::collections::BTreeMap;
use std::time::Duration;

use super::link::SiteLink;
use crate::actors::view::site_board::LinkTrouble;
use crate::clock::millis;
use crate::dynamo::sites::{LinkRefusal, Linking, SiteName, SiteStage, SiteSurvey};
use crate::wire::site_status::{CleanupStatus, CopyStatus, HomeStatus, LinkStatus, SitesStatus};

/// Sites whose times differ by more show a problem: their values expire at different moments.
const MOST_LEAD_MS: u64 = 1000;

pub(super) fn sites_status(
    link: &SiteLink,
    survey: &SiteSurvey,
    lags: &BTreeMap<SiteName, Duration>,
    copy: Option<(usize, usize)>,
) -> SitesStatus {
    let view = link.node.view.load();
    let Some(linking) = view.linking() else {
        return SitesStatus::default();
    };
    let homes = linking.list.homes.iter().map(|(prefix, site)| HomeStatus {
        prefix: prefix.clone(),
        site: site.clone(),
        open: !linking.opening.contains(prefix),
    });
    let away = linking
        .others()
        .filter(|site| !link.board().link(site, |it| it.confirms()));
    let copy = copy.filter(|_| linking.stage == SiteStage::Copying);
    SitesStatus {
        site: Some(linking.name.clone()),
        stage: Some(linking.stage),
        list: Some(format!("{:016x}", linking.list.fingerprint())),
        shared: linking.list.shared.all().to_vec(),
        homes: homes.collect(),
        strong: [linking.list.strong.all(), linking.list.on_shard.all()].concat(),
        copy: copy.map(|(done, total)| CopyStatus { done, total }),
        silent: survey.silent.clone(),
        problems: problems(link, survey, linking),
        cleanup: CleanupStatus {
            tombstones: survey.reports.values().map(|it| it.tombstones).sum(),
            blocked_by: away.cloned().collect(),
        },
        sites: linking
            .others()
            .map(|site| link_status(link, survey, site, lags.get(site)))
            .collect(),
    }
}

fn link_status(
    link: &SiteLink,
    survey: &SiteSurvey,
    site: &SiteName,
    lag: Option<&Duration>,
) -> LinkStatus {
    let addresses = link.addresses(site);
    // If this site does not exchange keys in its stage, the other site refuses it as outdated. That refusal is not
    // shown as a problem of the link, since this site's stage has its own advice.
    let exchanges = link
        .node
        .view
        .load()
        .linking()
        .is_some_and(|it| it.stage.exchanges());
    link.board().link(site, |it| LinkStatus {
        name: site.clone(),
        addresses,
        state: String::from(match (it.trouble(), it.remote) {
            (Some(LinkTrouble::Refused(_)), Some((stage, _))) if !stage.exchanges() => {
                stage.as_str()
            }
            (Some(LinkTrouble::Refused(_)), _) => "refused",
            // The other site has just called this node with a different list of sites.
            (None, None) if it.is_up() => "refused",
            (None, Some((stage, _))) if it.is_up() => stage.as_str(),
            (Some(_) | None, _) => "unreachable",
        }),
        problem: match it.trouble() {
            Some(LinkTrouble::Refused(why))
                if !exchanges && *why == LinkRefusal::Outdated.to_string() =>
            {
                None
            }
            None if !it.is_up() => Some("it has not answered yet".to_owned()),
            trouble => trouble.map(ToString::to_string),
        },
        lag_ms: lag.map(|lag| millis(*lag + Duration::from_micros(999))),
        backlog: survey.links(site).map(|(_, it)| it.backlog).sum(),
        sent_bytes: survey.links(site).map(|(_, it)| it.sent_bytes).sum(),
        round_trip_ms: it.round_trip.map(millis),
    })
}

fn problems(link: &SiteLink, survey: &SiteSurvey, linking: &Linking) -> Vec<String> {
    let mut problems = Vec::new();
    match linking.stage {
        SiteStage::Suspended => problems.push(
            "this site was restored or is outdated, and serves alone; run `quorate site rejoin --save FILE`, or forget the other sites".to_owned(),
        ),
        SiteStage::Closed => problems.push("this site takes no writes of shared keys; run `quorate site rejoin --save FILE`".to_owned()),
        SiteStage::Clearing if !survey.silent.is_empty() => {
            problems.push("the shared keys are discarded only when all members answer".to_owned());
        }
        SiteStage::Linked | SiteStage::Copying | SiteStage::Clearing => {}
    }
    let deaf = survey
        .reports
        .iter()
        .filter(|(_, report)| report.address.is_none());
    problems.extend(deaf.map(|(node, _)| {
        format!(
            "{node} cannot send its writes; restart it with --site-listen and --site-secret-file"
        )
    }));
    for site in linking.others() {
        let (is_up, lead) = link.board().link(site, |it| (it.is_up(), it.lead_ms));
        let failing = survey.links(site).filter(|_| is_up);
        problems.extend(failing.filter_map(|(node, it)| {
            Some(format!(
                "{node} cannot call site {site}: {}",
                it.problem.as_ref()?
            ))
        }));
        if link.board().link(site, |it| it.has_other_rules) {
            problems.push(format!("site {site} has other expiry rules for shared keys, and each applies its own; compare `quorate expiry list` in both"));
        }
        if lead.unsigned_abs() > MOST_LEAD_MS {
            problems.push(format!("the time of site {site} differs by {lead} ms, so values expire at other moments there; check NTP"));
        }
    }
    let lost = linking
        .list
        .homes
        .iter()
        .filter(|(_, home)| !linking.list.sites.contains(home));
    problems.extend(lost.map(|(prefix, home)| {
        format!("the home of {prefix:?} was site {home}; choose another with `quorate site home PREFIX NAME`")
    }));
    problems
}
