//! `quorate dev --sites`: links several clusters, and cuts the network between them.

use std::path::Path;
use std::time::Duration;

use crate::Error;
use crate::harness::link::SiteRelay;
use crate::harness::node::NodeProcess;
use crate::harness::sites::{OperatedSite, SeenSite, SeenSites, link, prepare_secret};
use crate::terminal::printable;

const UNREACHABLE: &str = "unreachable";

/// The arguments of `quorate dev` for sites.
#[derive(Debug, clap::Args)]
pub(super) struct DevSiteOptions {
    /// Run 2 or 3 linked clusters: the sites eu, us and ap
    #[arg(
        id = "sites",
        long,
        value_parser = clap::value_parser!(u8).range(2..=3),
        conflicts_with_all = ["secure", "relay"]
    )]
    pub(super) count: Option<u8>,
    /// The delay between two sites in milliseconds, each way
    #[arg(
        long,
        default_value_t = 40,
        value_name = "MS",
        value_parser = clap::value_parser!(u64).range(..=500),
        requires = "sites"
    )]
    site_delay: u64,
    /// The key prefixes that the sites share; the first start in a directory sets them. Shared Redis keys
    /// become ordinary
    #[arg(
        long,
        default_value = "shared/,redis/0/",
        value_name = "PREFIX,…",
        value_delimiter = ',',
        value_parser = clap::builder::NonEmptyStringValueParser::new(),
        requires = "sites"
    )]
    share: Vec<String>,
}

/// What the welcome says about the sites.
pub(super) struct DevLink {
    pub(super) delay_ms: u64,
    pub(super) shared: Vec<String>,
}

impl DevSiteOptions {
    /// Prepares what the nodes need before they start.
    pub(super) async fn start_relay(
        &self,
        nodes: &[NodeProcess],
        dir: &Path,
    ) -> Result<SiteRelay, Error> {
        prepare_secret(dir)?;
        let delay = Duration::from_millis(self.site_delay);
        Ok(SiteRelay::start(nodes.iter(), delay).await?)
    }

    /// Links the sites, or waits until those of an earlier start reach each other. `None` without
    /// sites.
    pub(super) async fn link(&self, nodes: &[NodeProcess]) -> Result<Option<DevLink>, Error> {
        let (sites, mut linked) = (admins(nodes), None);
        link(&sites, &self.share, &[]).await?;
        for site in &sites {
            let is_settled = |seen: &SeenSites| is_as_expected(seen, &sites, |_| false);
            let shared = site.until("reach the others", is_settled).await?.shared;
            let delay_ms = self.site_delay;
            linked.get_or_insert(DevLink { delay_ms, shared });
        }
        Ok(linked)
    }
}

/// The nodes of each site; nothing for a cluster that is no site.
pub(super) fn by_site(nodes: &[NodeProcess]) -> impl Iterator<Item = &[NodeProcess]> {
    let clusters = nodes.chunk_by(|a, b| a.wiring == b.wiring);
    clusters.filter(|nodes| nodes.iter().any(|node| node.wiring.site().is_some()))
}

fn admins(nodes: &[NodeProcess]) -> Vec<OperatedSite> {
    let sites = by_site(nodes).map(|members| OperatedSite::of(members.iter()));
    sites.collect()
}

/// Cuts the links between these sites and the others, and heals all other links.
pub(super) fn cut(
    relay: &SiteRelay,
    nodes: &[NodeProcess],
    side: &[String],
) -> Result<String, Error> {
    let names: Vec<&str> = admins(nodes).iter().map(|site| site.name).collect();
    if let Some(unknown) = side.iter().find(|name| !names.contains(&name.as_str())) {
        let (shown, names) = (printable(unknown), names.join(", "));
        return Err(Error::Dev(format!(
            "unknown site \"{shown}\"; the sites are {names}"
        )));
    }
    let is_near = |name: &&str| side.iter().any(|listed| listed == name);
    let (near, far): (Vec<&str>, Vec<&str>) = names.into_iter().partition(is_near);
    if far.is_empty() {
        return Err(Error::Usage(
            "a cut needs two sides; name only the sites of one side",
        ));
    }
    let pairs = near.iter().flat_map(|a| far.iter().map(|b| [*a, *b]));
    relay.cut(pairs.collect());
    Ok(format!(
        "{} cannot reach {}",
        near.join(", "),
        far.join(", ")
    ))
}

/// Describes the sites whose status does not reflect the cuts yet.
pub(super) async fn unsettled(relay: &SiteRelay, nodes: &[NodeProcess]) -> Vec<String> {
    let (sites, mut waiting) = (admins(nodes), Vec::new());
    for site in &sites {
        let is_cut = |other| relay.is_cut([site.name, other]);
        let problem = match site.status().await {
            Ok(seen) if is_as_expected(&seen, &sites, is_cut) => continue,
            Ok(seen) => seen.describe(),
            Err(why) => why,
        };
        waiting.push(format!("{}: {problem}", site.name));
    }
    waiting
}

/// Whether a site reaches exactly those of the running sites that it is not cut off from. Nothing
/// is expected of a site that the user has closed or restored.
fn is_as_expected(
    seen: &SeenSites,
    running: &[OperatedSite],
    is_cut: impl Fn(&'static str) -> bool,
) -> bool {
    let is_wrong = |other: &SeenSite| {
        let site = running.iter().find(|site| site.name == other.name);
        site.is_some_and(|site| (other.state == UNREACHABLE) != is_cut(site.name))
    };
    seen.is_in("closed") || seen.is_in("suspended") || !seen.sites.iter().any(is_wrong)
}
