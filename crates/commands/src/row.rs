//! What the listener knows of a command beside its handler. Each file of handlers begins with their `ROWS`.

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;

use crate::arguments::{KeyArguments, Parsed, SYNTAX, Translated, script_parts};
use crate::engine::KeyAccess;
use crate::executor::text::whole_number;
use crate::reply::RespReply;
use crate::security::tokens::Grant;

/// A command as a client has sent it: its entry in the table of commands, and all its words.
pub type SentCommand = (&'static RespCommand, Vec<Bytes>);

/// Makes a command for the store of the arguments of a command on one key.
pub type Translation = fn(KeyArguments<'_>) -> Parsed<Translated>;
/// Looks at all words of a command, its name included.
type WordTest = fn(&[Bytes]) -> bool;
/// The places of the first and the last key, and the step between keys, as `COMMAND INFO` shows them.
type KeyPlaces = (i32, i32, i32);

/// A command that the listener answers.
#[derive(Clone, Copy)]
pub struct RespCommand {
    /// In lower case.
    pub name: &'static str,
    /// The number of its words; if negative, the least number.
    pub arity: i32,
    /// What a token needs for its keys. A write whose answer tells the value needs `read` too.
    pub grant: Option<Grant>,
    pub keys: KeyPlaces,
    /// Its place in the table of all commands.
    pub place: usize,
    pub run: CommandRun,
    pub removes: WordTest,
    on_one_key: Option<Translation>,
    /// Finds the keys that have no fixed place.
    finds_keys: fn(&[Bytes]) -> Option<&[Bytes]>,
    /// How it runs outside transactions and scripts, if that differs.
    run_alone: Option<CommandRun>,
    /// Whether this is the row for that.
    pub is_alone: bool,
    flags: &'static [CommandFlag],
}

/// How a command runs.
#[derive(Clone, Copy)]
pub enum CommandRun {
    /// It becomes a command for the store on one key.
    Key(Translation),
    /// It runs operations of its own on several keys.
    Keys(fn(KeyAccess, Vec<Bytes>) -> LocalBoxFuture<'static, RespReply>),
    /// It needs the node, which has its handler.
    Node(NodeCommand),
    /// It runs a script, on the keys that it declares.
    Script,
    /// The connection answers it.
    Connection,
}

/// The handlers that the node has.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum NodeCommand {
    Info,
    Wait,
    Watch,
    Script,
    /// `PUBLISH` and `SPUBLISH`.
    Publish,
    Pubsub,
    /// `SUBSCRIBE`, `PSUBSCRIBE` and `SSUBSCRIBE`.
    Subscribe,
    /// Their three opposites.
    Unsubscribe,
    ClientList,
    ClientTracking,
}

/// A property of a command. Without its flag, a command is refused in that place.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum CommandFlag {
    /// A script may call it.
    InScripts,
    /// A transaction queues it.
    Queued,
    /// It runs at once, even in a transaction.
    Immediate,
    /// It may stand beside the commands of a transaction after WATCH.
    BesideWatch,
    /// It needs no token.
    BeforeAuth,
    /// A subscriber may send it in RESP2.
    WhileSubscribed,
    /// It changes nothing, and its answer is much longer than it is.
    Describes,
    /// It names its script by a hash.
    ByHash,
    /// It adds a job to a queue.
    Pushes,
    /// It reads one key and writes another, and so runs as a transaction.
    Atomic,
}

/// The flags of a command on keys whose grants are checked with each operation.
pub(crate) const ON_DATA: &[CommandFlag] = &[CommandFlag::InScripts, CommandFlag::Queued];

pub(crate) const ATOMIC: &[CommandFlag] = &[
    CommandFlag::InScripts,
    CommandFlag::Queued,
    CommandFlag::Atomic,
];

/// No key has a fixed place.
pub(crate) const NO_PLACES: KeyPlaces = (0, 0, 0);
pub(crate) const ALL: KeyPlaces = (1, -1, 1);
pub(crate) const PAIRS: KeyPlaces = (1, -1, 2);

pub(crate) const ALWAYS: WordTest = |_| true;

/// A row from all that has no default.
pub(crate) const fn row(
    name: &'static str,
    arity: i32,
    grant: Option<Grant>,
    keys: KeyPlaces,
    flags: &'static [CommandFlag],
    run: CommandRun,
) -> RespCommand {
    RespCommand {
        name,
        arity,
        grant,
        keys,
        place: 0,
        run,
        removes: |_| false,
        on_one_key: None,
        finds_keys: |_| None,
        run_alone: None,
        is_alone: false,
        flags,
    }
}

/// The row of a command whose first argument is its only key.
pub(crate) const fn on_key(
    name: &'static str,
    arity: i32,
    grant: Grant,
    translate: Translation,
) -> RespCommand {
    let run = CommandRun::Key(translate);
    row(name, arity, Some(grant), (1, 1, 1), ON_DATA, run)
}

/// The keys that follow their number at this place.
pub(crate) fn counted_at<const PLACE: usize>(args: &[Bytes]) -> Option<&[Bytes]> {
    let (number, rest) = args.get(PLACE..)?.split_first()?;
    rest.get(..usize::try_from(whole_number(number)?).ok()?)
}

/// The [`CommandRun`] of an `async fn(KeyAccess, Vec<Bytes>) -> Parsed<RespReply>`, which gets all words.
macro_rules! with_keys {
    ($run:path) => {
        $crate::row::CommandRun::Keys(|db, args| {
            Box::pin(async { $run(db, args).await.unwrap_or_else(|error| error) })
        })
    };
}

/// A [`row`] for such a function.
macro_rules! on_keys {
    ($name:literal, $arity:literal, $grant:expr, $keys:expr, $flags:expr, $run:path) => {{
        use $crate::row::{row, with_keys};
        row($name, $arity, $grant, $keys, $flags, with_keys!($run))
    }};
}
pub(crate) use {on_keys, with_keys};

impl RespCommand {
    /// The same row for a command that removes a key or entries if its words pass this test. It may release a
    /// lock, and so waits for the earlier commands of its connection.
    pub(crate) const fn removing(self, removes: WordTest) -> Self {
        Self { removes, ..self }
    }

    /// The same row for a command on several keys that has this translation if it names only one.
    pub(crate) const fn with_one_key(self, translate: Translation) -> Self {
        let on_one_key = Some(translate);
        Self { on_one_key, ..self }
    }

    /// The same row for a command whose key follows a subcommand.
    pub(crate) const fn after_subcommand(self) -> Self {
        Self {
            keys: (2, 2, 1),
            ..self
        }
    }

    /// The same row for a command with the argument `numkeys`.
    pub(crate) const fn counting_keys(self) -> Self {
        if self.keys.0 > 0 {
            self.finding_keys(counted_at::<2>)
        } else {
            self.finding_keys(counted_at::<1>)
        }
    }

    /// The same row for a command whose keys only this function can find.
    pub(crate) const fn finding_keys(self, finds_keys: fn(&[Bytes]) -> Option<&[Bytes]>) -> Self {
        Self { finds_keys, ..self }
    }

    /// The same row for a command that adds a job to a queue. It waits for the earlier commands of its connection.
    pub(crate) const fn pushing(self) -> Self {
        let flags = &[
            CommandFlag::InScripts,
            CommandFlag::Queued,
            CommandFlag::Pushes,
        ];
        Self { flags, ..self }
    }

    /// The same row for a pop that runs in another way if it is in no transaction and no script. Only then may it wait,
    /// or take elements that can return.
    pub(crate) const fn alone(self, run: CommandRun) -> Self {
        Self {
            run_alone: Some(run),
            ..self
        }
    }

    /// The row for that other way, if there is one.
    pub(crate) fn when_alone(self) -> Self {
        let flags = if self.has(CommandFlag::Atomic) {
            ON_DATA
        } else {
            self.flags
        };
        self.run_alone.map_or(self, |run| Self {
            run,
            flags,
            is_alone: true,
            ..self
        })
    }

    pub(crate) fn runs_otherwise_alone(&self) -> bool {
        self.run_alone.is_some()
    }

    /// Whether [`run_at_once`](crate::atomic::run_at_once) can run it: a command on data or on all keys, a script,
    /// `PUBLISH` or `SPUBLISH`.
    pub fn runs_at_once(&self) -> bool {
        match self.run {
            CommandRun::Key(_) | CommandRun::Keys(_) | CommandRun::Script => true,
            CommandRun::Node(command) => command == NodeCommand::Publish,
            CommandRun::Connection => false,
        }
    }

    /// Whether it only reads keys, and is no script.
    pub fn only_reads(&self) -> bool {
        self.grant == Some(Grant::Read) && !matches!(self.run, CommandRun::Script)
    }

    /// Whether it may block its connection.
    pub fn may_wait(&self) -> bool {
        self.is_alone && matches!(self.run, CommandRun::Keys(_))
    }

    pub fn has(&self, flag: CommandFlag) -> bool {
        self.flags.contains(&flag)
    }

    /// The keys at the places that the row names, or those that a script declares.
    pub fn keys_of<'a>(&self, args: &'a [Bytes]) -> impl Iterator<Item = &'a Bytes> {
        if let (CommandRun::Script, Ok((keys, _))) = (self.run, script_parts(args)) {
            return keys.iter().step_by(1);
        }
        let (first, last, step) = self.keys;
        let place = |number: i32| usize::try_from(number).ok();
        let places = place(first).unwrap_or(0)
            ..=place(last).unwrap_or(args.len().saturating_add_signed(last as isize));
        let keys = args.get(places).filter(|_| first > 0).unwrap_or_default();
        keys.iter().step_by(place(step).unwrap_or(1).max(1))
    }

    /// Like [`Self::keys_of`], with the keys that have no fixed place.
    pub fn all_keys_of<'a>(&self, args: &'a [Bytes]) -> impl Iterator<Item = &'a Bytes> {
        self.keys_of(args)
            .chain((self.finds_keys)(args).unwrap_or_default())
    }

    /// The first key, and the arguments after it.
    pub fn key_and_rest<'a>(&self, args: &'a [Bytes]) -> Parsed<(&'a Bytes, &'a [Bytes])> {
        let from_key = args.get(usize::try_from(self.keys.0).unwrap_or(0)..);
        from_key.and_then(<[_]>::split_first).ok_or(SYNTAX)
    }

    /// The key of a command that is on exactly one.
    pub fn only_key<'a>(&self, args: &'a [Bytes]) -> Option<&'a Bytes> {
        match self.run_for(args) {
            CommandRun::Key(_) => args.get(usize::try_from(self.keys.0).ok()?),
            CommandRun::Script => {
                let (first, others) = script_parts(args).ok()?.0.split_first()?;
                others.iter().all(|key| key == first).then_some(first)
            }
            CommandRun::Keys(_) | CommandRun::Node(_) | CommandRun::Connection => None,
        }
    }

    /// A command for several keys that names only one commits with the other commands on that key.
    #[inline]
    pub fn run_for(&self, args: &[Bytes]) -> CommandRun {
        match (self.on_one_key, self.keys, args.len()) {
            (Some(translate), ALL, 2) | (Some(translate), PAIRS, 3) => CommandRun::Key(translate),
            _ => self.run,
        }
    }
}
