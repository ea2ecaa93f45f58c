//! What the translations of commands share: their arguments, and the answers to results. Errors have
//! the words of Redis 7.0.

use bytes::Bytes;

use crate::clock::stamp;
use crate::dynamo::command::{
    CommandError, ExpiryCondition, KeyCommand, KeyContent, LuaCall, NewExpiry, ReplyTree, Returned,
    ScriptLimit,
};
use crate::dynamo::record::EntrySample;
pub use crate::dynamo::shard_scope::DATABASES;
use crate::executor::glob;
use crate::executor::string;
use crate::executor::text::{stored_name, whole_number};
use crate::limits::LONGEST_TTL;
use crate::reply::RespReply;

/// A result, or the error to answer.
pub type Parsed<T> = Result<T, RespReply>;

pub const SYNTAX: RespReply = fixed("ERR syntax error");
pub(crate) const NO_INTEGER: RespReply = fixed("ERR value is not an integer or out of range");
pub const OUT_OF_RANGE: RespReply = fixed("ERR value is out of range");
pub const TIME_UNKNOWN: RespReply = fixed(
    "TRYAGAIN this command involves an expiry, and too few other nodes confirm this node's clock",
);

pub const NO_MEMORY: RespReply =
    fixed("TRYAGAIN this node has no memory for a reply of this size now");

/// Reads a string, or only the type and the expiry of a value with entries.
pub const NO_ENTRIES: KeyCommand = KeyCommand::ReadEntries(Vec::new());

/// The most members or fields that a command may draw at random.
const MAX_DRAWN: usize = 100_000;

/// A command on one key.
#[derive(Clone, Copy)]
pub struct KeyArguments<'a> {
    /// Its name, in lower case.
    pub name: &'static str,
    /// All its words.
    pub words: &'a [Bytes],
    /// The arguments after the key.
    pub rest: &'a [Bytes],
    /// Gives the cluster's time, if it is known. Most commands need none, and so read no clock.
    pub now: &'a dyn Fn() -> Option<u64>,
    /// Decides what it draws.
    pub seed: u64,
}

/// What the store is asked, and how its result becomes the answer.
pub struct Translated {
    pub command: KeyCommand,
    pub answer: Box<dyn FnOnce(Returned) -> Parsed<RespReply> + Send>,
}

/// How a command states a moment.
#[derive(Debug, Clone, Copy)]
pub struct TimeUnit {
    pub millis: i64,
    pub is_relative: bool,
}

/// An expiry in milliseconds: since 1970, or after the commit of its command.
#[derive(Debug, Clone, Copy)]
pub struct StatedExpiry {
    millis: u64,
    is_relative: bool,
}

impl StatedExpiry {
    pub fn of_value(self) -> NewExpiry {
        if self.is_relative {
            NewExpiry::In(self.millis)
        } else {
            NewExpiry::At(self.millis)
        }
    }

    pub fn expire(self, condition: ExpiryCondition) -> KeyCommand {
        if self.is_relative {
            KeyCommand::ExpireIn(self.millis, condition)
        } else {
            KeyCommand::Expire(Some(self.millis), condition)
        }
    }
}

pub const fn fixed(text: &'static str) -> RespReply {
    RespReply::Error(std::borrow::Cow::Borrowed(text))
}

impl Translated {
    pub fn new(
        command: KeyCommand,
        answer: impl FnOnce(Returned) -> Parsed<RespReply> + Send + 'static,
    ) -> Self {
        let answer = Box::new(answer);
        Self { command, answer }
    }

    /// A command that answers its result as it is: a number, or a string.
    pub fn plain(command: impl Into<KeyCommand>) -> Self {
        Self::new(command.into(), plain)
    }

    /// A command that answers `OK`.
    pub fn ok(command: KeyCommand) -> Self {
        Self::new(command, |returned| plain(returned).map(|_| RespReply::OK))
    }

    pub fn read(
        answer: impl FnOnce(Option<KeyContent>) -> Parsed<RespReply> + Send + 'static,
    ) -> Self {
        Self::new(KeyCommand::Read, |returned| answer(content(returned)?))
    }

