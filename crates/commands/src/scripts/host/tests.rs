//! The limits of scripts, and what they cannot reach. `tests/programs/redis` compares their replies with Redis.

use super::*;
use crate::dynamo::command::ScriptLimit;

fn call(source: &str, args: &[&[u8]]) -> LuaCall {
    LuaCall {
        source: source.to_owned().into(),
        keys: vec!["k".into()],
        args: args.iter().map(|arg| Bytes::copy_from_slice(arg)).collect(),
        may_read: true,
        may_write: true,
        is_read_only: false,
        is_resp3: false,
        seed: None,
    }
}

const START: ScriptStart = ScriptStart {
    now: 1,
    micros: 1000,
};

/// For a script that only its time ends.
const SHORT: Duration = Duration::from_millis(200);
/// For all others: how fast the processor is must not decide which limit they meet.
const AMPLE: Duration = Duration::from_mins(1);

fn run(call: &LuaCall) -> Ran<String> {
    run_for(call, AMPLE)
}

fn run_for(call: &LuaCall, mut left: Duration) -> Ran<String> {
    let reply = match run_in_store(call, (START, &mut left), &mut |_| Returned::Number(7)) {
        Err(CommandError::Unsupported(error)) => error,
        other => other?,
    };
    Ok(String::from_utf8_lossy(&reply).into_owned())
}

#[test]
fn only_a_refusal_that_is_raised_again_gets_its_prefix() {
    let rows = [
        ("error(redis.pcall('geoadd', 'k', 1).err)", "-UNSUPPORTED "),
        ("error('UNSUPPORTED currency')", "-ERR user_script:1: "),
    ];
    for (source, start) in rows {
        let reply = run(&call(source, &[])).unwrap();
        assert!(reply.starts_with(start), "{reply:?}");
    }
}

#[test]
fn no_script_outlasts_or_catches_its_limits() {
    use ScriptLimit::{Depth, Memory, Time};
    let rows = [
        ("while true do end", Time),
        ("local function f() return f() end f()", Time),
        (
            "string.find(string.rep('a', 99), string.rep('a*', 30) .. 'b')",
            Time,
        ),
        (
            "(string.rep('a', 99)):gsub(string.rep('a-', 30) .. 'b', '')",
            Time,
        ),
        (
            "for _ in string.rep('a', 99):gmatch(string.rep('a?', 60) .. 'b') do end",
            Time,
        ),
        (
            "local s = string.rep('a', 1e5) s:find(s:sub(5e4) .. 'b', 1, true)",
            Time,
        ),
        ("while true do redis.call('incr', 'k') end", Time),
        (
            "string.match(string.rep('a', 999), string.rep('a?', 999))",
            Depth,
        ),
        ("local t = {} while true do t[#t + 1] = {} end", Memory),
        ("local s = 'a' while true do s = s .. s end", Memory),
        ("string.rep('a', 1e9)", Memory),
        (
            "local t = {string.rep('a', 999)} for _ = 1, 60 do t = {t, t} end cjson.encode(t)",
            Memory,
        ),
        (
            "cjson.decode('[' .. string.rep('[],', 1e5) .. '1]')",
            Memory,
        ),
    ];
    for (source, limit) in rows {
        let catching = [
            source.to_owned(),
            format!("pcall(function() {source} end) return 1"),
            format!("xpcall(function() {source} end, function() while true do end end) return 1"),
        ];
        let time = if limit == Time { SHORT } else { AMPLE };
        for source in catching {
            assert_eq!(
                run_for(&call(&source, &[]), time),
                Err(CommandError::ScriptLimit(limit)),
                "{source}"
            );
        }
    }
    let endless = run(&call("local t = {} t[1] = t return t", &[]));
    assert_eq!(endless, Err(CommandError::ScriptLimit(Depth)));
}

#[test]
fn what_could_hang_or_crash_the_library_of_lua_ends() {
    let sparse = "local t = {} for n = 29, 0, -1 do t[2 ^ n] = 1 end";
    let ending = [
        "local function f() return 1 + f() end return f()",
        "local function f(s) return (s:gsub('.', f)) end return f('a')",
        "return string.rep('', 2 ^ 31 - 1)",
        "table.insert({}, -2 ^ 31, 1)",
        "return unpack({}, -2 ^ 31, 2 ^ 31 - 1)",
        "return cjson.decode(string.rep('[', 9999))",
        "local t = {} for n = 1, 7999 do t[n] = 'a' end for n = 7900, 7999 do pcall(function() redis.call('echo', unpack(t, 1, n)) end) end",
        &format!("{sparse} table.remove(t, 1) table.sort(t) table.insert(t, 1, 1)"),
    ];
    for source in ending {
        drop(run_for(&call(source, &[]), SHORT));
        assert_eq!(
            run(&call("return 1", &[])).unwrap(),
            ":1\r\n",
            "after {source}"
        );
    }
}

