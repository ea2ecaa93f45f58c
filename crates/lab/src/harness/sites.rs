//! Links clusters as sites, through the admin API.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::Duration;

use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::node::{NodeProcess, SITE_SECRET};
use super::{ASK_EVERY, READY_WITHIN};
use crate::Error;
use crate::client::{Client, Request, random_token};
use crate::terminal::printable;

/// How long a node may take to answer. A change of the list needs most members, or another site.
const ANSWER_WITHIN: Duration = Duration::from_secs(15);

/// The stage or state in which a site exchanges writes.
const LINKED: &str = "linked";

/// A site as its operator knows it.
#[derive(Clone)]
pub struct OperatedSite {
    pub name: &'static str,
    /// The admin addresses of its members.
    pub admins: Vec<String>,
    /// Where other sites find them.
    pub addresses: Vec<String>,
}

/// The answer of `GET /sites`.
#[derive(Debug, Deserialize)]
pub struct SeenSites {
    /// `None` if the cluster is no site.
    pub site: Option<String>,
    pub stage: Option<String>,
    pub shared: Vec<String>,
    pub homes: Vec<SeenHome>,
    /// The other sites.
    pub sites: Vec<SeenSite>,
}

#[derive(Debug, Deserialize)]
pub struct SeenHome {
    pub open: bool,
}

#[derive(Debug, Deserialize)]
pub struct SeenSite {
    pub name: String,
    pub state: String,
    pub problem: Option<String>,
    pub lag_ms: Option<u64>,
}

impl SeenSites {
    pub fn is_in(&self, stage: &str) -> bool {
        self.stage.as_deref() == Some(stage)
    }

    /// Whether it exchanges writes with so many other sites, and lists no further one.
    pub fn is_linked_with(&self, others: usize) -> bool {
        let are_linked = self.sites.iter().all(|site| site.state == LINKED);
        self.is_in(LINKED) && self.sites.len() == others && are_linked
    }

    /// Its stage, and the states of the others, for an error message.
    pub fn describe(&self) -> String {
        let others = self.sites.iter().map(|other| {
            let problem = other.problem.as_ref().map(|why| format!(" ({why})"));
            let lag = other.lag_ms.map(|ms| format!(" with a lag of {ms} ms"));
            let details = problem.or(lag).unwrap_or_default();
            format!(", {} is {}{details}", other.name, other.state)
        });
        let stage = self.stage.as_deref().unwrap_or("no site");
        printable(&format!("it is {stage}{}", others.collect::<String>()))
    }
}

impl OperatedSite {
    /// The site that these nodes are the members of.
    pub fn of<'a>(members: impl Iterator<Item = &'a NodeProcess>) -> Self {
        let members: Vec<&NodeProcess> = members.collect();
        let name = members.first().and_then(|node| node.wiring.site());
        Self {
            name: name.unwrap_or_default(),
            admins: members.iter().map(|node| node.admin()).collect(),
            addresses: members.iter().map(|node| node.site_address()).collect(),
        }
    }

    /// The answer of the first member that accepts the request, or the last one's refusal.
    async fn ask(&self, request: &Request) -> Result<SeenSites, String> {
        let mut why = String::new();
        for admin in &self.admins {
            why = match Client::new(admin).ask(request, ANSWER_WITHIN).await {
                Ok(answer) if answer.is_success() => {
                    return serde_json::from_slice(&answer.body).map_err(|why| why.to_string());
                }
                Ok(answer) => printable(&answer.error_body().message),
                Err(broken) => broken.to_string(),
            };
        }
        Err(why)
    }

    pub async fn status(&self) -> Result<SeenSites, String> {
        self.ask(&Request::get("/sites")).await
    }

    /// Repeats a request until its answer is as wanted.
    async fn repeat(
        &self,
        request: &Request,
        what: &str,
        is_done: impl Fn(&SeenSites) -> bool,
    ) -> Result<SeenSites, Error> {
        let deadline = Instant::now() + 2 * READY_WITHIN;
        loop {
            let why = match self.ask(request).await {
                Ok(seen) if is_done(&seen) => return Ok(seen),
                Ok(seen) => seen.describe(),
                Err(why) => why,
            };
            if Instant::now() > deadline {
                let (name, seconds) = (self.name, 2 * READY_WITHIN.as_secs());
                return Err(Error::Site(format!(
                    "site {name} did not {what} within {seconds} s: {why}"
                )));
            }
            sleep(ASK_EVERY).await;
        }
    }

    /// Waits for a status. `what` completes the sentence "the site did not …".
    pub async fn until(
        &self,
        what: &str,
        is_done: impl Fn(&SeenSites) -> bool,
    ) -> Result<SeenSites, Error> {
        self.repeat(&Request::get("/sites"), what, is_done).await
    }

    /// Makes a change. All changes can be repeated, and a cluster that has just started refuses them.
    pub async fn change(&self, verb: &str, body: &Value) -> Result<(), Error> {
        let path = format!("/sites/{verb}");
        let (request, what) = (
            Request::json("POST", &path, Some(body)),
            format!("accept {path}"),
        );
        self.repeat(&request, &what, |_| true).await.map(drop)
    }

    /// Puts another site on this one's list. Shared Redis keys without a home become ordinary.
    pub async fn add(&self, other: &Self) -> Result<(), Error> {
        let body = json!({"name": other.name, "addresses": other.addresses, "make_ordinary": true});
        self.change("add", &body).await
    }
}

/// Links the clusters that are no sites yet, one after the other. The first one is the home of the prefixes `homed`.
pub async fn link(sites: &[OperatedSite], share: &[String], homed: &[String]) -> Result<(), Error> {
    let mut listed: Vec<OperatedSite> = Vec::new();
    for site in sites {
        let is_new = site.until("answer", |_| true).await?.site.is_none();
        if is_new && let Some(first) = listed.first() {
            for other in &listed {
                other.add(site).await?;
            }
            let body = json!({"name": site.name, "addresses": first.addresses});
            site.change("join", &body).await?;
        } else if is_new {
            let body = json!({"name": site.name, "share": share});
            site.change("create", &body).await?;
            for prefix in homed {
                site.change("home", &json!({"prefix": prefix, "site": site.name}))
                    .await?;
            }
        }
        listed.push(site.clone());
        if is_new {
            until_linked(&listed).await?;
        }
    }
    Ok(())
}

/// Waits until each of these sites exchanges writes with the rest of them, and with no other.
pub async fn until_linked(sites: &[OperatedSite]) -> Result<(), Error> {
    for site in sites {
        let is_linked = |seen: &SeenSites| seen.is_linked_with(sites.len() - 1);
        site.until("link with the others", is_linked).await?;
    }
    Ok(())
}

/// Creates the secret of the sites in the nodes' directory, unless it is there.
pub fn prepare_secret(dir: &Path) -> Result<(), Error> {
    let (path, secret) = (dir.join(SITE_SECRET), random_token()?);
    let write = || {
        fs::create_dir_all(dir)?;
        let mut options = fs::OpenOptions::new();
        let mut file = options.create(true).append(true).mode(0o600).open(&path)?;
        if file.metadata()?.len() > 0 {
            return Ok(());
        }
        writeln!(file, "{secret}")
    };
    write().map_err(Error::file(&path))
}
