//! A replicated page counter.

use std::collections::BTreeMap;
use std::error::Error;

use electrode_replica::{App, At, Group, Membership, Node};
use serde::{Deserialize, Serialize};

#[derive(Clone, Default, Serialize, Deserialize)]
struct Visits {
    counts: BTreeMap<String, u64>,
}

#[derive(Serialize, Deserialize)]
enum Command {
    Visit(String),
}

impl App for Visits {
    type Command = Command;
    type Query = String;
    type Answer = u64;

    fn apply(&mut self, command: Command, _: At) -> u64 {
        match command {
            Command::Visit(page) => *self.counts.entry(page).and_modify(|count| *count += 1).or_insert(1),
        }
    }

    fn read(&self, page: String) -> u64 {
        self.counts.get(&page).copied().unwrap_or(0)
    }
}

fn execute(node: &Node<Visits>, group: &Group, line: &str) -> Result<(), Box<dyn Error>> {
    let members = || Membership::connect(group);
    match line.split_whitespace().collect::<Vec<_>>()[..] {
        ["visit", page] => println!("{}", node.write(Command::Visit(page.into())).wait()?),
        ["count", page] => println!("{}", node.read(page.into()).wait()?),
        ["role"] => println!("{:?}", node.status().role),
        ["learner", id, address] => println!("{:?}", members()?.add_learner(id.parse()?, address.parse()?)?),
        ["promote", id] => println!("{:?}", members()?.promote(id.parse()?)?),
        _ => println!("commands: visit PAGE, count PAGE, role, learner ID ADDRESS, promote ID"),
    }
    Ok(())
}

fn main() -> Result<(), Box<dyn Error>> {
    let id = std::env::args().nth(1).ok_or("usage: visits ID [--bootstrap]")?.parse()?;
    let group = Group::load("cluster.toml")?;
    let node = Node::<Visits>::builder(group.clone(), id)
        .data_dir(format!("data/{id}"))
        .bootstrap(std::env::args().any(|arg| arg == "--bootstrap"))
        .notices(|notice| eprintln!("[{notice}]"))
        .start()?;
    for line in std::io::stdin().lines() {
        if let Err(error) = execute(&node, &group, &line?) {
            println!("error: {error}");
        }
    }
    Ok(node.stop().wait()?)
}
