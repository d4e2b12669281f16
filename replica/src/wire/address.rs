//! Member addresses that are replicated through the log (M7). Ops, snapshots and replies to clients share one encoding:
//! `member u8, since u64, ip [u8; 16], port u16, former [u32; 8]`.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use electrode::MEMBERS_MAX;
use electrode::types::{OpNumber, ReplicaId, ReplicaSet};
use serde::{Deserialize, Serialize};
use zerocopy::byteorder::little_endian::{U16, U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

/// The number of former addresses that are remembered per member: its first and the most recent ones.
const FORMER_ADDRESSES_MAX: usize = 8;
/// The last two former-address hashes of a removed member (M9). A real list has no duplicates, so this is
/// unambiguous. Older clients ignore it.
const TOMBSTONE: [u32; 2] = [u32::MAX; 2];
/// The number of entries that fit the smallest reply.
pub(crate) const ENTRIES_PER_REPLY: usize = 17;

/// An encoded socket address. IPv4 addresses are mapped to IPv6.
#[derive(Copy, Clone, Default, PartialEq, FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
pub(super) struct Address {
    ip: [u8; 16],
    port: U16,
}

impl Address {
    pub(crate) fn of(address: SocketAddr) -> Self {
        let ip = match address.ip() {
            IpAddr::V4(ip) => ip.to_ipv6_mapped(),
            IpAddr::V6(ip) => ip,
        };
        Self { ip: ip.octets(), port: address.port().into() }
    }

    pub(crate) fn get(self) -> SocketAddr {
        (Ipv6Addr::from(self.ip).to_canonical(), self.port.get()).into()
    }
}

/// Hashes an address. The result is never 0, which marks an empty slot.
fn hash_address(address: SocketAddr) -> u32 {
    crc32c::crc32c(Address::of(address).as_bytes()).max(1)
}

#[derive(FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
struct EncodedEntry {
    member: u8,
    since: U64,
    address: Address,
    former: [U32; FORMER_ADDRESSES_MAX],
}

/// A member's address according to the log.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MemberAddress {
    /// The member.
    pub member: ReplicaId,
    /// The op that set the address.
    pub since: OpNumber,
    /// The address.
    pub address: SocketAddr,
    former: [u32; FORMER_ADDRESSES_MAX],
}

impl MemberAddress {
    /// Length on the wire.
    pub const BYTES: usize = size_of::<EncodedEntry>();

    /// Decodes the output of [`Self::bytes`].
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        let encoded = EncodedEntry::ref_from_bytes(bytes)
            .ok()
            .filter(|encoded| usize::from(encoded.member) < MEMBERS_MAX)?;
        let (member, since) = (ReplicaId(encoded.member), OpNumber(encoded.since.get()));
        Some(Self { member, since, address: encoded.address.get(), former: encoded.former.map(U32::get) })
    }

    /// Encodes the entry.
    pub fn bytes(&self) -> [u8; Self::BYTES] {
        let (member, since, address) = (self.member.0, self.since.0.into(), Address::of(self.address));
        zerocopy::transmute!(EncodedEntry { member, since, address, former: self.former.map(U32::new) })
    }

    /// Returns whether this entry overrides the address `listed` in cluster.toml. If the log has never
    /// contained that address, the operator must have set it more recently, so it takes precedence.
    pub fn overrules(&self, listed: SocketAddr) -> bool {
        listed == self.address || listed.ip().is_unspecified() || self.former.contains(&hash_address(listed))
    }

    /// Returns an entry without an IP address, which overrides nothing and which any other entry replaces. It
    /// only fills the member's index, because clients ignore the added members after a gap.
    pub(crate) fn blank(mut self) -> Self {
        let is_ipv4 = self.address.is_ipv4();
        self.address.set_ip(if is_ipv4 {
            Ipv4Addr::UNSPECIFIED.into()
        } else {
            Ipv6Addr::UNSPECIFIED.into()
        });
        Self { since: OpNumber(0), former: [0; FORMER_ADDRESSES_MAX], ..self }
    }

    pub(crate) fn into_tombstone(mut self) -> Self {
        self.former[FORMER_ADDRESSES_MAX - TOMBSTONE.len()..].copy_from_slice(&TOMBSTONE);
        self
    }

    fn add_former(&mut self, address: SocketAddr) {
        if !self.former.contains(&hash_address(address)) {
            let at = usize::from(self.former[0] != 0);
            self.former[1..].rotate_right(at);
            self.former[at] = hash_address(address);
        }
    }
}

/// The latest `MemberAddress` of each member that has one, by index.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberAddresses(Vec<MemberAddress>);

