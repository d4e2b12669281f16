//! Each Redis command that touches the data, at the leader and at a follower. Every connection has its own keys.

use std::path::Path;

use crate::comparison::{BOTH_ROLES, Comparisons, Row};
use crate::resp::{Connection, Load, runtime};
use crate::servers::{self, Redis, SYNCED};
use crate::{LARGE_BYTES, Result, SMALL_BYTES};

/// Each connection starts with these keys.
const SETUP: &str = "MSET @a VALUE @b VALUE @n 1; DEL @c @d";

/// Sequences whose cost can depend on the size of the value. A command that consumes its key follows one that restores it.
const SIZED: [&str; 17] = [
    "GET @a",
    "SET @a VALUE",
    "SETEX @a 1000 VALUE",
    "MGET @a @b",
    "MSET @a VALUE @b VALUE",
    "STRLEN @a",
    "GETRANGE @a 100 119",
    "SETRANGE @a 100 twenty-bytes-of-text",
    "APPEND @a twenty-bytes-of-text",
    "GETEX @a EX 1000",
    "SET @a VALUE; GETDEL @a",
    "MSETNX @c VALUE @d VALUE; DEL @c @d",
    "RENAME @a @c; RENAMENX @c @a",
    "COPY @a @c REPLACE",
    "MEMORY USAGE @a",
    "EXPIRE @a 1000; PERSIST @a",
    "MULTI; GET @a; INCR @n; EXEC",
];
/// The other commands. Variants that share their code, such as PEXPIRE and DECRBY, are left out.
const UNSIZED: [&str; 17] = [
    "GETSET @a VALUE",
    "SETNX @c VALUE; UNLINK @c",
    "INCR @n",
    "INCRBYFLOAT @n 0.5",
    "EXISTS @a",
    "TYPE @a",
    "TTL @a",
    "SCAN 0 COUNT 100",
    "KEYS a:1*",
    "RANDOMKEY",
    "DBSIZE",
    "SELECT 1; SET @a VALUE; FLUSHDB; SELECT 0",
    "WATCH @n; MULTI; INCR @n; EXEC",
    "EVAL return~redis.call('incr',KEYS[1]) 1 @n",
    "EVAL_RO return~redis.call('get',KEYS[1]) 1 @a",
    "SET @a VALUE; WAIT 0 0",
    "PING",
];

/// Names a sequence by its commands.
fn name(requests: &str) -> String {
    Vec::from_iter(requests.split("; ").filter_map(|request| request.split(' ').next())).join(" + ")
}

pub fn compare(comparisons: &mut Comparisons, program: &Path) -> Result<()> {
    let small = SIZED.iter().chain(&UNSIZED).map(|requests| (requests, SMALL_BYTES, 40));
    let large = SIZED.iter().map(|requests| (requests, LARGE_BYTES, 6));
    let cases = small.chain(large).map(|(requests, bytes, clients)| {
        let row = Row {
            interface: "Redis",
            operation: name(requests),
            payload_bytes: bytes,
            clients,
            peer: "Redis",
        };
        (row, Load { setup: SETUP, requests, clients, bytes })
    });
    let cases: Vec<_> = cases.filter(|(row, _)| comparisons.includes(row)).collect();
    if cases.is_empty() {
        return Ok(());
    }
    let (runtime, dir, duration) = (runtime()?, tempfile::tempdir()?, comparisons.duration);
    let (redis, group) =
        (Redis::start(&runtime, dir.path(), &SYNCED, 0)?, servers::group(program, &comparisons.stop)?);
    let [leader, follower] =
        [0, 1].map(|member| group.resp_address(member).expect("the group serves Redis clients"));
    for (row, load) in cases {
        for server in [redis.address, leader] {
            runtime
                .block_on(async { Connection::open(server).await?.run("FLUSHALL", 0, 0).await.map(drop) })?;
        }
        let servers = [redis.address, leader, follower];
        comparisons.add(&row, BOTH_ROLES, |system| load.measure(&runtime, servers[system], duration))?;
    }
    Ok(())
}
