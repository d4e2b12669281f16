//! Watches the network, the disk and the replica, and reports each change once.

use std::collections::BTreeMap;
use std::time::Duration;

use electrode::Endpoint;
use electrode::internal::diagnostics::{FaultWatch, silence_under_overload};
use electrode::types::{OpNumber, ReplicaId};

use super::events::{Events, Remedy};
use crate::ambient;
use crate::core::status::Transfer;
use crate::core::{EventFields, Replica, Warning};
use crate::machine::StateMachine;
use crate::storage::SyncStatus;

/// The conditions that were last reported.
#[derive(Debug, Default)]
pub(super) struct Diagnostics {
    faults: FaultWatch,
    /// Whether frames from other VLANs may be accepted.
    ignores_vlan_tags: bool,
    /// Whether this leader sends jumbo frames.
    is_jumbo: bool,
    disk: Disk,
    /// In `process` mode, how long a write may stay unsynced.
    pub loss_window: Duration,
    /// When the progress of the current state transfer was last reported, and its bytes then.
    transfer: Option<(u64, u64)>,
    other_applications: BTreeMap<ReplicaId, String>,
    is_time_ahead: bool,
    has_lost_some: bool,
}

const TRANSFER_REPORT_NS: u64 = 5_000_000_000;

/// A healthy disk makes progress within this time.
const SLOW_NS: u64 = 1_000_000_000;

/// Detects a stalled disk.
#[derive(Debug, Default)]
struct Disk {
    durable: OpNumber,
    /// The last time that the disk made progress or was idle.
    last_progress_ns: u64,
    is_slow: bool,
}

#[derive(Debug, PartialEq, Eq)]
enum DiskEvent {
    Stalled,
    Resumed { after_ns: u64 },
}

impl Disk {
    fn poll(&mut self, now: u64, durable: OpNumber, is_storing: bool) -> Option<DiskEvent> {
        if durable != self.durable || !is_storing {
            let after_ns = now - self.last_progress_ns;
            (self.durable, self.last_progress_ns) = (durable, now);
            return std::mem::take(&mut self.is_slow).then_some(DiskEvent::Resumed { after_ns });
        }
        let is_newly_stalled = now >= self.last_progress_ns + SLOW_NS && !self.is_slow;
        self.is_slow |= is_newly_stalled;
        is_newly_stalled.then_some(DiskEvent::Stalled)
    }
}

impl Diagnostics {
    pub(crate) fn new(loss_window: Duration) -> Self {
        Self { loss_window, ..Self::default() }
    }

    /// Reports a disk that stalls or resumes.
    pub(crate) fn check_disk(&mut self, now: u64, durable: OpNumber, is_storing: bool, events: &mut Events) {
        match self.disk.poll(now, durable, is_storing) {
            Some(DiskEvent::Stalled) => events.warn(
                "the disk has stalled for a second; this replica acknowledges nothing until it resumes",
            ),
            Some(DiskEvent::Resumed { after_ns }) => {
                events.info(&format!("the disk resumed after {:.1} s", after_ns as f64 / 1e9));
            }
            None => {}
        }
    }

    /// Returns whether the log's writes have stalled, or its background sync is overdue.
    pub(crate) fn is_disk_stalled(&self, sync: Option<SyncStatus>) -> bool {
        let overdue = self.loss_window + Duration::from_nanos(SLOW_NS);
        self.disk.is_slow || sync.and_then(|sync| sync.unsynced_since).map(ambient::elapsed) > Some(overdue)
    }

    /// Reports the progress of a long state transfer.
    pub(crate) fn check_transfer(&mut self, now: u64, transfer: Option<Transfer>, events: &mut Events) {
        let Some(Transfer { bytes, of_bytes: total_bytes }) = transfer else {
            self.transfer = None;
            return;
        };
        let (since, before) = *self.transfer.get_or_insert((now, bytes));
        if now >= since + TRANSFER_REPORT_NS {
            self.transfer = Some((now, bytes));
            events.info(&describe_transfer(
                bytes,
                total_bytes,
                bytes.saturating_sub(before) as f64 * 1e9 / (now - since) as f64,
            ));
        }
    }

