//! Makes the keys of Quorate equal to those of a Redis server, or the reverse, and keeps them equal.
//!
//! The first pass compares every key of both sides. Each later pass compares the keys that have changed
//! in the source since the previous pass began. The copy transfers the states of keys, not operations,
//! so repeating it does no harm. After a failure it therefore starts again.
//!
//! Starting again would destroy data if a program has written to the target, or if the source has lost
//! keys. In those cases the copy ends instead.

mod cluster_side;
mod holding;
mod in_parts;
mod lane;
mod redis_side;
mod report;

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::io::Write;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep, sleep_until};

use self::cluster_side::ClusterListing;
use self::holding::MovedKey;
use self::lane::MirrorLane;
use self::redis_side::RedisObserver;
use self::report::show_parts;
use super::redis_access::RedisAccess;
use crate::cli::endpoints::EndpointArgs;
use crate::cli::failure::CliError;
use crate::cli::interruption::StopSignals;
use crate::cli::pages::RangeArgs;
use crate::cli::records::{Mode, QuorumArgs};
use crate::limits::IMPORT_AT_ONCE;
use crate::terminal::Progress;
use crate::text::counted;
use crate::wire::clock::Hex64;

/// The pause between two passes.
const PASS_PAUSE: Duration = Duration::from_millis(100);
/// The programs count as stopped when no key has changed for this long.
const QUIET_TIME: Duration = Duration::from_secs(1);
/// The copy has caught up when a pass takes less than this, or passes no longer get shorter.
const SHORT_PASS: Duration = Duration::from_secs(1);
/// The pause after a failure, and the most failures without a complete pass between them.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const MAX_FAILURES: u32 = 60;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::cli) enum MoveDirection {
    FromRedis,
    ToRedis,
}

/// What the user has asked for.
#[derive(Clone, Copy)]
pub(in crate::cli) struct MirrorPlan {
    pub(in crate::cli) direction: MoveDirection,
    pub(in crate::cli) follows: bool,
    /// Whether the target may have keys that the source lacks, which are then deleted.
    pub(in crate::cli) overwrites: bool,
    /// The number of keys that are compared concurrently.
    pub(in crate::cli) at_once: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum MirrorStage {
    /// Nothing has been written.
    Checking,
    Copying,
    /// The user was told to stop the programs.
    Following,
    /// The user has said that they are stopped.
    Finishing,
}

/// The state that outlasts a failure.
struct KeyMirror<'a> {
    plan: MirrorPlan,
    redis: RedisAccess,
    range: RangeArgs,
    stage: &'a Cell<MirrorStage>,
    /// The keys that are not equal, each with the reason.
    problems: BTreeMap<MovedKey, String>,
    /// The digests of the keys that the target may have if no program writes to it.
    expected: HashSet<u64>,
    /// The digests of the lists and streams that were copied to Redis.
    queues: Rc<RefCell<HashSet<u64>>>,
    /// The bytes that the lanes have read of keys that go in parts.
    bytes_in_parts: Rc<Cell<usize>>,
    /// Identifies the data history of the Redis server whose keys were compared. If the history
    /// changes, as in a restart, the server may have lost keys.
    history: Option<String>,
    /// The id of the cluster whose keys were compared.
    cluster: Rc<OnceCell<Hex64>>,
    /// A message that says which keys are compared, if the token may not read all keys.
    restriction: Option<String>,
    writes: usize,
    failures: u32,
    progress: Progress,
    stderr: &'a mut dyn Write,
}

/// The connections, and what is known only while none of them fails.
struct MirrorAttempt {
    observer: RedisObserver,
    listing: ClusterListing,
    lanes: Vec<MirrorLane>,
    /// The keys of the next pass.
    due: BTreeSet<MovedKey>,
    /// The streams of a Redis that is the source. Its tracking reports no change of their groups or of their last ids,
    /// such as `XREADGROUP`, `XACK`, `XCLAIM`, `XGROUP` and `XSETID`. So the last passes compare them all.
    streams: BTreeSet<MovedKey>,
    /// The target has every change up to this time.
    current_at: Option<Instant>,
}

