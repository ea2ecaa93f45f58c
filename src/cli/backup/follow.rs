//! `quorate backup --follow`: adds the changed keys to a backup, round after round.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep};

use super::Args;
use super::bases::{BaseKeeper, BaseStart};
use super::cluster_clock::{ClusterClock, RoundTime};
use super::directory_lock::FollowerLock;
use super::follow_log::FollowLog;
use super::round_files::{RoundDirectory, RoundWriter, StatePage, name_at};
use super::shard_log::ShardLogReader;
use super::source::ONLY_IN_BASES;
use super::timeline::Round;
use crate::cli::change_feed::{ChangeFeed, ChangedKeys, MOST_KEYS};
use crate::cli::endpoints::RetryingClient;
use crate::cli::failure::{AnswerExt, CliError};
use crate::cli::pages::shown;
use crate::cli::records::duration;
use crate::client::Request;
use crate::clock::{Stamp, millis, stamp};
use crate::terminal::Progress;
use crate::text::counted;
use crate::wire::export::KeyName;
use crate::wire::rounds::FollowedCluster;
use crate::wire::rounds::{FlushRecord, MergedStates, ROUND_KEYS};
use crate::wire::state::is_excerpt;

/// A key whose state has at least `LARGE_BYTES` is copied at most once per `LARGE_EVERY`.
const LARGE_BYTES: usize = 256 * 1024;
const LARGE_EVERY: Duration = Duration::from_mins(1);
/// How often the follower checks, between rounds, whether the base in progress has finished.
const TICK: Duration = Duration::from_millis(100);

/// The state of the command.
struct Follower<'a> {
    args: &'a Args,
    directory: RoundDirectory,
    lock: FollowerLock,
    /// The id of the cluster; `None` in a new directory, until a node has answered.
    cluster: Option<String>,
    /// The admin addresses of its members.
    admins: Vec<String>,
    feed: ChangeFeed,
    reader: RetryingClient,
    shard: ShardLogReader,
    bases: BaseKeeper,
    writer: Option<RoundWriter>,
    last: Round,
    /// The changed keys that no round has copied yet.
    due: BTreeSet<Bytes>,
    /// `flushes` holds the flushes that the members have reported since the last round. `recorded` holds those that the
    /// last round already knew.
    flushes: BTreeSet<FlushRecord>,
    recorded: BTreeSet<FlushRecord>,
    /// When each large key was copied.
    large: BTreeMap<Bytes, Instant>,
    /// The huge keys that the log has named.
    huge: BTreeSet<Bytes>,
    clock: ClusterClock,
    /// The latest time in a file name. The names define the order of the files, so each new name must be later than
    /// this one, even if the cluster's time is earlier.
    latest_name: Stamp,
    log: FollowLog<'a>,
}

/// Parses `--every`. The maximum is 30 seconds, because rounds that are further apart would leave gaps.
pub(super) fn pace(text: &str) -> Result<Duration, &'static str> {
    let pace = Some(duration(text)?).filter(|pace| pace.as_secs() <= 30);
    pace.ok_or("must be at most 30s")
}

/// Follows the cluster until `signalled` completes. Only a permanent failure ends it earlier.
pub(super) async fn run(
    args: &Args,
    signalled: impl Future<Output = ()>,
    stderr: &mut dyn Write,
) -> Result<(), CliError> {
    let mut follower = Follower::resume(args, stderr)?;
    tokio::select! {
        ended = follower.follow() => ended,
        () = signalled => {
            follower.say_stopped();
            Ok(())
        }
    }
}

fn last_switch(cluster: &FollowedCluster) -> Option<u64> {
    cluster.key_table.as_ref().map(|it| it.switched)
}

fn client(args: &Args, admins: &[String]) -> Result<RetryingClient, CliError> {
    let at = args.admin.with_more(admins).for_records();
    RetryingClient::new(&at, 0, Progress::begin().retry_notice())
}

