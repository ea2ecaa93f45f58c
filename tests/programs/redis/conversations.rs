//! Sends fixed sequences of commands to `redis-server` and to a node, and compares the answers.

use quorate::commands::table::COMMANDS;

use crate::redis::node::{RedisNode, talk};
use crate::support::Client;
use crate::support::redis::{Frame, RedisConnection, RedisServer, start_cluster};

/// A token file with the token `pw`.
const TOKENS: &str =
    "app sha256:30c952fab122c3f9759f02a6d95c3758b246b4fee239957b2d4fee46e26170c4 read,write *\n";

/// Conversations, each on a new connection.
const AS_IN_REDIS: &[&str] = &[
    "hello|hello 3|hello|get k|hello 2|get k",
    "hello x|hello 4|hello 3 foo|hello 3 auth a|hello 3 auth u x|hello 3 auth default x",
    "hello 2 setname \"a b\"|hello 3 SETNAME a|client getname|reset|client getname",
    "auth x|auth default x|auth u x|auth a b c|auth",
    "ping|ping a|ping a b|echo|echo ''|time x|reset x|quit x|ping",
    "select x|select 16|select -1|select 01|select 99999999999|select 15|incr n|reset|get n",
    "client|client id x|client getname x|client setname|client setname \"a b\"|client getname",
    "client setname a|client getname|client setname ''|client getname",
    "config|config get|config get databases|config get SAVE save|config get nope",
    "hello 3|config get *memory-pol* maxmemory-policy|info cluster|info nope",
    "info CLUSTER|command info nope|command count x|command list x|command getkeys",
    "command getkeys mset a b c d|command getkeys ping a|command getkeys x a|command getkeys get a b",
    "object|object encoding|object encoding a b|object encoding none|set os 12|object encoding os|set os 1.5|object encoding os",
    "setrange ol 50 x|object encoding ol|sadd oi 1 2|object encoding oi|sadd oi a|object encoding oi|zadd oz 1 a|OBJECT ENCODING oz",
    "hset oh a 1|object encoding oh|eval \"redis.call('hset', KEYS[1], 'b', string.rep('x', 65))\" 1 oh|object encoding oh",
    "multi|multi|exec|exec|discard|multi|set d 1|discard|get d",
    "multi|set a 1|get|set b 1|exec|mget a b",
    "multi|exec x|exec|multi|discard x|exec|multi|multi x|exec|exec x|multi|reset|exec|multi|quit",
    "multi|set t x|incr t|ping|select 1|incr t|select 99|mget t u|ping a b|exec|get t",
    "multi|incr r|echo a|expire r 100|exec|multi|ping|exec",
    "watch w|set w 1|multi|incr w|exec|get w|watch w w|multi|incr w|ping|exec|watch w|multi|watch w|exec",
    "watch w|unwatch|set w 2|multi|get w|exec|watch w|incr w|multi|discard|multi|unwatch|exec|watch|unwatch x",
    "sadd ws a b|watch ws|sadd ws a|sadd ws b a|srem ws x|multi|scard ws|exec|watch ws|sadd ws a c|multi|scard ws|exec",
    "sadd ws a|watch ws|srem ws a|sadd ws a|multi|exec|watch ws|eval \"return redis.call('sadd', KEYS[1], 'a')\" 1 ws|multi|exec",
    "zadd wz 1 a|watch wz|zadd wz 1 a|zadd wz xx 1 a 2 b|zincrby wz 0 a|zadd wz gt 0 a|multi|exec|watch wz|zadd wz 2 a|multi|exec",
    "hset wh a 1|watch wh|hsetnx wh a 2|hdel wh b|persist wh|multi|exec|watch wh|hset wh a 1|multi|exec",
    "watch gone|set gone 1|del gone|multi|exec|hello 3|watch w|expire w 99|multi|get w|exec|watch w|multi|exec",
    "subscribe a b|subscribe a|psubscribe n*|ping|ping x|get k|unsubscribe a nope|punsubscribe|punsubscribe|unsubscribe|get k",
    "unsubscribe|subscribe|subscribe a|reset|pubsub channels|pubsub numsub a|pubsub numpat|publish a 1|publish a",
    "hello 3|subscribe a|psubscribe a*|pubsub channels a*|pubsub numsub a b|pubsub numpat|ping|get k|unsubscribe|punsubscribe",
    "ssubscribe a b|subscribe a|psubscribe *|ssubscribe a|unsubscribe|unsubscribe|sunsubscribe a x|punsubscribe|ping|get k|sunsubscribe|get k",
    "sunsubscribe|ssubscribe|subscribe a|sunsubscribe|ssubscribe a|reset|pubsub shardchannels|pubsub shardnumsub|spublish a 1|spublish a",
    "hello 3|ssubscribe a|subscribe b|pubsub shardchannels|pubsub shardchannels b*|pubsub channels|pubsub shardnumsub a b|publish a 1|spublish b 1",
    r#"multi|spublish a 1|pubsub shardnumsub a|exec|eval "return redis.call('spublish', KEYS[1], 1)" 1 a|command getkeys spublish a 1"#,
    "client tracking|client tracking x|client tracking on redirect x|client tracking on redirect|client tracking on prefix a|client caching yes",
    "client tracking on bcast optin|client tracking on optin optout|client tracking on bcast prefix a prefix ab|client getredir|client trackinginfo",
    "client tracking on bcast prefix a noloop|client tracking on bcast prefix ab|client tracking on bcast|client trackinginfo|client tracking on",
    "hello 3|client tracking on optin|client caching no|client caching x|client caching yes|client trackinginfo|ping|client trackinginfo|client getredir",
    "client tracking on optout|client tracking on optin|multi|client caching no|client tracking off|exec|client tracking on|reset|client trackinginfo",
    "pfadd pa|pfcount pa|pfadd pa a b c|pfadd pa a|pfmerge pb|pfmerge pb pa none|pfcount pa pb|type pb|set ps x|pfadd ps a|pfcount ps|pfmerge pa ps",
    r#"eval "redis.call('pfadd', KEYS[1], 'a') return redis.call('pfcount', KEYS[1])" 1 pe|expire pe 100|pfadd pe b|ttl pe|append pe x|pfcount pe"#,
    "role|role x|multi|role|exec|hello 3|role",
    "wait 0 0|set w 1|wait 0 1|wait -1 1|wait x 1|wait 1 x|wait 1 -1|wait 1",
    "select 9|randomkey|set only 1|randomkey|randomkey x|sadd one a|spop one|spop one|spop one 1|spop one -1|spop one 1 2",
    "slowlog reset|slowlog get 0|slowlog get -2|slowlog get x|slowlog len x|config get slowlog-max-len",
    "client kill 1.2.3.4:5|client kill id 0|client kill id 99999|client kill type x|client kill a b|client list x|client list type x",
    "client list type replica|client list id 99999|client list id x|client kill skipme x|client kill addr 1.2.3.4:5",
    "script flush|script exists a|script load 'return 7'|script load 'return ('|script flush x|script kill|script load",
    "evalsha 59b6ab2fbe0ee4b25733de0f62e6cda4899ef8e9 0|evalsha_ro 59B6AB2FBE0EE4B25733DE0F62E6CDA4899EF8E9 0|evalsha a 0",
    "eval 'return 8' 0|script exists c2db959528781f82a78b455e9842f46a02a43b61 a|eval 1 x|eval 1 -1|eval 1 2 a|eval 1",
    r#"eval_ro "return redis.call('set', KEYS[1], 1)" 1 e|eval_ro "return redis.call('get', KEYS[1])" 2 e e"#,
    r#"multi|set e 1|eval "redis.call('incr', KEYS[1]) return redis.call('incr', 'f')" 1 e|incr e|exec|mget e f"#,
    r#"watch e|multi|eval "return redis.call('incr', KEYS[1])" 1 e|exec|command getkeys eval x 1 e f"#,
    "watch wa wb|set wb 1|multi|incr wa|exec|watch wa|watch wb|multi|incr wa|rename wa wc|mget wa wb wc|publish wa 1|exec",
    "sadd wm a|watch wm wa|sadd wm a|multi|smove wm wn a|incr wn|exec|select 1|watch wa|set wa 1|select 0|multi|get wa|exec",
    r#"eval "redis.call('set', KEYS[1], 'x') redis.call('set', KEYS[2], 1) redis.call('incr', KEYS[1])" 2 ta tb|mget ta tb"#,
    r#"watch ta|multi|eval "return redis.call('append', ARGV[1], 'x')" 0 tc|get tc|exec|command getkeys eval x 2 e f g"#,
    "zadd fine 0.1 a 1e-7 b 1e17 c -0 d 123456789.123456789 e|zrange fine 0 -1 withscores|zadd fine nan a|zincrby fine nan a",
    "*0|*-1||ping|*1|$4|pingxxping",
    r#"echo a"b c"|echo 'a\'b\n'|echo "\x41\xZ\n\q""#,
    "ping|*x",
    "*2147483648",
    "*1|x",
    "*1|",
    "*1|$-1",
    "*1|$01",
    "*1|$2000000000",
    "get \"a",
    "get \"a\"b",
    "POST / HTTP/1.1|ping",
];

