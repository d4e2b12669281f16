//! The command table, used by connections, transactions, databases and scripts.
//!
//! To add a command, add a line to the table. A test checks that the manual and `tests/redis` mention every command.

use super::composed;
use super::databases::{KeyPositions, PrefixedArgs, in_database, parse_database};
use super::local::{self, Answer, Client};
use super::options::{self, number};
use super::outcome::{Args, Refusal, Shape};
use super::sandbox::Sandbox;
use super::wait::Wait;
use super::wire::Reply;
use crate::store::{Command as C, KeyChange, Strings};

/// A supported command.
#[derive(Debug)]
pub(crate) struct Entry {
    /// The name in lower case.
    pub name: &'static str,
    /// The minimum and maximum number of arguments.
    arity: (usize, usize),
    pub keys: KeyPositions,
    pub handler: Handler,
}

/// How a command is executed.
#[derive(Copy, Clone, Debug)]
pub(crate) enum Handler {
    /// Translated into one store command. The [`Shape`] says how its result becomes a reply.
    Store(for<'a> fn(Args<'a>) -> Result<(C<'a>, Shape), Refusal>),
    /// Like `Store`, but the store may [leave the command](super::direct) to optimistic execution.
    Direct(for<'a> fn(Args<'a>) -> Result<(C<'a>, Shape), Refusal>),
    /// Built from other commands and [executed optimistically](super::optimistic).
    Composed(fn(&mut Sandbox, Args<'_>) -> Result<Reply, Refusal>),
    /// Answered by the connection itself, without replication.
    Local(fn(&mut Client, Args<'_>) -> Result<Reply, Refusal>),
    /// Handled by [`super::keys`].
    KeyScan,
    /// Handled by [`super::transaction`].
    Transaction,
    /// Handled by [`super::scripts`].
    Script,
    /// Handled by [`super::wait`].
    Wait,
}

const ANY: usize = usize::MAX;

macro_rules! commands {
    ($($name:literal, $min:literal..=$max:expr, $keys:ident, $handler:expr;)*) => {
        fn named(name: &str) -> Option<&'static Entry> {
            use Handler::*;
            match name {
                $($name => Some(&const { Entry { name: $name, arity: ($min, $max), keys: KeyPositions::$keys, handler: $handler } }),)*
                _ => None,
            }
        }

        #[cfg(test)]
        const NAMES: &[&str] = &[$($name),*];
    };
}

commands! {
    "get", 1..=1, First, Store(|a| Ok((C::Get { key: a[0] }, Shape::Bulk)));
    "set", 2..=ANY, First, Store(|a| options::set_command(a[0], a[1], &a[2..]));
    "setnx", 2..=2, First, Store(|a| Ok((options::set_command(a[0], a[1], &[b"NX"])?.0, Shape::Flag)));
    "setex", 3..=3, First, Store(|a| options::setex_command("setex", a, 1000));
    "psetex", 3..=3, First, Store(|a| options::setex_command("psetex", a, 1));
    "getset", 2..=2, First, Store(|a| options::set_command(a[0], a[1], &[b"GET"]));
    "getdel", 1..=1, First, Direct(|a| Ok((C::GetAnd { key: a[0], then: KeyChange::Delete }, Shape::Bulk)));
    "getex", 1..=ANY, First, Direct(options::getex_command);
    "append", 2..=2, First, Store(|a| Ok((C::Append { key: a[0], value: a[1] }, Shape::Integer)));
    "strlen", 1..=1, First, Store(|a| Ok((C::Strlen { key: a[0] }, Shape::Integer)));
    "getrange", 3..=3, First, Store(|a| Ok((C::Get { key: a[0] }, Shape::Range(number(a[1])?, number(a[2])?))));
    "setrange", 3..=3, First, Direct(options::setrange_command);
    "mget", 1..=ANY, All, Store(|a| Ok((C::MGet { keys: Strings::new(a) }, Shape::Array)));
    "mset", 2..=ANY, Pairs, Store(|a| Ok((C::MSet { pairs: Strings::new(a) }, Shape::Ok)));
    "msetnx", 2..=ANY, Pairs, Composed(composed::msetnx);

    "incr", 1..=1, First, Store(|a| Ok((C::IncrBy { key: a[0], delta: 1 }, Shape::Integer)));
    "decr", 1..=1, First, Store(|a| Ok((C::IncrBy { key: a[0], delta: -1 }, Shape::Integer)));
    "incrby", 2..=2, First, Store(|a| Ok((C::IncrBy { key: a[0], delta: number(a[1])? }, Shape::Integer)));
    "decrby", 2..=2, First, Store(|a| Ok((C::IncrBy { key: a[0], delta: options::negated(a[1])? }, Shape::Integer)));
    "incrbyfloat", 2..=2, First, Composed(composed::incrbyfloat);

    "del", 1..=ANY, All, Store(options::delete);
    "unlink", 1..=ANY, All, Store(options::delete);
    "exists", 1..=ANY, All, Store(|a| Ok((C::Exists { keys: Strings::new(a) }, Shape::Integer)));
    "touch", 1..=ANY, All, Store(|a| Ok((C::Exists { keys: Strings::new(a) }, Shape::Integer)));
    "type", 1..=1, First, Store(|a| Ok((C::Exists { keys: Strings::new(a) }, Shape::Type)));
    "rename", 2..=2, FirstTwo, Direct(|a| Ok((C::Rename { key: a[0], to: a[1], replaces: true }, Shape::Ok)));
    "renamenx", 2..=2, FirstTwo, Direct(|a| Ok((C::Rename { key: a[0], to: a[1], replaces: false }, Shape::Flag)));
    "copy", 2..=ANY, FirstTwo, Composed(composed::copy);
    "memory", 1..=ANY, Second, Direct(options::memory_command);

    "scan", 1..=ANY, No, Store(|a| Ok((options::scan(a[0], &a[1..])?, Shape::Keys)));
    "keys", 1..=1, No, KeyScan;
    "randomkey", 0..=0, No, KeyScan;
    "dbsize", 0..=0, No, Store(|_| Ok((C::DbSize, Shape::Integer)));
    "flushdb", 0..=ANY, No, Store(|a| options::flush(Some(0), a));
    "flushall", 0..=ANY, No, Store(|a| options::flush(None, a));

    "expire", 2..=ANY, First, Store(|a| options::expire_command("expire", a));
    "pexpire", 2..=ANY, First, Store(|a| options::expire_command("pexpire", a));
    "expireat", 2..=ANY, First, Store(|a| options::expire_command("expireat", a));
    "pexpireat", 2..=ANY, First, Store(|a| options::expire_command("pexpireat", a));
    "persist", 1..=1, First, Store(|a| Ok((C::Persist { key: a[0] }, Shape::Integer)));
    "ttl", 1..=1, First, Store(|a| Ok((C::Ttl { key: a[0] }, Shape::Seconds)));
    "pttl", 1..=1, First, Store(|a| Ok((C::Ttl { key: a[0] }, Shape::Integer)));
    "expiretime", 1..=1, First, Store(|a| Ok((C::ExpireTime { key: a[0] }, Shape::Seconds)));
    "pexpiretime", 1..=1, First, Store(|a| Ok((C::ExpireTime { key: a[0] }, Shape::Integer)));

    "multi", 0..=0, No, Transaction;
    "exec", 0..=0, No, Transaction;
    "discard", 0..=0, No, Transaction;
    "watch", 1..=ANY, All, Transaction;
    "unwatch", 0..=0, No, Transaction;

    "eval", 2..=ANY, No, Script;
    "evalsha", 2..=ANY, No, Script;
    "eval_ro", 2..=ANY, No, Script;
    "evalsha_ro", 2..=ANY, No, Script;
    "script", 1..=ANY, No, Script;

    "wait", 2..=2, No, Wait;
    "waitaof", 3..=3, No, Wait;

    "ping", 0..=1, No, Local(|client, a| client.ping(a));
    "echo", 1..=1, No, Local(|_, a| Ok(Reply::Bulk(a[0].to_vec())));
    "time", 0..=0, No, Local(|_, _| Ok(local::time_of_day()));
    "role", 0..=0, No, Local(|client, _| Ok(client.role()));
    "info", 0..=ANY, No, Local(|client, a| Ok(client.info(a)));
    "hello", 0..=ANY, No, Local(Client::hello);
    "auth", 1..=2, No, Local(Client::auth);
    "select", 1..=1, No, Local(Client::select);
    "client", 1..=ANY, No, Local(Client::client);
    "config", 1..=ANY, No, Local(|client, a| client.config(a));
    "command", 0..=ANY, No, Local(|_, a| local::command(a));
    "readonly", 0..=0, No, Local(|_, _| Ok(Reply::OK));
    "readwrite", 0..=0, No, Local(|_, _| Ok(Reply::OK));
    "reset", 0..=0, No, Local(|client, _| Ok(client.reset()));
    "quit", 0..=ANY, No, Local(|_, _| Ok(Reply::OK));
}

/// The unsupported Redis data types and their commands.
const UNSUPPORTED: [(&str, &str); 8] = [
    (
        "lists",
        "lpush rpush lpushx rpushx lpop rpop llen lrange lindex lset linsert lrem ltrim lpos lmove lmpop rpoplpush blpop brpop blmove \
         blmpop brpoplpush sort sort_ro",
    ),
    (
        "hashes",
        "hset hsetnx hmset hget hmget hgetall hdel hexists hlen hkeys hvals hincrby hincrbyfloat hstrlen hscan hrandfield hexpire httl \
         hpexpire hexpireat hpexpireat hpttl hpersist hexpiretime hpexpiretime hgetdel hgetex hsetex",
    ),
    (
        "sets",
        "sadd srem smembers sismember smismember scard spop srandmember smove sscan sinter sintercard sinterstore sunion sunionstore \
         sdiff sdiffstore",
    ),
    (
        "sorted sets",
        "zadd zrem zcard zcount zscore zmscore zincrby zrank zrevrank zrange zrevrange zrangebyscore zrevrangebyscore zrangebylex \
         zrangestore zremrangebyscore zremrangebyrank zremrangebylex zpopmin zpopmax zmpop bzpopmin bzpopmax bzmpop zscan zrandmember \
         zunion zunionstore zinter zinterstore zdiff zdiffstore zlexcount zintercard zrevrangebylex geoadd geosearch geosearchstore geodist \
         geohash geopos georadius georadiusbymember",
    ),
    (
        "streams",
        "xadd xread xreadgroup xrange xrevrange xlen xdel xtrim xack xgroup xpending xclaim xautoclaim xinfo xsetid",
    ),
    ("bitmaps", "setbit getbit bitcount bitpos bitop bitfield bitfield_ro"),
    ("HyperLogLogs", "pfadd pfcount pfmerge"),
    (
        "channels (pub/sub)",
        "publish subscribe unsubscribe psubscribe punsubscribe spublish ssubscribe sunsubscribe pubsub",
    ),
];

/// Looks up a command by its lower-case name and checks its arity.
pub(crate) fn find(name: &str, args: Args<'_>) -> Result<&'static Entry, Refusal> {
    let entry = named(name).ok_or_else(|| unknown(name))?;
    if entry.has_valid_arity(args) { Ok(entry) } else { Err(Refusal::Arity) }
}

impl Entry {
    /// Executes the command in `sandbox`. The caller has checked its arity.
    pub(crate) fn execute(&self, sandbox: &mut Sandbox, args: Args<'_>) -> Result<Reply, Refusal> {
        let prefixed = PrefixedArgs::new(sandbox.database, self.keys, args);
        match (self.handler, self.name, args) {
            (Handler::Store(translate) | Handler::Direct(translate), name, _) => {
                let prefixed = prefixed.get();
                let (command, shape) = translate(&prefixed)?;
                sandbox.apply(in_database(sandbox.database, command), shape, name)
            }
            (Handler::Composed(run), ..) => run(sandbox, &prefixed.get()),
            (Handler::KeyScan, _, [pattern]) => {
                let keys = sandbox.list(
                    sandbox.database,
                    if pattern.is_empty() { options::MATCH_NOTHING } else { pattern },
                )?;
                Ok(Reply::Array(keys))
            }
            (Handler::KeyScan, ..) => {
                let keys = sandbox.list(sandbox.database, b"")?;
                let at = (sandbox.random().f64() * keys.len() as f64) as usize;
                Ok(keys.into_iter().nth(at).unwrap_or(Reply::Null))
            }
            (Handler::Wait, ..) => Ok(Wait::parse(args, sandbox.durability)?.reply_without_blocking()),
            (_, "time", _) => Ok(local::time(sandbox.time())),
            (_, "select", [number]) => {
                sandbox.database = parse_database(number)?;
                Ok(Reply::OK)
            }
            (_, "ping", []) => Ok(Reply::Simple("PONG")),
            (_, "ping" | "echo", [text]) => Ok(Reply::Bulk(text.to_vec())),
            _ => Err(Refusal::Plain("ERR This Redis command is not allowed from script")),
        }
    }

    pub(crate) fn has_valid_arity(&self, args: Args<'_>) -> bool {
        let (min, max) = self.arity;
        (min..=max).contains(&args.len())
            && (self.keys != KeyPositions::Pairs || args.len().is_multiple_of(2))
    }
}

impl Client {
    /// Executes a command that needs no replica. `name` is in lower case.
    pub fn answer(&mut self, name: &str, args: &[&[u8]]) -> Result<Answer, Refusal> {
        let Some(entry @ Entry { handler: Handler::Local(run), .. }) = named(name) else {
            return Ok(Answer::NotHere);
        };
        if !entry.has_valid_arity(args) {
            return Err(Refusal::Arity);
        }
        run(self, args).map(if name == "quit" { Answer::Close } else { Answer::Reply })
    }
}

fn unknown(name: &str) -> Refusal {
    match UNSUPPORTED.iter().find(|(_, names)| names.split(' ').any(|candidate| candidate == name)) {
        Some((data_type, _)) => Refusal::formatted(format!(
            "ERR unknown command '{name}': {data_type} are not supported, this store has strings only. For other \
             types, write your own state machine (docs/library.md)"
        )),
        None => Refusal::Unknown,
    }
}

/// Translates a request into a store command. `name` is in lower case.
pub fn translate<'a>(name: &str, args: &'a [&'a [u8]]) -> Result<(C<'a>, Shape), Refusal> {
    match find(name, args)?.handler {
        Handler::Store(translate) => translate(args),
        _ => Err(Refusal::Unknown),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    #[test]
    fn every_command_is_documented_and_tested() {
        let crate_dir = Path::new(env!("CARGO_MANIFEST_DIR"));
        let manual = std::fs::read_to_string(crate_dir.join("../docs/redis.md")).unwrap();
        let tests = std::fs::read_dir(crate_dir.join("../tests/redis")).unwrap();
        let tests: String =
            tests.filter_map(|file| std::fs::read_to_string(file.unwrap().path()).ok()).collect();
        for (source, text) in [("docs/redis.md", manual), ("tests/redis", tests)] {
            let words: Vec<_> = text.split(|c: char| !c.is_ascii_uppercase() && c != '_').collect();
            let missing: Vec<_> =
                NAMES.iter().filter(|name| !words.contains(&&*name.to_uppercase())).collect();
            assert!(missing.is_empty(), "{source} lacks {missing:?}");
        }
    }

    #[test]
    fn every_command_handles_each_accepted_arity() {
        for name in NAMES {
            let mut accepted_arities = 0;
            for count in 0..7 {
                let args = &[&b"1"[..]; 6][..count];
                let Ok(entry) = find(name, args) else { continue };
                accepted_arities += 1;
                let result = entry.execute(&mut Sandbox::default(), args);
                assert_ne!(result, Err(Refusal::Unknown), "{name} with {count}");
            }
            assert!(accepted_arities > 0, "{name}");
        }
    }

    #[test]
    fn unsupported_command_error_names_data_type() {
        for (name, data_type) in [("hset", "hashes"), ("blmpop", "lists"), ("subscribe", "pub/sub")] {
            let text = find(name, &[]).unwrap_err().text(name, &[]);
            assert!(text.starts_with("ERR unknown command") && text.contains(data_type), "{text}");
        }
    }
}