impl<'a> Follower<'a> {
    fn resume(args: &'a Args, stderr: &'a mut dyn Write) -> Result<Self, CliError> {
        let (directory, reader) = (RoundDirectory(args.dir.clone()), client(args, &[])?);
        let (lock, mut log) = (FollowerLock::take(&directory)?, FollowLog(stderr));
        if let Some(why) = &lock.refusal {
            let dir = args.dir.display();
            log.say(format!(
                "warning: cannot lock {dir}, so make sure that no second follower uses it: {why}"
            ));
        }
        let cluster = directory.cluster()?;
        let rounds = directory.timeline("")?;
        let mut bases = BaseKeeper::resume(directory.clone(), args.keep, &rounds);
        bases.remove_leftovers(&mut log);
        let latest = rounds.0.iter().map(|round| Stamp(round.ended)).max();
        let latest_name = directory.latest_name().map_err(CliError::file(&args.dir))?;
        let last = rounds.0.last().cloned().unwrap_or_default();
        Ok(Self {
            args,
            cluster,
            admins: Vec::new(),
            feed: ChangeFeed::start(
                client(args, &[])?,
                "/backup/changes",
                String::new(),
                last.cursor.clone(),
            ),
            reader,
            shard: ShardLogReader::new(),
            bases,
            writer: None,
            due: last.keys_left(),
            flushes: BTreeSet::new(),
            recorded: rounds.flushes().into_iter().map(|it| it.0).collect(),
            large: BTreeMap::new(),
            huge: BTreeSet::new(),
            clock: ClusterClock::resume(latest, Instant::now()),
            latest_name: latest_name.unwrap_or(Stamp(0)),
            last,
            directory,
            lock,
            log,
        })
    }

    fn say_stopped(&mut self) {
        let state = match self.last.base {
            Some(_) => format!("the backup is complete up to {}", Stamp(self.last.began)),
            None => "the next start takes a new base".to_owned(),
        };
        let damage = self.last.damage_warning().map(|it| format!(", but {it}"));
        let damage = damage.unwrap_or_default();
        self.log.say(format!("stopped; {state}{damage}"));
        if let Some(first) = self.last.postponed.first() {
            let keys = counted(self.last.postponed.len(), "large key");
            self.log.say(format!(
                "warning: the last changes of {keys}, such as {}, are copied only after the next start",
                shown(first)
            ));
        }
    }

    /// Runs the rounds. Logs when the backup has caught up, and each new reason why it is falling behind.
    async fn follow(&mut self) -> Result<(), CliError> {
        let (mut trouble, mut has_warned) = (Some(String::new()), [false; 2]);
        loop {
            let next = Instant::now() + self.args.every;
            match self
                .round()
                .await
                .inspect_err(|why| self.bases.note_failure(why))
            {
                Ok(Some(time)) if trouble.take().is_some() => {
                    self.log
                        .say(format!("complete up to {time}, and following"));
                }
                Ok(Some(_)) => {}
                Ok(None) => trouble = Some(String::new()),
                Err(
                    why @ (CliError::Backup(_)
                    | CliError::Refused {
                        status: 401 | 403 | 404,
                        ..
                    }),
                ) => return Err(why),
                Err(why) if trouble == Some(why.to_string()) => {}
                Err(why) => {
                    self.log.say(format!("the backup is falling behind: {why}"));
                    trouble = Some(why.to_string());
                }
            }
            let warnings = [self.last.clock_warning(), self.last.damage_warning()];
            for (warning, has_warned) in warnings.into_iter().zip(&mut has_warned) {
                if !std::mem::replace(has_warned, warning.is_some())
                    && let Some(warning) = warning
                {
                    self.log.say(format!("warning: {warning}"));
                }
            }
            while Instant::now() < next && !self.bases.has_result() {
                sleep(TICK).await;
            }
        }
    }

