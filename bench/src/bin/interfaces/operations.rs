//! Backup, restore, restart and catch-up of an idle server. The rates count keys per second.
//!
//! | operation | Electrode | Redis |
//! |---|---|---|
//! | backup | `paxos-demo backup` | `redis-cli --rdb` |
//! | restore | `paxos-demo restore --merge` into the emptied group | a start from that file, which syncs nothing |
//! | restart | a killed follower, until it has applied the leader's log | a killed server, from its log |
//! | catch-up | the same with an empty directory | a new replica |

use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use paxos_demo::lab::cluster::Cluster;
use tokio::runtime::Runtime;

use crate::comparison::{Comparisons, ONE_MEMBER, Row};
use crate::resp::{Connection, runtime};
use crate::servers::{self, Redis, SYNCED, expect_keys, wait_until};
use crate::{LARGE_BYTES, Result, SMALL_BYTES};

const FOLLOWER: usize = 2;
/// The most bytes of values in one request that fills a server.
const FILL_BYTES: usize = 100_000;

pub fn compare(comparisons: &mut Comparisons, program: &Path, state_bytes: usize) -> Result<()> {
    for bytes in [SMALL_BYTES, LARGE_BYTES] {
        let rows = ["backup", "restore", "restart", "catch-up"].map(|operation| Row {
            interface: "operator",
            operation: operation.into(),
            payload_bytes: bytes,
            clients: 1,
            peer: "Redis",
        });
        if rows.iter().any(|row| comparisons.includes(row)) {
            compare_with_values(comparisons, program, &rows, state_bytes)?;
        }
    }
    Ok(())
}

fn compare_with_values(
    comparisons: &mut Comparisons,
    program: &Path,
    [backup, restore, restart, catch_up]: &[Row; 4],
    state_bytes: usize,
) -> Result<()> {
    let (runtime, dir, copies) = (runtime()?, tempfile::tempdir()?, tempfile::tempdir()?);
    let mut redis = Redis::start(&runtime, dir.path(), &SYNCED, 0)?;
    let mut group = servers::group(program, &comparisons.stop)?;
    let (leader, config) =
        (group.resp_address(0).expect("the group serves Redis clients"), group.config_path());
    fill(&runtime, redis.address, backup.payload_bytes, state_bytes)?;
    let keys = fill(&runtime, leader, backup.payload_bytes, state_bytes)?;
    let rate = |start: Instant| keys as f64 / start.elapsed().as_secs_f64();

    let (rdb, file) = (copies.path().join("dump.rdb"), copies.path().join("backup"));
    let port = redis.address.port().to_string();
    let netns = group.fabric().ok_or("the group has no virtual hosts")?.host(FOLLOWER + 1).netns().path();
    let save = |system| {
        let start = Instant::now();
        match system {
            0 => servers::run("redis-cli", &[&"-p", &port, &"--rdb", &rdb])?,
            _ => servers::run(program, &[&"backup", &"--config", &config, &"--netns", &netns, &file])?,
        }
        Ok(rate(start))
    };
    comparisons.add(backup, ONE_MEMBER, save)?;
    // `--only` may have excluded the backup.
    (0..2).try_for_each(|system| save(system).map(drop))?;
    comparisons.add(restore, ONE_MEMBER, |system| {
        if system == 0 {
            let start = Instant::now();
            return Redis::start(&runtime, copies.path(), &[], keys).map(|_| rate(start));
        }
        runtime.block_on(async { Connection::open(leader).await?.run("FLUSHALL", 0, 0).await.map(drop) })?;
        let start = Instant::now();
        servers::run(program, &[&"restore", &"--merge", &"--config", &config, &"--netns", &netns, &file])?;
        expect_keys(&runtime, leader, keys).map(|()| rate(start))
    })?;
    comparisons.add(catch_up, ONE_MEMBER, |system| {
        if system == 0 {
            let (empty, start) = (tempfile::tempdir()?, Instant::now());
            let options = [&SYNCED[..], &["--replicaof", "127.0.0.1", &port]].concat();
            return Redis::start(&runtime, empty.path(), &options, keys).map(|_| rate(start));
        }
        group.kill(FOLLOWER)?;
        group.wipe(FOLLOWER)?;
        rejoin(&mut group).map(rate)
    })?;
    comparisons.add(restart, ONE_MEMBER, |system| {
        if system == 0 {
            redis.kill();
            let start = Instant::now();
            redis = Redis::start(&runtime, dir.path(), &SYNCED, keys)?;
            return Ok(rate(start));
        }
        group.kill(FOLLOWER)?;
        rejoin(&mut group).map(rate)
    })
}

/// Writes about `state_bytes` of values, and returns the number of keys.
fn fill(runtime: &Runtime, server: SocketAddr, bytes: usize, state_bytes: usize) -> Result<usize> {
    let pairs = FILL_BYTES.div_ceil(bytes);
    let request: String = (0..pairs).map(|pair| format!(" @{pair} VALUE")).collect();
    let requests = state_bytes.div_ceil(pairs * bytes);
    runtime.block_on(async {
        let mut connection = Connection::open(server).await?;
        for number in 0..requests {
            connection.run(&format!("MSET{request}"), number, bytes).await?;
        }
        Ok(requests * pairs)
    })
}

/// Starts the follower and waits until it has the leader's state. Returns when it started.
fn rejoin(group: &mut Cluster) -> Result<Instant> {
    let start = Instant::now();
    group.restart(FOLLOWER)?;
    wait_until(|| {
        let statuses = group.statuses(Duration::from_millis(5))?;
        let digests =
            [0, FOLLOWER].map(|member| statuses[member].as_ref().map(|status| status.replica.digest));
        (digests[0].is_some() && digests[0] == digests[1]).then_some(()).ok_or("the follower lags".into())
    })?;
    Ok(start)
}