    pub(crate) fn has_key_errors(&self, endpoint: &Endpoint) -> bool {
        self.faults.has_key_errors(endpoint)
    }

    pub(crate) fn check_replica(&mut self, replica: &Replica<impl StateMachine>, events: &mut Events) {
        if self.other_applications != *replica.other_applications() {
            let reported =
                std::mem::replace(&mut self.other_applications, replica.other_applications().clone());
            for (member, name) in
                self.other_applications.iter().filter(|(id, name)| reported.get(id) != Some(name))
            {
                let own = replica.application().unwrap_or_default();
                let text = format!(
                    "ignoring replica {member}: it runs the application {name:?}, and this replica runs {own:?}"
                );
                events.warn_always(EventFields::member(*member), &text);
            }
        }
        let lead_s = replica.clock_lead_s();
        if let (false, Some(seconds)) = (std::mem::replace(&mut self.is_time_ahead, lead_s.is_some()), lead_s)
        {
            events.warn(&format!(
                "cluster time is {seconds} s ahead of this leader's clock. If the members' clocks were set back, it runs at half speed \
                 until they have caught up: TTLs last twice as long, and absolute expiry times come early"
            ));
        }
        if replica.has_lost_some() && !std::mem::replace(&mut self.has_lost_some, true) {
            events.warn(
                "the state holds a value such as `Some(None)` or `Some(())`, which this group's snapshots store as `None`. Below protocol \
                 version 4, upgrade all members, and then run `paxos-demo member upgrade` or Membership::upgrade. Otherwise use an enum of \
                 your own for it",
            );
        }
    }

    fn check_frames(&mut self, replica: &Replica<impl StateMachine>, events: &mut Events) {
        let config = replica.config();
        if config.jumbo_bytes_max <= config.payload_bytes_max || !replica.is_leading() {
            return;
        }
        let bytes = replica.batch_bytes_max();
        let is_jumbo = bytes > config.batch_bytes_max();
        if std::mem::replace(&mut self.is_jumbo, is_jumbo) != is_jumbo {
            let text = match is_jumbo {
                true => format!("Prepares use jumbo frames, with up to {bytes} bytes of requests"),
                false => {
                    "Prepares use standard frames until every member sets `mtu` and the network supports \
                     jumbo frames"
                        .to_owned()
                }
            };
            events.info(&text);
        }
    }

    pub(crate) fn check_network(
        &mut self,
        endpoint: &Endpoint,
        replica: &Replica<impl StateMachine>,
        events: &mut Events,
    ) {
        self.check_frames(replica, events);
        self.check_vlans(endpoint, events);
        for report in self.faults.poll(endpoint, |member| format!("replica {member}")) {
            let fields = report
                .member
                .map(|member| EventFields::member(member).at(endpoint.members()[member.index()]));
            match fields {
                _ if !report.is_warning => events.info_about(fields.unwrap_or_default(), &report.text),
                Some(fields) => events.warn_always(fields, &report.text),
                None => events.warn(&report.text),
            }
        }
    }

    /// Warns if XDP may accept frames from other VLANs. That can happen because an explicitly chosen XDP hook
    /// stays in use even on an interface with VLANs.
    fn check_vlans(&mut self, endpoint: &Endpoint, events: &mut Events) {
        let ignores_tags = endpoint.accepts_foreign_vlans();
        if ignores_tags && !self.ignores_vlan_tags {
            events.warn_with_hint(
                Remedy::UseTcHook,
                "this replica's interface carries VLANs, whose tags XDP may not see: packets from another \
                 VLAN could be accepted as coming from members. Use the TC hook instead",
            );
        }
        self.ignores_vlan_tags = ignores_tags;
    }
}

fn describe_transfer(bytes: u64, total_bytes: u64, bytes_per_s: f64) -> String {
    let mib = |bytes: f64| bytes / f64::from(1 << 20);
    let left = match bytes_per_s > 0.0 {
        true => format!("{:.0} s left", total_bytes.saturating_sub(bytes) as f64 / bytes_per_s),
        false => "stalled".into(),
    };
    let [done, total, rate] = [bytes as f64, total_bytes as f64, bytes_per_s].map(mib);
    format!("state transfer: {done:.1} of {total:.1} MiB, {rate:.2} MiB/s, {left}")
}

