//! The hooks through which a scenario controls packets, clients and kernel programs.

use std::net::SocketAddr;

use electrode::internal::model::{Run, frame};
use electrode::internal::wire;
use electrode::types::ReplicaId;
use zerocopy::IntoBytes;

use super::super::fault_profile::US;
use super::super::frame::{Frame, build, datagram, header};
use super::super::scenario_state::{
    CapturedPacket, Link, NamedRequest, PacketFilter, Rule, ScenarioState, Stall,
};
use super::super::workload::Response;
use super::super::world::{SimEvent, World};
use crate::wire::message::{ClientRequest, READ, ReplyStatus};

/// The latency of every packet. It is constant, so only held packets are reordered.
const LATENCY_NS: u64 = 50 * US;
/// The source address of forged packets and of reads.
const NON_MEMBER: SocketAddr =
    SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 9, 9)), 7000);

impl World {
    pub(super) fn scenario(&mut self) -> &mut ScenarioState {
        self.scenario.as_mut().expect("a scenario is running")
    }

    fn schedule_arrival(&mut self, to: usize, frame: Frame) {
        self.schedule(self.now + LATENCY_NS, SimEvent::Arrive { node: to, frame });
    }

    /// Delivers, holds or drops a packet between replicas, according to the rules.
    pub(in super::super) fn scenario_transmit(&mut self, from: usize, to: usize, frame: Frame) {
        let (now, incarnations) = (self.now, [from, to].map(|node| self.nodes[node].incarnation));
        let scenario = self.scenario();
        let captured = CapturedPacket { from, to, at: now, incarnations, frame };
        scenario.seen.push(captured.clone());
        let applies = |rule: &&Rule| {
            (rule.from, rule.to) == (from, to) && scenario.matches(&rule.filter, &captured.frame)
        };
        let (mut lost, mut held) = (false, false);
        for rule in scenario.rules.iter().filter(applies) {
            lost |= !rule.hold;
            held |= rule.hold;
        }
        if held && !lost {
            scenario.held.push(captured);
        } else if !lost {
            self.schedule_arrival(to, captured.frame);
        }
    }

    /// Delivers the held packets of these links in order, and stops holding.
    pub(super) fn release(&mut self, link: Link) {
        let scenario = self.scenario();
        scenario.rules.retain(|rule| !(rule.hold && link.contains(rule.from, rule.to)));
        let released: Vec<_> =
            scenario.held.extract_if(.., |captured| link.contains(captured.from, captured.to)).collect();
        for CapturedPacket { to, frame, .. } in released {
            self.schedule_arrival(to, frame);
        }
    }

    /// Heals all links, or those of one replica.
    pub(super) fn heal(&mut self, node: Option<usize>) {
        self.scenario()
            .rules
            .retain(|rule| rule.hold || node.is_some_and(|n| n != rule.from && n != rule.to));
        self.release(Link { from: node, to: None });
        self.release(Link { from: None, to: node });
    }

    /// Delivers a duplicate of the last matching packet.
    pub(super) fn duplicate_packet(
        &mut self,
        from: usize,
        to: usize,
        filter: &PacketFilter,
    ) -> Result<(), String> {
        let seen =
            self.scenario().last_seen(from, to, filter).ok_or("no such packet was seen on this link")?;
        let frame = seen.frame.clone();
        self.schedule_arrival(to, frame);
        Ok(())
    }

    /// Replays, with their original timing, the matching packets from earlier incarnations of the sender or receiver.
    pub(super) fn replay(&mut self, link: Link, filter: &PacketFilter) -> Result<(), String> {
        let incarnations: Vec<u32> = self.nodes.iter().map(|machine| machine.incarnation).collect();
        let scenario = self.scenario();
        let recorded = |seen: &&CapturedPacket| {
            link.contains(seen.from, seen.to)
                && seen.incarnations != [incarnations[seen.from], incarnations[seen.to]]
                && scenario.matches(filter, &seen.frame)
        };
        let recorded: Vec<CapturedPacket> = scenario.seen.iter().filter(recorded).cloned().collect();
        let recorded_at =
            recorded.first().ok_or("no such packet of an earlier incarnation was seen there")?.at;
        let replay_at = self.now + LATENCY_NS;
        for CapturedPacket { to, at, frame, .. } in recorded {
            self.schedule(replay_at + (at - recorded_at), SimEvent::Arrive { node: to, frame });
        }
        Ok(())
    }

    /// Delivers a matching packet from a non-member's address.
    pub(super) fn scenario_forge(
        &mut self,
        from: usize,
        to: usize,
        filter: &PacketFilter,
    ) -> Result<(), String> {
        let incarnation = self.nodes[from].incarnation;
        let scenario = self.scenario();
        let payload = if let Some(seen) = scenario.last_seen(from, to, filter) {
            datagram(&seen.frame).unwrap_or_default().to_vec()
        } else {
            // Fabricate an ack for a Prepare that was sent.
            let prepare = PacketFilter { kind: Some("Prepare"), ..filter.clone() };
            let seen = scenario.last_seen(to, from, &prepare).filter(|_| filter.kind == Some("PrepareOk"));
            let prepare = seen.and_then(|seen| header(&seen.frame)).ok_or("no matching packet was seen")?;
            wire::prepare_ok(&prepare, ReplicaId(from as u8), incarnation, prepare.last()).as_bytes().to_vec()
        };
        let frame = build(NON_MEMBER, self.nodes[to].addr, &payload);
        self.schedule_arrival(to, frame);
        Ok(())
    }

