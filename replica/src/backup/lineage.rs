//! Decides whether a backup continues an earlier one, so that it may replace it (D32).
//!
//! A backup does not name its group, and older releases must be able to read it. A hidden file beside it therefore records the history
//! from which it was taken. That record names the backup's checksum, so it says nothing about another file that takes the backup's place.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use electrode::types::{OpNumber, ReplicaId, ReplicaSet, View};
use serde::{Deserialize, Serialize};

use crate::ambient;
use crate::client::session::{Group, random_id};
use crate::client::socket::Socket;
use crate::core::plant::{PlantedBug, PlantedBugs};
use crate::core::snapshot::encoded::Summary;
use crate::wire::history::{History, Position, Timeline};
use crate::wire::identity::Identity;
use crate::wire::message::Packet;
use crate::wire::recovery::{Datagram, RecoveryRequest};

/// The members have just reported their status. A generous limit keeps a busy one from making backups pile up.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// The history from which a member's state descends.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Lineage {
    cluster_id: u64,
    /// The ID of the timeline, which changes with each recovery (D13).
    timeline: u64,
    /// The view whose leader's log the member has a prefix of.
    view: View,
    /// It tells groups apart that have started from the same backup, or from older copies of their directories (D17).
    history: History,
}

impl Lineage {
    /// Returns `None` for a member that has no cluster ID yet.
    pub(crate) fn new(cluster_id: u64, timeline: &Timeline, view: View, history: History) -> Option<Self> {
        (cluster_id != 0).then_some(Self { cluster_id, timeline: timeline.id, view, history })
    }

    /// Asks `donor` for its lineage. The histories of the other `members` complete it, because at first only a view's
    /// leader knows the random ID of that view's start. Returns `None` if the donor does not respond.
    pub(super) fn query(
        socket: &dyn Socket,
        group: &Group,
        donor: u8,
        members: ReplicaSet,
    ) -> io::Result<Option<Self>> {
        let identities = identities(socket, group, members.with(ReplicaId(donor)))?;
        let of = |it: &Identity| Self::new(it.cluster_id, &it.timeline, it.log.view, it.history.clone());
        let Some(mut lineage) = identities.iter().find(|it| it.member.0 == donor).and_then(of) else {
            return Ok(None);
        };
        for other in identities.iter().filter_map(of) {
            if lineage.agrees_with(&other) {
                lineage.history.merge(&other.history);
            }
        }
        Ok(Some(lineage))
    }

    /// Returns whether both can describe the same log.
    pub(super) fn agrees_with(&self, other: &Self) -> bool {
        (self.cluster_id, self.timeline) == (other.cluster_id, other.timeline)
            && !self.history.conflicts_with(&other.history)
    }
}

/// Returns the identities of those `members` that respond in time.
fn identities(socket: &dyn Socket, group: &Group, mut members: ReplicaSet) -> io::Result<Vec<Identity>> {
    let (nonce, mut request, mut buffer, mut found) = (random_id(), Vec::new(), [0; 2048], Vec::new());
    group.encode_payload(&RecoveryRequest { nonce, resume: None, proof: 0 }.encode(), &mut request);
    let (deadline, mut send_at) = (ambient::now() + RESPONSE_TIMEOUT, ambient::now());
    while !members.is_empty() && ambient::now() < deadline {
        if ambient::now() >= send_at {
            members
                .iter()
                .try_for_each(|member| socket.send_datagram(&request, group.members()[member.index()]))?;
            send_at = ambient::now() + RETRY_INTERVAL;
        }
        if let Some((length, _)) = socket.receive_from(&mut buffer, send_at)?
            && let Some(Packet::RecoveryStatus(status)) = group.parse(group.decrypt(&mut buffer[..length]))
            && status.nonce == nonce
            && members.iter().any(|member| member == status.identity.member)
        {
            members = members.without(status.identity.member);
            found.push(status.identity);
        }
    }
    Ok(found)
}

/// A backup, and where it was taken from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Provenance {
    checksum: u64,
    op: OpNumber,
    lineage: Option<Lineage>,
}

impl Provenance {
    pub(crate) fn new(backup: &Summary, lineage: Option<Lineage>) -> Self {
        Self { checksum: backup.checksum, op: OpNumber(backup.op), lineage }
    }

    /// Reads the record of the `backup` at `path`. If that is missing, damaged or about another backup, the lineage is unknown.
    pub(super) fn read(path: &Path, backup: &Summary) -> Self {
        let record =
            std::fs::read(record_path(path)).ok().and_then(|json| serde_json::from_slice(&json).ok());
        let record = record.filter(|record: &Self| record.checksum == backup.checksum);
        Self::new(backup, record.and_then(|record| record.lineage))
    }

