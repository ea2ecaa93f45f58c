//! Ports for tests that run side by side. A port stays reserved while its node is down.
//!
//! The ports lie below the system's ephemeral range, in blocks of ten. A node of `quorate dev` or
//! `quorate verify` uses the first six of a block. A listener on the last one reserves those, as
//! in `quorate verify`. The three ports in between are given out singly.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};
use std::net::{SocketAddr, TcpListener};
use std::sync::Mutex;

use socket2::{Domain, Socket, Type};

const FIRST: u16 = 10_000;
const BLOCKS: u16 = 2000;

/// The single ports given to the tests of this process.
static GIVEN: Mutex<BTreeSet<u16>> = Mutex::new(BTreeSet::new());

/// The listeners that reserve blocks until this process ends.
static CLAIMS: Mutex<Vec<TcpListener>> = Mutex::new(Vec::new());

/// An unused local address that no other test of this process gets.
pub fn free_address() -> String {
    let mut given = GIVEN.lock().expect("no test failed in here");
    loop {
        let port = FIRST + 10 * below(BLOCKS) + 6 + below(3);
        if !given.contains(&port) && is_free(port) {
            given.insert(port);
            return format!("127.0.0.1:{port}");
        }
    }
}

/// A base port for this many nodes of `quorate dev`, which no other test gets.
pub fn free_ports(nodes: u16) -> u16 {
    let claim = |block: u16| {
        let claim = bind(block + 9)?;
        (block..block + 6).all(is_free).then_some(claim)
    };
    loop {
        let base = FIRST + 10 * below(BLOCKS - nodes);
        let claims: Option<Vec<_>> = (0..nodes).map(|node| claim(base + 10 * node)).collect();
        if let Some(claims) = claims {
            CLAIMS
                .lock()
                .expect("no test failed in here")
                .extend(claims);
            return base;
        }
    }
}

/// It does not listen: a child that another test is starting holds a copy of the socket for a moment, and a
/// listening one would keep the port from its node.
fn is_free(port: u16) -> bool {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
    socket.set_reuse_address(true).expect("a socket");
    let address = SocketAddr::from(([127, 0, 0, 1], port));
    socket.bind(&address.into()).is_ok()
}

fn bind(port: u16) -> Option<TcpListener> {
    TcpListener::bind(("127.0.0.1", port)).ok()
}

fn below(limit: u16) -> u16 {
    let random = RandomState::new().hash_one(());
    u16::try_from(random % u64::from(limit)).expect("it is smaller")
}