    /// Runs one round. Returns the time up to which the backup is complete, or `None` while it waits for a base.
    async fn round(&mut self) -> Result<Option<Stamp>, CliError> {
        self.bases.collect(&mut self.log);
        let asked = Instant::now();
        let mut changed = self.feed.take().await?;
        let now = self.clock.read(changed.cluster.time_ms, Instant::now());
        let time = self.clock.begin_round(now, Instant::now());
        let began = Stamp(now.0.saturating_sub(millis(asked.elapsed())));
        let lead = stamp().0.checked_signed_diff(now.0).unwrap_or(0);

        self.note(&mut changed).await?;
        if changed.cluster.key_table.is_some()
            && !self.shard.begin_round(&mut self.reader, &self.last).await?
        {
            self.note_gap();
        }
        self.remove_old_files(time);
        if self.bases.is_due(changed.cluster.rules, time) {
            self.begin_base(now, &changed)?;
        } else if self.writer.is_none() {
            self.begin_files(now)?;
        }
        self.large.retain(|_, at| at.elapsed() < LARGE_EVERY);
        let due = self.due.iter().cloned();
        let (postponed, keys): (Vec<_>, Vec<_>) = due.partition(|key| self.large.contains_key(key));
        let round = Round {
            number: self.last.number + 1,
            lead,
            own_clock: self.clock.is_own(),
            first: self.bases.current().map_or(0, |base| base.first),
            began: began.0,
            base: self.bases.current().map(|base| base.name.clone()),
            cursor: changed.cursor,
            rules: changed.cluster.rules,
            postponed: postponed.iter().map(|key| KeyName::of(key)).collect(),
            flushes: self.flushes.difference(&self.recorded).cloned().collect(),
            ..Round::default()
        };
        self.copy(&keys, round, last_switch(&changed.cluster))
            .await?;
        if let Err(why) = self.bases.check_files(self.last.number, &mut self.log) {
            self.bases.note_gap();
            self.log.say(format!("the backup needs a new base: {why}"));
            let dir = self.args.dir.display();
            let gone = || CliError::Backup(format!("{dir} was removed or emptied"));
            self.directory.cluster().ok().flatten().ok_or_else(gone)?;
        }
        Ok(self.bases.current().map(|_| began))
    }

    fn remove_old_files(&mut self, time: RoundTime) {
        self.bases.prune(time, &mut self.log);
        if self.bases.lacks_room(time) {
            // Close the files, because an open file keeps its disk space after its removal. The keys in `due` need no
            // round, because the new base will contain them.
            self.writer = None;
            self.due.clear();
            self.recorded.clear();
            self.last.base = None;
            self.bases.make_room(&mut self.log);
        }
    }

    fn begin_base(&mut self, began: Stamp, changed: &ChangedKeys) -> Result<(), CliError> {
        let (name, first) = (self.begin_files(began)?, self.last.number + 1);
        let without = [&self.args.without[..], &changed.silent].concat();
        let left_out: String = without
            .iter()
            .flat_map(|id| [", without ", id.as_str()])
            .collect();
        self.log.say(format!("taking the base {name}{left_out}"));
        let (start, admin) = (
            BaseStart {
                name,
                began,
                rules: changed.cluster.rules,
                first,
            },
            self.args.admin.with_more(&self.admins),
        );
        Ok(self.bases.begin(start, admin, without)?)
    }

    /// Takes note of the changed keys, and of what has changed in the cluster.
    async fn note(&mut self, changed: &mut ChangedKeys) -> Result<(), CliError> {
        let (cluster, dir) = (&changed.cluster, self.args.dir.display());
        if self
            .cluster
            .as_ref()
            .is_some_and(|known| *known != cluster.id)
        {
            return Err(CliError::Backup(format!(
                "{dir} is the backup of another cluster: give --follow a new directory"
            )));
        }
        self.flushes.append(&mut changed.flushes);
        self.due.extend(std::mem::take(&mut changed.keys));
        if changed.has_gap || self.due.len() > MOST_KEYS {
            self.note_gap();
        }
        if self.cluster.is_none() {
            self.lock.dedicate(&cluster.id)?;
            self.cluster = Some(cluster.id.clone());
        }
        if self.admins != cluster.admins {
            self.admins.clone_from(&cluster.admins);
            self.reader = client(self.args, &self.admins)?;
            self.feed.use_client(client(self.args, &self.admins)?).await;
        }
        Ok(())
    }

    fn note_gap(&mut self) {
        if self.bases.current().is_some() {
            let gap = "changes were missed, so the backup has a gap until a new base is complete";
            self.log.say(gap);
        }
        self.bases.note_gap();
        self.due.clear();
    }

