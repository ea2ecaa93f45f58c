//! The files for authentication: secrets, tokens and certificates.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use super::address::HostPort;
use super::address::Listener;
use super::{ConfigError, Settings};
use crate::security::certificate::{self, ServerCertificate};
use crate::security::peers::ClusterKeys;
use crate::security::secret::{self, Secret};
use crate::security::tokens::Tokens;
use crate::security::watched::{Look, Watched};

pub(super) const DEVELOPMENT_SECRET: &str =
    "no --cluster-secret-file: using the development secret, on loopback addresses only";

const ONLY_STATUS: &str = "--client-tokens-file is set without --admin-token-file, so the admin \
    listener shows only the status and the metrics: backups and changes of the cluster are refused";

const SECRET_FLAG: &str = "--cluster-secret-file";

/// The credentials of a node. They are reloaded when their files change.
#[derive(Debug, Clone)]
pub struct Trust {
    /// The cluster's keys. Without a secret file they come from the development secret.
    pub cluster: Arc<Watched<ClusterKeys>>,
    /// The keys of the link to other sites, if there is a listener for them.
    pub sites: Option<Arc<Watched<ClusterKeys>>>,
    /// Operator tokens; `None` only if the admin listener is on loopback.
    pub operators: Option<Arc<Watched<Tokens>>>,
    /// Client tokens; `None` allows everything.
    pub clients: Option<Arc<Watched<Tokens>>>,
    /// TLS for the client listener and for Redis clients; `None` for plain connections.
    pub client_tls: Option<Arc<Watched<ServerCertificate>>>,
    /// TLS for the admin listener; `None` for plain HTTP.
    pub admin_tls: Option<Arc<Watched<ServerCertificate>>>,
    /// Names under which browsers may reach the listeners, beside those that are advertised.
    pub hosts: Vec<String>,
}

impl Trust {
    /// Whether any listener needs tokens. Otherwise every operator may read all keys.
    pub fn has_tokens(&self) -> bool {
        self.operators.is_some() || self.clients.is_some()
    }

    /// The files to poll for changes.
    pub fn files(&self) -> Vec<Arc<dyn Look>> {
        let mut files: Vec<Arc<dyn Look>> = vec![self.cluster.clone()];
        files.extend(self.sites.clone().map(|keys| keys as Arc<dyn Look>));
        for tokens in [&self.operators, &self.clients].into_iter().flatten() {
            files.push(tokens.clone());
        }
        for certificate in [&self.client_tls, &self.admin_tls].into_iter().flatten() {
            files.push(certificate.clone());
        }
        files
    }
}

pub(super) fn check(
    settings: &Settings,
    listeners: &[Listener; 3],
    redis: Option<&Listener>,
    notices: &mut Vec<String>,
) -> Result<Trust, ConfigError> {
    let [client, admin, _] = listeners;
    let operators = settings.admin_token_file.clone().map(|file| {
        let flag = "--admin-token-file";
        notices.extend(secret::is_open(flag, &file).filter(|_| Tokens::is_bare(&file)));
        watched(flag, [file], move |[file]| {
            Tokens::read_of_operators(flag, file)
        })
    });
    if operators.is_none() && !admin.listen.ip().is_loopback() {
        return Err(ConfigError(format!(
            "--admin {} is not a loopback address, so --admin-token-file is required",
            admin.listen
        )));
    }
    let clients = settings.client_tokens_file.clone().map(|file| {
        let flag = "--client-tokens-file";
        watched(flag, [file], move |[file]| Tokens::read(flag, file))
    });
    if clients.is_none() {
        let is_allowed = settings.client_without_tokens;
        notices.extend(without_tokens(client, is_allowed, "every key")?);
    }
    if let Some(redis) = redis.filter(|_| clients.is_none()) {
        let is_allowed = settings.redis_without_tokens;
        notices.extend(without_tokens(redis, is_allowed, "the Redis keys")?);
    }
    if clients.is_some() && operators.is_none() {
        notices.push(ONLY_STATUS.to_owned());
    }
    let for_clients = ["--tls-cert", "--tls-key"];
    let for_operators = ["--admin-tls-cert", "--admin-tls-key"];
    let hosts = settings.allowed_hosts.iter().flatten();
    let hosts = hosts.map(|host| host.trim().to_ascii_lowercase());
    let cluster = cluster(settings, listeners.iter().chain(redis), notices)?;
    let trust = Trust {
        sites: sites(settings, &cluster, notices)?,
        cluster,
        operators: operators.transpose()?,
        clients: clients.transpose()?,
        client_tls: tls(
            for_clients,
            [&settings.tls_cert, &settings.tls_key],
            notices,
        )?,
        admin_tls: tls(
            for_operators,
            [&settings.admin_tls_cert, &settings.admin_tls_key],
            notices,
        )?,
        hosts: hosts.filter(|host| !host.is_empty()).collect(),
    };
    let reports = trust.files().into_iter().filter_map(|file| file.report());
    notices.extend(reports.flat_map(|report| [report.problems, report.warnings].concat()));
    notices.extend(trust.hosts.iter().filter_map(|host| unmatchable_host(host)));
    Ok(trust)
}

