//! What a story does to packets and programs: the hooks of the world that only stories use.

use std::net::SocketAddr;

use electrode::model::{Run, frame};
use electrode::types::ReplicaId;
use electrode::wire;
use zerocopy::IntoBytes;

use super::super::frame::{Frame, build, datagram, header};
use super::super::stage::{Asked, Link, Packed, Rule, Stage, Stall, What};
use super::super::weather::US;
use super::super::workload::Answer;
use super::super::world::{Happening, World};
use crate::wire::message::{ClientRequest, ReplyStatus};

/// How long a packet travels. All the same, so that none overtakes another unless it is held back.
const TRAVEL_NS: u64 = 50 * US;
/// Where forged packets come from.
const STRANGER: SocketAddr =
    SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 9, 9)), 7000);

impl World {
    pub(super) fn stage(&mut self) -> &mut Stage {
        self.stage.as_mut().expect("only stories ask")
    }

    fn travel(&mut self, to: usize, frame: Frame) {
        self.plan(self.now + TRAVEL_NS, Happening::Arrive { node: to, frame });
    }

    /// A packet leaves for another replica.
    pub(in super::super) fn staged_carry(&mut self, from: usize, to: usize, frame: Frame) {
        let (now, lives) = (self.now, [from, to].map(|node| self.nodes[node].life));
        let stage = self.stage();
        let packed = Packed { from, to, at: now, lives, frame };
        stage.seen.push(packed.clone());
        let meets = |rule: &&Rule| (rule.from, rule.to) == (from, to) && stage.is(&rule.what, &packed.frame);
        let (mut lost, mut kept) = (false, false);
        for rule in stage.rules.iter().filter(meets) {
            lost |= !rule.hold;
            kept |= rule.hold;
        }
        if kept && !lost {
            stage.held.push(packed);
        } else if !lost {
            self.travel(to, packed.frame);
        }
    }

    /// What was kept back on links arrives in its order, and nothing is kept back there any more.
    pub(super) fn release(&mut self, link: Link) {
        let stage = self.stage();
        stage.rules.retain(|rule| !(rule.hold && link.has(rule.from, rule.to)));
        let free: Vec<_> = stage.held.extract_if(.., |packed| link.has(packed.from, packed.to)).collect();
        for Packed { to, frame, .. } in free {
            self.travel(to, frame);
        }
    }

    /// All links work again, or those of one replica.
    pub(super) fn heal(&mut self, node: Option<usize>) {
        self.stage().rules.retain(|rule| rule.hold || node.is_some_and(|n| n != rule.from && n != rule.to));
        self.release(Link { from: node, to: None });
        self.release(Link { from: None, to: node });
    }

    /// A packet that was seen arrives once more.
    pub(super) fn repeat(&mut self, from: usize, to: usize, what: &What) -> Result<(), String> {
        let seen = self.stage().last_seen(from, to, what).ok_or("no such packet was seen on this link")?;
        let frame = seen.frame.clone();
        self.travel(to, frame);
        Ok(())
    }

    /// Somebody recorded these links and plays it all back, at the pace at which it was said: what was sent in an
    /// earlier life of sender or receiver.
    pub(super) fn replay(&mut self, link: Link, what: &What) -> Result<(), String> {
        let lives: Vec<u32> = self.nodes.iter().map(|machine| machine.life).collect();
        let stage = self.stage();
        let kept = |seen: &&Packed| {
            link.has(seen.from, seen.to)
                && seen.lives != [lives[seen.from], lives[seen.to]]
                && stage.is(what, &seen.frame)
        };
        let kept: Vec<Packed> = stage.seen.iter().filter(kept).cloned().collect();
        let began = kept.first().ok_or("no such packet of an earlier incarnation was seen there")?.at;
        let begins = self.now + TRAVEL_NS;
        for Packed { to, at, frame, .. } in kept {
            self.plan(begins + (at - began), Happening::Arrive { node: to, frame });
        }
        Ok(())
    }

    /// A packet as this link could carry it, but from a stranger's address.
    pub(super) fn forge_staged(&mut self, from: usize, to: usize, what: &What) -> Result<(), String> {
        let life = self.nodes[from].life;
        let stage = self.stage();
        let payload = if let Some(seen) = stage.last_seen(from, to, what) {
            datagram(&seen.frame).unwrap_or_default().to_vec()
        } else {
            // An ack that nobody gave: it answers a Prepare that was sent.
            let prepare = What { kind: Some("Prepare"), ..what.clone() };
            let seen = stage.last_seen(to, from, &prepare).filter(|_| what.kind == Some("PrepareOk"));
            let prepare = seen.and_then(|seen| header(&seen.frame)).ok_or("no matching packet was seen")?;
            wire::prepare_ok(&prepare, ReplicaId(from as u8), life, prepare.last()).as_bytes().to_vec()
        };
        let frame = build(STRANGER, self.nodes[to].addr, &payload);
        self.travel(to, frame);
        Ok(())
    }

