//! Clusters that are linked as sites. Each site listener stands behind a relay that can be cut.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{sleep, spawn};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::redis::RedisConnection;
use super::{Answer, Client, Cluster, Node, eventually, free_address};

/// Longer than any step of a link takes on a busy machine.
pub const LINK_TIME: Duration = Duration::from_mins(2);
pub const SITE_SECRET: &str = "the-secret-that-the-sites-of-a-test-share";

/// The open connections of a site's relays; `None` while they are cut.
type Gate = Arc<Mutex<Option<Vec<TcpStream>>>>;

/// The time that each byte of the calls to a site takes, and until when its link is busy.
type Bottleneck = Arc<Mutex<Option<(Duration, Instant)>>>;

/// A cluster with site listeners.
pub struct TestSite {
    pub name: String,
    pub cluster: Cluster,
    /// Where other sites reach each node.
    pub addresses: Vec<String>,
    redis: Vec<String>,
    gate: Gate,
    bottleneck: Bottleneck,
    carried: Arc<AtomicUsize>,
}

impl TestSite {
    /// Starts a cluster that is not linked yet.
    pub fn start(name: &str, nodes: usize, extra: &[&str]) -> Self {
        Self::start_with_secret(name, nodes, extra, SITE_SECRET)
    }

    pub fn start_with_secret(name: &str, nodes: usize, extra: &[&str], secret: &str) -> Self {
        let mut site = Self::prepare(name, nodes, extra, secret);
        site.cluster.spawn_all();
        site.cluster.wait_ready();
        site
    }

    /// Chooses ports and directories, and starts no node.
    pub fn prepare(name: &str, nodes: usize, extra: &[&str], secret: &str) -> Self {
        let mut site = Self {
            name: name.to_owned(),
            cluster: Cluster::prepare(nodes, extra),
            addresses: Vec::new(),
            redis: Vec::new(),
            gate: Arc::new(Mutex::new(Some(Vec::new()))),
            bottleneck: Arc::default(),
            carried: Arc::default(),
        };
        std::fs::write(site.cluster.dir.path().join("site-secret"), secret).expect("a file");
        (0..nodes).for_each(|node| site.equip(node));
        site
    }

    /// Gives a prepared node its listeners for sites and for Redis clients.
    pub fn equip(&mut self, node: usize) {
        let (listen, redis) = (free_address(), free_address());
        let secret = self.cluster.dir.path().join("site-secret");
        let (relay, secret) = (
            relay(listen.clone(), self),
            secret.to_str().expect("a path"),
        );
        let flags = [
            "--site-listen",
            &listen,
            "--advertise-site",
            &relay,
            "--site-secret-file",
            secret,
            "--redis",
            &redis,
        ];
        self.cluster.nodes[node]
            .extra
            .extend(flags.map(str::to_owned));
        self.addresses.push(relay);
        self.redis.push(redis);
    }

    /// The first node that runs.
    pub fn node(&self) -> &Node {
        self.cluster.running().next().expect("a running node")
    }

    pub fn redis(&self, node: usize) -> RedisConnection {
        RedisConnection::to(&self.redis[node])
    }

    /// The answer of `GET /sites`.
    pub fn status(&self) -> Value {
        Client::new()
            .get(&format!("http://{}/sites", self.node().admin))
            .json()
    }

    /// The part of it about another site.
    pub fn link_to(&self, other: &Self) -> Value {
        let sites = self.status()["sites"]
            .as_array()
            .cloned()
            .unwrap_or_default();
        sites
            .into_iter()
            .find(|site| site["name"] == *other.name)
            .unwrap_or_default()
    }

    pub fn try_change(&self, verb: &str, body: &Value) -> Answer {
        let url = format!("http://{}/sites/{verb}", self.node().admin);
        Client::new().try_post(&url, body).expect("an answer")
    }

    /// Makes a change. Members that have just started may refuse it at first.
    pub fn change(&self, verb: &str, body: &Value) {
        eventually(
            LINK_TIME,
            &format!("{} takes {verb} {body}", self.name),
            || self.try_change(verb, body).status == 200,
        );
    }

    /// Makes it the first site.
    pub fn create(&self, share: &[&str]) {
        self.change("create", &json!({"name": self.name, "share": share}));
    }

    /// Puts another site on the list. Shared Redis keys without a home become ordinary.
    pub fn add(&self, other: &Self) {
        self.change(
            "add",
            &json!({"name": other.name, "addresses": [other.addresses[0]], "make_ordinary": true}),
        );
    }

