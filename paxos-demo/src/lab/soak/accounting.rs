//! Packet accounting: every packet sent must be counted as received, refused or lost.
//!
//! The two sides of each equation use independent counters (kernel and user space, or sender and receiver),
//! so an uncounted packet shows up as a difference between them. A shortfall on the receiving side is
//! accepted if loss counters cover it. A surplus is always an error.
//!
//! A *verdict* is the counted outcome of an eBPF program for one packet. A *broadcast template* is the
//! datagram that the egress program copies to each peer. The counter names use these words:
//!
//! - `carrier`: a broadcast template
//! - `carried`: the copies that the templates should produce
//! - `heard`: received
//! - `vote`: an ack
//! - `outside`: a non-member, such as a client
//! - `stranger`: a member with an unexpected incarnation
//! - `quiet`: without waking the process

use serde::Serialize;

use super::counter_snapshot::{CounterSnapshot, Counts};

/// The verdicts for an ack at a leader.
const ACK_VERDICTS: [&str; 7] = [
    "drop_vote",
    "drop_vote_repeated",
    "drop_vote_stale",
    "drop_vote_stranger",
    "drop_quorum_quiet",
    "pass_quorum",
    "pass_contended",
];
/// The verdicts for a Prepare or Commit at a follower.
const FROM_LEADER: [&str; 11] = [
    "tx_ack",
    "tx_ack_repeated",
    "drop_logged",
    "drop_commit",
    "drop_not_durable",
    "drop_ack_failed",
    "pass_gap",
    "pass_overlap",
    "pass_log_full",
    "pass_busy",
    "pass_raced",
];
/// The verdicts that apply to any kind of packet.
const ANY_KIND: [&str; 15] = [
    "pass_framing",
    "pass_malformed",
    "pass_config",
    "pass_offload_off",
    "pass_frozen",
    "pass_lease",
    "pass_view_new",
    "pass_too_large",
    "pass_hardware_address",
    "drop_checksum",
    "drop_view_old",
    "drop_source",
    "drop_target",
    "drop_key",
    "drop_tag",
];
const SENT: [&str; 5] = ["sent_prepare", "sent_ack", "sent_commit", "sent_message", "sent_outside"];
const RECEIVED: [&str; 5] = ["heard_prepare", "heard_ack", "heard_commit", "heard_message", "heard_outside"];

/// One counter's part in an equation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Term {
    pub name: String,
    /// The counter's increase during the run.
    pub count: u64,
}

/// Two sums of counters that must be equal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Equation {
    /// A description of the invariant.
    pub name: String,
    /// The packets that were sent or passed on.
    pub left: Vec<Term>,
    /// The outcomes of those packets.
    pub right: Vec<Term>,
    /// Loss counters. Their sum is the largest accepted difference, because the lost packets may be of any kind.
    pub losses: Vec<Term>,
    /// Left minus right.
    pub difference: i128,
    /// Whether the difference is zero or covered by the losses.
    pub holds: bool,
}

fn sum(terms: &[Term]) -> i128 {
    terms.iter().map(|term| i128::from(term.count)).sum()
}

impl Equation {
    fn new(name: impl Into<String>, left: Vec<Term>, right: Vec<Term>, losses: Vec<Term>) -> Self {
        let difference = sum(&left) - sum(&right);
        let holds = (0..=sum(&losses)).contains(&difference);
        Self { name: name.into(), left, right, losses, difference, holds }
    }

    /// Sums equations that share their losses.
    fn combine(name: &str, parts: &[&Self], losses: Vec<Term>) -> Self {
        let all = |side: fn(&Self) -> &Vec<Term>| parts.iter().flat_map(|part| side(part)).cloned().collect();
        Self::new(name, all(|part| &part.left), all(|part| &part.right), losses)
    }
}

impl std::fmt::Display for Equation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let side = |terms: &[Term]| {
            let shown = terms.iter().filter(|term| term.count > 0);
            let text = shown.map(|term| format!("{} {}", term.name, term.count)).collect::<Vec<_>>();
            if text.is_empty() { "0".to_owned() } else { text.join(" + ") }
        };
        let (left, right) = (sum(&self.left), sum(&self.right));
        write!(f, "{}: {left} = {right}", self.name)?;
        if self.difference != 0 {
            write!(f, ", difference {}, counted losses {}", self.difference, side(&self.losses))?;
        }
        write!(f, " [{} | {}]", side(&self.left), side(&self.right))
    }
}

/// Returns all equations for the period between two snapshots.
pub fn balance(before: &CounterSnapshot, after: &CounterSnapshot) -> Vec<Equation> {
    let members = after.since(before);
    let mut equations: Vec<Equation> = members
        .iter()
        .enumerate()
        .flat_map(|(id, counts)| replica_equations(id, counts, members.len()))
        .collect();
    equations.extend(group_equations(&members, after.switch_drops.saturating_sub(before.switch_drops)));
    equations
}

fn terms(names: &[&str], counter: impl Fn(&str) -> u64) -> Vec<Term> {
    names.iter().map(|name| Term { name: (*name).to_owned(), count: counter(name) }).collect()
}

/// Returns the number of lost broadcast templates that send errors can explain.
fn refused_templates(counts: &Counts) -> u64 {
    counts.user("carriers_lost").min(counts.user("send_failed"))
}

