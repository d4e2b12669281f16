//! A page visit counter, replicated across three processes so that any one may fail.
//!
//! ```text
//! cargo run --release --example visits
//! ```
//!
//! This starts three members and sends them visits. `visits ID [first]` runs a single member, which needs a
//! `cluster.toml` and reads one page name per line from stdin.

mod launch;

use std::collections::BTreeMap;

use electrode_replica::{App, At, Group, Node};
use serde::{Deserialize, Serialize};

#[derive(Clone, Default, Serialize, Deserialize)]
struct Visits(BTreeMap<String, u64>);

impl App for Visits {
    type Command = String;
    type Query = String;
    type Answer = u64;
    fn apply(&mut self, page: String, _: At) -> u64 {
        let seen = self.0.entry(page).or_default();
        *seen += 1;
        *seen
    }
    fn read(&self, page: String) -> u64 {
        self.0.get(&page).copied().unwrap_or(0)
    }
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut args = std::env::args().skip(1);
    let Some(id) = args.next() else { return launch::run_cluster() };
    let first_start = args.next().is_some_and(|word| word == "first");
    let node = Node::<Visits>::builder(Group::load("cluster.toml")?, id.parse()?)
        .data_dir(format!("data/{id}"))
        .bootstrap(first_start)
        .start()?;
    for page in std::io::stdin().lines() {
        println!("{}", node.write(page?).wait()?);
    }
    Ok(node.stop().wait()?)
}
