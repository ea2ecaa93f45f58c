//! Compares `cmsgpack` and `struct` with those of `redis-server`, on fixed and on random arguments.

use fastrand::Rng;

use crate::redis::node::RedisNode;
use crate::support::redis::{RedisConnection, RedisServer};

/// Defines `show`, which writes values exactly and in a fixed order.
const SHOW: &str = "local function show(...) \
    local out = {} \
    for at = 1, select('#', ...) do \
      local it = select(at, ...) \
      if type(it) == 'table' then \
        local fields = {} \
        for key, value in pairs(it) do fields[#fields + 1] = show(key, value) end \
        table.sort(fields) \
        out[at] = '{' .. table.concat(fields, ';') .. '}' \
      elseif type(it) == 'number' then out[at] = it ~= it and 'nan' or string.format('%.17g', it) \
      elseif type(it) == 'string' then \
        out[at] = #it .. ':' .. it:sub(1, 400):gsub('%W', function(c) return '/' .. c:byte() end) \
      else out[at] = tostring(it) end \
    end \
    return table.concat(out, ',') end";

const FIXED: &str = r"cmsgpack.pack()
cmsgpack.pack(nil, type, cjson.null, 1/0, -1/0, tonumber('-0'), 2^64, 1e300)
cmsgpack.pack({1, nil, 3}, {[0] = 1}, {[2] = 2, [1] = 1}, {[1.5] = 1}, {a = 1, bc = 2, def = 3})
cmsgpack.pack((function() local t = {} t[1] = t return t end)())
cmsgpack.pack(('a'):rep(65535)), cmsgpack.pack(('a'):rep(65536))
cmsgpack.pack({('a'):rep(15):byte(1, -1)}, {('a'):rep(16):byte(1, -1)})
cmsgpack.pack(cjson.decode('[' .. ('1,'):rep(65535) .. '1]'))
cmsgpack.pack({[0] = 0, ('a'):rep(15):byte(1, -1)})
cmsgpack.unpack()
cmsgpack.unpack({})
cmsgpack.unpack(12)
cmsgpack.unpack('\207\255\255\255\255\255\255\255\255')
cmsgpack.unpack('\129\192\1')
cmsgpack.unpack('\129\202\255\255\255\255\1')
cmsgpack.unpack('\221\255\255\255\255\1')
cmsgpack.unpack('\219\0\0\0\1a\223\0\0\0\1\1\2')
cmsgpack.unpack_one('abc')
cmsgpack.unpack_one('abc', 'x')
cmsgpack.unpack_limit('abc')
cmsgpack.unpack_limit('abc', '2.5')
struct.pack()
struct.pack('b\0b', 1)
struct.pack('d', '1.5'), struct.pack('s', 12)
struct.pack('s', {})
struct.size('c99999999999')
struct.unpack('b')
struct.unpack('b', 'a', -1)
struct.unpack('c1c0', '2abc')
struct.unpack('dLc0', struct.pack('dLc0', 1.5, 3, 'abc'))";

const OPTIONS: &str =
    "b|B|h|H|i|I|l|L|T|f|d|x|s|c|c0|c2|i0|i1|i3|I3|i6|I7|i8|I12|i16|i33|<|>|>| |!|!2|!4|!3|=|z";

/// Mostly a number at the boundary of two encodings.
fn number(random: &mut Rng) -> String {
    let power = random.choice([0, 5, 7, 8, 15, 16, 31, 32, 53, 63]).unwrap();
    let offset = random.choice(["-1", "", "+1", "+0.5", "+0.1"]).unwrap();
    format!("{}2^{power}{offset}", random.choice(["", "-"]).unwrap())
}

fn bytes(random: &mut Rng, most: usize) -> String {
    let bytes = (0..random.usize(..most)).map(|_| {
        let range = random.choice([0..=2, 0..=2, 0..=255, 0xc0..=0xdf]).unwrap();
        format!("\\{}", random.u8(range))
    });
    format!("'{}'", bytes.collect::<Vec<_>>().concat())
}

fn values(random: &mut Rng, depth: usize) -> String {
    let values = (0..random.usize(..4)).map(|_| match random.usize(depth..9) {
        0 => format!("{{[{}] = {{{}}}}}", number(random), values(random, 1)),
        1 | 2 => format!("{{{}}}", values(random, depth + 1)),
        3 => random.choice(["nil", "true", "false"]).unwrap().to_owned(),
        4 => format!("('a'):rep({})", random.choice([31, 32, 255, 256]).unwrap()),
        5 => bytes(random, 5),
        _ => number(random),
    });
    values.collect::<Vec<_>>().join(",")
}

fn expressions(random: &mut Rng) -> [String; 8] {
    let options: Vec<&str> = OPTIONS.split('|').collect();
    let format: String = (0..random.usize(..6))
        .map(|_| options[random.usize(..options.len())])
        .collect();
    let packed = format!("cmsgpack.pack({})", values(random, 0));
    let (limit, offset) = (random.i8(-1..4), random.i8(-1..4));
    let numbers = [(); 3].map(|()| number(random)).join(",");
    [
        format!("cmsgpack.unpack({packed})"),
        format!("cmsgpack.unpack({})", bytes(random, 8)),
        format!("cmsgpack.unpack_one({}, {offset})", bytes(random, 20)),
        format!("cmsgpack.unpack_limit({packed}, {limit}, {offset})"),
        packed,
        format!("struct.size('{format}')"),
        format!("struct.pack('{format}', {numbers})"),
        format!(
            "struct.unpack('{format}', {}, {offset} + 1)",
            bytes(random, 50)
        ),
    ]
}

#[test]
#[ignore = "make test"]
fn cmsgpack_and_struct_give_the_results_and_errors_of_redis() {
    let (node, redis) = (RedisNode::start(&[]), RedisServer::start(&[]));
    let mut both = [RedisConnection::to(&redis.address), node.connect()];
    let (mut random, mut differences) = (Rng::with_seed(68), Vec::new());
    let mut results = 0;
    let generated = (0..200).flat_map(|_| expressions(&mut random));
    for expression in FIXED.lines().map(str::to_owned).chain(generated) {
        let script = format!("{SHOW} return show({expression})");
        let [expected, got] = both
            .each_mut()
            .map(|to| to.ask(&["EVAL", &script, "0"]).text());
        assert!(!expected.contains("compiling"), "{expression}: {expected}");
        results += usize::from(expected.starts_with('$'));
        if got != expected {
            differences.push(format!("{expression}\n{expected}{got}"));
        }
    }
    assert!(results > 600, "only {results} calls succeeded");
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}
