//! Tests how the client listener answers requests. The tests use raw sockets, and run the real listener, coordinators
//! and stores in one process.

#[cfg(test)]
mod changes;
#[cfg(test)]
mod client;
#[cfg(test)]
mod conditions;
#[cfg(test)]
mod connections;
#[cfg(test)]
mod contract;
#[cfg(test)]
mod framing;
#[cfg(test)]
mod headers;
#[cfg(test)]
mod import;
#[cfg(test)]
mod keys;
#[cfg(test)]
mod many;
#[cfg(test)]
mod node;
#[cfg(test)]
mod plain;
#[cfg(test)]
mod schema;
#[cfg(test)]
mod values;

use client::{Answer, Call, Client};
use node::Node;

/// Sends one request on a connection of its own.
fn ask(node: &Node, call: &Call) -> Answer {
    let answer = Client::connect(node.address).call(call);
    contract::check(call, &answer);
    answer
}

fn get(node: &Node, target: &str) -> Answer {
    ask(node, &Call::new("GET", target))
}

fn post(node: &Node, target: &str, value: &str) -> Answer {
    ask(
        node,
        &Call::new("POST", target).json(format!("{{\"value\":{value}}}")),
    )
}

fn put(node: &Node, target: &str, value: &str, clock: &str) -> Answer {
    let body = format!("{{\"value\":{value},\"clock\":\"{clock}\"}}");
    ask(node, &Call::new("PUT", target).json(body))
}

fn read(node: &Node, target: &str) -> String {
    get(node, target).text()
}
