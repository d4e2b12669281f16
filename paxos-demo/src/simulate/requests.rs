//! Runs the clients: generates their requests, checks the responses, and schedules idle periods.

use electrode::abi::HEADER_BYTES;
use electrode::model::frame;

use super::check::replay::Answer;
use super::check::ttl::{LOCK_KEY, expiring_key};
use super::clients::{Client, Clients};
use super::frame::{Frame, build, peer_message};
use super::machine::Process;
use super::weather::{MS, US};
use super::world::{Happening, World};
use crate::store::session::{RequestError, Step};
use crate::store::{COMMAND_HEADER_BYTES, Command, Outcome, Strings, Watched};
use electrode_replica::wire::peer::PeerMessage;

/// How long the leader stalls at the end of an idle period.
const STALL_NS: u64 = 40 * MS;

/// Watches the number, or changes it if it is what it was when that began.
fn encode_watching(change: &Command<'_>, turn: Option<u64>, out: &mut Vec<u8>) {
    let key = &b"n"[..];
    let encoded = match turn {
        None => Command::Watch { keys: Strings::new(&[key]) }.encode(out),
        Some(turn) => {
            let (mut watched, mut bytes) = (Watched::default(), Vec::new());
            watched.add(&[key], turn);
            change.encode(&mut bytes).expect("a short key");
            let commands = [&bytes[..]];
            Command::IfUnchanged { watched: &watched.bytes(), commands: Strings::new(&commands) }.encode(out)
        }
    };
    encoded.expect("a short key");
}

impl World {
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
        let room = self.clients.group.command_bytes_max() - COMMAND_HEADER_BYTES - 1;
        let longest = self.clients.value_bytes_max.min(room);
        let client = &mut self.clients.all[index];
        client.left = client.left.saturating_sub(1);
        client.after = answered_op;
        client.sent_at = self.now;
        let key = [b'a' + self.rng.u8(0..3)];
        let mut value = vec![0; self.rng.usize(0..=longest)];
        value.fill_with(|| self.rng.u8(..));
        // What is executed twice shows in a number.
        let command = match self.rng.u8(0..8) {
            0 => Command::Get { key: &key },
            1 => Command::Del { key: &key },
            2 => Command::Get { key: b"n" },
            3 | 4 => Command::IncrBy { key: b"n", delta: 1 },
            _ => Command::Set { key: &key, value: &value },
        };
        client.command.clear();
        let expiry = self.clients.expiry.as_mut().filter(|_| !self.calm);
        if let Some(command) = expiry.and_then(|workload| workload.next_command(self.now)) {
            client.command = command;
        } else if self.weather.watches && matches!(command, Command::IncrBy { .. }) {
            encode_watching(&command, client.turn.take(), &mut client.command);
        } else {
            command.encode(&mut client.command).expect("a short key");
        }
        let reads_at = self.weather.follower_reads.then(|| self.rng.usize(0..self.weather.members));
        client.session.begin(&self.clients.group.clone().reading_at(reads_at), &client.command, now);
        self.client_send(index);
    }

    fn client_send(&mut self, index: usize) {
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
                if let (Ok(Command::Watch { .. }), Ok(Outcome::Integer(turn))) =
                    (Command::parse(&answer.command), Outcome::parse(&answer.result))
                {
                    self.clients.all[index].turn = Some(turn as u64);
                }
                let Self { clients, checker, trace, .. } = self;
                clients.answers += 1;
                trace.mix(&[index as u64, answer.request, answer.after as u64]);
                if let Some(key) = expiring_key(&answer.command) {
                    if key == LOCK_KEY && matches!(Outcome::parse(&answer.result), Ok(Outcome::Done)) {
                        trace.line(self.now, || format!("client {index} gets the lock"));
                        let checked = clients.ttl.granted(clients.all[index].sent_at..self.now);
                        self.violate(checked);
                    }
                    return self.pause_client(index);
                }
                match clients.replay.answered(checker.committed_ops(), answer) {
                    Ok(op) => clients.answered_op = clients.answered_op.max(op),
                    Err(violation) => self.violate(Err(violation)),
                }
                self.pause_client(index);
            }
            Step::Failed(error) => {
                if matches!(error, RequestError::Full) {
                    self.clients.ttl.observe(self.now, self.checker.committed_ops());
                    self.violate(self.clients.ttl.refused(self.clients.all[index].sent_at));
                }
                let target = self.rng.usize(0..self.weather.members);
                self.clients.all[index].session = self.clients.session(target);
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
        let idle = &self.clients.expiry.as_ref()?.idle;
        (!self.calm && idle.contains(&self.now)).then_some(idle.end)
    }

    /// Ends an idle period that is over, usually with a failover that loses clock reports.
    pub(super) fn step_expiry(&mut self) {
        let Some(workload) = &mut self.clients.expiry else { return };
        self.clients.ttl.observe(self.now, self.checker.committed_ops());
        if self.calm || self.now + MS < workload.idle.end {
            return;
        }
        workload.plan_idle_period(self.now);
        self.trace.line(self.now, || "an idle period ends".into());
        if workload.rng.u8(0..4) > 0 {
            workload.clock_reports_lost_until = self.now + workload.rng.u64(STALL_NS..4 * STALL_NS);
            for machine in &mut self.nodes {
                if matches!(&machine.process, Process::Asleep(driver) if driver.replica().is_leading()) {
                    machine.stopped_until = self.now + STALL_NS;
                }
            }
        }
    }

    /// Whether this frame is a clock report that the network drops.
    pub(super) fn loses_clock_report(&self, frame: &[u8]) -> bool {
        self.clients.expiry.as_ref().is_some_and(|workload| self.now < workload.clock_reports_lost_until)
            && matches!(peer_message(frame), Some(PeerMessage::Host { .. } | PeerMessage::Info(_)))
    }
}
