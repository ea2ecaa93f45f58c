//! SENTINEL, as far as clients need it to find a node.

use bytes::Bytes;

use crate::actors::channels::sentinel::{SWITCH_CHANNEL, SentinelBoard, host_and_port};
use crate::commands::arguments::{Parsed, fixed};
use crate::commands::reply::RespReply;

/// The channels to which clients subscribe at a Sentinel. Only the first gets messages.
const EVENTS: [&str; 10] = [
    SWITCH_CHANNEL,
    "+replica-reconf-done",
    "+slave-reconf-done",
    "+sdown",
    "-sdown",
    "+odown",
    "-odown",
    "+slave",
    "+sentinel",
    "+reboot",
];

pub(super) fn is_event(channel: &[u8]) -> bool {
    EVENTS.iter().any(|name| name.as_bytes() == channel)
}

/// Answers a subcommand that has been checked.
pub(in crate::resp) fn answer(
    board: &SentinelBoard,
    asked: &[u8],
    args: &[Bytes],
) -> Parsed<RespReply> {
    let (state, is_known) = (board.state(), args.iter().all(|name| *name == board.name));
    let described = state.master.as_ref().map(|master| {
        let (term, others) = (master.term.to_string(), state.others.len().to_string());
        let fields = [
            ("flags", "master"),
            ("role-reported", "master"),
            ("config-epoch", &term),
            ("num-slaves", "0"),
            ("num-other-sentinels", &others),
        ];
        instance(&board.name, &master.address, &fields)
    });
    match &asked.to_ascii_lowercase()[..] {
        b"get-master-addr-by-name" if !is_known => Ok(RespReply::NullArray),
        // Every client asks another Sentinel after a closed connection, but redis-rb does not after an error.
        b"get-master-addr-by-name" | b"master" if is_known && state.is_uninformed() => {
            Err(RespReply::HangUp)
        }
        // A nil reply would mean that the name is wrong.
        b"get-master-addr-by-name" => {
            let master = state.master.ok_or(fixed(
                "IDONTKNOW this node knows no ready node; ask another node",
            ))?;
            Ok(RespReply::Array(
                host_and_port(&master.address).map(bulk).into(),
            ))
        }
        _ if !is_known => Err(fixed("ERR No such master with that name")),
        // redis-py asks another Sentinel after an empty list, but not after an error.
        b"masters" => Ok(RespReply::Array(described.into_iter().collect())),
        b"master" => described.ok_or(fixed(
            "TRYAGAIN this node knows no ready node; ask another node",
        )),
        b"sentinels" => {
            let other = |at: &String| instance(at, at, &[("flags", "sentinel")]);
            Ok(RespReply::Array(state.others.iter().map(other).collect()))
        }
        // Clients check the role of a replica, and every node is a master.
        _ => Ok(RespReply::Array(Vec::new())),
    }
}

fn instance(name: &str, address: &str, more: &[(&str, &str)]) -> RespReply {
    let [host, port] = host_and_port(address);
    let fields = [("name", name), ("ip", host), ("port", port)];
    let fields = fields.iter().chain(more);
    RespReply::Map(
        fields
            .map(|(name, value)| (bulk(name), bulk(value)))
            .collect(),
    )
}

fn bulk(text: &str) -> RespReply {
    RespReply::Bulk(text.to_owned().into())
}