    /// Creates a new pair of files for the next rounds, and returns the name that they share.
    fn begin_files(&mut self, now: Stamp) -> Result<String, CliError> {
        self.latest_name = now.max(Stamp(self.latest_name.0 + 1));
        let name = name_at(self.latest_name);
        let created = RoundWriter::create(&self.directory, &name);
        self.writer = Some(created.map_err(CliError::file(&self.args.dir))?);
        Ok(name)
    }

    /// Writes a round with the states of `keys`. On failure, discards what was written of the round.
    async fn copy(
        &mut self,
        keys: &[Bytes],
        round: Round,
        switched: Option<u64>,
    ) -> Result<(), CliError> {
        let Some(mut writer) = self.writer.take() else {
            return Ok(());
        };
        let copied = self.fill(&mut writer, keys, round, switched).await;
        // The next round must not be appended to a partial round. If the partial round cannot be discarded, the writer
        // is dropped, so that the next round gets new files.
        if copied.is_ok() || writer.discard().is_ok() {
            self.writer = Some(writer);
        }
        copied
    }

    async fn fill(
        &mut self,
        writer: &mut RoundWriter,
        mut keys: &[Bytes],
        mut round: Round,
        switched: Option<u64>,
    ) -> Result<(), CliError> {
        let (on_disk, mut large) = (CliError::file(&self.args.dir), Vec::new());
        while let Some((page, read)) = self.shard.next_page(&mut self.reader).await? {
            if !page.is_empty() {
                writer.append(&page).map_err(on_disk)?;
            }
            round.shard = Some(read);
        }
        while !keys.is_empty() {
            let MergedStates { states, silent } =
                self.read(keys.get(..ROUND_KEYS).unwrap_or(keys)).await?;
            for member in &silent {
                round.cursor.0.doubt(member);
                self.feed.doubt(member).await;
            }
            let (mut page, answered) = (StatePage::new(), states.len());
            for (key, state) in keys.iter().zip(states) {
                match state {
                    Some(state) => page.push((key.clone(), state)),
                    None => round.damaged.push(KeyName::of(key)),
                }
            }
            keys = keys.get(answered..).unwrap_or_default();
            writer.append(&page).map_err(on_disk)?;
            for (key, state) in &page {
                // Only of a huge key does a round get an excerpt.
                if is_excerpt(state) && self.huge.insert(key.clone()) {
                    self.log.say(format_args!(
                        "warning: {}: {ONLY_IN_BASES}",
                        shown(&KeyName::of(key))
                    ));
                }
            }
            large.extend(
                page.into_iter()
                    .filter(|(_, it)| it.len() >= LARGE_BYTES)
                    .map(|(key, _)| key),
            );
        }
        // The end time is read after the states and rounded up, so that no copied write is later than it.
        let cluster = self.feed.cluster().await?;
        let told = cluster.time_ms;
        // The round may have read keys that their former engine had already deleted.
        if last_switch(&cluster) != switched {
            return Err(
                std::io::Error::other("keys have moved between the ring and the shard").into(),
            );
        }
        round.ended = self.clock.read(told, Instant::now()).0.max(round.began) + 1;
        writer.seal(round.clone()).map_err(on_disk)?;
        self.bases.note_round(&round);
        self.recorded = std::mem::take(&mut self.flushes);
        (self.due, self.last) = (round.keys_left(), round);
        self.large
            .extend(large.into_iter().map(|key| (key, Instant::now())));
        Ok(())
    }

    async fn read(&mut self, keys: &[Bytes]) -> Result<MergedStates, CliError> {
        let request = Request {
            body: Some(rmp_serde::to_vec(keys).map_err(std::io::Error::other)?),
            ..Request::json("POST", "/backup/states", None)
        };
        let answer = self.reader.ask(&request).await?.successful()?;
        let read = rmp_serde::from_slice::<MergedStates>(&answer.body).ok();
        let why = || CliError::Answer(serde::de::Error::custom("it has no states"));
        read.filter(|it| !it.states.is_empty()).ok_or_else(why)
    }
}
