//! `quorate dev kill`, `start`, `cut` and `heal` beyond what the tutorial shows: mistakes,
//! repetitions and unusual clusters.

use crate::support::advice::advised;
use crate::support::terminal::Terminals;

fn assert_fails(terminals: &mut Terminals, command: &str, message: &str) {
    let typed = terminals.run(command);
    assert_ne!(typed.code, 0, "{command}");
    assert!(typed.stderr.contains(message), "{command}: {typed:?}");
}

fn assert_prints(terminals: &mut Terminals, command: &str, output: &str) {
    let typed = terminals.run(command);
    assert_eq!(typed.stdout, output, "{command}: {typed:?}");
}

#[test]
#[ignore = "make test"]
fn a_secure_cluster_survives_the_kill_of_every_node_and_explains_mistakes() {
    let terminals = &mut Terminals::open("--nodes 2 --secure");
    let mistakes = [
        ("quorate dev kill n9", "the nodes are n1, n2"),
        ("quorate dev cut n1", "--relay"),
        ("quorate dev --base-port 9000 kill n1", "by --dir"),
        ("quorate dev kill n1 --dir elsewhere", "pass its --dir"),
    ];
    for (command, message) in mistakes {
        assert_fails(terminals, command, message);
    }
    for node in ["n1", "n1", "n2"] {
        let command = format!("quorate dev kill {node}");
        assert_prints(terminals, &command, &format!("{node} is down"));
    }
    for node in ["n2", "n2", "n1"] {
        let command = format!("quorate dev start {node}");
        assert_prints(terminals, &command, &format!("{node} is up"));
    }

    let refused = terminals.run("quorate dev cut n1").stderr;
    assert!(refused.contains("without --secure"), "{refused}");
    let relay = advised(&refused, "quorate dev --")[0];
    terminals.restart(&relay.replace("quorate dev", "--nodes 2"));
    let cut = terminals.run("quorate dev cut n1");
    assert_eq!(cut.code, 0, "{cut:?}");
}

#[test]
#[ignore = "make test"]
fn a_node_that_cannot_start_again_says_why() {
    let terminals = &mut Terminals::open("--nodes 2 --relay --dir data");
    assert_fails(terminals, "quorate dev cut n1 n2 --dir data", "two sides");
    assert_fails(terminals, "quorate dev kill n2", "pass its --dir");
    assert_prints(terminals, "quorate dev --dir data kill n2", "n2 is down");
    assert_prints(terminals, "rm -r data/n2 && touch data/n2", "");
    assert_fails(terminals, "quorate dev start n2 --dir data", "data/n2.log");
    assert_prints(terminals, "quorate dev start n1 --dir data", "n1 is up");
}

#[test]
#[ignore = "make test"]
fn a_directory_too_long_for_a_socket_still_gets_its_cluster() {
    let terminals = &mut Terminals::open(&format!("--nodes 1 --dir {}", "d".repeat(120)));
    assert_prints(terminals, "quorate add visits", "1");
}

#[test]
#[ignore = "make test"]
fn a_cluster_starts_with_its_strong_rules_in_force() {
    let terminals = &mut Terminals::open("--nodes 2 --strong redis/0/ --strong lock/");
    let listed = terminals.run("quorate strong list -o json").stdout;
    for prefix in ["lock/", "redis/0/"] {
        let rule = format!(r#""prefix":"{prefix}","state":"strong""#);
        assert!(listed.contains(&rule), "{listed}");
    }
    assert!(listed.contains(r#""pending":false"#), "{listed}");
    terminals.restart("--nodes 2 --secure --dir other --strong a/ --strong a/");
    assert_prints(terminals, "quorate dev kill n2 --dir other", "n2 is down");
}
