//! Scans, draws, ranks and deletes of large ordinary keys while a node is silent.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::thread;

use rustix::process::Signal;

use super::{MANY_ENTRIES, fill_all};
use crate::redis::node::{KeyEngine, SOON, talk};
use crate::support::eventually;
use crate::support::load::Stop;
use crate::support::redis::RedisConnection;

/// No answer has one of the first entries, whose names are numbers, once its key has ended.
#[test]
#[ignore = "make test, busy"]
fn p7_p16_no_command_brings_back_entries_of_a_large_key_that_ends_while_a_node_is_silent() {
    const RACERS: [&str; 3] = [
        "spop s|sadd s new|srandmember s 3|sscan s 0|sscan s 1000000000000000",
        "hincrby h n 1|hrandfield h 3|hscan h 0 match [0-9]*",
        "zincrby z -1 new|zrange z 0 2|zrandmember z 3|zscan z 0 match [0-9]*",
    ];
    let (cluster, addresses) = KeyEngine::Ring.cluster(3, &[]);
    let has_old = |reply: &str| {
        // The first string of a scan is its cursor.
        let lines = reply.lines().filter(|it| !it.starts_with(['*', '$', ':']));
        let mut names = lines.skip(usize::from(reply.starts_with("*2\r\n$")));
        names.any(|name| name.parse::<usize>().is_ok())
    };
    for (silent, end) in [(0, "del k"), (1, "pexpire k 300"), (2, "set k text px 300")] {
        let here = &addresses[(silent + 1) % 3];
        talk(here, "flushall");
        fill_all(&mut RedisConnection::to(here), MANY_ENTRIES);
        cluster.nodes[silent].signal(Signal::STOP);
        let has_ended = AtomicBool::new(false);
        let race = |address: &str, commands: &str| {
            let (mut connection, mut answered) = (RedisConnection::to(address), 0);
            for command in commands.split('|').cycle() {
                let is_late = has_ended.load(SeqCst);
                let reply = connection.ask(&command.split(' ').collect::<Vec<_>>());
                assert!(!is_late || !has_old(&reply.text()), "{end}, {command}");
                answered += usize::from(is_late);
                if answered == 30 {
                    break;
                }
            }
        };
        thread::scope(|scope| {
            let _stop = Stop(&has_ended);
            for (commands, node) in RACERS.into_iter().zip([1, 2, 2]) {
                let address = &addresses[(silent + node) % 3];
                scope.spawn(move || race(address, commands));
            }
            for key in ["s", "h", "z"] {
                let end = end.replace(" k", &format!(" {key}"));
                eventually(SOON, &end, || !talk(here, &end).starts_with('-'));
            }
            eventually(SOON, "the end", || is_gone(here));
        });
        cluster.nodes[silent].signal(Signal::CONT);
        cluster.wait_in_contact();
        assert!(addresses.iter().all(|at| is_gone(at)), "{end}");
    }
}

/// Whether at most the racers' own entry is left in each key.
fn is_gone(address: &str) -> bool {
    let sizes = talk(address, "scard s|hlen h|zcard z");
    let mut sizes = sizes.split_terminator('|');
    sizes.all(|size| [":0", ":1"].contains(&size))
}
