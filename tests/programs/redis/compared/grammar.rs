//! Makes random sequences of commands from a small grammar.
//!
//! A word in lower case names a row of [`WORDS`] or [`PHRASES`]. It may end in `?` (at most once),
//! `*` (up to three times) or `+` (one to three times). Every other word stands for itself.

pub(super) type Args = Vec<Vec<u8>>;

/// Commands that a client may send anywhere, also in a pipeline or after MULTI.
const ANYWHERE: &str = "\
    GET string|SET string value|SET string value set-option+|SET key value set-option*|\
    SETEX string seconds value|PSETEX string millis value|SETNX string value|GETSET string value|\
    GETDEL string|GETEX string getex-option*|MGET key+|MSET string-value+|APPEND string value|\
    STRLEN string|GETRANGE string index index|SETRANGE string offset value|SET counter integer|\
    INCR counter|DECR counter|INCRBY counter integer|DECRBY counter integer|\
    INCRBYFLOAT counter float|GET counter|\
    DEL key+|UNLINK key+|EXISTS key+|TYPE key|TOUCH key+|RENAME key key|KEYS pattern|\
    EXPIRE key seconds when*|PEXPIRE key millis when*|EXPIREAT key date when*|\
    PEXPIREAT key date-millis when*|TTL key|PTTL key|EXPIRETIME key|PEXPIRETIME key|PERSIST key|\
    HSET hash field-value+|HSET hash field integer|HMSET hash field-value+|HSETNX hash field value|\
    HGET hash field|HMGET hash field+|HGETALL hash|HDEL hash field+|HEXISTS hash field|HLEN hash|\
    HSTRLEN hash field|HKEYS hash|HVALS hash|HINCRBY hash field integer|\
    HINCRBYFLOAT hash field float|\
    SADD set field+|SADD set field field+|SREM set field+|SMEMBERS set|SISMEMBER set field|\
    SMISMEMBER set field+|SCARD set|SINTER set+|SUNION set+|SDIFF set+|\
    SINTERCARD counted-sets limit*|\
    SMOVE set set field|SINTERSTORE set set+|SUNIONSTORE set set+|SDIFFSTORE key set+|SPOP set 100|\
    COPY key key copy-option*|RENAMENX key key|MSETNX string-value+|SUBSTR string index index|\
    GETBIT string bit-offset|SETBIT string bit-offset bit|BITCOUNT string bit-range?|BITPOS string bit index?|\
    BITPOS string bit bit-range|BITFIELD string bit-step+|BITFIELD_RO string bit-read*|BITOP bit-op string string+|\
    sorted|sorted|sorted|sorted|sorted|sorted|sorted|sorted|sorted|sorted|sorted|sorted|sorted|sorted|sorted|\
    sorted|sorted|sorted|sorted|sorted|sorted|sorted|sorted|sorted|sorted|sorted|sorted|sorted|sorted|sorted|\
    sorted|sorted|sorted|sorted|sorted|sorted|sorted|sorted|sorted|sorted|PUBLISH field value|\
    listed|listed|listed|listed|listed|listed|listed|listed|listed|listed|listed|listed|listed|listed|listed|\
    PFADD sketch value*|PFADD sketch field+|PFADD sketch field+|PFMERGE sketch sketch*|GET sketch-name|\
    PFADD COUNTED field+|PFMERGE COUNTED sketch+|PFCOUNT COUNTED|PFCOUNT sketch sketch+|\
    connection|connection|server";

