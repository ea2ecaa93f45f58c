//! CLIENT LIST and CLIENT KILL, for the connections of this node. The list also has the named clients of other nodes,
//! since job queues find their workers there.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

use super::RespServer;
use crate::actors::channels::TopicKind::{Channel, Pattern, Shard};
use crate::actors::view::client_board::ClientSource;
use crate::clock::monotonic;
use crate::commands::arguments::{Parsed, SYNTAX, count, fixed, is, shown};
use crate::commands::encoder::RespVersion;
use crate::commands::reply::RespReply;
use crate::dynamo::node_id::NodeId;
use crate::executor::text::whole_number;
use crate::resp::client::ClientState;
use crate::resp::client::RespClient;
use crate::security::tokens::{Caller, Grant};
use crate::wire::top::NamedClient;

/// The most named clients that a node reports to another one.
const MOST_NAMED: usize = 10_000;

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
    address.map_or_default(|it| it.to_string())
}

/// Whether a client has the type that a word names. No client is a replica.
fn is_of_type(is_subscriber: bool, word: &[u8]) -> Parsed<bool> {
    match &word.to_ascii_lowercase()[..] {
        b"normal" => Ok(!is_subscriber),
        b"pubsub" => Ok(is_subscriber),
        b"master" | b"replica" | b"slave" => Ok(false),
        _ => Err(RespReply::error(format!(
            "ERR Unknown client type '{}'",
            shown(word)
        ))),
    }
}

fn flags_of(client: &RespClient, state: &ClientState) -> String {
    let tracking = state.tracking.as_deref();
    let flags = [
        ('P', client.is_subscriber()),
        ('t', tracking.is_some()),
        ('R', tracking.is_some_and(|it| it.is_broken.load(Relaxed))),
        (
            'B',
            tracking.is_some_and(|it| it.options.prefixes.is_some()),
        ),
    ];
    let flags: String = flags
        .into_iter()
        .filter_map(|(flag, is_set)| is_set.then_some(flag))
        .collect();
    if flags.is_empty() {
        "N".to_owned()
    } else {
        flags
    }
}

impl ClientSource for RespServer {
    fn named(&self) -> Vec<NamedClient> {
        let mut all: Vec<_> = self.clients.lock().values().cloned().collect();
        all.retain(|client| client.state().name.is_some());
        let named = all.iter().take(MOST_NAMED).map(|client| {
            let user = client.state().user.as_deref().map(str::to_owned);
            NamedClient {
                user,
                is_subscriber: client.is_subscriber(),
                fields: self.fields_of(client),
            }
        });
        named.collect()
    }

    fn waiting(&self) -> Vec<(Bytes, u64)> {
        let clients = Vec::from_iter(self.clients.lock().values().cloned());
        let awaited = clients.iter().flat_map(|it| it.state().awaited.clone());
        awaited.map(|record| (record, 1)).collect()
    }
}

impl RespServer {
    /// The lines of CLIENT LIST for the named clients of another node. Their id is 0, since CLIENT KILL reaches
    /// only the connections of its own node.
    pub(in crate::resp) fn describe_remote(
        (node, clients): (&NodeId, &[NamedClient]),
        caller: Option<&Caller>,
        kind: Option<&Bytes>,
    ) -> String {
        let is_asked = |it: &&NamedClient| {
            oversees(caller, Grant::Read, it.user.as_deref())
                && kind.is_none_or(|kind| is_of_type(it.is_subscriber, kind) == Ok(true))
        };
        let lines = clients
            .iter()
            .filter(is_asked)
            .map(|it| format!("id=0 {} node={node}\n", it.fields));
        lines.collect::<Vec<_>>().concat()
    }

    /// A connection as CLIENT LIST shows it. Figures that have no meaning here are 0, since parsers expect them.
    pub(in crate::resp) fn describe(&self, client: &RespClient) -> String {
        format!("id={} {}\n", client.id, self.fields_of(client))
    }

    fn fields_of(&self, client: &RespClient) -> String {
        let [channels, patterns, shards] =
            [Channel, Pattern, Shard].map(|kind| client.mailbox.count(kind));
        let (state, now) = (client.state(), monotonic());
        let (command, at) = state.latest.unwrap_or(("NULL", client.opened));
        format!(
            "addr={} laddr={} fd=0 name={} age={} idle={} flags={} db={} sub={channels} psub={patterns} ssub={shards} \
             multi=-1 qbuf=0 qbuf-free=0 argv-mem=0 multi-mem=0 rbs=0 rbp=0 obl=0 oll=0 omem=0 tot-mem=0 events=r \
             cmd={command} user={} redir={} resp={}",
            address(client.address),
            self.address,
            String::from_utf8_lossy(state.name.as_deref().unwrap_or_default()),
            now.duration_since(client.opened).as_secs(),
            now.duration_since(at).as_secs(),
            flags_of(client, &state),
            state.database,
            state.user.as_deref().unwrap_or("default"),
            state.redirect(),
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
    ) -> Parsed<String> {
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
                [word, kind] if is(word, "type") => is_of_type(client.is_subscriber(), kind)?,
                [word, _, ..] if is(word, "id") => ids
                    .as_ref()
                    .ok_or(fixed("ERR Invalid client ID"))?
                    .contains(&client.id),
                _ => return Err(SYNTAX),
            };
            text.extend(is_asked.then(|| self.describe(&client)));
        }
        Ok(text)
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
                    is_of_type(false, value)?;
                    all.retain(|client| is_of_type(client.is_subscriber(), value) == Ok(true));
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dynamo::fixture::id;

    #[test]
    fn a_token_for_one_prefix_sees_only_its_own_clients_on_other_nodes() {
        let client = |user: &str| NamedClient {
            user: Some(user.to_owned()),
            is_subscriber: false,
            fields: format!("name={user}"),
        };
        let clients = [client("shop"), client("mail")];
        let seen = |prefix: &str| {
            let caller = Caller::new("shop", &[b't'; 32], vec![Grant::Read], vec![prefix.into()]);
            RespServer::describe_remote((&id("n2"), &clients), Some(&caller.unwrap()), None)
        };
        assert_eq!(seen("redis/0/"), "id=0 name=shop node=n2\n");
        assert_eq!(seen("redis/").lines().count(), 2);
    }
}
