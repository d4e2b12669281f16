//! Where the log has put members (M7). One form serves ops, snapshots, members and clients:
//! `member u8, since u64, ip [u8; 16], port u16, former [u32; 8]`.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use electrode::abi::MEMBERS_MAX;
use electrode::types::{OpNumber, ReplicaId, ReplicaSet};
use serde::{Deserialize, Serialize};
use zerocopy::byteorder::little_endian::{U16, U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

/// Earlier addresses of a member that are known again: its first one, and the latest.
const FORMER: usize = 8;
/// At the end of the earlier addresses, this marks a removed member (M9). They never repeat otherwise. Older clients ignore it.
const TOMBSTONE: [u32; 2] = [u32::MAX; 2];
/// The places that fit the smallest reply.
const PER_REPLY: usize = 17;

/// An address on the wire; one of IPv4 as IPv6 maps it.
#[derive(Copy, Clone, Default, PartialEq, FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
pub(super) struct Address {
    ip: [u8; 16],
    port: U16,
}

impl Address {
    pub fn of(address: SocketAddr) -> Self {
        let ip = match address.ip() {
            IpAddr::V4(ip) => ip.to_ipv6_mapped(),
            IpAddr::V6(ip) => ip,
        };
        Self { ip: ip.octets(), port: address.port().into() }
    }

    pub fn get(self) -> SocketAddr {
        (Ipv6Addr::from(self.ip).to_canonical(), self.port.get()).into()
    }
}

/// Never 0, which stands for no address.
fn mark(address: SocketAddr) -> u32 {
    crc32c::crc32c(Address::of(address).as_bytes()).max(1)
}

#[derive(FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
struct Row {
    member: u8,
    since: U64,
    address: Address,
    former: [U32; FORMER],
}

/// Where one member is.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Place {
    /// Who.
    pub member: ReplicaId,
    /// The op that says so.
    pub since: OpNumber,
    /// Where.
    pub address: SocketAddr,
    former: [u32; FORMER],
}

impl Place {
    /// Length on the wire.
    pub const BYTES: usize = size_of::<Row>();

    /// Reads what [`Self::bytes`] made.
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        let row = Row::ref_from_bytes(bytes).ok().filter(|row| usize::from(row.member) < MEMBERS_MAX)?;
        let (member, since) = (ReplicaId(row.member), OpNumber(row.since.get()));
        Some(Self { member, since, address: row.address.get(), former: row.former.map(U32::get) })
    }

    /// As it travels.
    pub fn bytes(&self) -> [u8; Self::BYTES] {
        let (member, since, address) = (self.member.0, self.since.0.into(), Address::of(self.address));
        zerocopy::transmute!(Row { member, since, address, former: self.former.map(U32::new) })
    }

    /// Whether this counts where a file has the member at `listed`. An address of which the log never heard was written later.
    pub fn overrules(&self, listed: SocketAddr) -> bool {
        listed == self.address || listed.ip().is_unspecified() || self.former.contains(&mark(listed))
    }

    pub(crate) fn into_tombstone(mut self) -> Self {
        self.former[FORMER - TOMBSTONE.len()..].copy_from_slice(&TOMBSTONE);
        self
    }

    fn leave(&mut self, address: SocketAddr) {
        if !self.former.contains(&mark(address)) {
            let at = usize::from(self.former[0] != 0);
            self.former[1..].rotate_right(at);
            self.former[at] = mark(address);
        }
    }
}

/// The latest [`Place`] of each member that has one, by index.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Places(Vec<Place>);

