//! The commands that a connection answers by itself. Errors have the words of Redis 7.0.

use bytes::Bytes;

use super::RespSession;
use super::transaction::{QueuedCommands, Transaction};
use crate::actors::requests::handle::Readiness;
use crate::commands::arguments::{
    NO_MEMORY, Parsed, database_number, fixed, integer, is, shown, wrong_arity,
};
use crate::commands::describe;
use crate::commands::encoder::RespVersion;
use crate::commands::grants::KEY_BYTES;
use crate::commands::reply::{REDIS_VERSION, RespReply};
use crate::resp::commands::sentinel;

const NOT_AUTHENTICATED: RespReply = fixed(
    "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO AUTH \
     <user> <pass> option can be used to authenticate the client and select the RESP protocol \
     version at the same time",
);

impl RespSession {
    /// Unlike the reply of a read, an echo has not waited for memory.
    fn echo(&self, text: &Bytes) -> Parsed<RespReply> {
        if text.len() > self.server.connections.traffic().tightened(usize::MAX) {
            return Err(NO_MEMORY);
        }
        Ok(RespReply::Bulk(text.clone()))
    }

    /// Runs a command whose number of arguments has been checked.
    pub(super) fn run(&mut self, name: &str, args: &[Bytes]) -> Parsed<RespReply> {
        match (name, args) {
            // Pools and balancers check a connection with it.
            ("ping", _) if *self.server.readiness.borrow() == Readiness::NoQuorum => {
                return Err(fixed(
                    "TRYAGAIN this node reaches too few other nodes; connect to another node",
                ));
            }
            ("ping", [] | [_]) if self.is_only_subscriber() => {
                let text = RespReply::Bulk(args.first().cloned().unwrap_or_default());
                return Ok(RespReply::Array(vec![RespReply::word("pong"), text]));
            }
            ("ping", []) => return Ok(RespReply::Simple("PONG")),
            ("ping" | "echo", [text]) => return self.echo(text),
            ("hello", _) => return self.hello(args),
            ("client", [asked, rest @ ..]) => return self.client(asked, rest),
            ("config", [_get, patterns @ ..]) => {
                return Ok(self.server.config(self.database, patterns));
            }
            ("slowlog", [asked, rest @ ..]) => {
                return self
                    .server
                    .slowlog
                    .answer(self.caller().map(AsRef::as_ref), asked, rest);
            }
            ("command", _) => return describe::command(args),
            ("sentinel", [asked, rest @ ..]) if let Some(board) = &self.server.sentinel => {
                return sentinel::answer(board, asked, rest);
            }
            ("role", _) => return Ok(role()),
            ("time", _) => return Ok(RespReply::time(self.server.time.next_script_time(0))),
            ("reset", _) => {
                self.reset();
                return Ok(RespReply::Simple("RESET"));
            }
            ("auth", _) => self.auth(args)?,
            ("select", [number]) => self.database = database_number(number)?,
            ("quit", _) => self.has_quit = true,
            ("multi", _) if self.transaction.is_some() => {
                return Err(fixed("ERR MULTI calls can not be nested"));
            }
            ("multi", _) => {
                self.transaction = Some(Transaction::Queuing(QueuedCommands::default()));
            }
            ("discard", _) if self.transaction.take().is_some() => {
                drop(self.client.state().unwatch());
            }
            ("unwatch", _) => drop(self.client.state().unwatch()),
            ("discard", _) => return Err(fixed("ERR DISCARD without MULTI")),
            ("exec", _) => return Err(fixed("ERR EXEC without MULTI")),
            _ => return Err(wrong_arity(name)),
        }
        Ok(RespReply::OK)
    }

