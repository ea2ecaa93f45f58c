//! The join lock, implemented with the `consul` crate. Its calls block, so they run on their own
//! thread.

use std::time::Duration;

use actix::prelude::{Actor, Addr, Handler, Message, SyncArbiter, SyncContext};
use consul::kv::{KV, KVPair};
use consul::session::{Session, SessionEntry};
use consul::{Client, Config};

use super::ConsulSettings;
use crate::security::secret::Secret;

/// The timeout of one call. All calls together stay below the session's TTL.
const ANSWER_TIME: Duration = Duration::from_secs(3);
/// How long a session outlives its last renewal; the shortest that Consul allows is 10 s.
const SESSION_LIFE: &str = "15s";
/// Seconds for which a lock stays unavailable after its holder is lost.
const LOCK_DELAY: u64 = 1;

/// A call of the `consul` crate failed. The crate reports every refusal as invalid JSON, so the
/// cause is unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("Consul is unreachable or refused the request")]
pub(super) struct NoAnswer;

/// Holds the lock that lets one new node go ahead at a time.
pub(super) struct JoinLock {
    settings: ConsulSettings,
    /// Made on the thread that uses it.
    client: Option<Client>,
    session: Option<String>,
}

/// Acquires or renews the lock. Returns whether this node holds it.
#[derive(Debug, Clone, Copy, Message)]
#[rtype(result = "Result<bool, NoAnswer>")]
pub(super) struct Hold;

/// Releases the lock.
#[derive(Debug, Clone, Copy, Message)]
#[rtype(result = "()")]
pub(super) struct Release;

impl JoinLock {
    pub(super) fn start(settings: ConsulSettings) -> Addr<Self> {
        SyncArbiter::start(1, move || Self {
            settings: settings.clone(),
            client: None,
            session: None,
        })
    }

    fn client(&mut self) -> Result<Client, NoAnswer> {
        if let Some(client) = &self.client {
            return Ok(client.clone());
        }
        let http = reqwest::blocking::Client::builder();
        let http = http.no_proxy().timeout(ANSWER_TIME).build();
        let consul = &self.settings.consul;
        let token = consul.token.as_ref().map(Secret::expose);
        let client = Client::new(Config {
            address: format!("http://{}", consul.address),
            datacenter: None,
            http_client: http.or(Err(NoAnswer))?,
            token: token.map(|token| String::from_utf8_lossy(token).into_owned()),
            wait_time: None,
        });
        self.client = Some(client.clone());
        Ok(client)
    }

    /// An expired session loses the lock. That is reported before a new session is created.
    fn hold(&mut self) -> Result<bool, NoAnswer> {
        let consul = self.client()?;
        let id = match &self.session {
            Some(id) if lives(&consul, id)? => id.clone(),
            Some(_) => {
                self.session = None;
                return Ok(false);
            }
            None => self.new_session(&consul)?,
        };
        self.session = Some(id.clone());
        let held = consul.acquire(&self.lock(&id), None);
        Ok(held.or(Err(NoAnswer))?.0)
    }

    fn new_session(&self, consul: &Client) -> Result<String, NoAnswer> {
        let session = SessionEntry {
            Name: Some(format!("{} joins", self.settings.name)),
            LockDelay: Some(LOCK_DELAY),
            Behavior: Some("release".to_owned()),
            TTL: Some(SESSION_LIFE.to_owned()),
            ..SessionEntry::default()
        };
        let made = Session::create(consul, &session, None);
        let (made, _) = made.or(Err(NoAnswer))?;
        made.ID.ok_or(NoAnswer)
    }

    fn lock(&self, session: &str) -> KVPair {
        KVPair {
            Key: format!("{}/join", self.settings.consul.service),
            Value: self.settings.name.to_string(),
            Session: Some(session.to_owned()),
            ..KVPair::default()
        }
    }
}

/// Renews a session if it still exists. The crate's error does not distinguish that case.
fn lives(consul: &Client, id: &str) -> Result<bool, NoAnswer> {
    if consul.renew(id, None).is_ok() {
        return Ok(true);
    }
    let (found, _) = consul.info(id, None).or(Err(NoAnswer))?;
    found.is_empty().then_some(false).ok_or(NoAnswer)
}

impl Actor for JoinLock {
    type Context = SyncContext<Self>;
}

impl Handler<Hold> for JoinLock {
    type Result = Result<bool, NoAnswer>;

    fn handle(&mut self, _: Hold, _: &mut Self::Context) -> Self::Result {
        self.hold()
    }
}

/// Errors are ignored, because the lock also ends when its session expires.
impl Handler<Release> for JoinLock {
    type Result = ();

    fn handle(&mut self, _: Release, _: &mut Self::Context) {
        if let (Some(id), Ok(consul)) = (self.session.take(), self.client()) {
            drop(consul.release(&self.lock(&id), None));
            drop(Session::destroy(&consul, &id, None));
        }
    }
}