impl MoveDirection {
    /// The names of the source and the target.
    fn names(self) -> (&'static str, &'static str) {
        match self {
            Self::FromRedis => ("Redis", "Quorate"),
            Self::ToRedis => ("Quorate", "Redis"),
        }
    }
}

/// Succeeds only if every key is equal at the end.
pub(in crate::cli) async fn run(
    plan: MirrorPlan,
    redis: RedisAccess,
    at: &EndpointArgs,
    mut quorum: QuorumArgs,
    stderr: &mut dyn Write,
) -> Result<(), CliError> {
    // A fallback would report a key as absent that its owners have.
    quorum.mode = Some(Mode::Strict);
    let stage = &Cell::new(MirrorStage::Checking);
    let database = redis.url.database.map(|number| format!("{number}/"));
    let prefix = format!("redis/{}", database.unwrap_or_default());
    let mut mirror = KeyMirror {
        plan,
        redis,
        range: RangeArgs {
            prefix,
            quorum,
            at: at.clone(),
        },
        stage,
        problems: BTreeMap::new(),
        expected: HashSet::new(),
        queues: Rc::default(),
        bytes_in_parts: Rc::default(),
        history: None,
        cluster: Rc::default(),
        restriction: None,
        writes: 0,
        failures: 0,
        progress: Progress::begin(),
        stderr,
    };
    let ended = tokio::select! {
        ended = mirror.copy() => ended,
        ended = signals(stage) => ended,
    };
    mirror.report(ended)
}

/// A signal finishes a copy that has caught up, and interrupts any other.
async fn signals(stage: &Cell<MirrorStage>) -> Result<(), CliError> {
    let mut signals = StopSignals::deliberate()?;
    loop {
        signals.next().await;
        if stage.get() != MirrorStage::Following {
            return Err(CliError::Interrupted);
        }
        stage.set(MirrorStage::Finishing);
    }
}