#[test]
fn a_script_reaches_nothing_outside_and_leaves_nothing_behind() {
    let absent = "os io debug package require load loadstring loadfile dofile print getfenv setfenv newproxy coroutine module";
    for name in absent.split(' ') {
        assert!(
            run(&call(&format!("return {name}"), &[]))
                .unwrap()
                .contains("nonexistent global"),
            "{name}"
        );
    }
    let changes = "x = 1|_G.x = 1|rawset(_G, 'x', 1)|string.x = 1|table.insert(string, 1)|setmetatable(_G, {})|\
        getmetatable('').__index = {}|redis.call = nil|cjson.x = 1|cmsgpack.x = 1|struct.x = 1|rawset(math, 'x', 1)|string.dump(type)";
    for source in changes.split('|') {
        assert!(
            run(&call(source, &[])).unwrap().starts_with("-ERR"),
            "{source}"
        );
    }
    let leaves = call(
        "KEYS.x = (KEYS.x or 0) + 1 redis.setresp(3) return KEYS.x",
        &[],
    );
    assert_eq!(
        [run(&leaves), run(&leaves)].map(Result::unwrap),
        [":1\r\n"; 2]
    );
    assert_eq!(run(&call("return false", &[])).unwrap(), "$-1\r\n");
    assert!(crate::lua::check(b"\x1bLuaQ\0\x01\x04\x08\x04\x08\0").is_err());
}

#[test]
fn a_value_without_text_has_the_hash_of_the_empty_string() {
    for value in ["''", "false", "nil", "{}"] {
        let reply = run(&call(&format!("return redis.sha1hex({value})"), &[]));
        assert_eq!(
            reply.unwrap(),
            "$40\r\nda39a3ee5e6b4b0d3255bfef95601890afd80709\r\n"
        );
    }
    let reply = run(&call("return redis.sha1hex()", &[])).unwrap();
    assert!(
        reply.starts_with("-ERR wrong number of arguments"),
        "{reply}"
    );
}

#[test]
fn a_script_keeps_to_its_key_and_its_grants() {
    for source in [
        "redis.call('get', 'other')",
        "pcall(redis.pcall, 'del', 'k', 'other')",
        "redis.call('scan', 0)",
    ] {
        assert_eq!(
            run(&call(source, &[])),
            Err(CommandError::OtherKeys),
            "{source}"
        );
    }
    let rows = [
        ("'get', 'k'", true, false),
        ("'set', 'k', 1", false, true),
        ("'incr', 'k'", true, true),
    ];
    for (command, reads, writes) in rows {
        let asked = call(&format!("return redis.pcall({command})"), &[]);
        let is_refused = |call| run(&call).unwrap().starts_with("-NOPERM");
        assert_eq!(
            is_refused(LuaCall {
                may_read: false,
                ..asked.clone()
            }),
            reads,
            "{command}"
        );
        assert_eq!(
            is_refused(LuaCall {
                may_write: false,
                ..asked
            }),
            writes,
            "{command}"
        );
    }
}

#[test]
fn json_is_read_as_another_parser_reads_it() {
    let parts = [
        r#"{"a":"#,
        "}",
        "[",
        "]",
        ",",
        " ",
        "1.5",
        "-20",
        "true",
        "null",
        r#""é\n\/""#,
        r#""\ud83d\ude00""#,
        "\"",
        "\\",
    ];
    let (mut random, mut valid) = (fastrand::Rng::with_seed(54), 0);
    for _ in 0..20_000 {
        let text: String = (0..random.usize(1..6))
            .map(|_| parts[random.usize(..parts.len())])
            .collect();
        let reply = run(&call(
            "return cjson.encode(cjson.decode(ARGV[1]))",
            &[text.as_bytes()],
        ))
        .unwrap();
        // An empty table is an object.
        let expected = serde_json::from_str::<serde_json::Value>(&text)
            .ok()
            .map(|it| it.to_string().replace("[]", "{}"));
        let written = reply.lines().nth(1).map(|json| {
            serde_json::from_str::<serde_json::Value>(json)
                .unwrap()
                .to_string()
        });
        assert_eq!(written, expected, "{text}");
        valid += usize::from(written.is_some());
    }
    assert!(valid > 1000, "{valid}");
}

