//! An asynchronous client of the local Consul agent, for the calls and error details that the
//! `consul` crate lacks.

use std::time::Duration;

use awc::error::{ConnectError, JsonPayloadError, SendRequestError};
use awc::http::{Method, StatusCode};
use awc::{ClientRequest, SendClientRequest};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::entry::ServiceEntry;
use crate::config::ConsulConfig;
use crate::names;

/// The timeout of a call. The agent is local, but forwards some calls to a server that may have no
/// leader.
pub(super) const ANSWER_TIME: Duration = Duration::from_secs(5);
/// How long Consul waits for a change of the READY nodes, and the timeout of that call. Consul adds
/// up to a sixteenth to the wait.
const READY_WAIT: (Duration, Duration) = (Duration::from_mins(1), Duration::from_secs(75));
/// Longest answer; an instance of a service takes some 2 KiB.
const MAX_ANSWER_BYTES: usize = 16 * 1024 * 1024;
/// The most characters shown of an error message.
const MAX_REFUSAL_CHARS: usize = 200;

/// Why a call to the agent failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConsulError {
    /// The agent is unreachable.
    #[error("Consul cannot be reached at {0}")]
    Unreachable(String),
    /// The agent does not answer in time.
    #[error("Consul at {0} does not answer within {ANSWER_TIME:?}")]
    TimedOut(String),
    /// Consul refuses the call, for example without a leader or without permission.
    #[error("Consul answers {status}: {message}")]
    Refused {
        /// The HTTP status.
        status: u16,
        /// The agent's explanation.
        message: String,
    },
    /// The answer is incomplete, or is not from Consul.
    #[error("invalid response from Consul at {0}")]
    Unreadable(String),
}

/// A listener to which a load balancer sends clients.
#[derive(Debug, Clone, Copy)]
pub enum BalancedListener {
    /// The client API, which every node has.
    Client,
    /// The listener for Redis clients, which is optional.
    Redis,
}

/// A client of the agent. It belongs to the thread that created it.
#[derive(Clone)]
pub struct Agent {
    client: awc::Client,
    consul: ConsulConfig,
}

impl Agent {
    /// Makes the client of this thread.
    pub fn new(consul: ConsulConfig) -> Self {
        let connector = awc::Connector::new().connector(names::connector());
        let client = awc::ClientBuilder::new()
            .connector(connector)
            .disable_redirects()
            .timeout(ANSWER_TIME)
            .finish();
        Self { client, consul }
    }

    /// Sends a GET; `None` on status 404.
    pub async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<Option<T>, ConsulError> {
        Ok(self.get_indexed(path, ANSWER_TIME).await?.map(|(it, _)| it))
    }

    /// The instances of the service. With `since`, Consul waits up to `wait` for a change after
    /// that index. Also returns the index for the next call.
    pub(super) async fn instances(
        &self,
        only_passing: bool,
        since: Option<u64>,
        (wait, timeout): (Duration, Duration),
    ) -> Result<(Vec<ServiceEntry>, Option<u64>), ConsulError> {
        let passing = only_passing.then(|| "passing=1".to_owned());
        let blocking = since.map(|index| format!("index={index}&wait={}s", wait.as_secs()));
        let query: Vec<String> = passing.into_iter().chain(blocking).collect();
        let path = format!(
            "/v1/health/service/{}?{}",
            self.consul.service,
            query.join("&")
        );
        let answer = self
            .get_indexed(path.trim_end_matches('?'), timeout)
            .await?;
        let (entries, index) = answer.unwrap_or_default();
        Ok((entries, next_index(since, index)))
    }

