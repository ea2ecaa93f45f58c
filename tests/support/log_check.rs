//! Makes every test check the logs too: each line of each node must be valid for a log store.

use std::thread;

use super::Cluster;
use super::lines::Line;

impl Drop for Cluster {
    fn drop(&mut self) {
        if thread::panicking() {
            return;
        }
        for node in self.nodes.iter().filter(|it| !it.has_run_release) {
            let text = node.log_text();
            // Skip plain text, which comes from the system or from a node that cannot start.
            for line in text.lines().filter(|line| line.starts_with('{')) {
                let faults = Line::parse(line).map(|line| line.faults());
                assert_eq!(faults, Ok(Vec::new()), "{}: {line}", node.name);
            }
        }
    }
}
