//! A following backup, and the commands that read it.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use quorate::clock::{Stamp, stamp};
use serde_json::Value;

use super::running::Running;
use super::tools::this_build;
use super::{Cluster, eventually};

/// The lines of an export, by their keys.
pub type Exported = BTreeMap<String, Value>;

/// Runs commands in which `DIR` stands for the backup's directory. The commands use the first node as `--admin`, and
/// the last node as `--endpoints`.
#[derive(Clone)]
pub struct FollowedBackup {
    pub dir: PathBuf,
    folder: PathBuf,
    /// The program of the commands; this build by default.
    pub program: PathBuf,
    /// The environment variables of the commands.
    pub variables: Vec<(&'static str, String)>,
}

impl FollowedBackup {
    pub fn of(cluster: &Cluster) -> Self {
        let (first, last) = (&cluster.nodes[0], cluster.nodes.last().unwrap());
        let folder = cluster.dir.path();
        Self {
            dir: folder.join("followed"),
            folder: folder.to_owned(),
            program: this_build(),
            variables: vec![
                ("QUORATE_ADMIN_ENDPOINTS", first.admin.clone()),
                ("QUORATE_ENDPOINTS", last.client.clone()),
            ],
        }
    }

    /// Gives a program the variables, and the cluster's folder as its working directory.
    pub fn prepared(&self, mut command: Command) -> Command {
        command.envs(self.variables.iter().cloned());
        command.current_dir(&self.folder).stdin(Stdio::null());
        command
    }

    pub fn command(&self, words: &str) -> Command {
        let mut command = self.prepared(Command::new(&self.program));
        let words = words.split_whitespace();
        command.args(words.map(|word| word.replace("DIR", self.dir.to_str().unwrap())));
        command
    }

    /// Starts the follower with a round every second, and waits for the first round.
    pub fn follow(&self, flags: &str) -> Running {
        let mut command = self.command(&format!("backup DIR --follow --every 1s {flags}"));
        let mut running = Running::of(&mut command);
        running.has_said("and following", 1);
        running
    }

    /// Runs a command that must end with this code. Returns its output and its messages.
    #[track_caller]
    pub fn run(&self, code: i32, words: &str) -> (String, String) {
        let output = self.command(words).output().unwrap();
        let [out, said] = [output.stdout, output.stderr].map(|it| String::from_utf8(it).unwrap());
        assert_eq!(output.status.code(), Some(code), "{words}: {out}{said}");
        (out, said)
    }

    /// Runs commands that `|` separates. Each must succeed.
    pub fn run_all(&self, commands: &str) {
        for words in commands.split('|') {
            self.run(0, words);
        }
    }

    /// Runs a command that must fail with this code and this text.
    #[track_caller]
    pub fn refuses(&self, code: i32, words: &str, text: &str) {
        let (_, said) = self.run(code, words);
        assert!(said.contains(text), "{words}: {said}");
    }

    #[track_caller]
    pub fn export(&self, words: &str) -> (Exported, String) {
        let (lines, said) = self.run(0, &format!("export {words}"));
        let lines = lines
            .lines()
            .map(|line| serde_json::from_str::<Value>(line).unwrap());
        let named = |line: Value| {
            (
                line["key"]
                    .as_str()
                    .map_or_else(|| line["key"].to_string(), str::to_owned),
                line,
            )
        };
        (lines.map(named).collect(), said)
    }

    pub fn status(&self) -> Value {
        serde_json::from_str(&self.run(0, "backup DIR --status --max-lag 1h").0).unwrap()
    }

    /// Waits for a round that begins after this call, and returns a time after its end.
    #[track_caller]
    pub fn caught_up(&self) -> Stamp {
        let since = stamp();
        eventually(Duration::from_mins(2), "a round", || {
            self.status()["complete_until"]
                .as_str()
                .unwrap()
                .parse::<Stamp>()
                .unwrap()
                > since
        });
        stamp()
    }
}
