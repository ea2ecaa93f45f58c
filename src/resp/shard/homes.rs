//! Finds the site whose shard runs a request: the home of the shared keys that it names.

use bytes::Bytes;

use crate::commands::arguments::{Parsed, fixed};
use crate::commands::failures::failure_reply;
use crate::commands::grants::{prefix_of, record_of};
use crate::commands::reply::RespReply;
use crate::commands::row::RespCommand;
use crate::dynamo::coordinator::Failure;
use crate::dynamo::key::KeyHash;
use crate::dynamo::sites::{KeyUse, Linking, SiteName, SiteRefusal};
use crate::shard::ShardCommand;

const SEVERAL_SITES: RespReply = fixed(
    "UNSUPPORTED different sites decide the keys of this request, and nothing was applied; a shared key is decided by its home, which `quorate site status` shows, and any other key by this site",
);

/// The site that decides the records of a request so far, and the first of them.
pub(super) struct HomeSearch<'a> {
    linking: &'a Linking,
    found: Option<(Option<&'a SiteName>, Bytes)>,
}

pub(super) fn site_reply(why: SiteRefusal) -> RespReply {
    failure_reply(&Failure::Site(why))
}

/// Turns the version of a watched key into one that only its home accepts, and back. After a move of the home, the
/// transaction then fails as after a write.
pub(super) fn at_home(version: i64, home: Option<&SiteName>) -> i64 {
    let mask = home.map_or(0, |it| {
        KeyHash::of(it.as_str().as_bytes()).as_u64() | 1 << 63
    });
    version ^ mask.cast_signed()
}

impl<'a> HomeSearch<'a> {
    pub(super) fn new(linking: &'a Linking) -> Self {
        Self {
            linking,
            found: None,
        }
    }

    pub(super) fn add(&mut self, record: Bytes, usage: KeyUse) -> Parsed<()> {
        let home = self.linking.route(&record, usage).map_err(site_reply)?;
        (self.found.get_or_insert((home, record)).0 == home)
            .then_some(())
            .ok_or(SEVERAL_SITES)
    }

    /// A command that names no key runs at the home of its database, if one home has all of that.
    pub(super) fn add_command(&mut self, row: &RespCommand, command: &ShardCommand) -> Parsed<()> {
        let usage = if row.only_reads() {
            KeyUse::FreshRead
        } else {
            KeyUse::Write
        };
        let mut keys = row.all_keys_of(&command.words).peekable();
        if keys.peek().is_some() {
            return keys.try_for_each(|key| self.add(record_of(command.database, key), usage));
        }
        let (prefix, list) = (prefix_of(command.database), &self.linking.list);
        let home = list.home_of(&prefix).map(|it| it.1);
        let mut inner = (list.homes.iter()).filter(|it| it.0.as_bytes().starts_with(&prefix));
        if matches!(row.name, "flushall" | "publish" | "spublish")
            || inner.any(|it| Some(it.1) != home)
        {
            return Ok(());
        }
        self.add(prefix, usage)
    }

    /// The other site, and a record that it decides. `None` if the request runs here.
    pub(super) fn home(self) -> Option<(SiteName, Bytes)> {
        let (home, record) = self.found?;
        Some((home?.clone(), record))
    }
}