impl KeyMirror<'_> {
    async fn copy(&mut self) -> Result<(), CliError> {
        while let Err(why) = self.attempt().await {
            self.failures += 1;
            let is_transient = matches!(
                why,
                CliError::Flushed
                    | CliError::Redis { .. }
                    | CliError::Unreachable(_)
                    | CliError::Refused {
                        status: 503 | 504,
                        ..
                    }
            );
            let has_begun = self.stage.get() != MirrorStage::Checking;
            if !(is_transient && has_begun && self.plan.follows) || self.failures >= MAX_FAILURES {
                return Err(why);
            }
            self.say(&format!("{why}; comparing all keys again"))?;
            sleep(RETRY_PAUSE).await;
        }
        Ok(())
    }

    async fn attempt(&mut self) -> Result<(), CliError> {
        let began = Instant::now();
        let mut attempt = self.open().await?;
        self.problems.clear();
        self.pass(&mut attempt, began).await?;
        self.history = Some(attempt.observer.history().to_owned());
        for lane in &mut attempt.lanes {
            lane.keeps_values = false;
        }
        if self.plan.follows {
            self.catch_up(&mut attempt).await?;
            self.follow(&mut attempt).await?;
        }
        for lane in &mut attempt.lanes {
            lane.cluster.check_cluster().await?;
        }
        Ok(())
    }

    /// Connects, and lists the keys of both sides. Changes are noted from before the lists on.
    async fn open(&mut self) -> Result<MirrorAttempt, CliError> {
        let MirrorPlan {
            direction,
            follows,
            at_once,
            ..
        } = self.plan;
        let observer = RedisObserver::open(&self.redis, direction).await?;
        let is_repeated = follows && direction == MoveDirection::ToRedis;
        let mut listing = ClusterListing::new(is_repeated, &self.range, &self.progress)?;
        let in_cluster = listing.changes(&self.range, &self.progress).await?;
        let in_redis = self.redis.keys(&observer.databases).await?;
        let (mut due, mut in_target) = match direction {
            MoveDirection::FromRedis => (in_redis, in_cluster),
            MoveDirection::ToRedis => (in_cluster, in_redis),
        };
        self.check_target(&in_target)?;
        if self.stage.get() == MirrorStage::Checking {
            self.stage.set(MirrorStage::Copying);
            self.history = Some(observer.history().to_owned());
        }
        self.restriction = listing.restriction.take();
        self.expected.extend(in_target.iter().map(MovedKey::digest));
        due.append(&mut in_target);
        let mut lanes = Vec::new();
        for number in 0..at_once.div_ceil(IMPORT_AT_ONCE) {
            lanes.push(MirrorLane::open(self, number, observer.history()).await?);
        }
        Ok(MirrorAttempt {
            observer,
            listing,
            lanes,
            due,
            streams: BTreeSet::new(),
            current_at: None,
        })
    }

    /// Refuses a target with keys that this command has not copied, since it would delete them.
    fn check_target(&self, keys: &BTreeSet<MovedKey>) -> Result<(), CliError> {
        let (source, target) = self.plan.direction.names();
        let is_start = self.stage.get() == MirrorStage::Checking;
        // `--overwrite` lets a copy into Quorate delete unexpected keys only at its start. Otherwise a
        // flush of the old Redis after a switch would empty the cluster.
        let may_delete =
            self.plan.overwrites && (is_start || self.plan.direction == MoveDirection::ToRedis);
        let is_foreign = |key: &&MovedKey| !may_delete && !self.expected.contains(&key.digest());
        match keys.iter().find(is_foreign) {
            None => Ok(()),
            Some(key) if is_start => Err(CliError::Move(format!(
                "{target} already has {}, such as {key}, so nothing was copied: add --overwrite to \
                 replace them, and to delete those that {source} lacks",
                counted(keys.len(), "key")
            ))),
            Some(key) => Err(CliError::MoveUnsafe(format!(
                "a program has written {key} to {target}, so following has ended. If the programs \
                 have switched already, do not copy again. Otherwise do not switch: stop that \
                 program, and run this command again with --overwrite, which deletes the keys that \
                 {source} lacks"
            ))),
        }
    }

    async fn catch_up(&mut self, attempt: &mut MirrorAttempt) -> Result<(), CliError> {
        let mut previous = Duration::MAX;
        let lag = loop {
            let began = Instant::now();
            self.copy_changes(attempt).await?;
            let took = began.elapsed();
            if took < SHORT_PASS || took >= previous {
                break took.as_secs_f64();
            }
            previous = took;
        };
        if self.stage.get() != MirrorStage::Finishing {
            self.stage.set(MirrorStage::Following);
            self.name_problems()?;
            let (source, _) = self.plan.direction.names();
            self.say(&format!(
                "all keys are compared, and the lag is {lag:.1} s. To switch, stop the programs \
                 that write to {source}, and then press Ctrl-C"
            ))?;
        }
        Ok(())
    }

    /// Ends after a pass that began after the signal and a quiet time, and has found no change. A replica may be cut off
    /// without knowing it, so it must also have heard from its primary since the signal and the last change.
    async fn follow(&mut self, attempt: &mut MirrorAttempt) -> Result<(), CliError> {
        let (mut quiet_at, mut is_drained) = (Instant::now() + QUIET_TIME, false);
        let mut old_offset = None;
        loop {
            let is_finishing = self.stage.get() == MirrorStage::Finishing;
            let offset = attempt.observer.replica_offset();
            let is_current = offset.is_none() || old_offset.is_some() && offset > old_offset;
            let is_last = is_finishing && is_current && Instant::now() >= quiet_at;
            let mut changed = None;
            if is_finishing && (is_current || !is_drained) && !attempt.streams.is_empty() {
                attempt.due.extend(attempt.streams.iter().cloned());
                changed = self.copy_changes(attempt).await?;
            }
            if let Some(key) = self.copy_changes(attempt).await?.or(changed) {
                quiet_at = Instant::now() + QUIET_TIME;
                old_offset = None;
                if is_drained {
                    self.say(&format!(
                        "{key} still changes: stop its program, or give up with another Ctrl-C"
                    ))?;
                }
            } else if is_last {
                return Ok(());
            }
            let mut next_at = Instant::now() + PASS_PAUSE;
            if is_finishing {
                old_offset = old_offset.or(attempt.observer.replica_offset());
                next_at = next_at.max(quiet_at);
                if !is_current && !is_drained {
                    self.say("waiting until the replica has heard from its primary")?;
                }
            }
            is_drained = is_finishing;
            sleep_until(next_at).await;
        }
    }

    /// Copies every change that was acknowledged before this call. Returns one of the keys.
    async fn copy_changes(
        &mut self,
        attempt: &mut MirrorAttempt,
    ) -> Result<Option<MovedKey>, CliError> {
        let began = Instant::now();
        if self.plan.direction == MoveDirection::ToRedis {
            attempt
                .due
                .extend(attempt.listing.changes(&self.range, &self.progress).await?);
        }
        attempt.observer.poll(&self.redis, &mut attempt.due).await?;
        self.pass(attempt, began).await
    }

    /// Makes the due keys equal. Returns one that a program had changed.
    async fn pass(
        &mut self,
        attempt: &mut MirrorAttempt,
        began: Instant,
    ) -> Result<Option<MovedKey>, CliError> {
        let keys = Vec::from_iter(std::mem::take(&mut attempt.due));
        self.expected.extend(keys.iter().map(MovedKey::digest));
        let size = self.plan.at_once / attempt.lanes.len();
        let databases = keys.chunk_by(|a, b| a.database == b.database);
        let batches: Vec<_> = databases.flat_map(|keys| keys.chunks(size)).collect();
        let (mut changed, mut done) = (None, 0);
        for round in batches.chunks(attempt.lanes.len()) {
            let lanes = attempt.lanes.iter_mut().zip(round);
            let work = lanes.map(|(lane, keys)| {
                lane.equalise(keys, &self.redis, attempt.observer.has_field_lifetimes)
            });
            // A cancelled write could be applied after a later one, so all lanes run to their end.
            let outcomes = tokio::select! {
            outcomes = join_all(work) => outcomes,
            never = show_parts(&self.bytes_in_parts, &mut self.progress, self.stderr) => match never {},
            };
            for (keys, outcome) in round.iter().zip(outcomes) {
                let outcome = outcome?;
                // A key that cannot be made equal differs in every pass, also when its programs are stopped.
                let is_news = |key: &MovedKey| {
                    !self.problems.contains_key(key) || !outcome.problems.contains_key(key)
                };
                changed = changed.or_else(|| outcome.changed.into_iter().find(is_news));
                for key in *keys {
                    self.problems.remove(key);
                    self.expected.remove(&key.digest());
                    attempt.observer.databases.insert(key.database);
                    attempt.streams.remove(key);
                }
                if self.plan.direction == MoveDirection::FromRedis {
                    attempt.streams.extend(outcome.streams);
                }
                self.expected
                    .extend(outcome.present.iter().map(MovedKey::digest));
                attempt.listing.remember(outcome.present);
                self.problems.extend(outcome.problems);
                self.writes += outcome.writes;
                done += keys.len();
            }
            attempt.observer.poll(&self.redis, &mut attempt.due).await?;
            self.show(attempt.current_at, done, keys.len())?;
        }
        (attempt.current_at, self.failures) = (Some(began), 0);
        self.show(attempt.current_at, done, done)?;
        Ok(changed)
    }
}
