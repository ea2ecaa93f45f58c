//! The checks of logs that all tests share: a kill may cut off the last line, but an exit with code 0 may not.

use std::path::Path;
use std::time::Duration;

use crate::support::Node;

const TIME: Duration = Duration::from_secs(30);

/// Starts a shell in place of a node. It writes a line and a half, and then runs the command.
fn writing_half_a_line(dir: &Path, then: &str) -> Node {
    let mut node = Node::new("n1", dir, &[]);
    let script = format!("printf 'whole\\nha'; {then}");
    node.before = ["sh", "-c", &script].map(str::to_owned).into();
    node.spawn();
    node
}

#[test]
fn a_line_that_a_kill_has_cut_off_is_left_out_also_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = writing_half_a_line(dir.path(), "kill -KILL $$");
    node.wait_exit(TIME);
    assert_eq!(node.log_text(), "whole\n");
    node.spawn();
    node.wait_exit(TIME);
    assert_eq!(node.log_text(), "whole\nwhole\n");
}

#[test]
#[should_panic(expected = "is cut off")]
fn an_incomplete_line_after_a_clean_exit_fails_the_test() {
    let dir = tempfile::tempdir().unwrap();
    writing_half_a_line(dir.path(), "exit 0").wait_exit(TIME);
}