fn address_of(endpoint: &Endpoint, member: ReplicaId) -> String {
    let address = endpoint.members()[member.index()];
    match address == electrode::config::placeholder(endpoint.local_addr(), member.index()) {
        true => "(unresolved, or shared with another member's name)".into(),
        false => address.to_string(),
    }
}

/// Reports a warning of the core, with the addresses that only the endpoint knows.
pub(super) fn report(warning: Warning, diagnostics: &Diagnostics, endpoint: &Endpoint, events: &mut Events) {
    let key_hint = match diagnostics.has_key_errors(endpoint) {
        true => "packets fail authentication, so the members probably have different keys. Otherwise: ",
        false => "",
    };
    match warning {
        Warning::Missing { members } => {
            let addresses = members.iter().map(|member| address_of(endpoint, member));
            let text = format!(
                "{key_hint}{warning} They are expected at {}",
                addresses.collect::<Vec<_>>().join(", ")
            );
            events.warn_always(EventFields::default(), &text);
        }
        // The member is unreachable. This warning is not rate-limited, because each one reports a new outage.
        Warning::Silent { member } => {
            let (remote, local) = (endpoint.members()[member.index()], endpoint.local_addr());
            let warning = silence_under_overload(endpoint, &format!("replica {member}"))
                .unwrap_or_else(|| warning.to_string());
            let text = format!(
                "{key_hint}{warning}. Local address {local}, remote address {}",
                address_of(endpoint, member)
            );
            events.warn_always(EventFields::member(member).at(remote), &text);
        }
        // A peer has a different cluster ID.
        Warning::OtherFounding { .. } => {
            events.warn_about(warning.fields(), &events.with_hint(Remedy::Bootstrap, warning))
        }
        Warning::UnknownVoter(_) => {
            events.warn_about(warning.fields(), &events.with_hint(Remedy::UpdateConfig, warning))
        }
        Warning::Diverged { .. } => events.alarm_about(warning.fields(), &warning.to_string()),
        _ => events.warn_about(warning.fields(), &warning.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

    #[test]
    fn transfer_report_has_the_rate_and_the_time_left() {
        let report = |bytes_per_s| describe_transfer(10 << 20, 50 << 20, bytes_per_s);
        assert_eq!(report(f64::from(2 << 20)), "state transfer: 10.0 of 50.0 MiB, 2.00 MiB/s, 20 s left");
        assert!(report(0.0).ends_with("stalled"));
    }

    #[test]
    fn overdue_background_sync_counts_as_a_stall() {
        let diagnostics = Diagnostics { loss_window: Duration::from_secs(60), ..Diagnostics::default() };
        let since = |s| SyncStatus {
            unsynced_since: Instant::now().checked_sub(Duration::from_secs(s)),
            ..SyncStatus::default()
        };
        assert!(!diagnostics.is_disk_stalled(None) && !diagnostics.is_disk_stalled(Some(since(2))));
        assert!(Diagnostics::default().is_disk_stalled(Some(since(2))));
    }

    #[test]
    fn disk_stall_is_reported_once() {
        const MS: u64 = 1_000_000;
        let mut disk = Disk::default();
        let mut poll = |ms: u64, durable, is_storing| disk.poll(ms * MS, OpNumber(durable), is_storing);
        assert_eq!(poll(5000, 0, false), None, "the disk was idle");
        // Under load, a write is always pending.
        assert!((5000..8000).all(|ms| poll(ms, ms, true).is_none()));
        assert_eq!(poll(8998, 7999, true), None);
        assert_eq!(poll(9000, 7999, true), Some(DiskEvent::Stalled));
        assert_eq!(poll(9500, 7999, true), None);
        assert_eq!(poll(9999, 8000, true), Some(DiskEvent::Resumed { after_ns: 2000 * MS }));
        assert_eq!(poll(10_000, 8000, false), None);
    }
}
