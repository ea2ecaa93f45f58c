//! Finds the token of a request to the client or admin listener, and the grant that its path needs;
//! `security::tokens` judges them. Every request passes here first. With tokens, a path that is not
//! in the table is denied, so a new route needs a row.
//!
//! Without tokens, any caller that reaches a listener may use it. That must not include web
//! pages in a browser on the same machine or network. So unknown host names are refused (DNS rebinding), and so are
//! cross-origin changes on the admin listener.

use std::future::pending;
use std::sync::Arc;

use actix_web::http::Method;
use actix_web::http::header::{self, HeaderName};
use actix_web::web::Data;
use actix_web::{HttpMessage, HttpRequest};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::api_error::{ApiError, Code, excerpt};
use crate::security::tokens::{Caller, Grant, Tokens};
use crate::security::watched::Watched;
use crate::text::percent_decoded;

/// The permission that a path requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Need {
    /// No permission: the path reveals nothing private.
    Nothing,
    /// No token, but a browser must use a known host name.
    KnownHost,
    /// This grant.
    Has(Grant),
    /// [`Grant::Status`] to read, [`Grant::Operate`] to change.
    ToOperate,
    /// [`Grant::Read`] or [`Grant::Write`] for the key that follows in the path.
    ForKey,
    /// [`Grant::Read`] for the key in the query.
    ForKeyInQuery,
}

