//! `quorate site`: links this cluster with clusters in other data centres.

mod calls;
mod rejoin;
mod show;

use std::time::Duration;

use serde_json::{Value, json};

use super::admin::AdminArgs;
use super::cluster::{node_name, refused_with};
use super::confirm::{confirm, confirm_reversible};
use super::endpoints::seconds;
use super::failure::CliError;
use crate::dynamo::node_id::NodeId;
use crate::terminal::{Streams, cell, list, printable};
use calls::{
    STILL_STRONG, UNCHANGED, address, change, finish, own_site, until_arrived, until_copied,
};

/// The subcommands of `quorate site`.
#[derive(Debug, clap::Subcommand)]
pub(super) enum Verb {
    /// Make this cluster the first site, and name the key prefixes that all sites share
    Create {
        /// Name of this site
        #[arg(value_parser = node_name)]
        name: NodeId,
        /// Key prefix to share; repeat the flag for several. Redis database 0 is redis/0/
        #[arg(long, value_name = "PREFIX", required = true)]
        share: Vec<String>,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Admit another site; run this in every site that is already linked
    Add {
        /// Name of the other site
        #[arg(value_parser = node_name)]
        name: NodeId,
        /// Site addresses (--site-listen) of one or more of its nodes
        #[arg(value_name = "HOST:PORT", required = true, value_delimiter = ',', value_parser = address)]
        addresses: Vec<String>,
        /// Do not ask before shared Redis keys without a home become ordinary
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Link this cluster to the sites that have added it, and copy their shared keys
    Join {
        /// Name of this site, as the others have added it
        #[arg(value_parser = node_name)]
        name: NodeId,
        /// Site addresses (--site-listen) of one or more nodes of a linked site
        #[arg(value_name = "HOST:PORT", required = true, value_delimiter = ',', value_parser = address)]
        addresses: Vec<String>,
        /// Report progress until the copy is complete
        #[arg(long)]
        wait: bool,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Show each other site's lag and backlog, and what blocks clean-up
    Status(AdminArgs),
    /// Wait until another site has every write that this site has acknowledged so far
    Wait {
        /// Name of the other site [default: all]
        #[arg(value_parser = node_name)]
        name: Option<NodeId>,
        /// Fail if the writes have not arrived after this time
        #[arg(long, value_name = "SECONDS", value_parser = seconds, default_value = "60")]
        within: Duration,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Remove a lost site, so that clean-up resumes; run this in every remaining site
    Forget {
        /// Name of the lost site
        #[arg(value_parser = node_name)]
        name: NodeId,
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Discard this site's shared keys and copy them again, after it was forgotten or restored
    Rejoin(rejoin::Args),
    /// Let one site decide all writes under a prefix; run this in every site
    Home {
        /// Key prefix, within a shared prefix
        prefix: String,
        /// Name of the deciding site
        #[arg(value_parser = node_name, required_unless_present = "remove")]
        site: Option<NodeId>,
        /// Remove the prefix's home, so that each site decides its own writes again
        #[arg(long, conflicts_with = "site")]
        remove: bool,
        #[command(flatten)]
        admin: AdminArgs,
    },
}

/// Runs a subcommand.
pub(super) async fn run(verb: Verb, streams: &mut Streams<'_>) -> Result<(), CliError> {
    match verb {
        Verb::Create { name, share, admin } => {
            let body = json!({"name": name.as_str(), "share": share});
            let sites = change(&admin, "create", &body, streams).await?;
            let next = "to link another cluster, run here: quorate site add NAME HOST:PORT";
            finish(&admin, &sites, &show::identity(&sites), next, streams)
        }
        Verb::Add {
            name,
            addresses,
            yes,
            admin,
        } => add(&admin, name.as_str(), &addresses, yes, streams).await,
        Verb::Join {
            name,
            addresses,
            wait,
            admin,
        } => {
            let body = json!({"name": name.as_str(), "addresses": addresses});
            let mut sites = change(&admin, "join", &body, streams).await?;
            if wait {
                sites = until_copied(&admin, streams).await?;
            }
            calls::finish_copy(&admin, &sites, streams)
        }
        Verb::Status(admin) => admin.print("/sites", show::status, streams).await,
        Verb::Wait {
            name,
            within,
            admin,
        } => until_arrived(&admin, name.as_ref().map(NodeId::as_str), within, streams).await,
        Verb::Forget { name, yes, admin } => forget(&admin, name.as_str(), yes, streams).await,
        Verb::Rejoin(args) => rejoin::run(&args, streams).await,
        Verb::Home {
            prefix,
            site,
            admin,
            ..
        } => home(&admin, &prefix, site.as_ref().map(NodeId::as_str), streams).await,
    }
}

async fn add(
    admin: &AdminArgs,
    name: &str,
    addresses: &[String],
    yes: bool,
    streams: &mut Streams<'_>,
) -> Result<(), CliError> {
    let body = |may| json!({"name": name, "addresses": addresses, "make_ordinary": may});
    let mut sites = admin
        .send("POST", "/sites/add", Some(&body(false)), streams)
        .await;
    if refused_with(&sites, &[STILL_STRONG])
        && let Err(why) = &sites
    {
        writeln!(streams.stderr, "{why}")?;
        if !yes {
            confirm_reversible("Make these keys ordinary?", UNCHANGED, streams)?;
        }
        sites = change(admin, "add", &body(true), streams).await;
    }
    let sites = sites?;
    let own = cell(sites.get("site"));
    let next = format!(
        "{}in {name}, with the site address of a node of {own}, run: quorate site join {name} \
         HOST:PORT --wait\nif {name} was a site before, run there instead: quorate site rejoin \
         --save FILE",
        repeat_elsewhere(&sites, name)
    );
    let done = format!("{own} admits the site {name}");
    finish(admin, &sites, &done, &next, streams)
}

async fn forget(
    admin: &AdminArgs,
    name: &str,
    is_confirmed: bool,
    streams: &mut Streams<'_>,
) -> Result<(), CliError> {
    let before = own_site(admin, streams).await?;
    let listed = show::other_site(&before, name);
    if let (Some(site), false) = (listed, is_confirmed) {
        writeln!(streams.stderr, "{}", show::link(site))?;
        for problem in show::obstacles(&before) {
            writeln!(streams.stderr, "{problem}")?;
        }
        let question = format!("Forget {name}? It can never deliver the writes that it still has.");
        confirm(&question, UNCHANGED, streams)?;
    }
    let sites = change(admin, "forget", &json!({"name": name}), streams).await?;
    let own = cell(sites.get("site"));
    if listed.is_none() {
        let done = format!("{own} lists no site {name}, so {UNCHANGED}");
        let next = "to see the sites, run: quorate site status";
        return finish(admin, &sites, &done, next, streams);
    }
    let next = format!(
        "{}if {name} returns, run here: quorate site add {name} HOST:PORT\nand then in {name}: \
         quorate site rejoin --save FILE",
        repeat_elsewhere(&sites, name)
    );
    let done = format!("{own} has forgotten the site {name}");
    finish(admin, &sites, &done, &next, streams)
}

async fn home(
    admin: &AdminArgs,
    prefix: &str,
    site: Option<&str>,
    streams: &mut Streams<'_>,
) -> Result<(), CliError> {
    let body = json!({"prefix": prefix, "site": site});
    let sites = change(admin, "home", &body, streams).await?;
    let home = site.map_or_else(|| "no home".to_owned(), |site| format!("the home {site}"));
    let done = format!("the prefix \"{}\" has {home}", printable(prefix));
    let next =
        repeat_elsewhere(&sites, "") + "to check that all sites agree, run: quorate site status";
    finish(admin, &sites, &done, &next, streams)
}

/// A line that names the other sites in which a change must be made too; empty if there are none.
fn repeat_elsewhere(sites: &Value, except: &str) -> String {
    let names = list(sites, "sites").iter().map(|s| cell(s.get("name")));
    let names: Vec<String> = names.filter(|name| name != except).collect();
    if names.is_empty() {
        return String::new();
    }
    format!(
        "run the same command in {}, unless you have done so: sites exchange nothing while their \
         lists differ\n",
        names.join(" and ")
    )
}
