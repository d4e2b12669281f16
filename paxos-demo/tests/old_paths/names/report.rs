//! `paxos_demo::report`.

use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::str::FromStr;
use std::vec::IntoIter;

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

use paxos_demo::config::{Batching, Durability};
use paxos_demo::report::{self, Batch, Host, Latency, Pairs, Repeat, Report, Run, Series, Setting, Summary};

struct OwnRepeat;
impl Repeat for OwnRepeat {
    fn repeat(&self) -> usize {
        unreachable!()
    }
    fn requests(&self) -> u64 {
        unreachable!()
    }
}

pub fn names() {
    let _: fn(IntoIter<&'static Run>, IntoIter<&'static Run>) -> Pairs<'static, Run> = Pairs::of;
    let _: fn(&Pairs<'static, Run>) -> usize = Pairs::count;
    let _: fn(&Pairs<'static, Run>, fn(&Run) -> f64) -> Option<f64> = Pairs::median;
    let _: fn(&Pairs<'static, Run>, fn(&Run) -> f64) -> Option<[f64; 2]> = Pairs::quartiles;
    implements!(Pairs<'static, Run>: Send + Sync + Debug);

    let _ = |backend: &'static str, offloads: &'static [String], setting: Setting| Series {
        backend,
        offloads,
        setting,
    };
    let _: fn(&'static Run) -> Series<'static> = Series::of;
    let _ = |it: &Series<'static>, runs: &[Run]| {
        let _: Option<&Run> = Series::runs(it, runs).next();
    };
    let _: fn(&Series<'static>, &[Run], fn(&Run) -> f64) -> Option<f64> = Series::median;
    let _: fn(&Series<'static>, &[Run], f64, fn(&Run) -> f64) -> Option<f64> = Series::quantile;
    let _: fn(&Series<'static>) -> String = Series::name;
    implements!(Series<'static>: Send + Sync + Copy + Debug + PartialEq);

    let _ = |backend: String,
             offloads: Vec<String>,
             vs: String,
             vs_authentication: bool,
             vs_durability: Durability,
             setting: Setting,
             pairs: usize,
             throughput_ratio: f64,
             throughput_ratio_quartiles: [f64; 2],
             p50_ratio: f64,
             p99_ratio: f64,
             cpu_ratio: f64| Summary {
        backend,
        offloads,
        vs,
        vs_authentication,
        vs_durability,
        vs_no_leases: false,
        vs_no_kernel_reads: false,
        vs_two_threads: false,
        setting,
        pairs,
        throughput_ratio,
        throughput_ratio_quartiles,
        p50_ratio,
        p99_ratio,
        cpu_ratio,
    };
    implements!(Summary: Send + Sync + Clone + Debug + PartialEq + Serialize + Deserialize<'static>);

    let _: fn(&str, &[String]) -> String = report::name;
    let _: fn(&[Run]) -> Vec<Series<'_>> = report::series;
    let _: fn(&[Run]) -> Vec<Summary> = report::summarise;
    let _: u32 = report::SCHEMA;
    let _: &str = report::BASELINE;

    let _ = |schema: u32, host: Host, runs: Vec<Run>, summary: Vec<Summary>| Report {
        schema,
        host,
        runs,
        summary,
    };
    let _: fn(Host, Vec<Run>) -> Report = Report::new;
    let _: fn(&str) -> Result<Report, String> = Report::from_json;
    let _: fn(&Report) -> u64 = Report::errors;
    let _: fn(&Report) -> String = Report::to_json;
    implements!(Report: Send + Sync + Clone + Debug + PartialEq + Serialize + Deserialize<'static>);

    let _ = |kernel: String, cpus: usize, hook: String, fabric: String, commit: String| Host {
        kernel,
        cpus,
        hook,
        fabric,
        commit,
    };
    implements!(Host: Send + Sync + Clone + Debug + Eq + Serialize + Deserialize<'static>);

    let _: fn(Batching) -> Batch = Batch;
    implements!(Batch: Send + Sync + Copy + Debug + Hash + Ord + Display + FromStr + Serialize + Deserialize<'static>);

    let _ = |replicas: usize,
             clients: usize,
             rate_rps: Option<u32>,
             payload_bytes: usize,
             batch: Batch,
             durability: Durability,
             authentication: bool,
             log_slots: u32| Setting {
        reads: None,
        no_leases: false,
        no_kernel_reads: false,
        two_threads: false,
        apart: false,
        generators: None,
        mtu: None,
        keys: None,
        replicas,
        clients,
        rate_rps,
        payload_bytes,
        batch,
        durability,
        authentication,
        log_slots,
    };
    implements!(Setting: Send + Sync + Copy + Debug + Hash + Ord + Serialize + Deserialize<'static> + Display);

    let _ = |backend: String,
             offloads: Vec<String>,
             hook: String,
             setting: Setting,
             repeat: usize,
             seconds: f64,
             requests: u64,
             errors: u64,
             retries: u64,
             throughput_rps: f64,
             latency_us: Latency,
             cpu_us_per_request: f64,
             leader_cpu_us_per_request: f64,
             leader_user_us_per_request: f64,
             follower_cpu_us_per_request: f64,
             leader_syscalls_per_request: f64,
             follower_syscalls_per_request: f64| Run {
        backend,
        offloads,
        hook,
        setting,
        repeat,
        seconds,
        requests,
        errors,
        retries,
        throughput_rps,
        latency_us,
        cpu_us_per_request,
        leader_cpu_us_per_request,
        leader_user_us_per_request,
        follower_cpu_us_per_request,
        leader_syscalls_per_request,
        follower_syscalls_per_request,
    };
    implements!(Run: Send + Sync + Repeat + Clone + Debug + PartialEq + Serialize + Deserialize<'static>);

    let _ = |p50: f64, p90: f64, p99: f64, p999: f64, max: f64| Latency { p50, p90, p99, p999, max };
    let _: fn(&Histogram<u64>) -> Latency = Latency::of;
    implements!(Latency: Send + Sync + Copy + Debug + Default + PartialEq + Serialize + Deserialize<'static>);

    let _: fn(&[f64]) -> Option<f64> = report::median;
    let _: fn(&[f64], f64) -> Option<f64> = report::quantile;
    let _: fn(f64, i32) -> f64 = report::round;
}
