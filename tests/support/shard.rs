//! Asks a cluster about its shard, and moves keys between the shard and the ring.

use std::time::Duration;

use serde_json::{Value, json};

use super::{Client, Cluster, Node, eventually};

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

impl Node {
    /// Makes the keys with this prefix ordinary, such as `redis/0/`, and waits until all members serve them from the ring.
    #[track_caller]
    pub fn make_ordinary(&self, prefix: &str) {
        self.change_rule(&json!({"prefix": prefix, "remove": true}));
    }

    /// Makes the keys with this prefix strong, and waits until all members serve them from the shard.
    #[track_caller]
    pub fn make_strong(&self, prefix: &str) {
        self.change_rule(&json!({"prefix": prefix}));
    }

    #[track_caller]
    fn change_rule(&self, wanted: &Value) {
        let answer = Client::new().try_post(&self.rules_url(), wanted);
        let answer = answer.expect("an answer");
        assert_eq!(answer.status, 200, "{answer:?}");
        self.wait_for_rules();
    }

    /// Waits until no keys move between the ring and the shard.
    #[track_caller]
    pub fn wait_for_rules(&self) {
        eventually(PATIENCE, "the rules are in force", || {
            Client::new().get(&self.rules_url()).json()["pending"] == false
        });
    }

    fn rules_url(&self) -> String {
        format!("http://{}/cluster/strong", self.admin)
    }
}