    /// A read that needs no other members or fields than those that a client has named.
    pub fn read_entries(
        names: &[Bytes],
        answer: impl FnOnce(Option<KeyContent>) -> Parsed<RespReply> + Send + 'static,
    ) -> Self {
        let names = names.iter().map(|name| stored_name(name)).collect();
        let command = KeyCommand::ReadEntries(names);
        Self {
            command,
            ..Self::read(answer)
        }
    }

    /// A read of enough members or fields for so many [`draws`].
    pub fn read_to_draw(
        draws: i64,
        seed: u64,
        answer: impl FnOnce(Option<KeyContent>) -> Parsed<RespReply> + Send + 'static,
    ) -> Self {
        let count = usize::try_from(draws.unsigned_abs()).unwrap_or(usize::MAX);
        Self {
            command: KeyCommand::ReadSample(EntrySample::Draw { count, seed }),
            ..Self::read(answer)
        }
    }
}

impl KeyArguments<'_> {
    /// An argument that the command's arity guarantees.
    pub fn get(&self, at: usize) -> Bytes {
        self.rest.get(at).cloned().unwrap_or_default()
    }

    pub fn from(&self, at: usize) -> &[Bytes] {
        self.rest.get(at..).unwrap_or_default()
    }

    pub fn integer(&self, at: usize) -> Parsed<i64> {
        integer(&self.get(at))
    }

    /// The expiry that a number stands for, a hundred years away at most.
    pub fn moment(&self, number: i64, unit: TimeUnit) -> Parsed<StatedExpiry> {
        let now = (self.now)().ok_or(TIME_UNKNOWN)?;
        let base = if unit.is_relative { now } else { 0 };
        let moment = number
            .checked_mul(unit.millis)
            .and_then(|ms| ms.checked_add_unsigned(base));
        let moment = moment.ok_or_else(|| self.invalid_time())?;
        let moment = moment.max(0).cast_unsigned().min(now + LONGEST_TTL * 1000);
        let millis = moment.saturating_sub(base);
        let is_relative = unit.is_relative;
        Ok(StatedExpiry {
            millis,
            is_relative,
        })
    }

    /// The same for the commands on strings, which take only positive numbers.
    pub fn positive_moment(&self, number: &[u8], unit: TimeUnit) -> Parsed<StatedExpiry> {
        match integer(number)? {
            ..=0 => Err(self.invalid_time()),
            number => self.moment(number, unit),
        }
    }

    fn invalid_time(&self) -> RespReply {
        RespReply::error(format!(
            "ERR invalid expire time in '{}' command",
            self.name
        ))
    }
}

impl From<CommandError> for RespReply {
    fn from(error: CommandError) -> Self {
        match error {
            CommandError::WrongType => {
                fixed("WRONGTYPE Operation against a key holding the wrong kind of value")
            }
            CommandError::NoNumber => NO_INTEGER,
            CommandError::NoKey => fixed("ERR no such key"),
            CommandError::NoGroup => fixed("NOGROUP No such consumer group"),
            CommandError::Stated(error) => Self::error(error),
            CommandError::Overflow => fixed("ERR increment or decrement would overflow"),
            CommandError::TooLarge => fixed(
                "UNSUPPORTED value too large: a string has at most 1 MiB, any other value 100000 entries and 8 MiB as JSON; under a prefix of `quorate strong set` it may grow to 12 million entries and 12 GiB, but one command adds at most 100000 entries and 8 MiB",
            ),
            CommandError::TooMuchReturned => fixed(
                "UNSUPPORTED not applied: earlier commands on this key have returned over 16 MiB in total",
            ),
            CommandError::Changed => Self::NullArray,
            CommandError::ScriptLimit(ScriptLimit::Time) => fixed(
                "UNSUPPORTED the script was stopped: it may compute for 1 s, and send commands for 10 s, or for 30 s if it is not atomic",
            ),
            CommandError::ScriptLimit(ScriptLimit::Memory) => fixed(
                "UNSUPPORTED the script was stopped: its values, its writes and its reply may each take 16 MiB",
            ),
            CommandError::ScriptLimit(ScriptLimit::Depth) => fixed(
                "UNSUPPORTED the script was stopped: its reply contains itself, or a reply, a pattern or a callback is nested too deeply",
            ),
            CommandError::Unsupported(error) => Self::Encoded(error),
            CommandError::OtherKeys => fixed(
                "UNSUPPORTED after WATCH, a script may touch only the watched key here, and only with supported commands",
            ),
        }
    }
}

