//! The watchers of remote clients. Every event carries the written value.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::time::{Duration, Instant};

use bench::peers::etcd;
use bytes::Bytes;
use electrode_replica::{App, At, CacheKey, Changes, Client, Invalidations, Node, Watcher};
use paxos_demo::lab::report::median;
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

use crate::apps::Values;
use crate::comparison::{Caller, Comparisons, ONE_MEMBER, Row, closed_loop};
use crate::library::Members;
use crate::resp::runtime;
use crate::{Result, SMALL_BYTES};

const VALUE: &[u8] = &[7; SMALL_BYTES];
/// The clients over which the watchers are spread. A further one writes.
const CLIENTS: usize = 10;
const IDLE_WATCHERS: usize = 10_000;
const IDLE_KEYS: Range<u32> = 100..100 + IDLE_WATCHERS as u32;
const WRITERS: usize = 40;
/// Idle watchers cause work at intervals, so their runs last at least this long.
const IDLE_RUN_MIN: Duration = Duration::from_secs(1);
/// The watchers of one key, and the writes to it, which this many writers share. The state keeps that many values of a key.
const WATCHERS: usize = 1000;
const WRITES: usize = 400;
const FEEDERS: usize = 8;

/// For each key, the number of its writes and their latest values. A response is the values after the cursor, joined.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Feeds(BTreeMap<u32, (usize, VecDeque<Bytes>)>);

impl Values for Feeds {}

impl App for Feeds {
    type Command = (u32, Bytes);
    type Query = (u32, usize);
    type Answer = Bytes;

    fn apply(&mut self, (key, value): (u32, Bytes), _: At) -> Bytes {
        let (count, latest) = self.0.entry(key).or_default();
        latest.drain(..latest.len().saturating_sub(WRITES));
        latest.push_back(value);
        *count += 1;
        Bytes::new()
    }

    fn read(&self, (key, seen): (u32, usize)) -> Bytes {
        let Some((count, latest)) = self.0.get(&key) else { return Bytes::new() };
        Vec::from_iter(latest.range(latest.len() - (count - seen)..).map(|value| &value[..])).concat().into()
    }

    fn watch(&self, (key, seen): (u32, usize)) -> Changes<Bytes, (u32, usize)> {
        match self.0.get(&key) {
            Some(&(count, _)) if count > seen => {
                Changes::Ready { response: self.read((key, seen)), next: (key, count) }
            }
            _ => Changes::Pending(CacheKey::new(&key.to_le_bytes())),
        }
    }

    fn invalidations((key, _): &(u32, Bytes), invalidations: &mut Invalidations) {
        invalidations.key(&key.to_le_bytes());
    }
}

/// A connection to either system.
#[derive(Clone)]
enum Connection {
    Etcd(etcd::watch::Client),
    Electrode(Client<Feeds>),
}

/// One watcher of Electrode, or several of etcd.
enum Stream {
    Etcd(Box<etcd::watch::Watchers>),
    Electrode(Watcher<Bytes>),
}

impl Connection {
    async fn write(&mut self, key: u32) -> Result<()> {
        match self {
            Self::Etcd(client) => client.put(&key.to_le_bytes(), VALUE).await?,
            Self::Electrode(client) => _ = client.write((key, VALUE.into())).await?,
        }
        Ok(())
    }

    /// Returns the streams of `count` watchers of a key.
    async fn watch(&self, key: u32, count: usize) -> Result<Vec<Stream>> {
        Ok(match self {
            Self::Etcd(client) => {
                vec![Stream::Etcd(
                    etcd::watch::Watchers::create(client.clone(), &key.to_le_bytes(), count).await?.into(),
                )]
            }
            Self::Electrode(client) => {
                (0..count).map(|_| Stream::Electrode(client.watch_changes((key, 0)))).collect()
            }
        })
    }
}

impl Stream {
    /// Waits for this many events.
    async fn receive(&mut self, events: usize) -> Result<()> {
        let mut bytes = 0;
        while bytes < events * SMALL_BYTES {
            bytes += match self {
                Self::Etcd(watchers) => watchers.next().await?,
                Self::Electrode(watcher) => watcher.next().await?.len(),
            };
        }
        (bytes == events * SMALL_BYTES).then_some(()).ok_or_else(|| "an event was repeated".into())
    }
}

struct Writer(Connection, u32);

impl Caller for Writer {
    async fn call(&mut self) -> Result<usize> {
        self.0.write(self.1).await.map(|()| 1)
    }
}

