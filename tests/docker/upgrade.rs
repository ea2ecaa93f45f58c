//! Hosts that run the files of 0.7.0, whose Consul has no token or certificate, take today's files.

use std::process::Command;

use super::access::consul_wants_its_token;
use super::engine::succeeded;
use super::hosts::{FILE, is_told, registered, takes_the_secrets};
use super::{Host, SERVED, UP, images, serves};
use crate::support::eventually;
use crate::support::netns::Network;

const RELEASE: &str = "a2e7259f";
const NAMES: [&str; 3] = ["alpha", "beta", "gamma"];

/// The nodes of that release admit clients without tokens. Today's image must be told to.
fn takes_the_old_files(host: &Host) {
    let script = format!(
        "for file in host.yaml init.sh; do git -c safe.directory='*' show {RELEASE}:docker/$file >\"$0/$file\"; done
         sed -i '/QUORATE_CLIENT:/a\\      QUORATE_CLIENT_WITHOUT_TOKENS: \"true\"' \"$0/host.yaml\""
    );
    let mut command = Command::new("sh");
    command.current_dir(env!("CARGO_MANIFEST_DIR"));
    let output = command.args(["-ec", &script]).arg(&host.folder).output();
    succeeded("git", &["show"], &output.expect("a shell"));
}

/// Follows the steps of the changelog. Clients send their token from the start.
#[test]
#[ignore = "make test-full, busy"]
fn hosts_protect_their_consul_one_at_a_time_and_serve_meanwhile() {
    let network = Network::enter(3);
    let hosts = [0, 1, 2].map(|node| Host::start(&network, node));
    let [first, ..] = &hosts;
    for (host, name) in hosts.iter().zip(NAMES) {
        is_told(host, name, &[0, 1, 2]);
        takes_the_old_files(host);
        if name != NAMES[0] {
            takes_the_secrets(host, first);
        }
        host.compose(FILE, &["up", "--detach", "--no-build"]);
    }
    for host in &hosts {
        host.compose(FILE, &UP);
        images::docker_folder(host.folder.parent().expect("a folder"));
    }
    first.compose(FILE, &["run", "--rm", "init", "secrets"]);
    for other in &hosts[1..] {
        takes_the_secrets(other, first);
    }
    for (host, name) in hosts.iter().zip(NAMES) {
        host.compose(FILE, &["up", "--detach", "--wait", "--no-build", "node"]);
        host.compose(FILE, &UP);
        for any in &hosts {
            serves(&any.with_token(), &format!("{name}-{}", any.engine.address));
        }
    }
    for (host, name) in hosts.iter().zip(NAMES) {
        eventually(SERVED, "the node passes in Consul", || {
            registered(host, name).len() == 1
        });
        consul_wants_its_token(host, "127.0.0.1", name);
    }
    for host in &hosts {
        host.compose(FILE, &["down", "--timeout", "0"]);
    }
}