/// The members of `NAMES` all have the same score, which ranges of names need.
const SORTED: &str = "\
    ZADD zset score-field+|ZADD zset score-field+|ZADD zset score-field score-field+|ZADD zset add-option+ score-field+|\
    ZADD zset add-option* INCR score field|ZINCRBY zset score field|ZINCRBY zset score field|ZREM zset field+|\
    ZSCORE zset field|ZMSCORE zset field+|ZCARD zset|ZCOUNT zset bound bound|ZRANK zset field|ZREVRANK zset field|\
    ZRANGE zset index index range-option*|ZRANGE zset bound bound BYSCORE range-option*|\
    ZREVRANGE zset index index WITHSCORES?|ZRANGEBYSCORE zset bound bound range-option*|\
    ZREVRANGEBYSCORE zset bound bound range-option*|ZREMRANGEBYRANK zset index index|ZREMRANGEBYSCORE zset bound bound|\
    ZADD NAMES 0 field 0 field 0 field|ZRANGE NAMES name-bound name-bound BYLEX range-option*|\
    ZRANGEBYLEX NAMES name-bound name-bound range-option*|ZREVRANGEBYLEX NAMES name-bound name-bound range-option*|\
    ZLEXCOUNT NAMES name-bound name-bound|ZREMRANGEBYLEX NAMES name-bound name-bound|\
    ZUNION counted-zsets union-option*|ZINTER counted-zsets union-option*|ZDIFF counted-zsets WITHSCORES?|\
    ZUNIONSTORE zset counted-zsets union-option*|ZINTERSTORE zset counted-zsets union-option*|\
    ZDIFFSTORE key counted-zsets WITHSCORES?|ZRANGESTORE zset zset index index range-option*|\
    ZRANGESTORE key zset bound bound BYSCORE range-option*|ZPOPMIN zset index?|ZPOPMAX zset index?|\
    ZINTERCARD counted-zsets limit*|ZINTERCARD counted-zsets limit? union-option?";

const LISTED: &str = "\
    RPUSH list field+|RPUSH list field field field+|LPUSH list field+|LPUSH list value|LPUSHX list field+|RPUSHX list field+|\
    LPOP list index?|RPOP list index?|LLEN list|LRANGE list index index|LINDEX list index|LSET list index field|\
    LINSERT list BEFORE field field|LINSERT list AFTER field field|LREM list index field|LTRIM list index index|\
    LPOS list field find-option*|LMOVE list list side side|RPOPLPUSH list list|LMPOP counted-lists side pop-count?|\
    ZMPOP counted-zsets MIN pop-count?|ZMPOP counted-zsets MAX pop-count?";

/// Commands that need strong keys. No timeout is long, and every id is stated, so that no reply depends on a clock.
const QUEUED: &str = "\
    listed|listed|listed|listed|listed|listed|listed|listed|anywhere|anywhere|\
    BLPOP list+ 0.001|BRPOP list+ 0.001|BLMOVE list list side side 0.001|BRPOPLPUSH list list 0.001|\
    BLMPOP 0.001 counted-lists side pop-count?|BZPOPMIN zset+ 0.001|BZPOPMAX zset+ 0.001|BZMPOP 0.001 counted-zsets MIN pop-count?|\
    ZADD zset score-field+|added|added|added|added|added|added|added|\
    XADD stream NOMKSTREAM? trim? new-id field-value+|XTRIM stream trim|XDEL stream id+|XLEN stream|\
    XRANGE stream id-bound id-bound pop-count?|XREVRANGE stream id-bound id-bound pop-count?|XSETID stream id id-option*|\
    XREAD read-option* STREAMS stream read-id|XREAD read-option* STREAMS stream stream read-id read-id|\
    XGROUP CREATE stream group 0 MKSTREAM|XGROUP CREATE stream group 0 MKSTREAM|XGROUP CREATE stream group read-id group-option*|\
    XGROUP SETID stream group read-id group-option?|XGROUP DESTROY stream group|\
    XGROUP CREATECONSUMER stream group consumer|XGROUP DELCONSUMER stream group consumer|\
    XREADGROUP GROUP group consumer read-option* NOACK? STREAMS stream group-id|\
    XREADGROUP GROUP group consumer STREAMS stream >|XREADGROUP GROUP group consumer COUNT 1 STREAMS stream >|\
    XREADGROUP GROUP group consumer STREAMS stream stream group-id group-id|XACK stream group id+|\
    XPENDING stream group|XPENDING stream group idle-option? id-bound id-bound index consumer?|\
    XCLAIM stream group consumer idle id+ claim-option*|XAUTOCLAIM stream group consumer idle id-bound pop-count? JUSTID?|\
    XINFO STREAM stream|XINFO GROUPS stream|XINFO GROUPS stream|XINFO CONSUMERS stream group";

/// Commands whose check needs further commands, or that end the connection.
const ALONE: &str = "\
    SCAN 0 scan-option* of-type?|HSCAN hash 0 scan-option*|SSCAN set 0 scan-option*|\
    HRANDFIELD hash|HRANDFIELD hash count WITHVALUES?|SRANDMEMBER set count?|\
    ZSCAN zset 0 scan-option*|ZRANDMEMBER zset count?|ending";

