//! `host:port`, as operators write it.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use super::ConfigError;

/// One listener: its flags, and its two addresses.
pub(super) struct Listener {
    pub(super) flag: &'static str,
    pub(super) advertise_flag: &'static str,
    pub(super) listen: SocketAddr,
    pub(super) advertise: HostPort,
}

/// A host, by address or by name, and a port other than 0. `localhost` is 127.0.0.1.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct HostPort {
    host: Host,
    port: u16,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Host {
    Ip(IpAddr),
    Name(String),
}

/// Whether the text is `host:port`.
pub(crate) fn is_host_port(text: &str) -> bool {
    HostPort::parse(text).is_some()
}

impl HostPort {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let (host, port) = text.rsplit_once(':')?;
        let digits = port.bytes().all(|b| b.is_ascii_digit());
        let port = port.parse().ok().filter(|port| *port != 0 && digits)?;
        let host = match host.strip_prefix('[').and_then(|h| h.strip_suffix(']')) {
            Some(v6) => Host::Ip(IpAddr::V6(v6.parse().ok()?)),
            None => named(host)?,
        };
        Some(Self { host, port })
    }

    /// Parses the value of a flag.
    pub(super) fn of(flag: &str, value: &str) -> Result<Self, ConfigError> {
        Self::parse(value).ok_or_else(|| {
            ConfigError(format!(
                "{flag} {value:?}: must be a host and a port from 1 to 65535, such as node1:8082"
            ))
        })
    }

    /// Whether only this machine can reach it.
    pub(super) fn is_loopback(&self) -> bool {
        matches!(self.host, Host::Ip(ip) if ip.is_loopback())
    }

    /// Whether it is a wildcard address, which cannot be advertised.
    pub(super) fn is_unspecified(&self) -> bool {
        matches!(self.host, Host::Ip(ip) if ip.is_unspecified())
    }

    /// Whether this address has the given port, and the machine's short or full name.
    pub(super) fn is_on(&self, machine: &str, port: u16) -> bool {
        let Host::Name(name) = &self.host else {
            return false;
        };
        let is_short_for = |short: &str, full: &str| {
            let rest = full.strip_prefix(short);
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
        };
        self.port == port && (is_short_for(name, machine) || is_short_for(machine, name))
    }

    /// The same host with another port.
    pub(super) fn with_port(&self, port: u16) -> Self {
        let host = self.host.clone();
        Self { host, port }
    }

    /// The address to listen on; `None` for a name.
    pub(super) fn socket(&self) -> Option<SocketAddr> {
        match self.host {
            Host::Ip(ip) => Some(SocketAddr::new(ip, self.port)),
            Host::Name(_) => None,
        }
    }
}

impl From<SocketAddr> for HostPort {
    fn from(address: SocketAddr) -> Self {
        Self {
            host: Host::Ip(address.ip()),
            port: address.port(),
        }
    }
}

fn named(host: &str) -> Option<Host> {
    let plain = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'-' | b'_');
    if let Ok(ip) = host.parse::<Ipv4Addr>() {
        return Some(Host::Ip(IpAddr::V4(ip)));
    }
    match host {
        "localhost" => Some(Host::Ip(IpAddr::V4(Ipv4Addr::LOCALHOST))),
        name if (1..=253).contains(&name.len()) && name.bytes().all(plain) => {
            Some(Host::Name(name.to_ascii_lowercase()))
        }
        _ => None,
    }
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.host {
            Host::Ip(ip) => SocketAddr::new(*ip, self.port).fmt(f),
            Host::Name(name) => write!(f, "{name}:{}", self.port),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_an_ip_or_a_name_and_a_port() {
        let rows = [
            ("127.0.0.1:8080", Some("127.0.0.1:8080")),
            ("localhost:1", Some("127.0.0.1:1")),
            ("[::1]:65535", Some("[::1]:65535")),
            ("0.0.0.0:80", Some("0.0.0.0:80")),
            ("Node-1.example_x:8082", Some("node-1.example_x:8082")),
            ("", None),
            ("8080", None),
            (":8080", None),
            ("host", None),
            ("host:", None),
            ("host:0", None),
            ("host:+1", None),
            ("host:65536", None),
            ("::1:80", None),
            ("[::1]", None),
            ("[host]:80", None),
            ("a b:80", None),
            ("http://host:80", None),
        ];
        for (text, want) in rows {
            let got = HostPort::parse(text).map(|a| a.to_string());
            assert_eq!(got.as_deref(), want, "{text:?}");
        }
    }

    #[test]
    fn a_machine_has_a_short_and_a_full_name() {
        let rows = [
            ("node1:8082", "node1", true),
            ("Node1.example:8082", "node1", true),
            ("node1:8082", "node1.example", true),
            ("node1.example:8082", "node1.example", true),
            ("node10:8082", "node1", false),
            ("node1:8092", "node1", false),
            ("node1:8082", "node10", false),
            ("node1:8082", "", false),
            ("10.0.0.1:8082", "10.0.0.1", false),
        ];
        for (text, machine, is_there) in rows {
            let address = HostPort::parse(text).unwrap();
            assert_eq!(address.is_on(machine, 8082), is_there, "{text} {machine}");
        }
    }

    #[test]
    fn loopback_and_unspecified_are_told_apart() {
        let rows = [
            ("127.9.9.9:1", true, false),
            ("localhost:1", true, false),
            ("[::1]:1", true, false),
            ("0.0.0.0:1", false, true),
            ("[::]:1", false, true),
            ("10.0.0.1:1", false, false),
            ("n1:1", false, false),
        ];
        for (text, loopback, unspecified) in rows {
            let address = HostPort::parse(text).unwrap();
            assert_eq!(address.is_loopback(), loopback, "{text}");
            assert_eq!(address.is_unspecified(), unspecified, "{text}");
        }
    }
}
