use std::collections::BTreeMap;
use std::error::Error;

use electrode_replica::{App, At, Group, Membership, Node};
use serde::{Deserialize, Serialize};

#[derive(Clone, Default, Serialize, Deserialize)]
struct Visits(BTreeMap<String, u64>);

impl App for Visits {
    type Command = String;
    type Query = String;
    type Answer = u64;

    fn apply(&mut self, page: String, _: At) -> u64 {
        let count = self.0.entry(page).or_default();
        *count += 1;
        *count
    }

    fn read(&self, page: String) -> u64 {
        self.0.get(&page).copied().unwrap_or(0)
    }
}

fn execute(node: &Node<Visits>, group: &Group, line: &str) -> Result<(), Box<dyn Error>> {
    let members = || Membership::connect(group);
    match line.split_whitespace().collect::<Vec<_>>()[..] {
        ["visit", page] => println!("{}", node.write(page.into()).wait()?),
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