    /// The addresses of one listener of the READY nodes, in the order of consul-template, and the
    /// index for the next call.
    pub async fn ready_nodes(
        &self,
        listener: BalancedListener,
        since: Option<u64>,
    ) -> Result<(Vec<String>, Option<u64>), ConsulError> {
        let (mut entries, index) = self.instances(true, since, READY_WAIT).await?;
        entries.retain(|entry| entry.has_tags(&self.consul.tags));
        entries.sort_by(|a, b| (&a.node.node, &a.service.id).cmp(&(&b.node.node, &b.service.id)));
        let addresses = entries.iter().filter_map(|entry| match listener {
            BalancedListener::Client => Some(entry.client()),
            BalancedListener::Redis => entry.redis(),
        });
        Ok((addresses.collect(), index))
    }

    /// A GET that also returns Consul's index, or 0 if there is none.
    pub(super) async fn get_indexed<T: DeserializeOwned>(
        &self,
        path: &str,
        time: Duration,
    ) -> Result<Option<(T, u64)>, ConsulError> {
        let request = self.request(Method::GET, path).timeout(time);
        let mut answer = match self.answered(request.send()).await {
            Err(ConsulError::Refused { status: 404, .. }) => return Ok(None),
            answer => answer?,
        };
        let index = answer.headers().get("x-consul-index");
        let index = index.and_then(|index| index.to_str().ok()?.parse().ok());
        let read = answer.json::<T>().limit(MAX_ANSWER_BYTES).await;
        let read = read.map_err(|_broken: JsonPayloadError| self.unreadable())?;
        Ok(Some((read, index.unwrap_or(0))))
    }

    /// Sends a PUT without a body.
    pub async fn put(&self, path: &str) -> Result<(), ConsulError> {
        self.answered(self.request(Method::PUT, path).send())
            .await?;
        Ok(())
    }

    /// Sends a PUT with a JSON body.
    pub async fn put_json(&self, path: &str, body: &impl Serialize) -> Result<(), ConsulError> {
        self.answered(self.request(Method::PUT, path).send_json(body))
            .await?;
        Ok(())
    }

    fn request(&self, method: Method, path: &str) -> ClientRequest {
        let url = format!("http://{}{path}", self.consul.address);
        let request = self.client.request(method, url);
        match &self.consul.token {
            Some(token) => request.insert_header(("x-consul-token", token.expose())),
            None => request,
        }
    }

    async fn answered(&self, sent: SendClientRequest) -> Result<Answer, ConsulError> {
        let mut answer = sent.await.map_err(|error| self.failed(&error))?;
        if answer.status() == StatusCode::OK {
            return Ok(answer);
        }
        let status = answer.status().as_u16();
        let text = answer.body().await.unwrap_or_default();
        let text = String::from_utf8_lossy(&text);
        let message = text.trim().chars().take(MAX_REFUSAL_CHARS).collect();
        Err(ConsulError::Refused { status, message })
    }

    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "awc may add variants; all are the same here"
    )]
    fn failed(&self, error: &SendRequestError) -> ConsulError {
        let address = self.consul.address.clone();
        match error {
            SendRequestError::Connect(ConnectError::Timeout) | SendRequestError::Timeout => {
                ConsulError::TimedOut(address)
            }
            SendRequestError::Connect(_) | SendRequestError::Url(_) => {
                ConsulError::Unreachable(address)
            }
            _ => self.unreadable(),
        }
    }

    fn unreadable(&self) -> ConsulError {
        ConsulError::Unreadable(self.consul.address.clone())
    }
}

type Answer = awc::ClientResponse<actix_http::BoxedPayloadStream>;

/// The index of the next blocking query. It is reset if Consul's index is missing or went
/// backwards.
fn next_index(before: Option<u64>, now: u64) -> Option<u64> {
    (now > 0 && before.is_none_or(|before| now >= before)).then_some(now)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_index_that_goes_backwards_or_is_missing_is_not_waited_on() {
        let rows = [
            (None, 7, Some(7)),
            (Some(7), 7, Some(7)),
            (Some(7), 9, Some(9)),
            (Some(7), 3, None),
            (Some(7), 0, None),
            (None, 0, None),
        ];
        for (before, now, want) in rows {
            assert_eq!(next_index(before, now), want, "{before:?} {now}");
        }
    }
}