    /// A client asks for the first time.
    pub(super) fn propose(&mut self, to: usize, name: &str) {
        let stage = self.stage();
        let number = stage.asked.len() as u8 + 1;
        let value = Stage::mark(name);
        let command = (stage.application.write)(name.as_bytes(), &value);
        stage.asked.push(Asked {
            name: name.to_owned(),
            addr: ([10, 2, 0, number], 9000).into(),
            client: 100 + u64::from(number),
            command,
            answered: false,
        });
        self.ask(to, name);
    }

    /// A client asks (again).
    pub(super) fn ask(&mut self, to: usize, name: &str) {
        let stage = self.stage();
        let Asked { addr, client, command, .. } = stage.asked(name);
        let (addr, mut packet) = (*addr, Vec::new());
        let request = ClientRequest { client: *client, request: 1, attempt: 1, command };
        stage.group.encode_request(&request, &mut packet);
        let frame = build(addr, self.nodes[to].addr, &packet);
        self.travel(to, frame);
    }

    /// A packet leaves for somebody who is no replica: maybe a client of the story.
    pub(in super::super) fn staged_answer(&mut self, to: SocketAddr, bytes: &Frame) {
        let Self { stage: Some(stage), trace, now, .. } = self else { return };
        let Some(asked) = stage.asked.iter_mut().find(|asked| asked.addr == to) else { return };
        let Ok(datagram) = frame::parse(bytes, to) else { return };
        let Some(reply) = stage.group.parse_reply(datagram.payload(bytes)) else { return };
        trace.line(*now, || format!("`{}` is answered: {:?}", asked.name, reply.status));
        if reply.status != ReplyStatus::Ok || reply.client != asked.client {
            return;
        }
        asked.answered = true;
        let answer = Answer {
            client: reply.client,
            request: reply.request,
            command: asked.command.clone(),
            result: reply.result.to_vec(),
            after: 0,
        };
        let (workload, ctx) = self.workload();
        let checked = workload.answered(ctx, 0, answer).map(|_| ());
        self.violate(checked);
    }

    /// Packets meet the first CPU that is not stopped.
    pub(in super::super) fn staged_cpu(&self, node: usize) -> usize {
        self.nodes[node].cpus.iter().position(|cpu| !cpu.planned).unwrap_or(0)
    }

    /// The next program on such a packet shall stop before this step.
    pub(super) fn stall(&mut self, node: usize, what: &What, step: &str) {
        self.stage().stalls[node].push(Stall { what: what.clone(), step: step.to_owned(), stopped: false });
    }

    /// Lets a program run to where a story stops it, or to its end. Whether the story has a word about it.
    pub(in super::super) fn staged_stall(&mut self, node: usize, cpu: usize) -> bool {
        let Self { stage: Some(stage), nodes, .. } = self else { return false };
        let Some(run) = &nodes[node].cpus[cpu].run else { return false };
        let meets = |stall: &Stall| !stall.stopped && stage.is(&stall.what, run.frame());
        let Some(index) = stage.stalls[node].iter().position(meets) else { return false };
        let step = stage.stalls[node][index].step.clone();
        let there = |world: &Self| {
            let run = world.nodes[node].cpus[cpu].run.as_ref();
            run.is_some_and(|run| run.next_step().contains(&step))
        };
        while !there(self) {
            if self.step_cpu(node, cpu) {
                return true;
            }
        }
        self.nodes[node].cpus[cpu].planned = true;
        trace!(self, "r{node} cpu{cpu} is stopped before {step}");
        self.stage().stalls[node][index].stopped = true;
        true
    }

    /// Stopped programs on such packets go on.
    pub(super) fn resume(&mut self, node: usize, what: &What) -> Result<(), String> {
        let Self { stage: Some(stage), nodes, .. } = self else { return Ok(()) };
        let before = stage.stalls[node].len();
        stage.stalls[node].retain(|stall| !(stall.stopped && what.covers(&stall.what)));
        let stopped = before > stage.stalls[node].len();
        let goes_on = |run: Option<&Run>| run.is_none_or(|run| stage.is(what, run.frame()));
        let cpus = &nodes[node].cpus;
        let cpus: Vec<_> = (0..cpus.len()).filter(|cpu| goes_on(cpus[*cpu].run.as_ref())).collect();
        for cpu in cpus {
            self.nodes[node].cpus[cpu].planned = false;
            self.run_cpu(node, cpu);
        }
        if stopped { Ok(()) } else { Err("no such program was stopped there".into()) }
    }

    /// Whether the socket of this replica has no room.
    pub(in super::super) fn staged_full(&self, node: usize) -> bool {
        self.stage.as_ref().is_some_and(|stage| stage.full[node])
    }
}