/// The notice for an entry of `--allowed-hosts` that no `Host` header equals.
fn unmatchable_host(host: &str) -> Option<String> {
    host.contains([',', ' ', '*', '/']).then(|| {
        format!(
            "--allowed-hosts {host:?} matches no host: list each name separately, without a \
             scheme, path or wildcard"
        )
    })
}

/// The notice for a listener without tokens, if other machines can reach it. Scanners find such
/// ports within hours, so it is refused unless the operator has allowed it for this listener.
fn without_tokens(
    listener: &Listener,
    is_allowed: Option<bool>,
    keys: &str,
) -> Result<Option<String>, ConfigError> {
    let Listener { flag, listen, .. } = listener;
    if listen.ip().is_loopback() {
        return Ok(None);
    }
    if is_allowed != Some(true) {
        return Err(ConfigError(format!(
            "{flag} {listen} is not a loopback address: set --client-tokens-file, or \
             {flag}-without-tokens if every machine that can reach it may read and write {keys}"
        )));
    }
    Ok(Some(format!(
        "{flag} {listen} is reachable from other machines, so anyone there can read and write \
         {keys}: restrict access with --client-tokens-file"
    )))
}

fn watched<T, const N: usize>(
    flag: &'static str,
    files: [PathBuf; N],
    read: impl Fn(&[PathBuf; N]) -> Result<T, String> + Send + Sync + 'static,
) -> Result<Arc<Watched<T>>, ConfigError> {
    Watched::open(flag, files, read).map_err(ConfigError)
}

/// Loads the secrets. Without a file it uses the development secret, but only if no other machine
/// can connect, and the node trusts every local user.
fn cluster<'a>(
    settings: &Settings,
    listeners: impl Iterator<Item = &'a Listener>,
    notices: &mut Vec<String>,
) -> Result<Arc<Watched<ClusterKeys>>, ConfigError> {
    if let Some(file) = settings.cluster_secret_file.clone() {
        notices.extend(secret::is_open(SECRET_FLAG, &file));
        let read = |[file]: &[PathBuf; 1]| {
            let keys = ClusterKeys::new(secret::read_lines(SECRET_FLAG, file)?);
            keys.map_err(|why| why.to_string())
        };
        return watched(SECRET_FLAG, [file], read);
    }
    let addresses = listeners.flat_map(|l| {
        let listen = (l.flag, HostPort::from(l.listen));
        [listen, (l.advertise_flag, l.advertise.clone())]
    });
    for (flag, address) in addresses {
        if !address.is_loopback() {
            return Err(ConfigError(format!(
                "{flag} {address} is not a loopback address, so --cluster-secret-file is required"
            )));
        }
    }
    let token_files = [
        ("--client-tokens-file", &settings.client_tokens_file),
        ("--admin-token-file", &settings.admin_token_file),
    ];
    if let Some((flag, _)) = token_files.iter().find(|(_, file)| file.is_some()) {
        return Err(ConfigError(format!(
            "{flag} requires {SECRET_FLAG}, or any local user could bypass the tokens through the \
             peer port; generate a secret with openssl rand -hex 32"
        )));
    }
    notices.push(DEVELOPMENT_SECRET.to_owned());
    Ok(Watched::fixed(ClusterKeys::plain(vec![
        Secret::development(),
    ])))
}

/// Loads the secrets of the link. With the cluster's own, another site could pass for a member.
fn sites(
    settings: &Settings,
    cluster: &Arc<Watched<ClusterKeys>>,
    notices: &mut Vec<String>,
) -> Result<Option<Arc<Watched<ClusterKeys>>>, ConfigError> {
    const FLAG: &str = "--site-secret-file";
    let (Some(file), cluster) = (settings.site_secret_file.clone(), cluster.clone()) else {
        return Ok(None);
    };
    notices.extend(secret::is_open(FLAG, &file));
    let read = move |[file]: &[PathBuf; 1]| {
        let secrets = secret::read_lines(FLAG, file)?;
        if secrets
            .iter()
            .any(|secret| cluster.now().secrets().contains(secret))
        {
            return Err(format!(
                "{FLAG} {}: holds a secret of {SECRET_FLAG}; generate another one with openssl rand -hex 32",
                file.display()
            ));
        }
        ClusterKeys::new(secrets).map_err(|why| why.to_string())
    };
    watched(FLAG, [file], read).map(Some)
}

/// The certificate of a listener, if it has one.
fn tls(
    flags: [&'static str; 2],
    files: [&Option<PathBuf>; 2],
    notices: &mut Vec<String>,
) -> Result<Option<Arc<Watched<ServerCertificate>>>, ConfigError> {
    let [certificate, key] = match files {
        [None, None] => return Ok(None),
        [Some(certificate), Some(key)] => [certificate.clone(), key.clone()],
        [Some(_), None] | [None, Some(_)] => {
            let [certificate, key] = flags;
            return Err(ConfigError(format!(
                "{certificate} and {key} must be set together"
            )));
        }
    };
    notices.extend(secret::is_open(flags[1], &key));
    // An expired certificate does not stop the node, since its peers need its data.
    let is_new = AtomicBool::new(false);
    let read = move |[certificate, key]: &[PathBuf; 2]| {
        let read = certificate::read(flags, [certificate, key])?;
        if is_new.swap(true, Relaxed) {
            read.check_time(flags[0], certificate)?;
        }
        Ok(read)
    };
    watched(flags[0], [certificate, key], read).map(Some)
}