impl From<ReplyTree> for RespReply {
    fn from(tree: ReplyTree) -> Self {
        match tree {
            ReplyTree::Done => Self::OK,
            ReplyTree::Nothing => Self::Null,
            ReplyTree::NoList => Self::NullArray,
            ReplyTree::Number(number) => Self::Integer(number),
            ReplyTree::Text(text) => Self::Bulk(text),
            ReplyTree::List(items) => Self::Array(items.into_iter().map(Self::from).collect()),
            ReplyTree::Map(items) => {
                let mut items = items.into_iter().map(Self::from);
                Self::Map(std::iter::from_fn(|| items.next().zip(items.next())).collect())
            }
        }
    }
}

/// The words of a command without its name.
pub fn after_name(args: &[Bytes]) -> &[Bytes] {
    args.get(1..).unwrap_or_default()
}

pub fn wrong_arity(name: &str) -> RespReply {
    RespReply::error(format!(
        "ERR wrong number of arguments for '{name}' command"
    ))
}

/// A client's word as an error repeats it: short, and on one line.
pub fn shown(word: &[u8]) -> String {
    let start = word.get(..128).unwrap_or(word);
    String::from_utf8_lossy(start).replace(['\r', '\n'], " ")
}

pub fn integer(text: &[u8]) -> Parsed<i64> {
    whole_number(text).ok_or(NO_INTEGER)
}

#[inline]
pub fn is(argument: &[u8], word: &str) -> bool {
    argument.eq_ignore_ascii_case(word.as_bytes())
}

/// Whether the word at a place is a moment that has passed, in units of so many milliseconds.
pub fn is_past(args: &[Bytes], place: usize, unit: u64) -> bool {
    let time = args.get(place).and_then(|time| whole_number(time));
    time.is_some_and(|time| time <= (stamp().0 / unit).cast_signed())
}

pub fn count(number: usize) -> RespReply {
    RespReply::Integer(i64::try_from(number).unwrap_or(i64::MAX))
}

pub fn bulk_or_null(text: Option<Bytes>) -> RespReply {
    text.map_or(RespReply::Null, RespReply::Bulk)
}

/// The answer that is a result as it is.
pub fn plain(returned: Returned) -> Parsed<RespReply> {
    match returned {
        Returned::Number(number) => Ok(RespReply::Integer(number)),
        Returned::Decimal(text) => Ok(RespReply::Bulk(text)),
        Returned::Content(content) => Ok(bulk_or_null(string(content.as_ref())?)),
        Returned::Numbers(numbers) => {
            let each = |number: Option<i64>| number.map_or(RespReply::Null, RespReply::Integer);
            Ok(RespReply::Array(numbers.into_iter().map(each).collect()))
        }
        Returned::Score(score) => Ok(score.map_or(RespReply::Null, RespReply::Double)),
        Returned::Ranked(ranked) => Ok(count(ranked.count)),
        Returned::Encoded(reply) => Ok(RespReply::Encoded(reply)),
        Returned::Tree(tree) => Ok(tree.into()),
        Returned::Refused(error) => Err(error.into()),
    }
}

/// What a read has found.
pub fn content(returned: Returned) -> Parsed<Option<KeyContent>> {
    match returned {
        Returned::Content(content) => Ok(content),
        Returned::Refused(error) => Err(error.into()),
        Returned::Number(_)
        | Returned::Decimal(_)
        | Returned::Numbers(_)
        | Returned::Score(_)
        | Returned::Ranked(_)
        | Returned::Tree(_)
        | Returned::Encoded(_) => Ok(None),
    }
}

/// Gives the seed of each command of a script.
pub fn seeds_of(call: &LuaCall) -> fastrand::Rng {
    call.seed
        .map_or_else(fastrand::Rng::new, fastrand::Rng::with_seed)
}

