//! WAIT. Other sites take the place of Redis's replicas, since a write is on W nodes when it is answered.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::actors::requests::request::{AwaitSites, Options, Write};
use crate::commands::arguments::{Parsed, count, fixed, integer};
use crate::commands::reply::RespReply;
use crate::dynamo::command::KeyCommand;
use crate::dynamo::key::Key;
use crate::dynamo::ring::KeyEngineKind;
use crate::dynamo::sites::SiteName;
use crate::executor::write_of;
use crate::resp::database::Database;

/// Stands for a timeout of 0, which never ends.
const LONGEST: Duration = Duration::from_hours(24 * 365);

/// The interval of the check whether the client may still wait.
const CHECK_EVERY: Duration = Duration::from_millis(500);

/// The pause before a home that has refused is asked again.
const PAUSE: Duration = Duration::from_millis(100);

/// `WAIT numreplicas timeout`
pub(super) async fn wait(db: Database, args: Vec<Bytes>) -> Parsed<RespReply> {
    let word = |place: usize| args.get(place).map_or(&[][..], |word| word);
    let sites = usize::try_from(integer(word(1))?).unwrap_or(0);
    let millis =
        integer(word(2)).or(Err(fixed("ERR timeout is not an integer or out of range")))?;
    let time = match u64::try_from(millis).or(Err(fixed("ERR timeout is negative")))? {
        0 => LONGEST,
        millis => Duration::from_millis(millis).min(LONGEST),
    };
    let deadline = Instant::now() + time;
    let mut waiting = pin!(reached(&db, AwaitSites { sites, deadline }));
    loop {
        match timeout(CHECK_EVERY, &mut waiting).await {
            Ok(reached) => return Ok(count(reached)),
            Err(_elapsed) => db.check_client()?,
        }
    }
}

/// The number of sites beyond the deciding one that have all writes of the connection.
async fn reached(db: &Database, AwaitSites { sites, deadline }: AwaitSites) -> usize {
    (db.client.state()).note_linking(db.server.view.load().linking());
    let mut reached = db.node.await_sites(AwaitSites { sites, deadline }).await;
    let homes = db.client.state().homes.clone();
    let mut unconfirmed = Vec::new();
    for ((home, engine), (key, mut confirmed)) in homes {
        let is_strong =
            engine == KeyEngineKind::Shard || db.server.view.load().has_given_up(key.as_bytes());
        unconfirmed.extend((confirmed == 0).then(|| home.clone()));
        // Nothing more can be learned from a home that was forgotten, or from one on the ring that was replaced.
        let is_listed =
            (db.server.view.load().linking()).is_some_and(|it| it.list.sites.contains(&home));
        let can_tell = is_listed && (is_strong || db.home_of(&key).as_ref() == Some(&home));
        while can_tell
            && confirmed < reached.min(sites)
            && (timeout_at(
                deadline,
                spread(db, (&home, &key, is_strong), confirmed + 2),
            )
            .await)
                .is_ok()
        {
            confirmed += 1;
        }
        reached = reached.min(confirmed);
        db.client
            .state()
            .homes
            .insert((home, engine), (key, confirmed));
    }
    // After a rejoin the other sites have all writes that are left. Like Redis after a failover, the node then ends the
    // connection, since no later count would be true for it either.
    let may_be_lost = |now| db.client.state().may_have_lost_writes(now, &unconfirmed);
    if reached > 0 && db.server.view.load().linking().is_some_and(may_be_lost) {
        db.client.kill();
        return 0;
    }
    reached
}

/// Returns when so many sites have all earlier writes of the key's home. On the ring, the home answers a write only
/// then, and this one changes nothing.
async fn spread(db: &Database, (home, key, is_strong): (&SiteName, &Key, bool), sites: usize) {
    if let Some(shard) = db.shard.as_ref().filter(|_| is_strong) {
        return shard.homes.await_copies(home, sites - 1).await;
    }
    let write = || Write {
        operation: write_of(key.clone(), &[KeyCommand::Version]),
        options: Options {
            sites,
            ..db.options()
        },
    };
    while db.node.write(write()).await.is_err() {
        sleep(PAUSE).await;
    }
}