/// Conversations with a server that wants a password.
const WITH_PASSWORD: &[&str] = &[
    "ping|get|get k|multi|exec|hello|hello 3|reset|quit",
    "auth x|auth default x|auth a b c|hello 3 auth default x|get k",
    "auth pw|auth x|ping|reset|ping|auth default pw|ping",
    "hello 3 auth default pw|get k",
    "*11",
    "*1|$16385",
    "auth pw|*11|$4|mget|$0||$0||$0||$0||$0||$0||$0||$0||$0||$0|",
];

/// Scripts, one on each line. `K` is their key, which holds the hash `a = 1` at first.
const SCRIPTS: &str = r#"return {1, 2.9, -2.9, 'a', true, false, {}, {ok = 'A'}, {err = 'B c'}, nil, 9}
return {KEYS[1], ARGV[1], #KEYS, #ARGV, type(ARGV[2]), 1e30, 0 / 0, type}
return {double = 1.5}
return {map = {a = 1}}
return {set = {a = true}}
return redis.status_reply('a\r\nb')
return redis.error_reply('MY fault')
return redis.error_reply('fault')
return redis.error_reply(1)
return {redis.call('hgetall', K), redis.call('hget', K, 'x'), redis.call('type', K), redis.call('ttl', K)}
redis.setresp(3) return {redis.call('hgetall', K), true, false, redis.call('hget', K, 'x')}
redis.setresp(4)
redis.call('del', K) redis.call('zadd', K, 1.5, 'a', 2, 'b') return {redis.call('zrange', K, 0, -1, 'withscores'), redis.call('zscore', K, 'a')}
redis.call('del', K) redis.call('zadd', K, 1.5, 'a') redis.setresp(3) return {redis.call('zrange', K, 0, -1, 'withscores'), redis.call('zscore', K, 'a')}
redis.call('set', K, 0.1) return redis.call('get', K)
redis.call('set', K, 1e15, 'px', 99999) return {redis.call('incr', K), redis.call('pttl', K) > 90000, #redis.call('time')}
redis.call('hset', K, 'b', 2) return redis.call('incr', K)
return redis.pcall('incr', K)
return {pcall(redis.call, 'incr', K)}
return {xpcall(function() redis.call('incr', K) end, function(why) return why.err end)}
return {pcall(error, {code = 1}), pcall(error, 'x')}
redis.call('hset', K, 'b', 2) error('stop')
error({err = 'MY fault'})
redis.call()
redis.call('nosuch')
redis.call('get')
redis.call('get', {})
redis.call('multi')
redis.call('eval', 'return 1', 0)
redis.call('hincrby', K, 'a', 1) return redis.call('mget', K, 'other')
x = 1
return x
string.x = 1
return nil + 1
return (
return {redis.sha1hex(''), redis.replicate_commands(), redis.log(redis.LOG_DEBUG, 'x'), redis.REDIS_VERSION_NUM}
return cjson.encode({1, 'a/\n\1', {b = 0.1}, {}, cjson.null, true, 1e20})
return {cjson.decode('{"a":[1,"\\u00e9",null]}').a, cjson.decode(' 12 '), (pcall(cjson.decode, '{')), (pcall(cjson.encode, type))}
return {bit.band(7, 13, -1), bit.bor(1, 2), bit.bxor(5, 1), bit.bnot(0), bit.lshift(1, 31), bit.rshift(-1, 28), bit.arshift(-16, 2)}
return {bit.tohex(255), bit.tohex(255, -2), bit.tobit(2 ^ 32 + 1), bit.rol(1, 33), bit.ror(1, 1), bit.bswap(1)}
return {string.find('a.b', '.', 1, true), ('k:12'):match('(%a):(%d+)'), (('abc'):gsub('%w', '%0%0')), ('x'):rep(3), string.format('%5.1f', 1)}
local t = {3, 1, 2} table.sort(t) table.insert(t, 1, 0) table.insert(t, 9) table.remove(t, 2) return {unpack(t)}
local n = 0 for at = 1, 3e6 do n = n + 1 end return {n, redis.call('hincrby', K, 'a', 1), math.random(1), math.floor(2.5)}
redis.call('set', K, string.rep('a', 900000)) return #(redis.call('get', K) .. redis.call('get', K))"#;

/// Whether the conversations compare a command that random sequences do not.
pub(super) fn covers(name: &str) -> bool {
    let mut commands = AS_IN_REDIS.iter().flat_map(|lines| lines.split('|'));
    commands.any(|command| command.split(' ').next() == Some(name))
}

#[test]
#[ignore = "make test"]
fn scripts_are_answered_as_by_redis_with_and_without_a_declared_key() {
    let (redis, (_cluster, addresses)) = (RedisServer::start(&[]), start_cluster(3, &[]));
    let mut both = [&redis.address, &addresses[0]].map(|address| RedisConnection::to(address));
    let mut differences = Vec::new();
    for (version, keys) in [("2", "1"), ("3", "1"), ("2", "0")] {
        for line in SCRIPTS.lines() {
            let script = format!("local K = KEYS[1] or ARGV[1]\n{line}");
            let [expected, got] = both.each_mut().map(|connection| {
                for command in [&format!("HELLO {version}"), "DEL k", "HSET k a 1"] {
                    ask(connection, command);
                }
                let answer = connection.ask(&["EVAL", &script, keys, "k", "x"]).text();
                answer + &ask(connection, "HGETALL k").text()
            });
            if got != expected {
                differences.push(format!(
                    "RESP{version}, {keys} keys: {line}\n{expected:?}\n{got:?}"
                ));
            }
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n\n"));
}

fn compare(node: &RedisNode, redis: &RedisServer, conversations: &[&str]) {
    // The number of the connection differs.
    let answers = |address, lines| {
        let answers = talk(address, lines);
        let parts = answers
            .split("|id|:")
            .map(|part| part.trim_start_matches(char::is_numeric));
        parts.collect::<String>()
    };
    for lines in conversations {
        assert_eq!(
            answers(&node.address, lines),
            answers(&redis.address, lines),
            "{lines}"
        );
    }
}

#[test]
#[ignore = "make test"]
fn connections_and_transactions_are_answered_as_by_redis() {
    compare(
        &RedisNode::start(&[]),
        &RedisServer::start(&[]),
        AS_IN_REDIS,
    );
}

#[test]
#[ignore = "make test"]
fn passwords_are_answered_as_by_redis() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("tokens");
    std::fs::write(&file, TOKENS).unwrap();
    let node = RedisNode::start(&["--client-tokens-file", file.to_str().unwrap()]);
    compare(
        &node,
        &RedisServer::start(&["--requirepass", "pw"]),
        WITH_PASSWORD,
    );
}

#[test]
#[ignore = "make test"]
fn every_command_has_the_arity_and_the_keys_that_it_has_in_redis() {
    let (node, redis) = (RedisNode::start(&[]), RedisServer::start(&[]));
    let (mut ours, mut theirs) = (node.connect(), RedisConnection::to(&redis.address));
    let all = ours.ask(&["COMMAND"]).items;
    assert_eq!(all.len(), COMMANDS.len());
    assert_eq!(
        ours.ask(&["COMMAND", "COUNT"]).text(),
        format!(":{}\r\n", all.len())
    );
    for (command, shown) in COMMANDS.iter().zip(all) {
        let asked = ["COMMAND", "INFO", command.name];
        assert_eq!(ours.ask(&asked).items[0], shown);
        // Redis has it only in Sentinel mode.
        if command.name == "sentinel" {
            continue;
        }
        let wanted = theirs.ask(&asked).items.remove(0);
        assert_eq!(shown.items.len(), wanted.items.len());
        for at in &[0, 1, 3, 4, 5] {
            assert_eq!(
                shown.items[*at].text(),
                wanted.items[*at].text(),
                "{}",
                command.name
            );
        }
    }
}

fn ask(connection: &mut RedisConnection, command: &str) -> Frame {
    connection.ask(&command.split(' ').collect::<Vec<_>>())
}

#[test]
#[ignore = "make test"]
fn the_commands_on_all_keys_answer_as_redis_does() {
    let (redis, (cluster, addresses)) = (RedisServer::start(&[]), start_cluster(3, &[]));
    let foreign = cluster.nodes[0].url("redis%2F16%2Fx");
    assert!(Client::new().post(&foreign, &1.into()).status < 300);
    let mut both = [&redis.address, &addresses[0]].map(|address| RedisConnection::to(address));
    let commands = "DBSIZE|SCAN 0|KEYS *|FLUSHDB|MSET a 1 ab x b* y  empty gone 1|DEL gone|INCR n|INCR a|\
        HSET h f v|SADD s m|SET past 1 PXAT 1|GET past|SELECT 1|SET one 1|SELECT 10|SET ten 1|SELECT 0|DBSIZE|DBSIZE 1|\
        KEYS|KEYS *|KEYS **|KEYS |KEYS a|KEYS a*|KEYS ?|KEYS [^a]*|KEYS b\\*|KEYS [|\
        SCAN|SCAN x|SCAN 1x|SCAN 18446744073709551616|SCAN x COUNT x|SCAN 0 COUNT|SCAN 0 COUNT 0|\
        SCAN 0 COUNT -1|SCAN 0 COUNT 1.5|SCAN 0 NOPE 1|SCAN 0 MATCH|SCAN 0 count 99|SCAN  COUNT 99|\
        SCAN 0 COUNT 99 MATCH x MATCH a*|SCAN 0 COUNT 99 TYPE string|SCAN 0 COUNT 99 type HASH|\
        SCAN 0 COUNT 99 TYPE set MATCH s|SCAN 0 COUNT 99 TYPE list|SCAN 0 COUNT 99 TYPE nope|\
        FLUSHDB now|FLUSHDB SYNC ASYNC|FLUSHALL now|DBSIZE|SELECT 1|FLUSHDB async|DBSIZE|SELECT 10|KEYS *|\
        SELECT 0|DBSIZE|FLUSHALL SYNC|KEYS *|GET a|SMEMBERS s|INCR n|SELECT 10|SCAN 0";
    for command in commands.split('|') {
        let [expected, got] = both.each_mut().map(|connection| {
            let mut answer = ask(connection, command);
            answer.items.iter_mut().for_each(|item| item.items.sort());
            answer.items.sort();
            answer.text()
        });
        assert_eq!(got, expected, "{command}");
    }
    assert_eq!(Client::new().get(&foreign).status, 200);
    let [_, node] = &mut both;
    assert_eq!(
        ask(node, "SCAN 18446744073709551615").text(),
        "*2\r\n$1\r\n0\r\n*0\r\n"
    );
    assert_eq!(
        ask(node, &format!("KEYS {}", "k".repeat(2000))).text(),
        "*0\r\n"
    );
    let refusal = ask(node, &format!("KEYS {}", "*".repeat(5000))).text();
    assert!(refusal.contains("the limit is 4096"), "{refusal}");
}
