//! Runs the clients: sends the workload's requests and hands it the responses.

use electrode::abi::HEADER_BYTES;
use electrode::model::frame;

use super::clients::{Client, Clients};
use super::frame::{Frame, build, peer_message};
use super::machine::Process;
use super::weather::{MS, US};
use super::workload::{Answer, Context, Workload};
use super::world::{Happening, World};
use crate::client::session::{RequestError, Step};
use crate::wire::peer::PeerMessage;

impl World {
    pub(super) fn workload(&mut self) -> (&mut dyn Workload, Context<'_>) {
        let ctx = Context {
            now: self.now,
            calm: self.calm,
            rng: &mut self.rng,
            log: self.checker.committed_ops(),
            command_bytes_max: self.clients.group.command_bytes_max(),
            trace: &mut self.trace,
        };
        (&mut *self.clients.workload, ctx)
    }

    /// A client's timer, or its first look.
    pub(super) fn client_timer(&mut self, index: usize) {
        let now = self.clients.instant(self.now);
        if !self.clients.all[index].session.is_busy() {
            if self.clients.all[index].left == 0 {
                return;
            }
            if let Some(until) = self.idle_until() {
                return self.plan(until, Happening::ClientTimer { client: index });
            }
            self.next_request(index);
            return;
        }
        let Clients { group, all, .. } = &mut self.clients;
        let was_due = now >= all[index].session.resend_at();
        let step = all[index].session.on_time(group, now);
        if was_due && matches!(step, Step::Wait(_)) {
            self.plan_client(index);
        }
        self.client_step(index, step, None);
    }

    fn next_request(&mut self, index: usize) {
        let now = self.clients.instant(self.now);
        let answered_op = self.clients.answered_op;
        let (workload, ctx) = self.workload();
        let (verb, command) = match workload.next_request(ctx, index) {
            Ok(request) => request,
            Err(violation) => return self.violate(Err(violation)),
        };
        let client = &mut self.clients.all[index];
        client.left = client.left.saturating_sub(1);
        client.after = answered_op;
        client.command = command;
        let reads_at = self.weather.follower_reads.then(|| self.rng.usize(0..self.weather.members));
        client.session.begin_as(&self.clients.group.clone().reading_at(reads_at), verb, &client.command, now);
        client.record_request();
        self.client_send(index);
    }

    fn client_send(&mut self, index: usize) {
        if self.clients.all[index].request.0 != self.clients.all[index].session.id() {
            self.on_not_applied(index);
            self.clients.all[index].record_request();
        }
        let now = self.clients.instant(self.now);
        let Client { addr, session, rows, .. } = &mut self.clients.all[index];
        let target = session.target();
        let (to, mut frames) = (self.config.replicas[target], Vec::new());
        for packet in session.packets() {
            // Every other client asks in rows: the same twice, for it has one request at a time.
            if index.is_multiple_of(2) || !(0..2).all(|_| rows.keep(target, &packet[HEADER_BYTES..], now)) {
                frames.push(build(*addr, to, packet));
            }
        }
        rows.send(&self.clients.group, now, |_, row| frames.push(build(*addr, to, row)));
        for frame in frames {
            self.send_request(target, frame);
        }
        self.plan_client(index);
    }

    fn plan_client(&mut self, index: usize) {
        let client = &self.clients.all[index];
        let at = client.session.resend_at().duration_since(self.clients.origin).as_nanos() as u64;
        self.plan(at.max(self.now + US), Happening::ClientTimer { client: index });
    }

    /// A frame reached a client.
    pub(super) fn reach_client(&mut self, index: usize, bytes: &Frame) {
        let Ok(datagram) = frame::parse(bytes, self.clients.all[index].addr) else { return };
        let now = self.clients.instant(self.now);
        let Clients { group, all, .. } = &mut self.clients;
        let Client { session, rows, command, after, .. } = &mut all[index];
        let (mut happened, due) = (None, session.resend_at());
        rows.receive(group, datagram.payload(bytes), now, |packet| {
            if !session.is_busy() {
                return;
            }
            let (client, request) = (session.id(), session.request());
            let step = session.on_packet(group, packet, now);
            let answer = (step == Step::Done).then(|| Answer {
                client,
                request,
                command: command.clone(),
                result: session.result(packet).to_vec(),
                after: *after,
            });
            happened = Some((step, answer));
        });
        if let Some((step, answer)) = happened {
            if matches!(step, Step::Wait(until) if until != due) {
                self.plan_client(index);
            }
            self.client_step(index, step, answer);
        }
    }

    fn client_step(&mut self, index: usize, step: Step, answer: Option<Answer>) {
        match step {
            Step::Send => self.client_send(index),
            Step::Wait(_) => {}
            Step::Done => {
                let answer = answer.expect("a reply ends a request");
                self.clients.answers += 1;
                self.trace.mix(&[index as u64, answer.request, answer.after as u64]);
                let (workload, ctx) = self.workload();
                match workload.answered(ctx, index, answer) {
                    Ok(op) => self.clients.answered_op = self.clients.answered_op.max(op),
                    Err(violation) => self.violate(Err(violation)),
                }
                self.pause_client(index);
            }
            Step::Failed(error) => {
                let (workload, ctx) = self.workload();
                let checked = workload.failed(ctx, index, &error);
                self.violate(checked);
                if matches!(error.clone().into(), crate::WriteError::NotApplied(_)) {
                    self.on_not_applied(index);
                }
                if !matches!(error, RequestError::Full | RequestError::Refused) {
                    let target = self.rng.usize(0..self.weather.members);
                    self.clients.all[index].session = self.clients.session(target);
                }
                // The request is made again as another one; while the faults are over it has to succeed.
                self.clients.all[index].left = self.clients.all[index].left.saturating_add(1);
                self.pause_client(index);
            }
        }
    }

    fn pause_client(&mut self, index: usize) {
        let at = self.now
            + if self.rng.u8(0..8) == 0 { self.rng.u64(0..5 * MS) } else { self.rng.u64(0..200 * US) };
        self.plan(at, Happening::ClientTimer { client: index });
    }

    /// The end of the current idle period, if there is one.
    pub(super) fn idle_until(&self) -> Option<u64> {
        self.clients.workload.idle_until(self.now).filter(|_| !self.calm)
    }

    /// Advances the workload's own schedule, which may stall the leader.
    pub(super) fn tick_workload(&mut self) {
        let (workload, ctx) = self.workload();
        if let Some(until) = workload.tick(ctx) {
            for machine in &mut self.nodes {
                if matches!(&machine.process, Process::Asleep(driver) if driver.replica().is_leading()) {
                    machine.stopped_until = until;
                }
            }
        }
    }

    /// Whether this frame is a clock report that the network drops.
    pub(super) fn loses_clock_report(&self, frame: &[u8]) -> bool {
        self.clients.workload.loses_clock_reports(self.now)
            && matches!(peer_message(frame), Some(PeerMessage::Host { .. } | PeerMessage::Info(_)))
    }
}
