//! CLIENT LIST and CLIENT KILL, for the connections of this node.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

use super::RespServer;
use crate::actors::channels::TopicKind::{Channel, Pattern, Shard};
use crate::clock::monotonic;
use crate::executor::text::whole_number;
use crate::resp::client::RespClient;
use crate::resp::protocol::arguments::{Parsed, SYNTAX, count, fixed, is, shown};
use crate::resp::protocol::encoder::RespVersion;
use crate::resp::protocol::reply::RespReply;
use crate::security::tokens::{Caller, Grant};

/// The open connections.
#[derive(Debug, Default)]
pub struct ClientList(Mutex<BTreeMap<u64, Arc<RespClient>>>);

impl ClientList {
    pub(in crate::resp) fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Arc<RespClient>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The connections that a caller may see, or with `Write` close.
    fn within(&self, caller: Option<&Caller>, grant: Grant) -> Vec<Arc<RespClient>> {
        let mut all: Vec<_> = self.lock().values().cloned().collect();
        all.retain(|client| oversees(caller, grant, client.state().user.as_deref()));
        all
    }
}

/// Whether a caller reaches the entries of this user: its own, or all with a grant for all of `redis/`.
pub(super) fn oversees(caller: Option<&Caller>, grant: Grant, user: Option<&str>) -> bool {
    caller.is_none_or(|caller| user == Some(&caller.name) || caller.may(grant, b"redis/"))
}

pub(super) fn address(address: Option<SocketAddr>) -> String {
    address.map(|it| it.to_string()).unwrap_or_default()
}

/// Whether a client has the type that a word names. No client is a replica.
fn is_of_type(client: &RespClient, word: &[u8]) -> Parsed<bool> {
    match &word.to_ascii_lowercase()[..] {
        b"normal" => Ok(!client.is_subscriber()),
        b"pubsub" => Ok(client.is_subscriber()),
        b"master" | b"replica" | b"slave" => Ok(false),
        _ => Err(RespReply::error(format!(
            "ERR Unknown client type '{}'",
            shown(word)
        ))),
    }
}

impl RespServer {
    /// A connection as CLIENT LIST shows it. Figures that have no meaning here are 0, since parsers expect them.
    pub(in crate::resp) fn describe(&self, client: &RespClient) -> String {
        let [channels, patterns, shards] =
            [Channel, Pattern, Shard].map(|kind| client.mailbox.count(kind));
        let (state, now) = (client.state(), monotonic());
        let (command, at) = state.latest.unwrap_or(("NULL", client.opened));
        format!(
            "id={} addr={} laddr={} fd=0 name={} age={} idle={} flags={} db={} sub={channels} psub={patterns} ssub={shards} \
             multi=-1 qbuf=0 qbuf-free=0 argv-mem=0 multi-mem=0 rbs=0 rbp=0 obl=0 oll=0 omem=0 tot-mem=0 events=r \
             cmd={command} user={} redir=-1 resp={}\n",
            client.id,
            address(client.address),
            self.address,
            String::from_utf8_lossy(state.name.as_deref().unwrap_or_default()),
            now.duration_since(client.opened).as_secs(),
            now.duration_since(at).as_secs(),
            if client.is_subscriber() { 'P' } else { 'N' },
            state.database,
            state.user.as_deref().unwrap_or("default"),
            if state.version == RespVersion::Two {
                2
            } else {
                3
            },
        )
    }

    pub(in crate::resp) fn list_clients(
        &self,
        caller: Option<&Caller>,
        args: &[Bytes],
    ) -> Parsed<RespReply> {
        let (mut text, ids) = (
            String::new(),
            args.iter()
                .skip(1)
                .map(|id| u64::try_from(whole_number(id)?).ok()),
        );
        let ids: Option<std::collections::BTreeSet<u64>> = ids.collect();
        for client in self.clients.within(caller, Grant::Read) {
            let is_asked = match args {
                [] => true,
                [word, kind] if is(word, "type") => is_of_type(&client, kind)?,
                [word, _, ..] if is(word, "id") => ids
                    .as_ref()
                    .ok_or(fixed("ERR Invalid client ID"))?
                    .contains(&client.id),
                _ => return Err(SYNTAX),
            };
            text.extend(is_asked.then(|| self.describe(&client)));
        }
        Ok(RespReply::Text(text))
    }

    pub(in crate::resp) fn kill_clients(
        &self,
        (caller, own): (Option<&Caller>, u64),
        args: &[Bytes],
    ) -> Parsed<RespReply> {
        let mut all = self.clients.within(caller, Grant::Write);
        if let [wanted] = args {
            let client = all.iter().find(|client| address(client.address) == *wanted);
            return client
                .map(|it| it.kill())
                .map(|()| RespReply::OK)
                .ok_or(fixed("ERR No such client"));
        }
        let (filters, []) = args.as_chunks() else {
            return Err(SYNTAX);
        };
        let mut skips_own = true;
        for [name, value] in filters {
            match &name.to_ascii_lowercase()[..] {
                b"id" => {
                    let id = whole_number(value).filter(|id| *id > 0);
                    let id = id.ok_or(fixed("ERR client-id should be greater than 0"))?;
                    all.retain(|client| client.id == id.cast_unsigned());
                }
                b"type" => {
                    is_of_type(&RespClient::default(), value)?;
                    all.retain(|client| is_of_type(client, value) == Ok(true));
                }
                b"addr" => all.retain(|client| address(client.address) == *value),
                b"laddr" => all.retain(|_| self.address.to_string() == *value),
                b"user" => all
                    .retain(|client| client.state().user.as_deref().unwrap_or("default") == value),
                b"skipme" if is(value, "yes") || is(value, "no") => skips_own = is(value, "yes"),
                _ => return Err(SYNTAX),
            }
        }
        all.retain(|client| !skips_own || client.id != own);
        for client in &all {
            client.kill();
        }
        Ok(count(all.len()))
    }
}
