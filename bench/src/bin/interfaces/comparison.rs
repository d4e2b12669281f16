//! Runs the systems of each row in turns, and reports their rates.

use std::path::Path;
use std::time::{Duration, Instant};

use bench::versus::{rotated, write_json};
use paxos_demo::lab::bench::table::format_thousands;
use paxos_demo::lab::report::{median, round};
use paxos_demo::lab::stop::Stop;
use serde::Serialize;
use tokio::task::JoinSet;

use crate::Result;

/// What one line of the report measures.
#[derive(Clone, Debug, Serialize)]
pub struct Row {
    pub interface: &'static str,
    pub operation: String,
    pub payload_bytes: usize,
    /// The number of requests in flight.
    pub clients: usize,
    /// What the system `peer` is.
    pub peer: &'static str,
}

impl Row {
    fn name(&self) -> String {
        format!("{}: {} {} B x{}", self.interface, self.operation, self.payload_bytes, self.clients)
    }
}

/// The systems of a row whose requests go to one member, and of a row in which that member's role matters.
pub const ONE_MEMBER: &[&str] = &["peer", "electrode"];
pub const BOTH_ROLES: &[&str] = &["peer", "electrode", "follower"];

#[derive(Serialize)]
struct Run {
    #[serde(flatten)]
    row: Row,
    system: &'static str,
    repeat: usize,
    throughput_rps: f64,
}

pub struct Comparisons {
    only: Vec<String>,
    pub duration: Duration,
    repeat: usize,
    pub stop: Stop,
    runs: Vec<Run>,
}

impl Comparisons {
    pub fn new(only: Vec<String>, duration: Duration, repeat: usize, stop: Stop) -> Self {
        Self { only, duration, repeat, stop, runs: Vec::new() }
    }

    pub fn includes(&self, row: &Row) -> bool {
        self.only.is_empty() || self.only.iter().any(|text| row.name().contains(text))
    }

    /// Measures and prints a row, unless `--only` excludes it. `measure` returns the rate of the system with this index.
    pub fn add(
        &mut self,
        row: &Row,
        systems: &[&'static str],
        mut measure: impl FnMut(usize) -> Result<f64>,
    ) -> Result<()> {
        if !self.includes(row) {
            return Ok(());
        }
        let mut rates = vec![Vec::new(); systems.len()];
        for repeat in 0..self.repeat {
            for index in rotated(&Vec::from_iter(0..systems.len()), repeat) {
                if self.stop.requested() {
                    return Err("interrupted; no report was written".into());
                }
                let system = systems[index];
                let rate = measure(index).map_err(|error| format!("{}, {system}: {error}", row.name()))?;
                rates[index].push(rate);
                self.runs.push(Run { row: row.clone(), system, repeat, throughput_rps: round(rate, 2) });
            }
        }
        let typical = |values: &[f64]| median(values).expect("there is a repetition");
        print!("{:46} {:>9}/s for {}", row.name(), format_thousands(typical(&rates[0])), row.peer);
        for (system, own) in systems.iter().zip(&rates).skip(1) {
            let ratios: Vec<_> = own.iter().zip(&rates[0]).map(|(own, peer)| own / peer).collect();
            print!("  {system} {:>9}/s x{:.2}", format_thousands(typical(own)), typical(&ratios));
        }
        println!();
        Ok(())
    }

    pub fn publish(&self, json: Option<&Path>) -> Result<()> {
        if self.runs.is_empty() {
            return Err(format!("no row's name contains {}", self.only.join(" or ")).into());
        }
        json.iter().try_for_each(|path| write_json(path, &serde_json::json!({ "runs": self.runs })))?;
        Ok(())
    }
}

/// A client with one request in flight.
pub trait Caller: Send + 'static {
    /// Makes the next requests, checks their responses, and returns their number.
    fn call(&mut self) -> impl Future<Output = Result<usize>> + Send;
}

/// Lets the callers run for about `duration` after their first call, and returns their requests per second.
pub async fn closed_loop(mut callers: Vec<impl Caller>, duration: Duration) -> Result<f64> {
    for caller in &mut callers {
        caller.call().await?;
    }
    let start = Instant::now();
    let run = |mut caller: _| async move {
        let mut requests = Caller::call(&mut caller).await?;
        while start.elapsed() < duration {
            requests += Caller::call(&mut caller).await?;
        }
        Ok(requests)
    };
    let counts: Vec<Result<usize>> = JoinSet::from_iter(callers.into_iter().map(run)).join_all().await;
    Ok(counts.into_iter().sum::<Result<usize>>()? as f64 / start.elapsed().as_secs_f64())
}