/// Alternatives are separated by `|`. One that is repeated is more likely.
const PHRASES: &[(&str, &str)] = &[
    ("anywhere", ANYWHERE),
    ("alone", ALONE),
    ("sorted", SORTED),
    ("listed", LISTED),
    ("queued", QUEUED),
    (
        "list",
        "list-key|list-key|list-key|list-key|list-key|list-key|key",
    ),
    ("side", "LEFT|RIGHT"),
    ("find-option", "RANK index|COUNT index|MAXLEN index"),
    ("counted-lists", "1 list|2 list list|2 list+"),
    ("pop-count", "COUNT 1|COUNT 2|COUNT index"),
    (
        "stream",
        "stream-key|stream-key|stream-key|stream-key|stream-key|stream-key|stream-key|stream-key|stream-key|key",
    ),
    (
        "added",
        "XADD stream 1-* field-value|XADD stream new-id field-value+",
    ),
    ("new-id", "id|1-*|2-*"),
    (
        "trim",
        "MAXLEN index|MAXLEN = 2|MINID id|MAXLEN ~ index|MINID ~ id LIMIT 1000|MAXLEN 1 LIMIT index",
    ),
    ("id-bound", "id|-|-|+|+|(1-1|(2|(0-0"),
    ("id-option", "ENTRIESADDED index|MAXDELETEDID id"),
    ("read-id", "id|0|$"),
    ("group-id", ">|>|0|read-id"),
    ("read-option", "COUNT index|BLOCK 1"),
    ("group-option", "MKSTREAM|ENTRIESREAD index"),
    ("idle", "0|0|0|100000"),
    ("idle-option", "IDLE idle"),
    (
        "claim-option",
        "FORCE|FORCE|JUSTID|IDLE 200000|TIME 5|RETRYCOUNT index|LASTID id",
    ),
    (
        "zset",
        "zset-key|zset-key|zset-key|zset-key|zset-key|zset-key|key",
    ),
    ("score-field", "score field"),
    ("add-option", "NX|XX|GT|LT|CH|CH"),
    (
        "range-option",
        "REV|WITHSCORES|WITHSCORES|LIMIT index index",
    ),
    ("counted-zsets", "1 zset|2 zset zset|2 zset set|2 zset+"),
    (
        "union-option",
        "WITHSCORES|WITHSCORES|WEIGHTS score score|AGGREGATE SUM|AGGREGATE MIN|AGGREGATE MAX",
    ),
    ("copy-option", "REPLACE|REPLACE|DB database"),
    ("bit", "0|1"),
    ("bit-offset", "0|1|7|8|13|100"),
    ("bit-range", "index index|index index BIT|index index BYTE"),
    ("bit-read", "GET bit-type bit-offset|GET bit-type #1"),
    (
        "bit-step",
        "bit-read|SET bit-type bit-offset integer|INCRBY bit-type bit-offset integer|OVERFLOW SAT|OVERFLOW FAIL",
    ),
    ("bit-op", "AND|OR|XOR|NOT"),
    (
        "connection",
        "PING value?|ECHO value|SELECT database|HELLO|HELLO protocol hello-option*|\
         AUTH user? secret|CLIENT ID|CLIENT SETNAME value|CLIENT GETNAME|CLIENT NOSUCH",
    ),
    (
        "server",
        "DBSIZE|DBSIZE|FLUSHDB how?|FLUSHALL how?|TIME|INFO SERVER?|COMMAND COUNT|COMMAND NOSUCH|\
         CONFIG GET setting|CONFIG NOSUCH|MEMORY USAGE key samples?|MEMORY NOSUCH|NOSUCH value*",
    ),
    ("ending", "QUIT|RESET|EXEC|DISCARD"),
    ("in-block", "MULTI|RESET|anywhere|anywhere|anywhere"),
    ("block-end", "EXEC|EXEC|EXEC|EXEC|EXEC|EXEC|DISCARD"),
    (
        "key",
        "string-key|counter-key|hash-key|set-key|zset-key|list-key|stream-key",
    ),
    ("string", "string-key|string-key|counter-key|key"),
    ("counter", "counter-key|counter-key|counter-key|key"),
    ("hash", "hash-key|hash-key|hash-key|hash-key|hash-key|key"),
    ("set", "set-key|set-key|set-key|set-key|set-key|key"),
    // Redis changes the bytes of a key that is counted alone, so `COUNTED` is never read.
    (
        "sketch",
        "sketch-name|sketch-name|sketch-name|sketch-name|key",
    ),
    ("value", "text|text|integer|float"),
    ("string-value", "string value"),
    ("field-value", "field value"),
    ("set-option", "NX|XX|GET|KEEPTTL|lifetime|lifetime"),
    ("getex-option", "PERSIST|lifetime|lifetime"),
    (
        "lifetime",
        "EX seconds|PX millis|EXAT date|PXAT date-millis",
    ),
    ("seconds", "long|long|long|long|long|0|-1"),
    ("millis", "long-millis|long-millis|long-millis|0|-1"),
    ("date", "4102444800|4102444800|4102444801|4200000000|1|0"),
    ("date-millis", "4102444800000|4102444800499|4102444800500|1"),
    ("when", "NX|XX|GT|LT"),
    ("index", "0|0|1|2|5|-1|-1|-2|-5|100|-100"),
    ("offset", "0|0|1|3|20|536870912"),
    (
        "count",
        "0|1|2|3|100|-1|-3|-20|9223372036854775807|-9223372036854775808",
    ),
    ("counted-sets", "1 set|2 set set|3 set set set|2 set+"),
    ("limit", "LIMIT 0|LIMIT 1|LIMIT 2"),
    ("scan-option", "MATCH pattern|COUNT 1|COUNT 1000"),
    (
        "of-type",
        "TYPE STRING|TYPE HASH|TYPE SET|TYPE ZSET|TYPE LIST",
    ),
    ("database", "0|0|0|1|15|16"),
    ("protocol", "2|3|2|3|1|4"),
    ("hello-option", "SETNAME value|AUTH user secret"),
    ("how", "SYNC|ASYNC"),
    ("samples", "SAMPLES 0|SAMPLES 5"),
];