/// Returns the writes per second beside this many watchers, each of which has received one event of its own key.
async fn write_beside(connections: &[Connection], watchers: usize, duration: Duration) -> Result<f64> {
    let mut starting = JoinSet::new();
    for (key, connection) in IDLE_KEYS.zip(connections[1..].iter().cycle()).take(watchers) {
        let mut stream = connection.watch(key, 1).await?.remove(0);
        starting.spawn(async move { stream.receive(1).await.map(|()| stream) });
    }
    let _watchers = starting.join_all().await.into_iter().collect::<Result<Vec<_>>>()?;
    let writers = (1..).take(WRITERS).map(|key| Writer(connections[0].clone(), key));
    closed_loop(writers.collect(), duration.max(IDLE_RUN_MIN)).await
}

/// Returns the reciprocal of the median time from a write's call to its watcher.
async fn notify(connections: &[Connection], key: u32, duration: Duration) -> Result<f64> {
    let (mut stream, mut rates, begun) =
        (connections[1].watch(key, 1).await?.remove(0), Vec::new(), Instant::now());
    while begun.elapsed() < duration {
        let (mut writer, start) = (connections[0].clone(), Instant::now());
        let write = tokio::spawn(async move { writer.write(key).await });
        stream.receive(1).await?;
        rates.push(1.0 / start.elapsed().as_secs_f64());
        write.await??;
    }
    median(&rates).ok_or_else(|| "no write has completed".into())
}

/// Returns the events per second, from the first write until every watcher has the last.
async fn fan_out(connections: &[Connection], key: u32) -> Result<f64> {
    let mut streams = Vec::new();
    for connection in &connections[1..] {
        streams.extend(connection.watch(key, WATCHERS / CLIENTS).await?);
    }
    // The first event shows that every watcher is in place.
    let per_stream = WATCHERS / streams.len();
    connections[0].clone().write(key).await?;
    for stream in &mut streams {
        stream.receive(per_stream).await?;
    }
    let (start, mut tasks) = (Instant::now(), JoinSet::new());
    for mut stream in streams {
        tasks.spawn(async move { stream.receive(per_stream * WRITES).await });
    }
    for mut writer in std::iter::repeat_n(connections[0].clone(), FEEDERS) {
        tasks.spawn(async move {
            for _ in 0..WRITES / FEEDERS {
                writer.write(key).await?;
            }
            Ok(())
        });
    }
    tasks.join_all().await.into_iter().collect::<Result<()>>()?;
    Ok((WATCHERS * WRITES) as f64 / start.elapsed().as_secs_f64())
}

pub fn compare(comparisons: &mut Comparisons) -> Result<()> {
    let row = |operation: &str, clients, peer| Row {
        interface: "Watcher",
        operation: operation.into(),
        payload_bytes: SMALL_BYTES,
        clients,
        peer,
    };
    let [idle, latency, events] = [
        row("write beside 10,000 idle watchers", WRITERS, "no watchers"),
        row("1 / median time from a write to its watcher", 1, "etcd"),
        row("event for 1,000 watchers of one key", FEEDERS, "etcd"),
    ];
    if [&idle, &latency, &events].iter().all(|row| !comparisons.includes(row)) {
        return Ok(());
    }
    let (runtime, duration, mut key) = (runtime()?, comparisons.duration, IDLE_KEYS.end);
    let mut new_keys = || {
        key += 1;
        key
    };
    let members = Members::start(Node::<Feeds>::builder, 1 + CLIENTS)?;
    let own = Vec::from_iter(members.clients.iter().cloned().map(Connection::Electrode));
    let writer = members.clients[0].writer();
    IDLE_KEYS.into_iter().try_for_each(|key| writer.send((key, VALUE.into())).wait().map(drop))?;
    writer.sync().wait()?;
    comparisons.add(&idle, ONE_MEMBER, |system| {
        runtime.block_on(write_beside(&own, system * IDLE_WATCHERS, duration))
    })?;
    if let Some(reason) = etcd::unavailable_reason() {
        println!("etcd is skipped: {reason}");
        return Ok(());
    }
    let cluster = etcd::watch::Cluster::start(&runtime, 1 + CLIENTS)?;
    let systems = [cluster.clients.iter().cloned().map(Connection::Etcd).collect(), own];
    comparisons.add(&latency, ONE_MEMBER, |system| {
        runtime.block_on(notify(&systems[system], new_keys(), duration))
    })?;
    comparisons.add(&events, ONE_MEMBER, |system| runtime.block_on(fan_out(&systems[system], new_keys())))
}
