//! Runs the clients: sends the workload's requests and hands it the responses.

use electrode::internal::abi::HEADER_BYTES;
use electrode::internal::model::frame;

use super::clients::{Client, Clients};
use super::fault_profile::{MS, US};
use super::frame::{Frame, build, datagram, peer_message};
use super::machine::Process;
use super::workload::{Context, Response, Workload};
use super::world::{SimEvent, World};
use crate::client::session::{RequestError, Step};
use crate::wire::peer::PeerMessage;

impl World {
    pub(super) fn workload(&mut self) -> (&mut dyn Workload, Context<'_>) {
        let ctx = Context {
            now: self.now,
            // `calm` tells the workload that the faults have ended.
            calm: self.faults_ended,
            rng: &mut self.rng,
            log: self.checker.committed_ops(),
            command_bytes_max: self.clients.group.command_bytes_max(),
            trace: &mut self.trace,
        };
        (&mut *self.clients.workload, ctx)
    }

    /// Starts a client's next request, or fires its retry timer.
    pub(super) fn client_timer(&mut self, index: usize) {
        let now = self.clients.instant(self.now);
        if !self.clients.all[index].session.is_busy() {
            if self.clients.all[index].remaining == 0 {
                return;
            }
            if let Some(until) = self.idle_until() {
                return self.schedule(until, SimEvent::ClientTimer { client: index });
            }
            self.next_request(index);
            return;
        }
        let Clients { group, all, .. } = &mut self.clients;
        let was_due = now >= all[index].session.resend_at();
        let step = all[index].session.on_time(group, now);
        if was_due && matches!(step, Step::Wait(_)) {
            self.schedule_client(index);
        }
        self.client_step(index, step, None);
    }

    fn next_request(&mut self, index: usize) {
        let now = self.clients.instant(self.now);
        let observed_op = self.clients.observed_op;
        let (workload, ctx) = self.workload();
        let (kind, command) = match workload.next_request(ctx, index) {
            Ok(request) => request,
            Err(violation) => return self.report(Err(violation)),
        };
        let client = &mut self.clients.all[index];
        client.remaining = client.remaining.saturating_sub(1);
        client.observed_op_at_start = observed_op;
        client.met_full_volumes = false;
        client.command = command;
        let reads_at = self.profile.follower_reads.then(|| self.rng.usize(0..self.profile.members));
        client.session.begin_as(&self.clients.group.clone().reading_at(reads_at), kind, &client.command, now);
        client.record_request();
        self.client_send(index);
    }

    fn client_send(&mut self, index: usize) {
        if self.clients.all[index].request.0 != self.clients.all[index].session.id() {
            self.on_not_applied(index);
            self.clients.all[index].record_request();
        }
        let now = self.clients.instant(self.now);
        let Client { addr, session, read_batcher, .. } = &mut self.clients.all[index];
        let target = session.target();
        let (to, mut frames) = (self.config.replicas[target], Vec::new());
        for packet in session.packets() {
            // Odd-numbered clients batch their reads. A client has only one request in flight, so it buffers
            // that twice to form a batch.
            if index.is_multiple_of(2)
                || !(0..2).all(|_| read_batcher.try_buffer(target, &packet[HEADER_BYTES..], now))
            {
                frames.push(build(*addr, to, packet));
            }
        }
        read_batcher.send(&self.clients.group, now, |_, batch| frames.push(build(*addr, to, batch)));
        for frame in frames {
            self.send_request(target, frame);
        }
        self.schedule_client(index);
    }

    fn schedule_client(&mut self, index: usize) {
        let client = &self.clients.all[index];
        let at = client.session.resend_at().duration_since(self.clients.origin).as_nanos() as u64;
        self.schedule(at.max(self.now + US), SimEvent::ClientTimer { client: index });
    }

