//! The words of `CLIENT TRACKING`. Errors have the words of Redis 7.0.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::commands::arguments::{Parsed, SYNTAX, fixed, integer, is, shown};
use crate::commands::reply::RespReply;
use crate::dynamo::key::MAX_KEY_BYTES;

/// The most prefixes of one client.
const PREFIXES: usize = 256;

/// What a client has asked for.
#[derive(Debug, Clone, Default)]
pub(in crate::resp) struct TrackingOptions {
    /// With `BCAST`, the prefixes of all keys of which it is told. Otherwise it is told of the keys that it has read.
    pub(in crate::resp) prefixes: Option<BTreeSet<Bytes>>,
    /// `true` for `OPTIN`, and `false` for `OPTOUT`.
    pub(in crate::resp) opts_in: Option<bool>,
    pub(in crate::resp) noloop: bool,
    pub(in crate::resp) redirect: Option<u64>,
}

fn check_overlap<'a>(
    prefix: &[u8],
    others: impl IntoIterator<Item = &'a Bytes>,
    which: &str,
) -> Parsed<()> {
    others.into_iter().find(|it| it.starts_with(prefix) || prefix.starts_with(it)).map_or(Ok(()), |other| {
        Err(RespReply::error(format!(
            "ERR Prefix '{}' overlaps with {which} prefix '{}'. Prefixes for a single client must not overlap.", shown(prefix), shown(other))))
    })
}

/// Adds the prefixes that a command names. Without any, it means all keys.
fn with_prefixes(mut prefixes: BTreeSet<Bytes>, named: Vec<&Bytes>) -> Parsed<BTreeSet<Bytes>> {
    if prefixes.len() + named.len() > PREFIXES || named.iter().any(|it| it.len() > MAX_KEY_BYTES) {
        return Err(RespReply::error(format!(
            "ERR a client may track {PREFIXES} prefixes of up to {MAX_KEY_BYTES} bytes each"
        )));
    }
    for (at, prefix) in named.iter().enumerate() {
        check_overlap(prefix, &prefixes, "an existing")?;
        check_overlap(
            prefix,
            named.iter().copied().skip(at + 1),
            "another provided",
        )?;
    }
    prefixes.extend(named.is_empty().then(Bytes::new));
    prefixes.extend(named.into_iter().map(|it| Bytes::copy_from_slice(it)));
    Ok(prefixes)
}

impl TrackingOptions {
    /// Parses the words after `CLIENT TRACKING`, for a client that has the options `old`. `None` turns the tracking off.
    pub(in crate::resp) fn parse(words: &[Bytes], old: Option<&Self>) -> Parsed<Option<Self>> {
        let (mut new, mut named, mut flags) = (Self::default(), Vec::new(), BTreeSet::new());
        let mut rest = words.iter().skip(1);
        while let Some(word) = rest.next() {
            if let Some(flag) = ["bcast", "optin", "optout", "noloop"]
                .into_iter()
                .find(|it| is(word, it))
            {
                flags.insert(flag);
            } else if is(word, "prefix") {
                named.push(rest.next().ok_or(SYNTAX)?);
            } else if new
                .redirect
                .replace(
                    integer(rest.next().filter(|_| is(word, "redirect")).ok_or(SYNTAX)?)?
                        .cast_unsigned(),
                )
                .is_some()
            {
                return Err(fixed(
                    "ERR A client can only redirect to a single other client",
                ));
            }
        }
        let [bcast, optin, optout, noloop] =
            ["bcast", "optin", "optout", "noloop"].map(|it| flags.contains(it));
        (new.noloop, new.opts_in) = (noloop, (optin || optout).then_some(optin));
        match words.first() {
            Some(word) if is(word, "on") => {}
            Some(word) if is(word, "off") => return Ok(None),
            Some(_) | None => return Err(SYNTAX),
        }
        let refusals = [
            (
                new.redirect.is_some_and(|it| it.cast_signed() <= 0),
                "ERR The client ID you want redirect to does not exist",
            ),
            (
                !bcast && !named.is_empty(),
                "ERR PREFIX option requires BCAST mode to be enabled",
            ),
            (
                old.is_some_and(|it| it.prefixes.is_some() != bcast),
                "ERR You can't switch BCAST mode on/off before disabling tracking for this client, and then re-enabling it with a different mode.",
            ),
            (
                bcast && (optin || optout),
                "ERR OPTIN and OPTOUT are not compatible with BCAST",
            ),
            (
                optin && optout,
                "ERR You can't specify both OPTIN mode and OPTOUT mode",
            ),
            (
                old.and_then(|it| it.opts_in)
                    .zip(new.opts_in)
                    .is_some_and(|(old, new)| old != new),
                "ERR You can't switch OPTIN/OPTOUT mode before disabling tracking for this client, and then re-enabling it with a different mode.",
            ),
        ];
        if let Some((_, why)) = refusals.into_iter().find(|it| it.0) {
            return Err(fixed(why));
        }
        let prefixes = with_prefixes(
            old.and_then(|it| it.prefixes.clone()).unwrap_or_default(),
            named,
        )?;
        new.prefixes = bcast.then_some(prefixes);
        Ok(Some(new))
    }

    /// Whether the client may be told of a key of this name.
    pub(in crate::resp) fn covers(&self, name: &[u8]) -> bool {
        self.prefixes
            .as_ref()
            .is_none_or(|all| all.iter().any(|it| name.starts_with(it)))
    }

    /// The flags of `CLIENT TRACKINGINFO`. `has_opted` says whether `CLIENT CACHING` applies to the next command.
    pub(in crate::resp) fn flags(&self, has_opted: bool) -> impl Iterator<Item = &'static str> {
        let (optin, optout) = (self.opts_in == Some(true), self.opts_in == Some(false));
        let flags = [
            (true, "on"),
            (self.prefixes.is_some(), "bcast"),
            (optin, "optin"),
            (optin && has_opted, "caching-yes"),
            (optout, "optout"),
            (optout && has_opted, "caching-no"),
            (self.noloop, "noloop"),
        ];
        flags
            .into_iter()
            .filter_map(|(is_set, name)| is_set.then_some(name))
    }
}
