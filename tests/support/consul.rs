//! A real single-server Consul on free ports of 127.0.0.1. It stores nothing on disk, so a restart
//! loses all its state.

use std::fs::File;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use serde_json::Value;
use tempfile::TempDir;

use super::tools::tool;
use super::{eventually, free_address};

/// How long Consul may take to elect itself on a busy machine.
const LEADER_TIME: Duration = Duration::from_mins(1);
/// The token that has all permissions when ACLs are enabled.
pub const TOKEN: &str = "5ba9d4c8-3d3c-4f7e-9d39-2d8ab1a6f0b1";

/// A Consul agent in server mode.
pub struct Consul {
    pub address: String,
    pub dns: String,
    name: String,
    ports: [String; 3],
    token: Option<&'static str>,
    dir: TempDir,
    child: Option<Child>,
}

impl Consul {
    pub fn start() -> Self {
        Self::start_with(None)
    }

    /// Starts a Consul that refuses requests without a token such as [`TOKEN`].
    pub fn start_guarded() -> Self {
        Self::start_with(Some(TOKEN))
    }

    fn start_with(token: Option<&'static str>) -> Self {
        let address = free_address();
        let mut consul = Self {
            name: format!("test-{}", address.replace([':', '.'], "-")),
            address,
            dns: free_address(),
            ports: [free_address(), free_address(), free_address()],
            token,
            dir: tempfile::tempdir().expect("a temporary directory"),
            child: None,
        };
        consul.spawn();
        consul
    }

    /// Starts Consul with empty state and waits until it has a leader.
    pub fn spawn(&mut self) {
        assert!(self.child.is_none(), "Consul runs already");
        let port = |address: &str| address.rsplit_once(':').map(|(_, p)| p.to_owned());
        let port = |address: &str| port(address).expect("an address with a port");
        let settings_file = self.dir.path().join("settings.json");
        let settings = serde_json::json!({"acl": {"enabled": self.token.is_some(),
            "default_policy": "deny", "tokens": {"master": TOKEN, "agent": TOKEN}},
            "dns_config": {"only_passing": true, "enable_truncate": true}});
        std::fs::write(&settings_file, settings.to_string()).expect("a configuration");
        let log = File::create(self.dir.path().join("consul.log")).expect("a log file");
        let mut command = Command::new(tool("consul"));
        command.args(["agent", "-dev", "-node", &self.name, "-bind", "127.0.0.1"]);
        command.args([
            "-http-port",
            &port(&self.address),
            "-dns-port",
            &port(&self.dns),
        ]);
        command.args(["-grpc-port", "-1", "-server-port", &port(&self.ports[0])]);
        command.args(["-serf-lan-port", &port(&self.ports[1])]);
        command.args(["-serf-wan-port", &port(&self.ports[2])]);
        command.arg("-config-file").arg(&settings_file);
        command
            .stdin(Stdio::null())
            .stderr(Stdio::null())
            .stdout(log);
        self.child = Some(command.spawn().expect("Consul's process"));
        eventually(LEADER_TIME, "Consul has a leader", || self.has_leader());
        let own = &self.get("/v1/agent/self")["Config"]["NodeName"];
        assert_eq!(
            own.as_str(),
            Some(self.name.as_str()),
            "somebody else's Consul"
        );
    }

    /// Kills Consul, which loses all its state.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            child.kill().expect("SIGKILL");
            child.wait().expect("the end of Consul");
        }
    }

    /// The address at which other agents join.
    pub fn gossip(&self) -> &str {
        &self.ports[1]
    }

    fn has_leader(&self) -> bool {
        let leader = self.try_get("/v1/status/leader");
        let leads = leader.is_some_and(|leader| leader.as_str().is_some_and(|at| !at.is_empty()));
        // Consul answers queries only some time after the election.
        leads && self.try_get("/v1/catalog/services").is_some()
    }

    pub fn get(&self, path: &str) -> Value {
        self.try_get(path)
            .unwrap_or_else(|| panic!("GET {path}: refused"))
    }

    pub fn try_get(&self, path: &str) -> Option<Value> {
        let request = ureq::get(format!("http://{}{path}", self.address));
        let request = request.header("x-consul-token", self.token.unwrap_or_default());
        let mut answer = request.call().ok()?;
        let text = answer.body_mut().read_to_string().ok()?;
        serde_json::from_str(&text).ok()
    }

    /// Sends a PUT and returns the answer.
    pub fn put(&self, path: &str, body: &Value) -> String {
        let answer = self.try_put(path, body);
        answer.unwrap_or_else(|error| panic!("PUT {path}: {error}"))
    }

    /// Takes a node out of the balancers, or puts it back, as `consul maint` does.
    pub fn maintain(&self, node: &str, enable: bool) {
        let path = format!("/v1/agent/service/maintenance/quorate-{node}?enable={enable}");
        self.put(&path, &Value::Null);
    }

    fn try_put(&self, path: &str, body: &Value) -> Result<String, ureq::Error> {
        let request = ureq::put(format!("http://{}{path}", self.address));
        let request = request.header("x-consul-token", self.token.unwrap_or_default());
        request.send(body.to_string())?.body_mut().read_to_string()
    }

    /// Creates a token with these rules, once Consul accepts policies. Returns the token's accessor
    /// id and secret id.
    pub fn token(&self, rules: &str) -> (String, String) {
        let policy = serde_json::json!({"Name": "tested", "Rules": rules});
        eventually(LEADER_TIME, "Consul takes a policy", || {
            self.try_put("/v1/acl/policy", &policy).is_ok()
        });
        let token = serde_json::json!({"Policies": [{"Name": "tested"}]});
        let token = self.put("/v1/acl/token", &token);
        let token: Value = serde_json::from_str(&token).expect("JSON");
        let said = |field: &str| token[field].as_str().expect("a text").to_owned();
        (said("AccessorID"), said("SecretID"))
    }

    pub fn revoke(&self, token: &str) {
        let request = ureq::delete(format!("http://{}/v1/acl/token/{token}", self.address));
        let request = request.header("x-consul-token", TOKEN);
        request.call().expect("a token that goes");
    }

    /// The client addresses of the nodes that pass their health checks.
    pub fn passing(&self) -> Vec<String> {
        let entries = self.try_get("/v1/health/service/quorate?passing");
        let entries = entries
            .and_then(|entries| entries.as_array().cloned())
            .unwrap_or_default();
        let address = |entry: &Value| {
            let service = &entry["Service"];
            format!(
                "{}:{}",
                service["Address"].as_str().unwrap_or(""),
                service["Port"]
            )
        };
        let mut all: Vec<String> = entries.iter().map(address).collect();
        all.sort();
        all
    }
}

impl Drop for Consul {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            // The test is over, so an error here cannot be reported.
            drop(child.kill());
            drop(child.wait());
        }
    }
}
