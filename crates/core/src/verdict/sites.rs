//! The symptoms of a site and of its links to the other sites.

use std::time::Duration;

use crate::dynamo::sites::{SiteName, SiteStage};
use crate::text::{quoted, span};
use crate::wire::findings::{FindingKind as Kind, Symptom};
use crate::wire::site_status::{LinkStatus, SitesStatus};

/// A longer lag is a problem, as for the alert `QuorateSiteLags`.
const LONG_LAG: Duration = Duration::from_mins(1);

/// Everything that is wrong between the sites. The detail of each symptom is a whole message.
pub fn site_symptoms(sites: &SitesStatus) -> Vec<Symptom> {
    let Some((own, stage)) = sites.site.as_ref().zip(sites.stage) else {
        return Vec::new();
    };
    let mut found = Vec::new();
    // In any other stage of this site, its problems are in `sites.problems`, which `site_obstacles` reads.
    if matches!(stage, SiteStage::Copying | SiteStage::Clearing) {
        let text = format!(
            "site {own} is {}: shared keys get 503 until the copy is complete",
            stage.as_str()
        );
        found.push(about(Kind::SiteProblem, own, text));
    }
    found.extend(site_obstacles(sites));
    found.extend(sites.sites.iter().filter_map(|it| of_link(it, stage)));
    for home in sites.homes.iter().filter(|home| !home.open) {
        let text = format!(
            "requests under \"{}\" that need its home get 503 or TRYAGAIN until all sites name {} \
             as that home, and have sent their earlier writes",
            home.prefix, home.site
        );
        found.push(about(Kind::SiteProblem, own, text));
    }
    // All remaining sites must name the same new home, or they exchange nothing.
    let linked = sites.sites.iter().filter(|it| it.state == "linked");
    let heir = linked.map(|it| &it.name).fold(own, Ord::min);
    for name in &sites.cleanup.blocked_by {
        let is_away = |it: &LinkStatus| it.name == *name && it.state == "unreachable";
        let homes = sites.homes.iter().filter(|it| it.site == *name);
        let moves =
            homes.map(|it| format!("quorate site home {} {heir}, then ", quoted(&it.prefix)));
        let advice = (sites.sites.iter().any(is_away)).then(|| {
            let moves = moves.collect::<String>();
            format!(". If it is permanently lost: {moves}quorate site forget {name}")
        });
        let text = format!(
            "tombstones and expired values stay on disk until the site {name} is linked{}",
            advice.unwrap_or_default()
        );
        found.push(about(Kind::SiteCleanup, name, text));
    }
    found
}

fn about(kind: Kind, site: &SiteName, text: String) -> Symptom {
    Symptom::new(kind, site.as_str()).saying(text)
}

/// The problems that the nodes report, of this site and of its links.
pub fn site_obstacles(sites: &SitesStatus) -> Vec<Symptom> {
    let own = sites.problems.iter();
    let own =
        own.filter_map(|text| Some(about(Kind::SiteProblem, sites.site.as_ref()?, text.clone())));
    let links = sites.sites.iter().filter_map(|link| {
        let text = format!("site {}: {}", link.name, link.problem.as_ref()?);
        Some(about(Kind::SiteAway, &link.name, text))
    });
    // In the stage `Clearing`, this site uses no link. Its links still show the refusals from before the rejoin, so
    // their problems are left out.
    let uses_links = sites.stage != Some(SiteStage::Clearing);
    own.chain(links.filter(|_| uses_links)).collect()
}

/// The symptom that follows from another site's state and lag. It is `None` if the link has a `problem`, which
/// `site_obstacles` reports. `own` is the stage of this site.
fn of_link(link: &LinkStatus, own: SiteStage) -> Option<Symptom> {
    let LinkStatus { name, state, .. } = link;
    let text = match (state.as_str(), link.lag()) {
        _ if link.problem.is_some() => return None,
        ("linked", Some(lag)) if lag > LONG_LAG => format!(
            "site {name} is {} behind: check the link's bandwidth, and quorate status there",
            span(lag)
        ),
        // The lag is unknown until this site has compared its keys with the other, as after a restart.
        ("linked", None) if own == SiteStage::Linked => format!(
            "site {name} may lack writes of this site: its lag is unknown until the nodes here have \
             compared their keys with it. To wait for that: quorate site wait {name}"
        ),
        ("linked" | "copying" | "clearing", _) => return None,
        ("closed" | "suspended", _) => {
            format!("site {name} is {state}. Run there: quorate site rejoin --save FILE")
        }
        _ => format!("site {name} is {state}"),
    };
    let kind = if state == "linked" {
        Kind::SiteLags
    } else {
        Kind::SiteAway
    };
    Some(about(kind, name, text))
}

/// The state and lag of another site.
pub fn site_link(link: &LinkStatus) -> String {
    let lag = link.lag().map_or_else(|| "unknown".to_owned(), span);
    format!("{} is {}, lag {lag}", link.name, link.state)
}

/// One line with the state and lag of all other sites; `None` if the cluster is not a site.
pub(super) fn overview(sites: &SitesStatus) -> Option<String> {
    let own = sites.site.as_ref()?;
    let links: Vec<String> = sites.sites.iter().map(site_link).collect();
    Some(match &links[..] {
        [] => format!("site {own}: no other site is listed"),
        links => format!("site {own}: {}", links.join("; ")),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn all_remaining_sites_advise_the_same_new_home() {
        let link = |name, state| json!({"name": name, "addresses": [], "state": state, "lag_ms": 0, "backlog": 0, "sent_bytes": 0});
        for (own, other) in [("eu", "us"), ("us", "eu")] {
            let status = serde_json::from_value(json!({
                "site": own, "stage": "linked", "shared": ["a/"], "strong": [], "silent": [], "problems": [],
                "homes": [{"prefix": "a/", "site": "ap", "open": true}],
                "cleanup": {"tombstones": 1, "blocked_by": ["ap"]},
                "sites": [link("ap", "unreachable"), link(other, "linked")],
            }));
            let advice = site_symptoms(&status.unwrap()).pop().unwrap().detail;
            let steps = "quorate site home a/ eu, then quorate site forget ap";
            assert!(advice.ends_with(steps), "{own}: {advice}");
        }
    }
}
