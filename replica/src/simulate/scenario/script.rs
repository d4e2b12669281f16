//! The parser for scenario scripts. `tests/simulation/scenarios/README.md` describes the language.

use super::{ParseError, Scenario};
use crate::Role;
use crate::core::plant::PlantedBug;
use crate::simulate::PLANT_HINT;
use crate::simulate::scenario_state::{Link, PacketFilter};
use crate::storage::IfEmpty;

/// The packet and peer message kinds that a script can name.
const KINDS: [&str; 22] = [
    "Prepare",
    "PrepareOk",
    "Commit",
    "Hello",
    "Introduction",
    "Refused",
    "NeedPrepares",
    "Stable",
    "PreVote",
    "StartViewChange",
    "DoViewChange",
    "StartView",
    "AskStartView",
    "Recovery",
    "RecoveryResponse",
    "NotNormal",
    "Fetching",
    "GetState",
    "NewState",
    "StateGone",
    "GetSnapshot",
    "SnapshotChunk",
];

/// A command with its source line.
#[derive(Clone, Debug)]
pub(super) struct Line {
    pub number: usize,
    pub text: String,
    pub command: Command,
}

/// One step of a scenario. Each `usize` is a replica index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Command {
    Propose { to: usize, name: String },
    Retry { to: usize, name: String },
    Read { to: usize },
    Drop { link: Link, filter: PacketFilter },
    Hold { link: Link, filter: PacketFilter },
    Release { link: Link },
    Duplicate { from: usize, to: usize, filter: PacketFilter },
    Replay { link: Link, filter: PacketFilter },
    Forge { from: usize, to: usize, filter: PacketFilter },
    Heal { node: Option<usize> },
    Pause(usize),
    Unpause(usize),
    FillSocket(usize),
    DrainSocket(usize),
    Stall { node: usize, filter: PacketFilter, step: String },
    Resume { node: usize, filter: PacketFilter },
    Crash(usize),
    Restart(usize),
    BackUp(usize),
    Restore(usize),
    Replace(usize),
    Unmount { node: usize, if_empty: IfEmpty },
    Mount(usize),
    CorruptSynced(usize),
    TearLastBatch(usize),
    SlowDisk { node: usize, ms: u64 },
    BootstrapAgain(Vec<usize>),
    Demote(usize),
    Remove(usize),
    Stop(usize),
    Tick(u64),
    Expect(Expect),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Expect {
    Role { node: usize, role: Role },
    View { node: usize, view: u64 },
    Ignores { node: usize, peer: usize },
    Holds { node: usize, name: String, holds: bool },
    Answered { name: String, answered: bool },
    CommittedOnce { name: String },
    Voter { node: usize, votes: bool },
}

pub(super) fn parse(text: &str) -> Result<Scenario, ParseError> {
    let mut bug = None;
    let mut scenario = Scenario {
        // A placeholder, which the script's mandatory `plant:` line replaces.
        planted_bug: PlantedBug::TailBeforeSlot,
        replicas: 3,
        disk: false,
        keys: false,
        drift: false,
        slots: 16,
        lines: Vec::new(),
    };
    let mut proposed = Vec::new();
    for (line, text) in (1..).zip(text.lines()) {
        let text = text.split('#').next().unwrap_or_default().trim();
        let words: Vec<_> = text.split_whitespace().collect();
        let error = |message: String| ParseError { line, what: message };
        match words[..] {
            [] => continue,
            ["plant:", name] => bug = Some(name.parse().map_err(|e| error(format!("{e}; {PLANT_HINT}")))?),
            ["replicas", n] => {
                scenario.replicas = number(n)
                    .filter(|n| (3..=7).contains(n))
                    .ok_or_else(|| error("3 to 7 replicas".into()))?;
            }
            ["slots", n] => {
                let slots = number(n).filter(|n: &u32| n.is_power_of_two());
                scenario.slots =
                    slots.ok_or_else(|| error("the number of slots must be a power of two".into()))?;
            }
            ["disk"] => scenario.disk = true,
            ["keys"] => scenario.keys = true,
            ["drift"] => scenario.drift = true,
            _ => {
                let command = LineParser { replicas: scenario.replicas, proposed: &mut proposed }
                    .command(&words)
                    .map_err(error)?;
                scenario.lines.push(Line { number: line, text: text.to_owned(), command });
                continue;
            }
        }
        if !scenario.lines.is_empty() {
            return Err(error("settings must precede the scenario's steps".into()));
        }
    }
    let end = text.lines().count();
    let error = |message: &str| ParseError { line: end, what: message.to_owned() };
    scenario.planted_bug =
        bug.ok_or_else(|| error("no `plant:` line names the bug that this scenario detects"))?;
    let expects = scenario.lines.iter().any(|line| matches!(line.command, Command::Expect(_)));
    if expects { Ok(scenario) } else { Err(error("a scenario needs at least one expectation")) }
}

