//! `quorate doctor`: checks the machine and the network of a node, and says what to change. The
//! node may be running or stopped; a running one also gives the verdict on its cluster.
//! With `--from` it checks a Redis before a move instead.

mod live_commands;
mod node_user;
mod redis_move;

use std::fs::{self, File};
use std::io::{self, Write};
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use futures_util::future::join_all;
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::timeout;

use self::live_commands::LiveCommands;
use super::admin::AdminArgs;
use super::endpoints::{AuthorityArgs, TimeoutArgs, seconds};
use super::failure::CliError;
use super::import::redis_access::{RedisAccess, RedisCertificateArgs};
use super::import::redis_source::{monitor, survey};
use super::local_node::{connectable, local_endpoint};
use super::status::findings;
use super::status::survey::judged;
use crate::client::connection::{Broken, Connection, write_request};
use crate::client::response::header;
use crate::client::{Answer, Client, Credentials, HTTPS, Request};
use crate::clock::{monotonic, stamp};
use crate::config::{Config, Settings};
use crate::limits::open_files;
use crate::names;
use crate::security::certificate::pinned;
use crate::security::peers::PeerIdentity;
use crate::storage::directory::check_mounted;
use crate::storage::{Disk, Space, free_space};
use crate::terminal::{OutputArgs, Streams, printable};
use crate::wire::findings::ClusterVerdict;

/// How long another program may take to answer.
const TIMEOUT: Duration = Duration::from_secs(2);
/// A lower limit of open files allows too few connections.
const FEW_FILES: usize = 4096;

/// The recommended limit of open files. With it, a node can accept enough client connections to log no warning.
const ENOUGH_FILES: usize = 10_000;
/// The number of disk writes that are timed.
const SYNCS: u32 = 8;
/// A longer sync time is reported as slow.
const SLOW_SYNC: Duration = Duration::from_millis(20);
/// The tolerated clock difference. The `Date` header has only whole seconds.
const CLOCK_SECONDS: u64 = 2;

/// The arguments of `doctor`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Check instead what the programs of this Redis would miss in Quorate; a URL as for import
    #[arg(long, value_name = "URL")]
    from: Option<String>,
    /// Also watch its commands and scripts for this long, or until Ctrl-C. MONITOR slows Redis down
    #[arg(long, value_name = "SECONDS", value_parser = seconds, requires = "from")]
    watch: Option<Duration>,
    /// Look at all its keys instead of a sample
    #[arg(long, requires = "from")]
    all_keys: bool,
    /// File that contains the operator token, with which a running node is asked for its findings
    #[arg(long, env = "QUORATE_TOKEN_FILE", value_name = "FILE")]
    token_file: Option<PathBuf>,
    #[command(flatten)]
    certificate: RedisCertificateArgs,
    #[command(flatten)]
    authority: AuthorityArgs,
    #[command(flatten)]
    timeout: TimeoutArgs,
    #[command(flatten)]
    node: Settings,
    #[command(flatten)]
    output: OutputArgs,
}

/// The result of one check. An error says what to change.
type CheckResult = Result<String, String>;

/// What the doctor has found.
struct Diagnosis {
    /// Remarks that do not count as problems, such as the node's start-up warnings.
    notices: Vec<String>,
    checks: Vec<CheckResult>,
    /// The verdict of the running node, and the flags that its commands need.
    verdict: Option<(ClusterVerdict, String)>,
}

/// Runs all checks. Fails if any of them finds a problem. The verdict on the cluster does not change the exit code.
pub(super) async fn run(args: Args, streams: &mut Streams<'_>) -> Result<(), CliError> {
    let found = match &args.from {
        Some(url) => check_redis(url, &args).await?,
        None => check_node(&args, streams).await?,
    };
    print(&found, args.output, streams)?;
    match found.checks.iter().filter(|check| check.is_err()).count() {
        0 => Ok(()),
        wrong => Err(CliError::Problems(wrong)),
    }
}

