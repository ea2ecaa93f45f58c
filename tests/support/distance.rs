//! A relay that counts all bytes, and may delay them as a long network path does.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::channel;
use std::thread::{sleep, spawn};
use std::time::{Duration, Instant};

use super::free_address;

const ONE_WAY: Duration = Duration::from_millis(150);

/// Returns an address at which a node is 150 ms away.
pub fn far_from(node: String) -> String {
    relay_to(node, ONE_WAY, Arc::default())
}

/// Returns the address of a relay that takes so long each way, and adds what it carries to `bytes`.
pub fn relay_to(node: String, one_way: Duration, bytes: Arc<AtomicU64>) -> String {
    let address = free_address();
    let listener = TcpListener::bind(&address).expect("a socket");
    spawn(move || {
        for caller in listener.incoming().flatten() {
            let Ok(target) = TcpStream::connect(&node) else {
                continue;
            };
            // TCP's handshake takes a round trip, before which the caller could send nothing.
            delay(
                &caller,
                &target,
                Instant::now() + 2 * one_way,
                one_way,
                bytes.clone(),
            );
            delay(&target, &caller, Instant::now(), one_way, bytes.clone());
        }
    });
    address
}

/// Forwards one direction of a connection.
fn delay(
    from: &TcpStream,
    to: &TcpStream,
    open: Instant,
    one_way: Duration,
    carried: Arc<AtomicU64>,
) {
    let (mut from, mut to) = (
        from.try_clone().expect("a socket"),
        to.try_clone().expect("a socket"),
    );
    to.set_nodelay(true).expect("a socket");
    let (sent, under_way) = channel();
    spawn(move || {
        let mut bytes = [0; 16 * 1024];
        while let Ok(n @ 1..) = from.read(&mut bytes) {
            carried.fetch_add(n as u64, Ordering::Relaxed);
            let due = open.max(Instant::now()) + one_way;
            drop(sent.send((due, bytes[..n].to_vec())));
        }
    });
    spawn(move || {
        for (due, bytes) in under_way {
            sleep(due.saturating_duration_since(Instant::now()));
            drop(to.write_all(&bytes));
        }
        drop(to.shutdown(Shutdown::Both));
    });
}