impl MemberAddresses {
    /// Decodes the output of [`Self::bytes`].
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        let entries: Vec<MemberAddress> =
            bytes.chunks(MemberAddress::BYTES).map(MemberAddress::parse).collect::<Option<_>>()?;
        entries.is_sorted_by(|previous, next| previous.member < next.member).then_some(Self(entries))
    }

    /// Encodes all entries.
    pub fn bytes(&self) -> Vec<u8> {
        self.iter().flat_map(MemberAddress::bytes).collect()
    }

    /// Encodes the first 17 entries, which fit any reply.
    pub fn for_clients(&self) -> Vec<u8> {
        self.iter().take(ENTRIES_PER_REPLY).flat_map(MemberAddress::bytes).collect()
    }

    /// Returns whether the log has never added or moved a member.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the entries in member order.
    pub fn iter(&self) -> impl Iterator<Item = &MemberAddress> {
        self.0.iter()
    }

    /// Returns a member's entry.
    pub fn get(&self, member: ReplicaId) -> Option<&MemberAddress> {
        self.iter().find(|entry| entry.member == member)
    }

    /// Returns the members that were removed permanently.
    pub fn removed(&self) -> ReplicaSet {
        self.removed_by(OpNumber(u64::MAX))
    }

    /// Returns the members that the ops up to `op` have removed.
    pub(crate) fn removed_by(&self, op: OpNumber) -> ReplicaSet {
        self.iter()
            .filter(|entry| entry.since <= op && entry.former.ends_with(&TOMBSTONE))
            .map(|entry| entry.member)
            .collect()
    }

    /// Reinstates the members that were removed after `op`, because a recovery has discarded those ops.
    /// Address changes are not undone.
    pub(crate) fn rewind(&mut self, op: OpNumber) {
        for entry in self.0.iter_mut().filter(|entry| entry.since > op) {
            entry.since = op.next();
            if entry.former.ends_with(&TOMBSTONE) {
                entry.former[FORMER_ADDRESSES_MAX - TOMBSTONE.len()..].fill(0);
            }
        }
    }

    /// Returns a version number for the addresses, which grows with every update.
    pub fn sum(&self) -> u64 {
        self.iter().fold(0, |sum, entry| sum.saturating_add(entry.since.0))
    }

    /// Builds the entry that moves a member, or adds it if `from` is `None`.
    pub fn next(
        &self,
        member: ReplicaId,
        since: OpNumber,
        from: Option<SocketAddr>,
        to: SocketAddr,
    ) -> MemberAddress {
        let known = self.get(member);
        let mut entry = MemberAddress {
            member,
            since,
            address: to,
            former: known.map_or([0; FORMER_ADDRESSES_MAX], |known| known.former),
        };
        known
            .map(|known| known.address)
            .into_iter()
            .chain(from)
            .for_each(|address| entry.add_former(address));
        entry
    }

    /// Adopts the entries that are newer than the known ones. Returns whether there were any.
    pub fn merge<'a>(&mut self, entries: impl IntoIterator<Item = &'a MemberAddress>) -> bool {
        let mut has_changed = false;
        for entry in entries {
            match self.0.binary_search_by_key(&entry.member, |known| known.member) {
                Ok(at) if self.0[at].since >= entry.since => continue,
                Ok(at) => self.0[at] = *entry,
                Err(at) => self.0.insert(at, *entry),
            }
            has_changed = true;
        }
        has_changed
    }

    /// Returns the members' effective addresses, given those `listed` in cluster.toml.
    pub fn resolve(&self, listed: &[SocketAddr]) -> Vec<SocketAddr> {
        let mut members = listed.to_vec();
        for entry in self.iter() {
            let is_next = entry.member.index() == members.len();
            match members.get_mut(entry.member.index()) {
                Some(listed) if entry.overrules(*listed) => *listed = entry.address,
                None if is_next => members.push(entry.address),
                _ => {}
            }
        }
        members
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(host: u8) -> SocketAddr {
        ([10, 0, 0, host], 7100).into()
    }

    #[test]
    fn log_overrides_only_former_addresses() {
        let mut entries = MemberAddresses::default();
        for host in 2..=20 {
            let entry =
                entries.next(ReplicaId(0), OpNumber(host.into()), Some(address(host - 1)), address(host));
            assert!(entries.merge([&entry]) && !entries.merge([&entry]));
        }
        let overruled: Vec<u8> =
            (1..30).filter(|host| entries.resolve(&[address(*host)]) == [address(20)]).collect();
        assert_eq!(overruled, [1, 13, 14, 15, 16, 17, 18, 19, 20]);
        assert!(
            !entries.merge([&entries.next(ReplicaId(0), OpNumber(19), None, address(5))]),
            "an outdated entry"
        );
    }

    #[test]
    fn new_members_resolve_in_index_order() {
        let mut entries = MemberAddresses::default();
        let [first, second] =
            [1, 2].map(|id| entries.next(ReplicaId(id), OpNumber(id.into()), None, address(id)));
        entries.merge([&second]);
        assert_eq!(entries.resolve(&[address(9)]), [address(9)]);
        entries.merge([&first]);
        assert_eq!(entries.resolve(&[address(9)]), [address(9), address(1), address(2)]);

        let bytes = entries.bytes();
        assert_eq!(MemberAddresses::parse(&bytes), Some(entries));
        for wrong in [&bytes[1..], &bytes.repeat(2), &[32; MemberAddress::BYTES]] {
            assert_eq!(MemberAddresses::parse(wrong), None);
        }
    }

    #[test]
    fn blank_entry_only_fills_a_gap() {
        let host = |number| SocketAddr::from(([10, 0, 0, number], 7100));
        let mut known = MemberAddresses::default();
        let [first, second] = [1, 2].map(|id| known.next(ReplicaId(id), OpNumber(id.into()), None, host(id)));
        known.merge(&[first.blank(), second]);
        assert_eq!(known.resolve(&[host(9)]), [host(9), ([0; 4], 7100).into(), host(2)]);
        assert_eq!(known.resolve(&[host(9), host(8)]), [9, 8, 2].map(host));
        known.merge(&[first, second.blank()]);
        assert_eq!(known.resolve(&[host(9)]), [9, 1, 2].map(host));
    }
}
