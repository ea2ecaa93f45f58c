//! Asks a cluster about its shard.

use std::time::Duration;

use serde_json::Value;

use super::{Cluster, eventually};

const PATIENCE: Duration = Duration::from_mins(2);

impl Cluster {
    /// What `quorate shards` shows, or null if the first node does not answer.
    pub fn shard(&self) -> Value {
        let (_, report, _) = self.nodes[0].command_line(&["shards"]);
        serde_json::from_str::<Value>(&report).unwrap_or_default()["shards"][0].take()
    }

    /// Returns the leader once the shard has three voters that all have their rows.
    #[track_caller]
    pub fn wait_for_three_voters(&self) -> usize {
        let mut shard = Value::Null;
        eventually(PATIENCE, "the shard has three voters", || {
            shard = self.shard();
            shard["settled"] == true && shard["voters"].as_array().unwrap().len() == 3
        });
        (self.nodes.iter().position(|it| shard["leader"] == it.name)).unwrap()
    }
}