/// The permission for each path. A path that ends with a slash covers all paths below it.
type Table = [(&'static str, Need)];

/// The paths of the client listener.
pub(super) const CLIENT_PATHS: &Table = &[
    ("/v1/", Need::ForKey),
    ("/kv/", Need::ForKey),
    ("/livez", Need::Nothing),
    ("/readyz", Need::Nothing),
    ("/safe-to-stop", Need::KnownHost),
    ("/openapi.json", Need::Nothing),
];

/// The paths of the admin listener.
pub(super) const ADMIN_PATHS: &Table = &[
    ("/v1/", Need::ForKey),
    ("/kv/", Need::ForKey),
    ("/replica/", Need::ForKey),
    ("/explore", Need::ForKeyInQuery),
    // The handler of `/usage` checks that the token may read the prefix.
    ("/usage", Need::Has(Grant::Read)),
    ("/metrics", Need::Has(Grant::Metrics)),
    ("/backup", Need::Has(Grant::Backup)),
    ("/backup/", Need::Has(Grant::Backup)),
    // The console's page holds no data.
    ("/", Need::Nothing),
    ("/console/", Need::Nothing),
    ("/status", Need::ToOperate),
    ("/figures", Need::ToOperate),
    ("/history", Need::ToOperate),
    ("/top", Need::ToOperate),
    ("/events", Need::ToOperate),
    ("/timeline", Need::ToOperate),
    ("/ring", Need::ToOperate),
    ("/ring/", Need::ToOperate),
    ("/shards", Need::ToOperate),
    ("/shards/", Need::ToOperate),
    ("/merkle", Need::ToOperate),
    ("/log-level", Need::ToOperate),
    ("/background", Need::ToOperate),
    ("/cluster/", Need::ToOperate),
    ("/sites", Need::ToOperate),
    ("/sites/", Need::ToOperate),
];

/// The access rules of a listener.
#[derive(Debug, Clone)]
pub struct Access {
    /// The accepted tokens. `None` allows every request, except to [`Audience::Observers`].
    pub tokens: Option<Arc<Watched<Tokens>>>,
    /// The callers that the listener serves.
    pub audience: Audience,
    /// The listener's advertised address and its other host names, in lower case.
    pub hosts: Vec<String>,
}

/// The callers that a listener serves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Audience {
    Clients,
    Operators,
    /// Callers of an admin listener without tokens, on a node whose keys need a client token. They
    /// have only [`Grant::Status`], since a change of the cluster can lead to the keys.
    Observers,
}

impl Access {
    /// Authorizes a request, and records its caller.
    pub(super) fn check(&self, request: &HttpRequest) -> Result<(), ApiError> {
        let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
        let table = match self.audience {
            Audience::Clients => CLIENT_PATHS,
            Audience::Operators | Audience::Observers => ADMIN_PATHS,
        };
        let path = request.uri().path();
        let need = needed(table, path);
        if need == Some(Need::Nothing) {
            return Ok(());
        }
        self.check_origin(request, is_read)?;
        let Some(caller) = self.identify(request, need)? else {
            return Ok(());
        };
        let reads_many = request.method() == Method::POST && is_for_many_keys(request);
        let for_keys = if is_read || reads_many {
            Grant::Read
        } else {
            Grant::Write
        };
        let (grant, key) = match need.ok_or(Code::NoSuchResource)? {
            Need::Nothing | Need::KnownHost => return Ok(()),
            Need::Has(grant) => (grant, None),
            Need::ToOperate if is_read => (Grant::Status, None),
            Need::ToOperate => (Grant::Operate, None),
            Need::ForKey => (for_keys, path.splitn(3, '/').nth(2)),
            Need::ForKeyInQuery => {
                let query = request.uri().query().unwrap_or_default();
                (for_keys, query.strip_prefix("key="))
            }
        };
        // An invalid key is refused later, with its own error.
        let key = key.and_then(percent_decoded).filter(|key| !key.is_empty());
        let allowed = caller.authorize(grant, key.as_deref());
        allowed.map_err(|refused| match self.audience {
            Audience::Clients | Audience::Operators => Code::Forbidden.saying(refused.to_string()),
            Audience::Observers => Code::Forbidden.saying(format!(
                "This node has client tokens, so this request needs an operator token with the \
                 grant {}: create one with quorate token new, and start the node with \
                 --admin-token-file",
                grant.as_str()
            )),
        })?;
        request.extensions_mut().insert(caller);
        Ok(())
    }

    /// The caller whose grants apply to the request. `None` allows it without any grant.
    fn identify(
        &self,
        request: &HttpRequest,
        need: Option<Need>,
    ) -> Result<Option<Arc<Caller>>, ApiError> {
        let tokens = self.tokens.as_ref();
        let Some(tokens) = tokens.filter(|_| need != Some(Need::KnownHost)) else {
            self.check_host(request)?;
            return Ok((self.audience == Audience::Observers).then(|| Caller::observer().into()));
        };
        let tokens = tokens.now();
        let caller = caller(&tokens, text(request, header::AUTHORIZATION));
        Ok(Some(caller.ok_or_else(|| self.unauthorized())?.clone()))
    }

    fn unauthorized(&self) -> ApiError {
        match self.audience {
            // Offering Basic would make the browser prompt for a password when the console loads
            // data.
            Audience::Operators | Audience::Observers => {
                ApiError::unauthorized("Bearer", "operator token")
            }
            Audience::Clients => {
                ApiError::unauthorized("Bearer, Basic realm=\"quorate\"", "client token")
            }
        }
    }

    /// Programs may use any name for the client listener, such as that of a balancer or a service.
    fn check_host(&self, request: &HttpRequest) -> Result<(), ApiError> {
        let is_checked = self.audience != Audience::Clients || is_from_browser(request);
        let host = text(request, header::HOST);
        match host.filter(|host| is_checked && !self.is_ours(host)) {
            Some(host) => Err(Code::OriginRefused.saying(format!(
                "The host \"{}\" is not a known name of this node: use its IP address, or add the \
                 name to --allowed-hosts",
                excerpt(host.as_bytes())
            ))),
            None => Ok(()),
        }
    }

    fn check_origin(&self, request: &HttpRequest, is_read: bool) -> Result<(), ApiError> {
        let host = text(request, header::HOST);
        // Browsers send the origin of a page that makes a change. Other clients send none.
        let origin = text(request, header::ORIGIN).filter(|_| !is_read);
        let Some(origin) = origin.filter(|_| self.audience != Audience::Clients) else {
            return Ok(());
        };
        match origin.split_once("://") {
            Some((_, from)) if Some(from) == host => Ok(()),
            Some(_) | None => Err(Code::OriginRefused.into()),
        }
    }

    /// Whether the host is safe from DNS rebinding: an IP address, or a known name of this node.
    fn is_ours(&self, host: &str) -> bool {
        let name = without_port(host);
        // A name without a dot cannot be registered in public DNS. Proxies use such names.
        let is_short = self.audience == Audience::Clients && !name.contains('.');
        is_address(host) || is_short || self.hosts.iter().any(|own| without_port(own) == name)
    }
}

/// Whether the host is an IP address or `localhost`, which no DNS server can redirect.
pub(super) fn is_address(host: &str) -> bool {
    let host = without_port(host);
    let literal = host.trim_start_matches('[').trim_end_matches(']');
    literal.parse::<std::net::IpAddr>().is_ok() || host == "localhost"
}

/// Browsers send `Sec-Fetch-Site` only to HTTPS and loopback addresses, so not to a rebound name. A
/// page can change `User-Agent`, but cannot remove `Origin` or `Accept-Language`, or add `Sec-Fetch-Mode`.
fn is_from_browser(request: &HttpRequest) -> bool {
    let has = |name: &str| request.headers().contains_key(name);
    let agent = text(request, header::USER_AGENT).unwrap_or_default();
    // The `fetch` of Node.js sends both.
    let has_language = has("accept-language") && !has("sec-fetch-mode");
    has("sec-fetch-site") || has("origin") || has_language || agent.starts_with("Mozilla/")
}

/// Whether this is a request for many keys: a POST that reads them, or a PATCH that writes them.
pub(super) fn is_for_many_keys(request: &HttpRequest) -> bool {
    let has_body = matches!(*request.method(), Method::POST | Method::PATCH);
    let mut parameters = request.query_string().split('&');
    has_body
        && request.path() == "/v1/"
        && parameters.any(|one| one.split('=').next() == Some("many"))
}

/// The caller of an authorized request, unless the listener allows everything.
pub(super) fn caller_of(request: &HttpRequest) -> Option<Arc<Caller>> {
    request.extensions().get::<Arc<Caller>>().cloned()
}

fn needed(table: &Table, path: &str) -> Option<Need> {
    let covers =
        |row: &str| path == row || row.len() > 1 && row.ends_with('/') && path.starts_with(row);
    let row = table.iter().find(|(row, _)| covers(row));
    row.map(|(_, need)| *need)
}

/// Finds the caller by a bearer token, or by basic authentication with the token's name as user.
fn caller<'a>(tokens: &'a Tokens, authorization: Option<&str>) -> Option<&'a Arc<Caller>> {
    let (scheme, shown) = authorization?.split_once(' ')?;
    let shown = shown.trim_start();
    if scheme.eq_ignore_ascii_case("bearer") {
        return tokens.find(shown.as_bytes());
    }
    let pair = STANDARD.decode(shown.trim_end()).ok();
    let pair = pair.filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
    let colon = pair.iter().position(|byte| *byte == b':')?;
    let (user, token) = (pair.get(..colon)?, pair.get(colon + 1..)?);
    tokens.find_named(user, token)
}

/// A header that is not text matches no host name and no token.
fn text(request: &HttpRequest, name: HeaderName) -> Option<&str> {
    let value = request.headers().get(name)?;
    Some(value.to_str().unwrap_or("?"))
}

fn without_port(host: &str) -> String {
    let port = host.rsplit_once(':');
    let port = port.filter(|(_, port)| port.bytes().all(|b| b.is_ascii_digit()));
    port.map_or(host, |(name, _)| name).to_ascii_lowercase()
}

/// Ends after the next change of the tokens.
pub(super) fn next_reload(request: &HttpRequest) -> impl Future<Output = ()> + use<> {
    let tokens = request
        .app_data::<Data<Access>>()
        .and_then(|it| it.tokens.as_ref());
    let reload = tokens.map(|tokens| tokens.next_reload());
    async {
        match reload {
            Some(reload) => reload.await,
            None => pending().await,
        }
    }
}

#[cfg(test)]
mod tests;