    /// Links it to the listed sites, and waits for its copy.
    pub fn join(&self, listed: &[&Self]) {
        for site in listed {
            site.add(self);
        }
        self.change(
            "join",
            &json!({"name": self.name, "addresses": [listed[0].addresses[0]]}),
        );
        self.wait_stage("linked");
        for site in listed {
            site.wait_for(self);
            self.wait_for(site);
        }
    }

    pub fn wait_stage(&self, stage: &str) {
        let is_at = |node: &Node| {
            Client::new()
                .get(&format!("http://{}/sites", node.admin))
                .json()["stage"]
                == stage
        };
        eventually(LINK_TIME, &format!("{} is {stage}", self.name), || {
            self.cluster.running().all(is_at)
        });
    }

    /// Waits until the other site answers, and has all earlier writes of this one.
    pub fn wait_for(&self, other: &Self) {
        let began = Instant::now();
        eventually(
            LINK_TIME,
            &format!("{} has the writes of {}", other.name, self.name),
            || {
                let (waited, link) = (began.elapsed().as_millis(), self.link_to(other));
                link["state"] == "linked"
                    && link["lag_ms"]
                        .as_u64()
                        .is_some_and(|lag| u128::from(lag) <= waited)
            },
        );
    }

    /// Refuses the calls of all other sites. Its own calls still leave.
    pub fn cut(&self) {
        for stream in self
            .gate
            .lock()
            .expect("a lock")
            .take()
            .into_iter()
            .flatten()
        {
            drop(stream.shutdown(Shutdown::Both));
        }
    }

    /// Makes the calls of all other sites share a link of this speed.
    pub fn slow_down(&self, bytes_per_second: u32) {
        let each = Duration::from_secs(1) / bytes_per_second;
        *self.bottleneck.lock().expect("a lock") = Some((each, Instant::now()));
    }

    /// The bytes of all calls to this site so far, and of their answers.
    pub fn carried_bytes(&self) -> usize {
        self.carried.load(Ordering::Relaxed)
    }

    pub fn heal(&self) {
        self.gate.lock().expect("a lock").get_or_insert_default();
    }
}

/// Two linked sites, `eu` and `us`, that share these prefixes.
pub fn two_sites(nodes: usize, extra: &[&str], share: &[&str]) -> [TestSite; 2] {
    let [eu, us] = ["eu", "us"].map(|name| TestSite::start(name, nodes, extra));
    eu.create(share);
    us.join(&[&eu]);
    [eu, us]
}

/// Returns an address that leads to `target` while the site's gate is open.
fn relay(target: String, site: &TestSite) -> String {
    let gate = site.gate.clone();
    let bottleneck = site.bottleneck.clone();
    let carried = site.carried.clone();
    let address = free_address();
    let listener = TcpListener::bind(&address).expect("a socket");
    spawn(move || {
        for caller in listener.incoming().flatten() {
            let mut gate = gate.lock().expect("a lock");
            let (Some(open), Ok(callee)) = (gate.as_mut(), TcpStream::connect(&target)) else {
                continue;
            };
            let ways = [
                (&caller, &callee, bottleneck.clone()),
                (&callee, &caller, Arc::default()),
            ];
            for (from, to, bottleneck) in ways {
                let [mut from, mut to] = [from, to].map(|it| it.try_clone().expect("a socket"));
                drop(to.set_nodelay(true));
                let carried = carried.clone();
                spawn(move || {
                    drop(carry(&mut from, &mut to, &bottleneck, &carried));
                    drop(to.shutdown(Shutdown::Both));
                });
            }
            open.push(caller);
        }
    });
    address
}

fn carry(
    from: &mut TcpStream,
    to: &mut TcpStream,
    bottleneck: &Bottleneck,
    carried: &AtomicUsize,
) -> io::Result<()> {
    let mut buffer = [0; 16_384];
    while let bytes @ 1.. = from.read(&mut buffer)? {
        let arrives = (bottleneck.lock().expect("a lock").as_mut()).map(|(each, busy)| {
            *busy = Instant::now().max(*busy) + *each * u32::try_from(bytes).expect("few bytes");
            *busy
        });
        arrives.inspect(|at| sleep(at.saturating_duration_since(Instant::now())));
        carried.fetch_add(bytes, Ordering::Relaxed);
        to.write_all(&buffer[..bytes])?;
    }
    Ok(())
}