    /// Delivers a frame to a client.
    pub(super) fn deliver_to_client(&mut self, index: usize, bytes: &Frame) {
        let Ok(datagram) = frame::parse(bytes, self.clients.all[index].addr) else { return };
        let now = self.clients.instant(self.now);
        let Clients { group, all, .. } = &mut self.clients;
        let Client { session, read_batcher, command, observed_op_at_start: after, .. } = &mut all[index];
        let (mut outcome, due) = (None, session.resend_at());
        let mut datagram = datagram.payload(bytes).to_vec();
        read_batcher.receive(group, group.decrypt(&mut datagram), now, |packet| {
            if !session.is_busy() {
                return;
            }
            let (client, request) = (session.id(), session.request());
            let step = session.on_packet(group, packet, now);
            let response = (step == Step::Done).then(|| Response {
                client,
                request,
                command: command.clone(),
                result: session.result(packet).to_vec(),
                // The request must be linearized after this op.
                after: *after,
            });
            outcome = Some((step, response));
        });
        if let Some((step, response)) = outcome {
            if matches!(step, Step::Wait(until) if until != due) {
                self.schedule_client(index);
            }
            self.client_step(index, step, response);
        }
    }

    fn client_step(&mut self, index: usize, step: Step, response: Option<Response>) {
        match step {
            Step::Send => self.client_send(index),
            Step::Wait(_) => {}
            Step::Done => {
                let response = response.expect("a reply ends a request");
                self.clients.responses += 1;
                self.trace.mix(&[index as u64, response.request, response.after as u64]);
                let (workload, ctx) = self.workload();
                // The workload checks the response.
                match workload.answered(ctx, index, response) {
                    Ok(op) => self.clients.observed_op = self.clients.observed_op.max(op),
                    Err(violation) => self.report(Err(violation)),
                }
                self.pause_client(index);
            }
            Step::Failed(error) => {
                let is_explained = error == RequestError::Full && self.clients.all[index].met_full_volumes;
                let (workload, ctx) = self.workload();
                let checked = workload.failed(ctx, index, &error);
                // A workload knows only the size of its state, so it cannot judge a refusal for lack of disk space.
                if !is_explained {
                    self.report(checked);
                }
                if matches!(error.clone().into(), crate::WriteError::NotApplied(_)) {
                    self.on_not_applied(index);
                }
                if !matches!(error, RequestError::Full | RequestError::NotUpgraded | RequestError::Refused) {
                    let target = self.rng.usize(0..self.profile.members);
                    self.clients.all[index].session = self.clients.session(target);
                }
                // A new request replaces the failed one. After the faults have ended, it must succeed.
                self.clients.all[index].remaining = self.clients.all[index].remaining.saturating_add(1);
                self.pause_client(index);
            }
        }
    }

    fn pause_client(&mut self, index: usize) {
        let at = self.now
            + if self.rng.u8(0..8) == 0 { self.rng.u64(0..5 * MS) } else { self.rng.u64(0..200 * US) };
        self.schedule(at, SimEvent::ClientTimer { client: index });
    }

    /// Returns the end of the current idle period, if there is one.
    pub(super) fn idle_until(&self) -> Option<u64> {
        self.clients.workload.idle_until(self.now).filter(|_| !self.faults_ended)
    }

    /// Advances the workload's own schedule, which may stall the leader.
    pub(super) fn tick_workload(&mut self) {
        let (workload, ctx) = self.workload();
        if let Some(until) = workload.tick(ctx) {
            for machine in &mut self.nodes {
                if matches!(&machine.process, Process::Asleep(driver) if driver.replica().is_leading()) {
                    machine.paused_until = until;
                }
            }
        }
    }

    /// Returns whether the network drops this frame because it reports a member's wall-clock time.
    pub(super) fn loses_clock_report(&self, frame: &[u8]) -> bool {
        self.clients.workload.loses_clock_reports(self.now)
            && datagram(frame).is_some_and(|datagram| {
                matches!(peer_message(&self.keys.decrypt(datagram)), Some(PeerMessage::Info(_)))
            })
    }
}