/// Arguments of any bytes, separated by `|`.
const WORDS: &[(&str, &[u8])] = &[
    ("string-key", b"s|s|"),
    ("counter-key", b"n|n|n/../%6e ?"),
    ("hash-key", b"h|h|h\xff\0\r\n"),
    ("set-key", b"m|m|m\xc3\xa9|[m]*"),
    ("zset-key", b"z|z|z|z2"),
    ("sketch-name", b"p|p|p2"),
    ("list-key", b"l|l|l|l2"),
    ("stream-key", b"x|x|x|x|x|x2"),
    ("id", b"0|1|1-0|1-1|1-1|1-2|1-3|2|2-1|3-5"),
    ("bad-timeout", b"x|-1|"),
    ("group", b"g|g|g|g|g|g\xff/"),
    ("consumer", b"c|c|streams|\xff"),
    // Their sums are exact, in any order.
    ("score", b"0|1|1|2|-3|2.5|0.125|1e3|1000000007|inf|-inf"),
    ("bound", b"-inf|-inf|+inf|+inf|0|1|(1|2.5|(2.5|(-inf|(inf"),
    ("name-bound", b"-|-|+|+|[a|(a|[b|(c|[|[\xff"),
    ("bit-type", b"u1|u8|i8|i5|u63|i64"),
    ("field", b"a|a|b|b|c|7||\xff\0\r\n|\xc3\xa9"),
    (
        "text",
        b"hello|x||a b|\xff\xfe\0|\r\n|\xc3\xa9\xe2\x82\xac|\"quoted\"|{\"a\": 1}|null|007|-0|1 ",
    ),
    (
        "integer",
        b"0|1|1|2|7|-1|-12|1000|9007199254740993|9223372036854775807|-9223372036854775808",
    ),
    (
        "float",
        b"0.5|-1.25|3|-3|0|-0.0|1.50|.5|2.|5e3|25E-2|+2|0.1|1e30|1e-20|inf|-inf|nan|1e5000|1e-5000",
    ),
    (
        "pattern",
        b"*|*|?|??*|h*|[a-m]*|[^a]|\\[*|*\xff*|m\xc3?|[|a|",
    ),
    ("user", b"default|default|nobody"),
    ("secret", b"secret|"),
    ("setting", b"databases|DATABASES|databas?s|nosuch"),
    // No small positive number, which would be a lifetime that ends during the sequence.
    (
        "bad",
        b"|x|0|-1|1.5|+1|01|-0| 1|1 |1e3|\xff|a\r\nb|NX|9223372036854775807|9223372036854775808|\
          -9223372036854775808|9223372036854775|18446744073709551616",
    ),
];