fn number<T: std::str::FromStr>(word: &str) -> Option<T> {
    word.parse().ok()
}

/// Parses one line, given the number of replicas and the requests proposed so far.
struct LineParser<'a> {
    replicas: usize,
    proposed: &'a mut Vec<String>,
}

impl LineParser<'_> {
    fn command(&mut self, words: &[&str]) -> Result<Command, String> {
        Ok(match *words {
            ["propose", to, name] => {
                if self.request(name).is_ok() {
                    return Err(format!("`{name}` has already been proposed; use `retry` to resend it"));
                }
                self.proposed.push(name.to_owned());
                Command::Propose { to: self.node(to)?, name: name.to_owned() }
            }
            ["retry", to, name] => Command::Retry { to: self.node(to)?, name: self.request(name)? },
            ["read", to] => Command::Read { to: self.node(to)? },
            ["drop", from, "->", to, ref filter @ ..] => {
                Command::Drop { link: self.link(from, to)?, filter: self.filter(filter)? }
            }
            ["hold", from, "->", to, ref filter @ ..] => {
                Command::Hold { link: self.link(from, to)?, filter: self.filter(filter)? }
            }
            ["release", from, "->", to] => Command::Release { link: self.link(from, to)? },
            ["repeat", from, "->", to, ref filter @ ..] => Command::Duplicate {
                from: self.node(from)?,
                to: self.node(to)?,
                filter: self.filter(filter)?,
            },
            ["replay", from, "->", to, ref filter @ ..] => {
                Command::Replay { link: self.link(from, to)?, filter: self.filter(filter)? }
            }
            ["forge", from, "->", to, ref filter @ ..] => {
                Command::Forge { from: self.node(from)?, to: self.node(to)?, filter: self.filter(filter)? }
            }
            ["heal"] => Command::Heal { node: None },
            ["heal", node] => Command::Heal { node: Some(self.node(node)?) },
            ["pause", node] => Command::Pause(self.node(node)?),
            ["go", node] => Command::Unpause(self.node(node)?),
            ["full", node] => Command::FillSocket(self.node(node)?),
            ["room", node] => Command::DrainSocket(self.node(node)?),
            ["stall", node, ref filter @ .., "before", step] => {
                Command::Stall { node: self.node(node)?, filter: self.filter(filter)?, step: step.to_owned() }
            }
            ["resume", node, ref filter @ ..] => {
                Command::Resume { node: self.node(node)?, filter: self.filter(filter)? }
            }
            ["crash", node] => Command::Crash(self.node(node)?),
            ["restart", node] => Command::Restart(self.node(node)?),
            ["copy", node] => Command::BackUp(self.node(node)?),
            ["put", "back", node] => Command::Restore(self.node(node)?),
            ["replace", node] => Command::Replace(self.node(node)?),
            ["unmount", node, "bootstrap"] => {
                Command::Unmount { node: self.node(node)?, if_empty: IfEmpty::New }
            }
            ["unmount", node, "replace"] => {
                Command::Unmount { node: self.node(node)?, if_empty: IfEmpty::Lost }
            }
            ["mount", node] => Command::Mount(self.node(node)?),
            ["damage", node] => Command::CorruptSynced(self.node(node)?),
            ["tear", node] => Command::TearLastBatch(self.node(node)?),
            ["slow", node, ms] => Command::SlowDisk {
                node: self.node(node)?,
                ms: number(ms).ok_or("`slow` takes milliseconds")?,
            },
            // "found anew" wipes the replicas and bootstraps a new cluster.
            ["found", "anew"] => Command::BootstrapAgain((0..self.replicas).collect()),
            ["found", "anew", ref nodes @ ..] => {
                Command::BootstrapAgain(nodes.iter().map(|node| self.node(node)).collect::<Result<_, _>>()?)
            }
            // "forget" removes a member permanently, whereas "remove" only demotes it.
            ["forget", node] => Command::Remove(self.node(node)?),
            ["remove", node] => Command::Demote(self.node(node)?),
            ["stop", node] => Command::Stop(self.node(node)?),
            ["tick", ms] => Command::Tick(number(ms).ok_or("`tick` takes milliseconds")?),
            ["expect", ref filter @ ..] => Command::Expect(self.expect(filter)?),
            _ => return Err(format!("unknown line `{}`", words.join(" "))),
        })
    }

    fn expect(&self, words: &[&str]) -> Result<Expect, String> {
        let role = |node, role| Ok(Expect::Role { node: self.node(node)?, role });
        let holds = |node, name, holds| {
            Ok(Expect::Holds { node: self.node(node)?, name: self.request(name)?, holds })
        };
        match *words {
            [node, "leads"] => role(node, Role::Leader),
            [node, "follows"] => role(node, Role::Follower),
            [node, "forms"] => role(node, Role::Forming),
            [node, "recovers"] => role(node, Role::Recovering),
            [node, "changes", "view"] => role(node, Role::ViewChange),
            [node, "ignores", peer] => Ok(Expect::Ignores { node: self.node(node)?, peer: self.node(peer)? }),
            [node, "view", view] => {
                let view = number(view).ok_or_else(|| format!("`{view}` is not a view number"))?;
                Ok(Expect::View { node: self.node(node)?, view })
            }
            [node, kind @ ("voter" | "learner")] => {
                Ok(Expect::Voter { node: self.node(node)?, votes: kind == "voter" })
            }
            [node, "holds", name] => holds(node, name, true),
            [node, "lacks", name] => holds(node, name, false),
            [name, "answered"] => Ok(Expect::Answered { name: self.request(name)?, answered: true }),
            [name, "open"] => Ok(Expect::Answered { name: self.request(name)?, answered: false }),
            [name, "committed", "once"] => Ok(Expect::CommittedOnce { name: self.request(name)? }),
            _ => Err(format!("unknown expectation `{}`", words.join(" "))),
        }
    }

    fn node(&self, word: &str) -> Result<usize, String> {
        let node = number(word).filter(|node| *node < self.replicas);
        node.ok_or_else(|| format!("`{word}` is not a replica; there are {}", self.replicas))
    }

    fn link(&self, from: &str, to: &str) -> Result<Link, String> {
        let end = |word| if word == "*" { Ok(None) } else { self.node(word).map(Some) };
        Ok(Link { from: end(from)?, to: end(to)? })
    }

    fn request(&self, name: &str) -> Result<String, String> {
        let proposed = self.proposed.iter().find(|proposed| *proposed == name);
        proposed.cloned().ok_or_else(|| format!("`{name}` has not been proposed"))
    }

    fn filter(&self, words: &[&str]) -> Result<PacketFilter, String> {
        let kind = |word: &str| {
            let kind = KINDS.iter().find(|kind| **kind == word).copied();
            kind.ok_or_else(|| format!("`{word}` is not a packet kind"))
        };
        match *words {
            [] => Ok(PacketFilter { kind: None, request: None }),
            [word] => Ok(PacketFilter { kind: Some(kind(word)?), request: None }),
            // A filter may name a request that has not been proposed yet.
            [word, name] => Ok(PacketFilter { kind: Some(kind(word)?), request: Some(name.to_owned()) }),
            _ => Err(format!("`{}`: expected a packet kind and a request", words.join(" "))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error(lines: &str) -> String {
        parse(lines).unwrap_err().to_string()
    }

    #[test]
    fn parses_scenario() {
        let scenario = parse(
            "# words\nplant: B1\nreplicas 5\n\nhold 0 -> * Prepare a # late\npropose 0 a\nexpect a open",
        );
        let scenario = scenario.unwrap();
        assert_eq!(
            (scenario.planted_bug, scenario.replicas, scenario.lines.len()),
            (PlantedBug::ViewFromLastEntry, 5, 3)
        );
        let filter = PacketFilter { kind: Some("Prepare"), request: Some("a".into()) };
        let link = Link { from: Some(0), to: None };
        assert_eq!(scenario.lines[0].command, Command::Hold { link, filter });
        assert_eq!(scenario.lines[0].number, 5);
    }

    #[test]
    fn errors_name_their_line() {
        assert_eq!(error("plant: B1\n\ndance 1"), "line 3: unknown line `dance 1`");
        assert_eq!(error("plant: Z9"), "line 1: unknown planted bug `Z9`; `--plant list` lists them");
        assert_eq!(error("plant: B1\nexpect 3 leads"), "line 2: `3` is not a replica; there are 3");
        assert_eq!(error("plant: B1\nexpect a open"), "line 2: `a` has not been proposed");
        assert_eq!(error("plant: B1\ndrop 0 -> 1 Prepar"), "line 2: `Prepar` is not a packet kind");
        assert_eq!(
            error("propose 0 a\nexpect a open"),
            "line 2: no `plant:` line names the bug that this scenario detects"
        );
        assert_eq!(error("plant: B1\ntick 1"), "line 2: a scenario needs at least one expectation");
        assert_eq!(error("tick 1\nplant: B1"), "line 2: settings must precede the scenario's steps");
    }
}