    /// Writes the record for the backup at `path`. It is not synced, because its loss only makes the next backup keep this one.
    pub(super) fn write(&self, path: &Path) -> io::Result<()> {
        let path = record_path(path);
        // Creating a new file follows no symbolic link, and works although another user has written the old one.
        let _ = std::fs::remove_file(&path);
        std::fs::File::create_new(path)?.write_all(&serde_json::to_vec(self)?)
    }

    /// Returns whether this backup is known to include every committed op of `old`.
    pub(crate) fn continues(&self, old: &Self, plants: PlantedBugs) -> bool {
        if self.checksum == old.checksum
            || plants.has(PlantedBug::LaterOpContinuesBackup) && self.op >= old.op
        {
            return true;
        }
        let Some(new) = self.lineage.as_ref().filter(|_| self.op >= old.op) else { return false };
        // A restored group takes its backup's checksum as its cluster ID (D14). A recovery may have given up that state since.
        let started_from_old = new.cluster_id == old.checksum && new.timeline == Timeline::default().id;
        let end = |lineage: &Lineage, op| Position { view: lineage.view, op };
        started_from_old
            || old.lineage.as_ref().is_some_and(|earlier| {
                new.agrees_with(earlier) && end(new, self.op).covers(end(earlier, old.op))
            })
    }
}

/// The name is hidden, so that a pattern which selects backups does not match it.
fn record_path(backup: &Path) -> PathBuf {
    let mut name = std::ffi::OsString::from(".");
    name.extend([backup.file_name().unwrap_or_default(), ".lineage".as_ref()]);
    backup.with_file_name(name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::history::StartedView;

    /// A backup of op 100 in view 2, which a process with the ID 9 has started.
    fn old() -> Provenance {
        let start =
            StartedView { view: View(2), origin: Position { view: View(0), op: OpNumber(50) }, id: 9 };
        let committed = Position { view: View(2), op: OpNumber(100) };
        let history = History { committed, stable: OpNumber(0), views: vec![start] };
        let lineage = Lineage { cluster_id: 7, timeline: 0, view: View(2), history };
        Provenance { checksum: 1, op: OpNumber(100), lineage: Some(lineage) }
    }

    fn later(op: u64, change: impl FnOnce(&mut Lineage)) -> Provenance {
        let mut lineage = old().lineage.unwrap();
        change(&mut lineage);
        Provenance { checksum: 2, op: OpNumber(op), lineage: Some(lineage) }
    }

    fn elect(lineage: &mut Lineage, last_op: u64) {
        let origin = Position { view: View(2), op: OpNumber(last_op) };
        lineage.history.add(StartedView { view: View(3), origin, id: 0 });
        lineage.view = View(3);
    }

    /// Returns the names of the backups that lack ops of the old one, and would replace it.
    fn wrongly_continued(plants: PlantedBugs) -> Vec<&'static str> {
        let others = [
            ("an earlier op", later(99, |_| ())),
            ("another cluster", later(200, |it| it.cluster_id = 8)),
            ("a recovery", later(200, |it| it.timeline = 5)),
            ("the log of a deposed leader", later(200, |it| it.view = View(0))),
            ("another start from the same backup", later(200, |it| it.history.views[0].id = 10)),
            ("older copies of the directories", later(200, |it| elect(it, 80))),
            ("a restored group after a recovery", later(200, |it| (it.cluster_id, it.timeline) = (1, 5))),
            ("an unknown source", Provenance { lineage: None, ..later(200, |_| ()) }),
        ];
        others.into_iter().filter(|(_, new)| new.continues(&old(), plants)).map(|(name, _)| name).collect()
    }

    #[test]
    fn only_a_later_backup_of_the_same_history_continues_one() {
        assert_eq!(wrongly_continued(PlantedBugs::NONE), [""; 0]);
        assert!(wrongly_continued(PlantedBug::LaterOpContinuesBackup.into()).contains(&"another cluster"));

        let (unrecorded, none) = (Provenance { lineage: None, ..old() }, PlantedBugs::NONE);
        assert!(
            later(200, |_| ()).continues(&old(), none)
                && later(200, |it| elect(it, 150)).continues(&old(), none)
        );
        assert!(!later(200, |_| ()).continues(&unrecorded, none));
        assert!(old().continues(&unrecorded, none), "it is the same backup");
        assert!(
            later(200, |it| it.cluster_id = 1).continues(&unrecorded, none),
            "its group has started from it"
        );
    }
}