/// What a client does next.
pub(super) enum Step {
    /// Sends these commands at once, and reads their answers.
    Send(Vec<Args>),
    /// Gives the key a lifetime of a millisecond, and waits until it is gone.
    Expire(Vec<u8>),
}

/// Every key that the grammar has.
pub(super) fn keys() -> impl Iterator<Item = &'static [u8]> {
    let rows = WORDS.iter().filter(|(name, _)| name.ends_with("-key"));
    rows.flat_map(|(_, keys)| keys.split(|byte| *byte == b'|').skip(1))
}

/// The same seed gives the same steps. Most of their commands come from the phrase of this name.
pub(super) struct Steps(pub(super) u64, pub(super) &'static str);

impl Steps {
    pub(super) fn step(&mut self) -> Step {
        Step::Send(match self.below(40) {
            0 => return Step::Expire(self.expand("key").concat()),
            1..5 => vec![self.command("alone")],
            5..8 => (0..5).map(|_| self.command(self.1)).collect(),
            8..12 => self.block(),
            _ => vec![self.command(self.1)],
        })
    }

    fn block(&mut self) -> Vec<Args> {
        let mut block = vec![self.expand("MULTI")];
        for _ in 0..self.below(6) {
            let is_odd = self.below(10) == 0;
            block.push(self.command(if is_odd { "in-block" } else { self.1 }));
        }
        block.push(self.expand("block-end"));
        block
    }

    /// One command in six has an argument too many, too few, or a bad one.
    fn command(&mut self, phrase: &str) -> Args {
        let mut args = self.expand(phrase);
        let (mut bad, place) = (self.expand("bad").concat(), 1 + self.below(args.len() - 1));
        // A number could become a long timeout.
        let waits = |word: &Vec<u8>| word == b"0.001" || word.eq_ignore_ascii_case(b"block");
        if args.iter().any(waits) {
            bad = self.expand("bad-timeout").concat();
        }
        match self.below(24) {
            0 => args.push(bad),
            1 => args.truncate(place),
            2 | 3 if place < args.len() => args[place] = bad,
            _ => {}
        }
        args
    }

    fn expand(&mut self, phrase: &str) -> Args {
        let mut args = Vec::new();
        for word in phrase.split(' ') {
            let times = match word.chars().last() {
                Some('?') => self.below(2),
                Some('*') => [0, 0, 0, 1, 1, 1, 2, 3][self.below(8)],
                Some('+') => 1 + self.below(3),
                _ => 1,
            };
            for _ in 0..times {
                args.extend(self.word(word.trim_end_matches(['?', '*', '+'])));
            }
        }
        args
    }

    fn word(&mut self, word: &str) -> Args {
        if let Some((_, phrases)) = PHRASES.iter().find(|(name, _)| *name == word) {
            let phrase = self.pick(phrases.split('|'));
            return self.expand(phrase);
        }
        if let Some((_, words)) = WORDS.iter().find(|(name, _)| *name == word) {
            return vec![self.pick(words.split(|byte| *byte == b'|')).to_vec()];
        }
        // Lifetimes lie far apart, so that GT and LT do not depend on the speed of the test.
        let text = match word {
            "long" => (1000 + self.below(100_000_000)).to_string(),
            "long-millis" => (1_000_000 + self.below(100_000_000_000)).to_string(),
            _ if word.contains(char::is_lowercase) => panic!("the grammar lacks {word}"),
            _ if self.below(4) == 0 => word.to_lowercase(),
            _ => word.to_owned(),
        };
        vec![text.into_bytes()]
    }

    fn pick<T>(&mut self, all: impl Iterator<Item = T>) -> T {
        let mut all: Vec<T> = all.collect();
        all.swap_remove(self.below(all.len()))
    }

    /// A number below `bound`, or 0, by `SplitMix64`.
    fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        usize::try_from(z ^ (z >> 31)).unwrap() % bound.max(1)
    }
}