    fn hello(&mut self, args: &[Bytes]) -> Parsed<RespReply> {
        let version = match args.first().map(|number| integer(number)) {
            None => self.version,
            Some(Ok(2)) => RespVersion::Two,
            Some(Ok(3)) => RespVersion::Three,
            Some(Ok(_)) => return Err(fixed("NOPROTO unsupported protocol version")),
            Some(Err(_)) => {
                return Err(fixed(
                    "ERR Protocol version is not an integer or out of range",
                ));
            }
        };
        let mut options = args.get(1..).unwrap_or_default();
        while let [option, rest @ ..] = options {
            options = match (rest, rest.split_first_chunk::<2>()) {
                (_, Some((login, rest))) if is(option, "auth") => {
                    self.auth(login).map(|()| rest)?
                }
                ([name, rest @ ..], _) if is(option, "setname") => {
                    self.set_name(name).map(|()| rest)?
                }
                _ => {
                    let why = format!("ERR Syntax error in HELLO option '{}'", shown(option));
                    return Err(RespReply::error(why));
                }
            };
        }
        if !self.is_authenticated() {
            return Err(NOT_AUTHENTICATED);
        }
        self.version = version;
        let number = if version == RespVersion::Two { 2 } else { 3 };
        let fields = [
            ("server", RespReply::word("redis")),
            ("version", RespReply::word(REDIS_VERSION)),
            ("proto", RespReply::Integer(number)),
            ("id", RespReply::Integer(self.client.id.cast_signed())),
            ("mode", RespReply::word("standalone")),
            ("role", RespReply::word("master")),
            ("modules", RespReply::Array(Vec::new())),
        ];
        let fields = fields.map(|(name, value)| (RespReply::word(name), value));
        Ok(RespReply::Map(fields.into()))
    }

    fn client(&mut self, asked: &[u8], args: &[Bytes]) -> Parsed<RespReply> {
        if is(asked, "tracking") {
            return self.set_tracking(args);
        } else if let [word] = args
            && is(asked, "caching")
        {
            return self.opt(word);
        }
        let (server, caller) = (&self.server, self.caller().map(AsRef::as_ref));
        match args {
            _ if is(asked, "list") => server.list_clients(caller, args).map(RespReply::Text),
            _ if is(asked, "kill") => server.kill_clients((caller, self.client.id), args),
            _ if is(asked, "info") => Ok(RespReply::Text(server.describe(&self.client))),
            _ if is(asked, "trackinginfo") => Ok(self.tracking_info()),
            _ if is(asked, "getredir") => Ok(RespReply::Integer(self.client.state().redirect())),
            [name] => self.set_name(name).map(|()| RespReply::OK),
            [attribute, value] => check_library(attribute, value).map(|()| RespReply::OK),
            _ if is(asked, "id") => Ok(RespReply::Integer(self.client.id.cast_signed())),
            _ => Ok(self
                .client
                .state()
                .name
                .clone()
                .map_or(RespReply::Null, RespReply::Bulk)),
        }
    }

    fn set_name(&self, name: &Bytes) -> Parsed<()> {
        check_visible("Client names", name)?;
        if name.len() > KEY_BYTES {
            return Err(RespReply::error(format!(
                "ERR a client's name has at most {KEY_BYTES} bytes"
            )));
        }
        self.client.state().name = (!name.is_empty()).then(|| Bytes::copy_from_slice(name));
        Ok(())
    }
}

/// CLIENT SETINFO, as in Redis 7.2. No command shows these attributes, so they are not kept.
fn check_library(attribute: &[u8], value: &[u8]) -> Parsed<()> {
    let name = shown(attribute);
    if !is(attribute, "lib-name") && !is(attribute, "lib-ver") {
        return Err(RespReply::error(format!(
            "ERR Unrecognized option '{name}'"
        )));
    }
    check_visible(&name, value)
}

fn check_visible(what: &str, text: &[u8]) -> Parsed<()> {
    if text.iter().all(u8::is_ascii_graphic) {
        return Ok(());
    }
    Err(RespReply::error(format!(
        "ERR {what} cannot contain spaces, newlines or special characters."
    )))
}

/// A master with an offset of 0 and no replicas.
fn role() -> RespReply {
    let (offset, replicas) = (RespReply::Integer(0), RespReply::Array(Vec::new()));
    RespReply::Array(vec![RespReply::word("master"), offset, replicas])
}