    /// Creates a named request and sends it.
    pub(super) fn propose(&mut self, to: usize, name: &str) {
        let scenario = self.scenario();
        let number = scenario.requests.len() as u8 + 1;
        let value = ScenarioState::marker(name);
        let command = (scenario.application.write)(name.as_bytes(), &value);
        scenario.requests.push(NamedRequest {
            name: name.to_owned(),
            addr: ([10, 2, 0, number], 9000).into(),
            client: 100 + u64::from(number),
            command,
            answered: false,
        });
        self.send_named_request(to, name);
    }

    /// Sends a read whose response nobody receives.
    pub(super) fn send_read(&mut self, to: usize) {
        let scenario = self.scenario();
        let (command, mut packet) = (&(scenario.application.read)(), Vec::new());
        let request = ClientRequest { client: 100, request: READ | 1, attempt: 1, command };
        scenario.group.encode_request(&request, &mut packet);
        self.schedule_arrival(to, build(NON_MEMBER, self.nodes[to].addr, &packet));
    }

    /// Sends or resends a named request.
    pub(super) fn send_named_request(&mut self, to: usize, name: &str) {
        let scenario = self.scenario();
        let NamedRequest { addr, client, command, .. } = scenario.request(name);
        let (addr, mut packet) = (*addr, Vec::new());
        let request = ClientRequest { client: *client, request: 1, attempt: 1, command };
        scenario.group.encode_request(&request, &mut packet);
        let frame = build(addr, self.nodes[to].addr, &packet);
        self.schedule_arrival(to, frame);
    }

    /// Handles a packet to a non-replica, which may be a reply to one of the scenario's clients.
    pub(in super::super) fn scenario_on_reply(&mut self, to: SocketAddr, bytes: &Frame) {
        let Self { scenario: Some(scenario), trace, now, .. } = self else { return };
        let Some(request) = scenario.requests.iter_mut().find(|request| request.addr == to) else { return };
        let Ok(datagram) = frame::parse(bytes, to) else { return };
        let Some(reply) = scenario.group.parse_reply(datagram.payload(bytes)) else { return };
        trace.line(*now, || format!("`{}` is answered: {:?}", request.name, reply.status));
        if reply.status != ReplyStatus::Ok || reply.client != request.client {
            return;
        }
        request.answered = true;
        let response = Response {
            client: reply.client,
            request: reply.request,
            command: request.command.clone(),
            result: reply.result.to_vec(),
            // No lower bound on the op at which the request is linearized.
            after: 0,
        };
        let (workload, ctx) = self.workload();
        let checked = workload.answered(ctx, 0, response).map(|_| ());
        self.report(checked);
    }

    /// Returns the first CPU that is not stalled.
    pub(in super::super) fn scenario_cpu(&self, node: usize) -> usize {
        self.nodes[node].cpus.iter().position(|cpu| !cpu.is_stalled).unwrap_or(0)
    }

    /// Stalls the next program that handles a matching packet, before the given step.
    pub(super) fn stall(&mut self, node: usize, filter: &PacketFilter, step: &str) {
        self.scenario().stalls[node].push(Stall {
            filter: filter.clone(),
            step: step.to_owned(),
            is_hit: false,
        });
    }

    /// Runs a program to its breakpoint or its end. Returns `false`, without running it, if no breakpoint matches.
    pub(in super::super) fn run_to_breakpoint(&mut self, node: usize, cpu: usize) -> bool {
        let Self { scenario: Some(scenario), nodes, .. } = self else { return false };
        let Some(run) = &nodes[node].cpus[cpu].run else { return false };
        let applies = |stall: &Stall| !stall.is_hit && scenario.matches(&stall.filter, run.frame());
        let Some(index) = scenario.stalls[node].iter().position(applies) else { return false };
        let step = scenario.stalls[node][index].step.clone();
        let at_breakpoint = |world: &Self| {
            let run = world.nodes[node].cpus[cpu].run.as_ref();
            run.is_some_and(|run| run.next_step().contains(&step))
        };
        while !at_breakpoint(self) {
            if self.step_cpu(node, cpu) {
                return true;
            }
        }
        self.nodes[node].cpus[cpu].is_stalled = true;
        trace!(self, "r{node} cpu{cpu} is stopped before {step}");
        self.scenario().stalls[node][index].is_hit = true;
        true
    }

    /// Resumes the programs that are stalled on matching packets.
    pub(super) fn resume(&mut self, node: usize, filter: &PacketFilter) -> Result<(), String> {
        let Self { scenario: Some(scenario), nodes, .. } = self else { return Ok(()) };
        let before = scenario.stalls[node].len();
        scenario.stalls[node].retain(|stall| !(stall.is_hit && filter.covers(&stall.filter)));
        let stopped = before > scenario.stalls[node].len();
        let resumes = |run: Option<&Run>| run.is_none_or(|run| scenario.matches(filter, run.frame()));
        let cpus = &nodes[node].cpus;
        let cpus: Vec<_> = (0..cpus.len()).filter(|cpu| resumes(cpus[*cpu].run.as_ref())).collect();
        for cpu in cpus {
            self.nodes[node].cpus[cpu].is_stalled = false;
            self.run_cpu(node, cpu);
        }
        if stopped { Ok(()) } else { Err("no such program was stopped there".into()) }
    }

    pub(in super::super) fn scenario_socket_is_full(&self, node: usize) -> bool {
        self.scenario.as_ref().is_some_and(|scenario| scenario.socket_full[node])
    }
}