async fn check_redis(url: &str, args: &Args) -> Result<Diagnosis, CliError> {
    let redis = RedisAccess::new(url, &args.certificate, &args.authority, args.timeout)?;
    let (mut interrupt, mut live) = (signal(SignalKind::interrupt())?, None);
    if let Some(time) = args.watch {
        let live = live.insert(LiveCommands::default());
        let end = async {
            let _interrupted_or_over = timeout(time, interrupt.recv()).await;
        };
        monitor(&redis, end, |line| live.take(line))
            .await
            .map_err(redis.failed())?;
    }
    let found = tokio::select! {
        found = survey(&redis, args.all_keys) => found.map_err(redis.failed())?,
        _ = interrupt.recv() => return Err(CliError::Interrupted),
    };
    let (notices, checks) = redis_move::judge(&found, live.as_ref());
    Ok(Diagnosis {
        notices,
        checks,
        verdict: None,
    })
}

async fn check_node(args: &Args, streams: &mut Streams<'_>) -> Result<Diagnosis, CliError> {
    let config = Config::load(args.node.clone())?;
    let mut findings: Vec<CheckResult> = vec![Ok("the configuration is valid".to_owned())];
    let access = node_user::check(args.node.clone(), &config);
    findings.extend(access.findings);
    let mut notices = access.notices;
    let mut verdict = None;
    match running_node(&config).await {
        Err(silence) => findings.push(Err(silence)),
        Ok(Some(finding)) => {
            findings.push(finding);
            let admin = AdminArgs::of_node(&config, args.token_file.clone(), args.timeout);
            match judged(&admin, streams).await {
                Ok(judged) => verdict = Some((judged.verdict, admin.typed_flags())),
                Err(why) => {
                    notices.push(format!("the health of the cluster was not checked: {why}"));
                }
            }
            if let Some(redis) = config.listen.redis {
                let at = connectable(&redis.to_string());
                findings.push(reachable("the Redis listener", &at).await);
            }
        }
        Ok(None) => findings.extend(ports(&config)),
    }
    findings.push(Ok(format!("the node may use {}", config.memory)));
    findings.push(files(open_files()));
    findings.extend(disk(&config.data_dir));
    let own = &config.advertise;
    for address in [&own.client, &own.admin, &own.peer] {
        let host = address
            .rsplit_once(':')
            .map_or(&**address, |(host, _)| host);
        if names::renewed(address, TIMEOUT).await.addresses.is_empty() {
            findings.push(Err(format!(
                "this node advertises the host name {host}, which does not resolve: add it to \
                 DNS, or set an address with --advertise-client, --advertise-admin and \
                 --advertise-peer"
            )));
        }
    }
    findings.extend(join_all(config.seeds.iter().map(|seed| peer(&config, seed))).await);
    if let Some(consul) = &config.consul {
        findings.push(reachable("the Consul agent", &consul.address).await);
    }
    Ok(Diagnosis {
        notices,
        checks: findings,
        verdict,
    })
}

fn print(found: &Diagnosis, output: OutputArgs, streams: &mut Streams<'_>) -> io::Result<()> {
    let notices = found.notices.iter().map(|text| ("note", text));
    let lines = notices.chain(found.checks.iter().map(|check| match check {
        Ok(text) => ("ok", text),
        Err(text) => ("change", text),
    }));
    let shown = lines
        .clone()
        .map(|(state, text)| json!({"state": state, "finding": text}));
    let verdict = found.verdict.as_ref().map(|(verdict, _)| verdict);
    let report = json!({"findings": shown.collect::<Vec<Value>>(), "verdict": verdict});
    let show = |_: &Value, streams: &mut Streams<'_>| {
        for (state, text) in lines {
            writeln!(streams.data, "{state:<6} {}", printable(text))?;
        }
        found.verdict.iter().try_for_each(|(verdict, flags)| {
            writeln!(streams.data)?;
            findings::print(verdict, flags, streams.data)
        })
    };
    output.report(&report, show, streams)
}