impl Places {
    /// Reads what [`Self::bytes`] made.
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        let places: Vec<Place> = bytes.chunks(Place::BYTES).map(Place::parse).collect::<Option<_>>()?;
        places.is_sorted_by(|one, next| one.member < next.member).then_some(Self(places))
    }

    /// One after the other.
    pub fn bytes(&self) -> Vec<u8> {
        self.iter().flat_map(Place::bytes).collect()
    }

    /// As many as every reply holds: the first 17.
    pub fn for_clients(&self) -> Vec<u8> {
        self.iter().take(PER_REPLY).flat_map(Place::bytes).collect()
    }

    /// Whether no member ever came or moved by the log.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// All.
    pub fn iter(&self) -> impl Iterator<Item = &Place> {
        self.0.iter()
    }

    /// That of one member.
    pub fn get(&self, member: ReplicaId) -> Option<&Place> {
        self.iter().find(|place| place.member == member)
    }

    /// The members that were removed for good.
    pub fn removed(&self) -> ReplicaSet {
        self.removed_by(OpNumber(u64::MAX))
    }

    /// The members that the ops up to `op` have removed.
    pub(crate) fn removed_by(&self, op: OpNumber) -> ReplicaSet {
        self.iter()
            .filter(|place| place.since <= op && place.former.ends_with(&TOMBSTONE))
            .map(|place| place.member)
            .collect()
    }

    /// A recovery has given up the ops after `op`. Their removals are undone. Their addresses stay, until any later op changes them.
    pub(crate) fn rewind(&mut self, op: OpNumber) {
        for place in self.0.iter_mut().filter(|place| place.since > op) {
            place.since = op.next();
            if place.former.ends_with(&TOMBSTONE) {
                place.former[FORMER - TOMBSTONE.len()..].fill(0);
            }
        }
    }

    /// Grows with everything that is learned.
    pub fn sum(&self) -> u64 {
        self.iter().fold(0, |sum, place| sum.saturating_add(place.since.0))
    }

    /// The next place of a member that is at `from` now, or new.
    pub fn next(
        &self,
        member: ReplicaId,
        since: OpNumber,
        from: Option<SocketAddr>,
        to: SocketAddr,
    ) -> Place {
        let known = self.get(member);
        let mut place =
            Place { member, since, address: to, former: known.map_or([0; FORMER], |known| known.former) };
        known.map(|known| known.address).into_iter().chain(from).for_each(|address| place.leave(address));
        place
    }

    /// Takes those that are later than what is known. Whether there were any.
    pub fn learn<'a>(&mut self, places: impl IntoIterator<Item = &'a Place>) -> bool {
        let mut is_news = false;
        for place in places {
            match self.0.binary_search_by_key(&place.member, |known| known.member) {
                Ok(at) if self.0[at].since >= place.since => continue,
                Ok(at) => self.0[at] = *place,
                Err(at) => self.0.insert(at, *place),
            }
            is_news = true;
        }
        is_news
    }

    /// Where the members are, if a file has them as `listed`.
    pub fn locate(&self, listed: &[SocketAddr]) -> Vec<SocketAddr> {
        let mut members = listed.to_vec();
        for place in self.iter() {
            let is_next = place.member.index() == members.len();
            match members.get_mut(place.member.index()) {
                Some(listed) if place.overrules(*listed) => *listed = place.address,
                None if is_next => members.push(place.address),
                _ => {}
            }
        }
        members
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(host: u8) -> SocketAddr {
        ([10, 0, 0, host], 7100).into()
    }

    #[test]
    fn the_log_overrules_an_older_file_and_a_newer_one_the_log() {
        let mut places = Places::default();
        for host in 2..=20 {
            let place = places.next(ReplicaId(0), OpNumber(host.into()), Some(at(host - 1)), at(host));
            assert!(places.learn([&place]) && !places.learn([&place]));
        }
        let overruled: Vec<u8> = (1..30).filter(|host| places.locate(&[at(*host)]) == [at(20)]).collect();
        assert_eq!(overruled, [1, 13, 14, 15, 16, 17, 18, 19, 20]);
        assert!(!places.learn([&places.next(ReplicaId(0), OpNumber(19), None, at(5))]), "old news");
    }

    #[test]
    fn newcomers_count_once_those_before_them_are_known() {
        let mut places = Places::default();
        let [first, second] = [1, 2].map(|id| places.next(ReplicaId(id), OpNumber(id.into()), None, at(id)));
        places.learn([&second]);
        assert_eq!(places.locate(&[at(9)]), [at(9)]);
        places.learn([&first]);
        assert_eq!(places.locate(&[at(9)]), [at(9), at(1), at(2)]);

        let bytes = places.bytes();
        assert_eq!(Places::parse(&bytes), Some(places));
        for wrong in [&bytes[1..], &bytes.repeat(2), &[32; Place::BYTES]] {
            assert_eq!(Places::parse(wrong), None);
        }
    }
}
