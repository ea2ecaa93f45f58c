//! The value of `--from` or `--to`. No error repeats it, since it may hold a password.

use std::env;
use std::os::unix::ffi::OsStringExt;

use crate::commands::arguments::DATABASES;
use crate::config::is_host_port;
use crate::text::percent_decoded;

const FORM: &str = "the URL must have the form redis://[USER:PASSWORD@]HOST[:PORT][/DATABASE], or rediss:// for TLS; valkey:// and valkeys:// mean the same";

/// Whether the URL's scheme selects TLS. `None` if the text does not begin with a Redis or Valkey scheme.
pub(super) fn is_encrypted(text: &str) -> Option<bool> {
    match &*text.split_once("://")?.0.to_ascii_lowercase() {
        "redis" | "valkey" => Some(false),
        "rediss" | "valkeys" => Some(true),
        _ => None,
    }
}

/// A Redis, and how to log in to it.
#[derive(Default, PartialEq, Eq)]
#[cfg_attr(test, derive(Debug))]
pub(super) struct RedisUrl {
    /// `host:port`.
    pub(super) address: String,
    pub(super) is_encrypted: bool,
    pub(super) user: Option<Vec<u8>>,
    pub(super) password: Option<Vec<u8>>,
    /// `None` stands for all.
    pub(super) database: Option<u8>,
}

impl RedisUrl {
    /// Takes the password from `REDISCLI_AUTH` if the URL has none.
    pub(super) fn given(text: &str) -> Result<Self, &'static str> {
        let mut url = Self::parse(text)?;
        let variable = env::var_os("REDISCLI_AUTH").filter(|password| !password.is_empty());
        url.password = url.password.or(variable.map(OsStringExt::into_vec));
        Ok(url)
    }

    fn parse(text: &str) -> Result<Self, &'static str> {
        let (_, rest) = text.split_once("://").ok_or(FORM)?;
        let is_encrypted = is_encrypted(text).ok_or(FORM)?;
        let (login, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        // As for `redis-cli`, a single word is the password.
        let (user, password) = login.split_once(':').unwrap_or(("", login));
        let decoded = |text| -> Result<_, &str> {
            let bytes =
                percent_decoded(text).ok_or("write a % in the URL's user or password as %25")?;
            Ok((!bytes.is_empty()).then_some(bytes))
        };
        let (host, database) = rest.split_once('/').unwrap_or((rest, ""));
        let has_port = host.contains(':') && !host.ends_with(']');
        let address = [host, if has_port { "" } else { ":6379" }].concat();
        if !is_host_port(&address) || !database.bytes().all(|byte| byte.is_ascii_digit()) {
            return Err(FORM);
        }
        let number = database.parse().ok().filter(|number| *number < DATABASES);
        if number.is_none() && !database.is_empty() {
            return Err("the URL's database must be 0 to 15, since Quorate has no others");
        }
        Ok(Self {
            address,
            is_encrypted,
            user: decoded(user)?,
            password: decoded(password)?,
            database: number,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_part_of_a_url_but_the_host_is_optional() {
        for (text, address, user, password, database) in [
            ("redis://cache", "cache:6379", None, None, None),
            ("REDIS://[::1]/", "[::1]:6379", None, None, None),
            ("rediss://[::1]:7/15", "[::1]:7", None, None, Some(15)),
            ("valkey://h", "h:6379", None, None, None),
            ("valkeys://h:7", "h:7", None, None, None),
            ("redis://pw@h/0", "h:6379", None, Some("pw"), Some(0)),
            ("redis://:a/b@c:d@h", "h:6379", None, Some("a/b@c:d"), None),
            ("redis://ada:%25+@h:1", "h:1", Some("ada"), Some("%+"), None),
        ] {
            let url = RedisUrl {
                address: address.to_owned(),
                is_encrypted: text.starts_with("rediss") || text.starts_with("valkeys"),
                user: user.map(Vec::from),
                password: password.map(Vec::from),
                database,
            };
            assert_eq!(RedisUrl::parse(text), Ok(url));
        }
    }

    #[test]
    fn anything_else_is_refused() {
        for text in [
            "h:1",
            "http://h",
            "redis://",
            "redis://u:pw",
            "redis://h/16",
            "redis://h/0?db=1",
            "redis://:%@h",
        ] {
            assert!(RedisUrl::parse(text).is_err(), "{text}");
        }
    }
}
