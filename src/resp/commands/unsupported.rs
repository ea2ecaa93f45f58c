//! Tells the operator of commands that Redis would run and Quorate refuses. Only names from our own
//! lists are shown, since any other word may be a secret that was typed in the wrong place.

use std::sync::Arc;

use bytes::Bytes;
use slog::{o, warn};

use crate::commands::missing::{listed, missing_name};
use crate::commands::reply::RespReply;
use crate::commands::row::RespCommand;
use crate::metrics::redis::MissedKind;
use crate::resp::client::RespClient;
use crate::resp::server::RespServer;
use crate::security::tokens::Caller;

/// The longest text of an error in the log. A script can make its own.
const LOGGED_BYTES: usize = 200;

impl RespServer {
    /// Counts an answer. If it refuses what Redis would do, that is counted too, and logged once for each
    /// command and caller.
    pub(in crate::resp) fn note_answer(
        &self,
        (command, args): (Option<&RespCommand>, &[Bytes]),
        reply: &RespReply,
        (caller, client): (Option<&Arc<Caller>>, &RespClient),
    ) {
        let place = command.map_or_else(|| self.counts.place(args), |it| it.place);
        self.counts.answered(place, reply.is_error());
        let Some(error) = reply.error_text() else {
            return;
        };
        let missing = missing_name(args, error);
        let missing = missing.or(listed("sentinel", args).filter(|_| self.sentinel.is_none()));
        let is_unsupported = reply.is_unsupported();
        let Some(name) = missing.or(is_unsupported.then(|| self.counts.name(place))) else {
            return;
        };
        let user = caller.map(|caller| caller.name.clone());
        let is_transaction =
            missing.is_none() && String::from_utf8_lossy(error).contains("cannot be atomic");
        let refused = match (is_transaction, is_unsupported) {
            (true, _) => MissedKind::Transaction,
            (false, true) => MissedKind::Write,
            (false, false) => MissedKind::Probe,
        };
        if !self.counts.missed((name, user.clone()), refused) {
            return;
        }
        let ip = client.address.map(|it| it.ip().to_string());
        let log = self.log.new(
            o!("quorate.redis.command" => name, "client.ip" => ip.unwrap_or_default(),
            "user.name" => user.as_deref().unwrap_or("default").to_owned()),
        );
        if missing.is_some() {
            warn!(log, "a Redis client has sent a command that Quorate lacks");
        } else {
            let error = without_keys(error);
            warn!(log, "a Redis client has sent a write that Quorate does not support"; "error.message" => %error);
        }
    }
}

/// An error for the log. Errors show keys in double quotes, and a key may be a secret, such as the id of a session.
fn without_keys(error: &[u8]) -> String {
    let is_quote = |byte: &u8| *byte == b'"';
    let mut error = error.to_vec();
    if let Some((first, last)) =
        (error.iter().position(is_quote)).zip(error.iter().rposition(is_quote))
    {
        error.splice(first..=last, "\"…\"".bytes());
    }
    error.truncate(LOGGED_BYTES);
    String::from_utf8_lossy(&error).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_logged_error_names_no_key() {
        let error =
            br#"it writes the strong key "a\"b" and the key "session:7", which is ordinary"#;
        assert_eq!(
            without_keys(error),
            r#"it writes the strong key "…", which is ordinary"#
        );
        assert_eq!(without_keys(b"no key"), "no key");
    }
}
