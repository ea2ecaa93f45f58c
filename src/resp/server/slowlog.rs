//! The slow commands of this node. Their time runs from their start to their reply, and so includes the
//! calls to other nodes and the syncs.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;

use super::clients::{address, oversees};
use crate::clock::{Stamp, stamp};
use crate::commands::arguments::{Parsed, count, fixed, is};
use crate::commands::reply::RespReply;
use crate::executor::text::whole_number;
use crate::resp::client::RespClient;
use crate::security::tokens::{Caller, Grant};

/// The limits are the defaults of Redis.
pub(super) const SLOWER_THAN: Duration = Duration::from_millis(10);
pub(super) const ENTRIES: usize = 128;
const ARGUMENTS: usize = 32;
const ARGUMENT_BYTES: usize = 128;

/// The entries, the latest first, and the id of the next one.
#[derive(Debug, Default)]
pub struct SlowLog(Mutex<(VecDeque<SlowEntry>, i64)>);

#[derive(Debug)]
struct SlowEntry {
    id: i64,
    at: Stamp,
    took: Duration,
    args: RespReply,
    address: Option<SocketAddr>,
    name: Option<Bytes>,
    user: Option<Arc<str>>,
}

impl SlowEntry {
    fn shown(&self) -> RespReply {
        RespReply::Array(vec![
            RespReply::Integer(self.id),
            RespReply::Integer((self.at.0 / 1000).cast_signed()),
            RespReply::Integer(self.took.as_micros().try_into().unwrap_or(i64::MAX)),
            self.args.clone(),
            RespReply::Bulk(address(self.address).into()),
            RespReply::Bulk(self.name.clone().unwrap_or_default()),
        ])
    }
}

fn shortened(args: &[Bytes]) -> RespReply {
    let shown = args.iter().take(ARGUMENTS).enumerate().map(|(at, arg)| {
        let (start, rest) = arg.split_at(arg.len().min(ARGUMENT_BYTES));
        let text = match rest.len() {
            _ if at + 1 == ARGUMENTS && args.len() > ARGUMENTS => {
                format!("... ({} more arguments)", args.len() - at).into_bytes()
            }
            0 => start.to_vec(),
            more => [start, format!("... ({more} more bytes)").as_bytes()].concat(),
        };
        RespReply::Bulk(text.into())
    });
    RespReply::Array(shown.collect())
}

impl SlowLog {
    fn lock(&self) -> MutexGuard<'_, (VecDeque<SlowEntry>, i64)> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Keeps a command if it was slow. Under overload all are, so this formats as little as it can.
    pub(in crate::resp) fn note(
        &self,
        args: &[Bytes],
        took: Duration,
        (caller, client): (Option<&Arc<Caller>>, &RespClient),
    ) {
        if took < SLOWER_THAN {
            return;
        }
        let name = client.state().name.clone();
        let user = caller.map(|caller| caller.name.clone());
        let (at, args) = (stamp(), shortened(args));
        let (entries, id) = &mut *self.lock();
        entries.truncate(ENTRIES - 1);
        entries.push_front(SlowEntry {
            id: *id,
            at,
            took,
            args,
            address: client.address,
            name,
            user,
        });
        *id += 1;
    }

    /// SLOWLOG, whose subcommand has been checked.
    pub(in crate::resp) fn answer(
        &self,
        caller: Option<&Caller>,
        asked: &[u8],
        args: &[Bytes],
    ) -> Parsed<RespReply> {
        let entries = &mut self.lock().0;
        if is(asked, "reset") {
            entries.retain(|entry| !oversees(caller, Grant::Write, entry.user.as_deref()));
            return Ok(RespReply::OK);
        }
        let visible = entries
            .iter()
            .filter(|entry| oversees(caller, Grant::Read, entry.user.as_deref()));
        if is(asked, "len") {
            return Ok(count(visible.count()));
        }
        let most = args.first().map_or(Some(10), |text| {
            whole_number(text).filter(|most| *most >= -1)
        });
        let most = most.ok_or(fixed("ERR count should be greater than or equal to -1"))?;
        let shown = visible
            .take(most.try_into().unwrap_or(ENTRIES))
            .map(SlowEntry::shown);
        Ok(RespReply::Array(shown.collect()))
    }
}
