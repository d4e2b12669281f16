//! Tests of the Lua environment.

use proptest::prelude::*;

use super::*;
use crate::store::KvStore;

/// Runs a script with two declared keys: `n`, which holds 5, and `k`, which is missing.
/// `seed` stands for the replicated op that precedes a script and provides its time and random seed.
fn run_script(seed: Option<u64>, source: &str) -> (Result<Reply, Refusal>, Sandbox) {
    let mut store = KvStore::at(1234);
    store.set(b"n", b"5", None);
    let keys = [b"n".to_vec(), b"k".to_vec()];
    let mut sandbox = Sandbox::new(store, keys.clone().into(), Default::default());
    sandbox.begin_request(seed, false);
    let script = Script {
        source: source.as_bytes().into(),
        database: 0,
        keys: keys.into(),
        arguments: vec![b"7".into()],
        may_write: true,
    };
    (run(&script, &mut sandbox, &Budget::default()), sandbox)
}

fn show(reply: &Reply) -> String {
    match reply {
        Reply::Bulk(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        Reply::Integer(number) => format!(":{number}"),
        Reply::Status(text) => format!("+{text}"),
        Reply::Error(text) => format!("-{text}"),
        Reply::Array(items) => format!("[{}]", items.iter().map(show).collect::<Vec<_>>().join(" ")),
        other => format!("{other:?}"),
    }
}

fn reply(source: &str) -> String {
    show(&run_script(Some(1), source).0.unwrap())
}

#[test]
fn return_values_convert_like_redis() {
    for (source, expected) in [
        ("return {3.99, 'x', true, false}", "[:3 x :1 Null]"),
        ("local x", "Null"),
        ("return {ok = 1, 2}", "[:2]"),
        (
            "local t = {3, 1} table.insert(t, 1, 2) table.sort(t) return {table.remove(t), unpack(t)}",
            "[:3 :1 :2]",
        ),
        ("return {1, {2, 'x'}, nil, 4}", "[:1 [:2 x]]"),
        ("return {{double = 1.5}, {map = {a = 1}}, {set = {a = true}}}", "[1.5 [a :1] [a]]"),
        ("return redis.status_reply('OK')", "+OK"),
        ("return redis.error_reply('MY own')", "-MY own"),
        ("#!lua\nreturn {KEYS[1], ARGV[1], #KEYS}", "[n 7 :2]"),
        ("return redis.sha1hex('')", "da39a3ee5e6b4b0d3255bfef95601890afd80709"),
        ("return {xpcall(error, function() return 'out' end)}", "[Null out]"),
        ("return loadstring('return ARGV[1]')()", "7"),
        ("return math.random(7, 7) + math.random(1)", ":8"),
        ("redis.call('set', 'k', 0.1) return redis.call('get', 'k')", "0.1"),
        ("redis.call('set', 'k', 1) return redis.call('getdel', 'k')", "1"),
        ("local t = {} for i = 1, 7999 do t[i] = 'n' end return redis.call('exists', unpack(t))", ":7999"),
    ] {
        assert_eq!(reply(source), expected, "{source}");
    }
}

#[test]
fn libraries_match_redis() {
    for (source, expected) in [
        ("cjson.decode('{\"a\":[1,\"b\"]}').a[2]", "b"),
        ("cjson.decode('1700000000.1428571') == 1700000000.1428571", ":1"),
        ("{cjson.decode(cjson.encode({'\\255ä'}))[1]:byte(1, -1)}", "[:255 :195 :164]"),
        ("cjson.encode({a = 'b'})", "{\"a\":\"b\"}"),
        ("type(select(2, pcall(cjson.decode, '{')))", "string"),
        (
            "{cmsgpack.pack({1, -1, 300}, {a = 0.5}):byte(1, -1)}",
            "[:147 :1 :255 :205 :1 :44 :129 :161 :97 :202 :63 :0 :0 :0]",
        ),
        ("{cmsgpack.unpack(cmsgpack.pack({'a', {true}}, -2 ^ 40))}", "[[a [:1]] :-1099511627776]"),
        ("{cmsgpack.unpack_one('\\1\\2\\3', 1)}", "[:2 :2]"),
        ("cmsgpack.unpack('\\221\\255\\255\\255\\255')", "-ERR Missing bytes in input."),
        ("cmsgpack.unpack(('\\145'):rep(100000))", "-ERR MessagePack is nested too deeply"),
        (
            "{bit.band(-1, 12, 6), bit.bor(-8, 3), bit.bxor(-1, 5), bit.bnot(0), bit.tobit(2 ^ 32 + 1)}",
            "[:4 :-5 :-6 :-1 :1]",
        ),
        (
            "{bit.lshift(-1, 31), bit.lshift(1, 40), bit.rshift(-256, 8), bit.arshift(-256, 8)}",
            "[:-2147483648 :256 :16777215 :-1]",
        ),
        (
            "{bit.tohex(bit.rol(0x12345678, 12)), bit.tohex(bit.bswap(0x12345678)), bit.tohex(-1, -4)}",
            "[45678123 78563412 FFFF]",
        ),
    ] {
        assert_eq!(reply(&format!("return {source}")), expected, "{source}");
    }
}

#[test]
fn time_and_random_numbers_come_from_op() {
    assert_eq!(reply("return redis.call('time')"), "[1 234000]");
    let number =
        |seed, setup| run_script(Some(seed), &format!("{setup} return math.random() .. ' ' .. os.clock()")).0;
    assert_eq!(number(1, ""), number(1, ""));
    assert_ne!(number(1, ""), number(2, ""));
    assert_eq!(number(1, "math.randomseed(7)"), number(2, "math.randomseed(7)"));
    for (source, needs_op) in
        [("math.random()", true), ("redis.call('time')", true), ("redis.call('get', 'n')", false)]
    {
        assert_eq!(
            run_script(None, source).1.take_needs().is_some_and(|needs| needs.requires_op),
            needs_op,
            "{source}"
        );
    }
}

#[test]
fn commands_see_earlier_writes() {
    let source = "redis.call('set', 'k', ARGV[1], 'PX', 500)
        redis.pcall('incrby', 'k', 'x')
        return {redis.call('INCR', KEYS[1]), redis.call('get', 'k'), redis.call('pttl', 'k'), redis.call('get', 'n')}";
    assert_eq!(reply(source), "[:6 7 :500 6]");
}

#[test]
fn uncaught_error_ends_script() {
    let (setup, error) = ("redis.call('set', 'k', 'x')", "ERR value is not an integer or out of range");
    assert_eq!(reply(&format!("{setup} redis.call('incr', 'k')")), format!("-{error}"));
    assert_eq!(reply(&format!("{setup} return redis.pcall('incr', 'k').err")), error);
    assert_eq!(reply(&format!("{setup} return select(2, pcall(redis.call, 'incr', 'k'))")), error);
    for (source, expected) in [
        ("redis.call('lpush', 'k', 1)", "lists are not supported"),
        ("redis.call('get')", "Wrong number of args"),
        ("redis.call('multi')", "not allowed from script"),
        ("redis.call('get', {})", "must be strings or integers"),
        (
            "return nothing.at.all",
            "user_script:1: Script attempted to access nonexistent global variable 'nothing'",
        ),
        ("mine = 1", "readonly table"),
        ("error('mine\\n')", "mine"),
        ("return (", "compiling"),
        ("local function f() return f() + 1 end f()", "stack overflow"),
        ("return ('a'):rep(300000):find(('a?'):rep(300000))", "pattern too complex"),
        ("return {unpack({1}, 0, 2 ^ 31 - 1)}", "out of bounds"),
        ("return {unpack({1}, -2 ^ 31, 1)}", "out of bounds"),
        ("assert(loadstring((' '):rep(200000)))", "a script is limited to"),
        ("table.insert({}, -2 ^ 31, 1)", "out of bounds"),
        ("assert(loadstring(string.dump(function() end)))", "binary chunk"),
    ] {
        let text = reply(source);
        assert!(
            text.starts_with("-ERR") && text.contains(expected) && !text.contains('\n'),
            "{source}: {text}"
        );
    }
    for name in "io require package debug dofile load loadfile print coroutine newproxy".split(' ') {
        assert!(reply(&format!("return {name}")).contains("nonexistent global"), "{name}");
    }
}

#[test]
fn undeclared_keys_are_collected_in_one_run() {
    let needs = run_script(Some(1), "for i = 1, 500 do redis.call('incr', i) end").1.take_needs().unwrap();
    assert_eq!(needs.keys.len(), 500);
}

#[test]
fn exceeding_limit_applies_nothing() {
    for source in [
        "local s = ('x'):rep(1000) while true do s = s .. s end",
        "while true do end",
        "local t = {} for i = 1, 100000 do t[i] = 1 end table.sort(t)",
        "while true do pcall(function() while true do end end) end",
        "pcall(string.find, ('a'):rep(50), ('a*'):rep(50) .. 'b') return 1",
        "local t = {} for _ = 1, 60 do t = {t, t} end return t",
        "return string.rep('x', 3000000)",
        "return {err = string.rep('x', 3000000)}",
        "while true do pcall(redis.call, 'set', 'k', 'x') end",
        "local long = ('x'):rep(1000000) for i = 1, 100 do pcall(redis.call, 'set', i, long) end",
    ] {
        let result = run_script(Some(1), source).0;
        assert!(
            result.clone().is_err_and(|refusal| refusal.text("", &[]).ends_with("nothing was applied")),
            "{source}: {result:?}"
        );
    }
}

#[test]
fn scripts_do_not_leak_state() {
    const PROBE: &str = "local function has(get) local ok, value = pcall(get) return tostring(ok and value or false) end
        local seen = {redis.call('get', 'k') == false, cjson.encode_max_depth(), #KEYS, #ARGV, ('a'):upper(), tostring(math.random())}
        for _, t in ipairs({_G, string, table, math, os, redis, cjson, cmsgpack, bit, ''}) do
            seen[#seen + 1] = has(function() return t.leak end) .. has(function() return t[1] end)
        end
        return {seen, tostring(os.clock())}";
    let clean = reply(PROBE);
    assert!(clean.starts_with("[[:1 :1000 :2 :1 A "), "{clean}");
    reply(
        "for _, key in pairs(KEYS) do redis.call('set', key, cjson.encode({math.floor(1.5), key:find('n')})) end",
    );
    assert_eq!(interpreter::compiled_count(), 2, "ordinary scripts share an interpreter");
    let changes = [
        "t.leak = 1",
        "rawset(t, 'leak', 1)",
        "table.insert(t, 1)",
        "setmetatable(t, {__index = {leak = 1}})",
        "getmetatable(t).__index = {leak = 1}",
        "select(2, pairs(t)).leak = 1",
        "error(setmetatable({}, {__tostring = function() rawset(t, 'leak', 1) return '' end}))",
    ];
    let tables = "_G getfenv(pcall) string table math os redis cjson cmsgpack bit '' KEYS ARGV".split(' ');
    let others = [
        "string.upper = nil",
        "redis.setresp(3)",
        "cjson.encode_max_depth(1)",
        "math.randomseed(5)",
        "setfenv(0, {})",
        "setfenv(redis.call, {}) setfenv(1, {})",
        "string.leak = 1 while true do end",
        "local function f() return f() + 1 end pcall(f)",
    ];
    let sources = tables.flat_map(|table| changes.map(|change| format!("local t = {table} {change}")));
    for source in sources.chain(others.map(String::from)) {
        let first = run_script(Some(1), &source).0;
        assert_eq!(reply(PROBE), clean, "{source}");
        assert_eq!(run_script(Some(1), &source).0, first, "{source}");
    }
    assert_eq!(reply("function string.twice(s) return s .. s end return ('a'):twice()"), "aa");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(electrode_testkit::by_tier(256, 2000)))]

    #[test]
    fn patterns_match_native_lua(
        text in "[ab1 ()^-]{0,8}",
        pattern in r"\^?([ab.]|[*+?-]|[*+?-]|%[adsWp1]|\([ab.][*+?-]?\)|[()\[\]%^]|\[\^?(a-b|%d|\]|1-)\]|%b\(\)|%f\[%w\]){0,4}\$?",
        by in r"'(x|%0|%1|%2|%%){0,2}'|\{a = 'A', b = false\}|function\(a, b\) return b end",
        number in -3..10,
    ) {
        let source = format!(
            "local s, p, out = '{text}', '{pattern}', ''
            local function record(done, ...)
                for at = 1, done and select('#', ...) or 0 do out = out .. tostring((select(at, ...))) .. ',' end
                out = out .. tostring(done) .. ' '
            end
            record(pcall(s.find, s, p)) record(pcall(s.find, s, p, {number})) record(pcall(s.find, s, p, {number}, true))
            record(pcall(s.match, s, p, {number}))
            record(pcall(function() for a, b in s:gmatch(p) do record(true, a, b) end end))
            -- Native Lua ignores an unfinished capture that is never used.
            if pcall(s.match, s, p) then record(pcall(s.gsub, s, p, {by})) record(pcall(s.gsub, s, p, {by}, {number})) end
            return out"
        );
        prop_assert_eq!(reply(&source), Lua::new().load(&source).eval::<String>().unwrap());
    }
}
