//! AUTH with a client token. The token is judged again whenever the file of tokens has changed, so a
//! revocation and new grants apply to open connections.

use std::sync::Arc;

use bytes::Bytes;

use super::RespSession;
use crate::commands::arguments::{Parsed, SYNTAX, fixed};
use crate::commands::reply::RespReply;
use crate::security::tokens::{Caller, Tokens};

/// The user name that clients send when they have only a password.
const DEFAULT_USER: &[u8] = b"default";

const WRONG: RespReply = fixed("WRONGPASS invalid username-password pair or user is disabled.");
const NO_TOKENS: RespReply = fixed(
    "ERR AUTH <password> called without any password configured for the default user. Are you sure \
     your configuration is correct?",
);

/// The credentials that a connection has shown.
pub(super) struct RespLogin {
    user: Bytes,
    token: Bytes,
    /// The tokens by which they were judged last.
    judged_by: Arc<Tokens>,
    /// `None` after a revocation.
    caller: Option<Arc<Caller>>,
}

impl RespLogin {
    fn judged(user: Bytes, token: Bytes, tokens: Arc<Tokens>) -> Self {
        let caller = match &*user {
            DEFAULT_USER => tokens.find(&token),
            name => tokens.find_named(name, &token),
        };
        Self {
            caller: caller.cloned(),
            user,
            token,
            judged_by: tokens,
        }
    }
}

impl RespSession {
    pub(in crate::resp) fn is_authenticated(&self) -> bool {
        self.server.tokens.is_none() || self.caller().is_some()
    }

    /// Applies a change of the tokens, and returns whether the connection is authenticated.
    pub(in crate::resp) fn authenticate_again(&mut self) -> bool {
        if let (Some(tokens), Some(login)) = (&self.server.tokens, &mut self.login) {
            let tokens = tokens.now();
            if !Arc::ptr_eq(&tokens, &login.judged_by) {
                *login = RespLogin::judged(login.user.clone(), login.token.clone(), tokens);
            }
        }
        self.is_authenticated()
    }

    pub(super) fn caller(&self) -> Option<&Arc<Caller>> {
        self.login.as_ref()?.caller.as_ref()
    }

    /// A failed attempt leaves an earlier login in force.
    pub(super) fn auth(&mut self, args: &[Bytes]) -> Parsed<()> {
        let (user, token) = match args {
            [_] if self.server.tokens.is_none() => return Err(NO_TOKENS),
            [token] => (Bytes::from_static(DEFAULT_USER), token.clone()),
            [user, token] => (user.clone(), token.clone()),
            _ => return Err(SYNTAX),
        };
        let Some(tokens) = &self.server.tokens else {
            return (user == DEFAULT_USER).then_some(()).ok_or(WRONG);
        };
        let login = RespLogin::judged(user, token, tokens.now());
        login.caller.as_ref().ok_or(WRONG)?;
        self.login = Some(login);
        Ok(())
    }
}
