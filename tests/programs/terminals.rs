//! What the program does on a terminal, which `script` provides.

use std::process::{Command, Stdio};

use serde_json::json;

use crate::support::lines::Line;
use crate::support::tools::this_build;
use crate::support::{Client, Cluster};

#[test]
#[ignore = "make test"]
fn on_a_terminal_the_reply_decides() {
    let cluster = Cluster::start(1);
    let (node, client) = (&cluster.nodes[0], Client::new());
    client.post(&node.url("k"), &json!(1));
    let program = this_build().display().to_string();
    let delete = format!("'{program}' delete --prefix k --endpoints {}", node.client);
    for (reply, code, status) in [("", 1, 200), ("no", 1, 200), ("Y", 0, 404)] {
        let script = format!("echo {reply} | script -qec \"{delete}\" /dev/null");
        let output = Command::new("sh").args(["-c", &script]).output().unwrap();
        assert!(
            String::from_utf8_lossy(&output.stdout).contains("Delete 1 key?"),
            "{output:?}"
        );
        let seen = (output.status.code(), client.get(&node.url("k")).status);
        assert_eq!(seen, (Some(code), status), "{reply}");
    }
}

/// A node that cannot start reports the same error in both formats.
#[test]
#[ignore = "make test"]
fn lines_are_text_on_a_terminal_and_json_elsewhere() {
    let node = format!(
        "{} server --name n1 --data-dir /proc/no/such/place",
        this_build().display()
    );
    let said = |program: &str, words: &[&str]| {
        let mut command = Command::new(program);
        let output = command.args(words).stdin(Stdio::null()).output().unwrap();
        let said = [output.stdout, output.stderr].concat();
        String::from_utf8(said).unwrap()
    };
    let plain = said("sh", &["-c", &node]);
    let json = plain.lines().filter_map(|line| Line::parse(line).ok());
    assert!(
        json.filter(|l| l.is("message", "the node is exiting"))
            .count()
            == 1
    );
    let terminal = said("script", &["-qec", &node, "/dev/null"]);
    assert!(terminal.contains(" the node is exiting"), "{terminal}");
    assert!(!terminal.contains('{'), "{terminal}");
}