/// Parses how many members or fields to draw. A negative count allows repetitions.
pub fn draws(text: &[u8]) -> Parsed<i64> {
    let count = integer(text)?;
    if count == i64::MIN {
        return Err(fixed(
            "ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807",
        ));
    }
    let fits =
        count >= 0 || usize::try_from(count.unsigned_abs()).is_ok_and(|count| count <= MAX_DRAWN);
    fits.then_some(count).ok_or(OUT_OF_RANGE)
}

/// Draws at random: different ones for a positive count, any for a negative one.
pub fn drawn<T: Clone>(mut all: Vec<T>, count: i64, seed: u64) -> Vec<T> {
    let mut random = fastrand::Rng::with_seed(seed);
    let wanted = usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX);
    if count < 0 {
        return (0..wanted)
            .map_while(|_| random.choice(&all).cloned())
            .collect();
    }
    let turns = 0..wanted.min(all.len());
    turns
        .map(|_| all.swap_remove(random.usize(..all.len())))
        .collect()
}

/// Parses the cursor of a scan. As in Redis, it may be empty, and a negative one wraps around.
pub fn cursor(text: &[u8]) -> Parsed<u64> {
    let parsed = |digits| str::from_utf8(digits).ok()?.parse::<u64>().ok();
    let cursor = match text {
        [] => Some(0),
        [b'-', digits @ ..] => parsed(digits).map(u64::wrapping_neg),
        digits => parsed(digits),
    };
    cursor.ok_or(fixed("ERR invalid cursor"))
}

/// `HSCAN`, `SSCAN` and `ZSCAN`.
pub fn scan(
    asked: KeyArguments<'_>,
    entries: fn(KeyContent) -> Parsed<Vec<Vec<Bytes>>>,
) -> Parsed<Translated> {
    let (cursor, options) = (cursor(&asked.get(0))?, scan_options(asked.from(1)));
    let count = options.as_ref().map_or(0, |(_, count)| *count);
    let page = EntrySample::Page { cursor, count };
    Ok(Translated::new(
        KeyCommand::ReadSample(page),
        move |returned| {
            let (mut found, mut next) = (Vec::new(), 0);
            // Redis looks at the options only if the key is there.
            if let Some(content) = content(returned)? {
                let (content, cursor) = content.page(page);
                let (mut all, (pattern, _)) = (entries(content)?, options?);
                if let Some(pattern) = pattern {
                    all.retain(|entry| {
                        entry
                            .first()
                            .is_some_and(|name| glob::matches(&pattern, name))
                    });
                }
                found.extend(all.into_iter().flatten().map(RespReply::Bulk));
                next = cursor;
            }
            Ok(RespReply::Array(vec![
                RespReply::Bulk(next.to_string().into()),
                RespReply::Array(found),
            ]))
        },
    ))
}

/// The pattern and the count.
fn scan_options(options: &[Bytes]) -> Parsed<(Option<Bytes>, usize)> {
    let (mut pattern, mut count) = (None, 0);
    for option in options.chunks(2) {
        match option {
            [name, number] if is(name, "count") && integer(number)? > 0 => {
                count = usize::try_from(integer(number)?).unwrap_or(usize::MAX);
            }
            [name, text] if is(name, "match") => pattern = Some(text).filter(|text| *text != "*"),
            _ => return Err(SYNTAX),
        }
    }
    Ok((pattern.cloned(), count))
}

/// The argument of SELECT.
pub fn database_number(number: &[u8]) -> Parsed<u8> {
    let number = i32::try_from(integer(number)?).or(Err(fixed(
        "ERR value is out of range, value must between -2147483648 and 2147483647",
    )))?;
    let number = u8::try_from(number)
        .ok()
        .filter(|number| *number < DATABASES);
    number.ok_or(fixed("ERR DB index is out of range"))
}

/// The keys and the arguments of EVAL.
pub fn script_parts(args: &[Bytes]) -> Parsed<(&[Bytes], &[Bytes])> {
    let [_, _, number, rest @ ..] = args else {
        return Err(SYNTAX);
    };
    let number =
        usize::try_from(integer(number)?).or(Err(fixed("ERR Number of keys can't be negative")))?;
    (rest.split_at_checked(number)).ok_or(fixed(
        "ERR Number of keys can't be greater than number of args",
    ))
}