/// Returns the copies that the broadcast templates would have produced. Once a group has formed, each template goes to all peers.
fn unsent_copies(templates: u64, members: usize) -> Term {
    Term { name: "copies of refused templates".to_owned(), count: templates * (members as u64 - 1) }
}

/// Returns the equations among one replica's counters.
fn replica_equations(id: usize, counts: &Counts, members: usize) -> Vec<Equation> {
    let user = |names: &[&str]| terms(names, |name| counts.user(name));
    let kernel = |names: &[&str]| terms(names, |name| counts.kernel(name));
    let name = |what: &str| format!("replica {id}: {what}");
    let mut equations = vec![
        Equation::new(
            name("every queued packet was handed to the socket"),
            [user(&SENT), user(&["carriers"])].concat(),
            user(&["carried", "sent", "send_failed"]),
            vec![],
        ),
        Equation::new(
            name("every received packet was classified"),
            user(&["received"]),
            [user(&RECEIVED), user(&["malformed"])].concat(),
            vec![],
        ),
    ];
    if !counts.has_programs() {
        return equations;
    }
    // Only a send error explains a template that did not reach the program. No counter covers other losses.
    let refused = user(&["send_failed"]);
    let unsent = vec![unsent_copies(refused_templates(counts), members)];
    let mut socket = user(&["received"]);
    socket.push(Term { name: "dropped by the full socket".to_owned(), count: counts.socket_drops });
    let passed: Vec<&str> = ACK_VERDICTS.into_iter().chain(FROM_LEADER).chain(ANY_KIND).collect();
    let passed: Vec<&str> = passed.into_iter().filter(|name| name.starts_with("pass_")).collect();
    equations.extend([
        Equation::new(
            name("every template reached the broadcast program"),
            user(&["carriers"]),
            kernel(&["carrier"]),
            refused.clone(),
        ),
        Equation::new(
            name("every lost template was refused by the socket"),
            user(&["carriers_lost"]),
            vec![],
            refused,
        ),
        Equation::new(
            name("every template was copied to its targets"),
            user(&["carried"]),
            kernel(&["clone_sent", "clone_failed", "clone_unresolved"]),
            unsent,
        ),
        Equation::new(
            name("every passed packet reached the socket"),
            [kernel(&passed), kernel(&["pass_message"])].concat(),
            socket,
            kernel(&["pass_framing", "pass_hardware_address"]),
        ),
    ]);
    equations
}

/// Returns the equations between senders and receivers.
fn group_equations(members: &[Counts], switch_drops: u64) -> Vec<Equation> {
    let all = |names: &[&str], counter: fn(&Counts, &str) -> u64| {
        terms(names, |name| members.iter().map(|counts| counter(counts, name)).sum())
    };
    let (user, kernel) =
        (|names: &[&str]| all(names, Counts::user), |names: &[&str]| all(names, Counts::kernel));
    let has_programs = members.iter().any(Counts::has_programs);
    let dropped = |name: &str, count| Term { name: name.to_owned(), count };
    let interfaces = dropped(
        "dropped by interfaces",
        switch_drops + members.iter().map(|counts| counts.interface_drops).sum::<u64>(),
    );
    let sockets = dropped("dropped by full sockets", members.iter().map(|counts| counts.socket_drops).sum());
    // A refused template counts as one send error, but as one missing packet per destination.
    let templates = members.iter().map(refused_templates).sum();
    let unicasts = members.iter().map(|counts| counts.user("send_failed")).sum::<u64>() - templates;
    let mut lost =
        vec![dropped("refused single datagrams", unicasts), unsent_copies(templates, members.len())];
    lost.extend(kernel(&["carrier_malformed", "clone_failed", "clone_unresolved"]));
    lost.push(interfaces);
    // The programs run before the socket can drop a packet, so socket drops affect only user-space counters.
    let mut lost_before_user_space = lost.clone();
    lost_before_user_space.push(sockets);
    let (acks, from_leader, lost) = if has_programs {
        lost.extend(kernel(&ANY_KIND));
        (kernel(&ACK_VERDICTS), kernel(&FROM_LEADER), lost)
    } else {
        (user(&["heard_ack"]), user(&["heard_prepare", "heard_commit"]), lost_before_user_space.clone())
    };
    let mut acks_sent = kernel(&["tx_ack", "tx_ack_repeated"]);
    acks_sent.extend(user(&["sent_ack"]));
    if has_programs {
        lost_before_user_space.extend(kernel(&ANY_KIND));
    }
    let prepares = Equation::new(
        "every Prepare and Commit got one verdict at a follower",
        user(&["sent_prepare", "sent_commit"]),
        from_leader,
        lost.clone(),
    );
    let acks = Equation::new("every ack got one verdict at the leader", acks_sent, acks, lost.clone());
    let messages = Equation::new(
        "every message between members was read",
        user(&["sent_message"]),
        user(&["heard_message"]),
        lost_before_user_space.clone(),
    );
    // Also check the sums of the equations, so that one counted loss cannot excuse a missing packet in each of them.
    let prepares_and_acks =
        Equation::combine("losses cover Prepares and acks together", &[&prepares, &acks], lost);
    let all = Equation::combine(
        "losses cover all packets together",
        &[&prepares, &acks, &messages],
        lost_before_user_space,
    );
    vec![prepares, acks, messages, prepares_and_acks, all]
}

#[cfg(test)]
mod tests;