/// The state of the node, if it is running. Fails if a process holds the node's port and does not answer as one.
async fn running_node(config: &Config) -> Result<Option<CheckResult>, String> {
    let (at, certificate) = local_endpoint(config.listen.client, config.trust.client_tls.as_ref());
    let credentials = Credentials {
        tls: certificate
            .map(|file| pinned("--tls-cert", &file))
            .transpose()?,
        ..Credentials::default()
    };
    let mut client = Client::new(&at).with(&credentials);
    let began = monotonic();
    match client.ask(&Request::get("/livez"), TIMEOUT).await {
        Ok(live) if live.is_success() && live.body.starts_with(br#"{"status":"live"#) => {}
        Err(_) if began.elapsed() >= TIMEOUT && is_in_use(config.listen.client) => {
            return Err(format!(
                "--client {at} is in use, but does not answer: if that is the node, it is frozen or \
                 still opens its store, so read its log and restart it. Otherwise choose another \
                 address, or stop the program that uses it"
            ));
        }
        Ok(_) | Err(_) => return Ok(None),
    }
    let ready = client.ask(&Request::get("/readyz"), TIMEOUT).await;
    Ok(ready.ok().map(|ready| readiness(&at, &ready)))
}

fn is_in_use(address: SocketAddr) -> bool {
    TcpListener::bind(address).is_err_and(|why| why.kind() == io::ErrorKind::AddrInUse)
}

/// The answer of `GET /readyz` while the node is not ready.
#[derive(Debug, Default, serde::Deserialize)]
struct NotReadyAnswer {
    reason: Option<String>,
    waiting_for: Option<String>,
}

fn readiness(at: &str, ready: &Answer) -> CheckResult {
    if ready.is_success() {
        return Ok(format!("a node is running at {at} and is ready"));
    }
    let body: NotReadyAnswer = serde_json::from_slice(&ready.body).unwrap_or_default();
    let why = body.reason.iter().chain(&body.waiting_for);
    let why: Vec<String> = why.map(|it| printable(it)).collect();
    Err(format!(
        "a node is running at {at} but is not ready: {}",
        why.join(", ")
    ))
}

fn ports(config: &Config) -> Vec<CheckResult> {
    let listen = config.listen;
    let all = [
        ("--client", Some(listen.client)),
        ("--admin", Some(listen.admin)),
        ("--peer", Some(listen.peer)),
        ("--redis", listen.redis),
        ("--site-listen", listen.site),
    ];
    let free = |(flag, address): (&str, SocketAddr)| match TcpListener::bind(address) {
        Ok(_) => Ok(format!("{flag} {address} is free")),
        Err(why) => Err(format!(
            "{flag} {address}: {why}; choose another address, or stop the program that uses it"
        )),
    };
    let used = all.into_iter().filter_map(|(flag, it)| Some((flag, it?)));
    used.map(free).collect()
}

fn files(limit: usize) -> CheckResult {
    if limit < FEW_FILES {
        return Err(format!(
            "the open file limit is {limit}, which includes connections: raise it to {ENOUGH_FILES} \
             or more (LimitNOFILE, or ulimit -n)"
        ));
    }
    Ok(format!("the open file limit is {limit}"))
}

fn disk(data_dir: &Path) -> Vec<CheckResult> {
    if let Err(why) = check_mounted(data_dir) {
        return vec![Err(why.to_string())];
    }
    let existing = data_dir.ancestors().find(|folder| folder.is_dir());
    let existing = existing.map_or_else(|| PathBuf::from("."), Path::to_owned);
    let at = existing.display();
    let space = free_space(&existing).map_err(|why| format!("{at}: {why}"));
    let space = space.and_then(|Disk { space, free, reserve }| {
        let mib = |bytes: u64| bytes >> 20;
        match space {
            Space::Ample => Ok(format!("{at} has {} MiB of free space", mib(free))),
            Space::Low | Space::Full => Err(format!(
                "{at} has {} MiB of free space, and a node refuses writes below {} MiB: free some \
                 space",
                mib(free),
                mib(reserve)
            )),
        }
    });
    let sync = match sync_time(&existing) {
        Ok(time) if time < SLOW_SYNC => Ok(format!("a disk sync takes {time:.1?}")),
        Ok(time) => Err(format!(
            "a disk sync takes {time:.0?}, and every write waits for one: use a faster disk for \
             --data-dir"
        )),
        Err(why) => Err(format!(
            "{at}: {why}; --data-dir must be writable by the user that runs the node"
        )),
    };
    vec![space, sync]
}

/// The mean time of a small write with its sync.
fn sync_time(folder: &Path) -> io::Result<Duration> {
    let path = folder.join(format!(".quorate-doctor-{}", std::process::id()));
    let mut file = File::create_new(&path)?;
    // A failed write must not leave a foreign file in the data directory.
    fs::remove_file(&path)?;
    let begun = monotonic();
    for _ in 0..SYNCS {
        file.write_all(&[0; 4096])?;
        file.sync_data()?;
    }
    Ok(begun.elapsed() / SYNCS)
}

async fn reachable(what: &str, address: &str) -> CheckResult {
    let known = names::renewed(address, TIMEOUT).await;
    if known.addresses.is_empty() {
        let why = known.trouble.unwrap_or_default();
        return Err(format!(
            "{what} {address}: {why}; check the host name and DNS"
        ));
    }
    match timeout(TIMEOUT, TcpStream::connect(&*known.addresses)).await {
        Ok(Ok(_)) => Ok(format!("{what} {address} is reachable")),
        Ok(Err(why)) => Err(format!("{what} {address}: {why}; check that it is running")),
        Err(_) => Err(format!(
            "{what} {address} does not answer: check that it is running and that no firewall \
             blocks it"
        )),
    }
}

/// Checks a seed: it must be reachable, be a peer listener, and have a similar clock.
async fn peer(config: &Config, address: &str) -> CheckResult {
    let reached = reachable("the seed", address).await?;
    let tls = PeerIdentity::new(config.trust.cluster.clone()).client();
    let endpoint = match &tls {
        Some(_) => [HTTPS, address].concat(),
        None => address.to_owned(),
    };
    let mut request = Vec::new();
    write_request(&mut request, "GET", "/", address, "", None);
    let asking = async {
        let mut connection = Connection::open(&endpoint, tls.as_ref()).await?;
        let answer = connection.exchange(&request).await?;
        let seconds = header(answer.head, "date").and_then(clock_difference);
        Ok((answer.body.starts_with(b"{"), seconds))
    };
    let answer = timeout(TIMEOUT, asking).await;
    match answer.unwrap_or(Err(Broken::TimedOut)) {
        Ok((true, _)) => Err(format!(
            "{address} is a client or admin address: a seed must be the --peer address of a node"
        )),
        Ok((false, Some(seconds))) if seconds > CLOCK_SECONDS => Err(format!(
            "the clock of {address} differs from this machine's by {seconds} s: synchronise both \
             clocks"
        )),
        Ok((false, Some(_))) => Ok(format!("{reached}, and its clock is in sync")),
        Ok((false, None)) => Ok(reached),
        Err(Broken::Connect(why)) => Err(format!(
            "the seed {address} is reachable, but not as a node of this cluster: {why}; check \
             that both use the same --cluster-secret-file, and that this is its --peer port"
        )),
        Err(why) => Err(format!(
            "the seed {address} is reachable, but does not answer as a node: {why}; check that \
             this is its --peer port"
        )),
    }
}

fn clock_difference(date: &str) -> Option<u64> {
    let theirs = httpdate::parse_http_date(date).ok()?;
    let theirs = theirs.duration_since(UNIX_EPOCH).ok()?.as_secs();
    Some(theirs.abs_diff(stamp().0 / 1000))
}