fn random_json(random: &mut fastrand::Rng, depth: usize) -> serde_json::Value {
    let items = 0..random.usize(1..20);
    match random.usize(depth..7) {
        0 => items
            .map(|at| (at.to_string(), random_json(random, depth + 1)))
            .collect(),
        1 => items.map(|_| random_json(random, depth + 1)).collect(),
        2 => random.bool().into(),
        3 => random.f64().into(),
        4 => "é".repeat(random.usize(..150)).into(),
        _ => (random.i64(..) >> random.u32(11..64)).into(),
    }
}

#[test]
fn msgpack_is_read_and_written_as_by_another_library_and_never_read_in_part() {
    let mut random = fastrand::Rng::with_seed(68);
    let source = "return cmsgpack.pack(cmsgpack.unpack(ARGV[1]))";
    for _ in 0..500 {
        let value = random_json(&mut random, 0);
        let (packed, mut left) = (rmp_serde::to_vec(&value).unwrap(), AMPLE);
        let whole = call(source, &[&packed]);
        let reply = run_in_store(&whole, (START, &mut left), &mut |_| Returned::Number(7)).unwrap();
        let again = reply.strip_prefix(format!("${}\r\n", packed.len()).as_bytes());
        assert_eq!(rmp_serde::from_slice(again.unwrap()).ok(), Some(value));
        let part = &packed[..random.usize(..packed.len())];
        let reply = run(&call(source, &[part])).unwrap();
        assert!(
            part.is_empty() || reply.contains("Missing bytes"),
            "{reply}"
        );
    }
}

#[test]
fn a_struct_has_its_size_and_returns_what_was_packed() {
    let mut random = fastrand::Rng::with_seed(68);
    let source = "local format, number = ARGV[1], tonumber(ARGV[2]) \
        local packed = struct.pack(format, 'abc', number, number) \
        local text, whole, real, after = struct.unpack(format, packed) \
        return text == 'abc' and whole == number and real == number \
        and after == #packed + 1 and struct.size(format) == #packed";
    for _ in 0..1000 {
        let (order, width) = (random.choice(['<', '>']).unwrap(), random.u32(1..=32));
        let format = format!("{order}!{}c3i{width}xd", 1 << random.u32(..5));
        let number = (random.i64(..) >> (64 - 8 * width.min(8))).to_string();
        let reply = run(&call(source, &[format.as_bytes(), number.as_bytes()]));
        assert_eq!(reply.unwrap(), ":1\r\n", "{format} {number}");
    }
}

#[test]
fn packing_keeps_to_the_limits_of_a_script() {
    use ScriptLimit::{Memory, Time};
    let rows = [
        ("local t = {s} t[2] = t t[3] = t cmsgpack.pack(t)", Memory),
        (
            r"cmsgpack.unpack('\221\1\0\0\0' .. ('\144'):rep(1e5))",
            Memory,
        ),
        ("struct.pack(('s'):rep(99), unpack(many))", Memory),
        ("while true do struct.size(s) end", Time),
    ];
    for (source, limit) in rows {
        let source = format!(
            "local s, many = ('x'):rep(5e4), {{}} for n = 1, 99 do many[n] = s end \
             pcall(function() {source} end) return 1"
        );
        let reply = run_for(
            &call(&source, &[]),
            if limit == Time { SHORT } else { AMPLE },
        );
        assert_eq!(reply, Err(CommandError::ScriptLimit(limit)), "{source}");
    }
    let failing = [
        r"cmsgpack.unpack(('\145'):rep(9999) .. '1')",
        r"cmsgpack.unpack(('\1'):rep(9999))",
        r"for n = 7970, 8001 do cmsgpack.unpack(('\160'):rep(n)) end",
        "struct.unpack(('i0'):rep(9999), '')",
        "struct.unpack(('c'):rep(9999), ('a'):rep(9999))",
        "struct.unpack('!d', '', -1)",
        "struct.pack('c2147483647', '')",
    ];
    // The third script needs about as much memory as the store allows, depending on Lua's collector.
    for source in failing {
        let mut left = AMPLE;
        let reply = run_at_length(&call(source, &[]), (START, &mut left), &mut |_| {
            Returned::Number(7)
        });
        let reply = reply.expect(source);
        assert!(reply.starts_with(b"-ERR"), "{source}: {reply:?}");
    }
}
