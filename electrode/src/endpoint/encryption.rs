//! Selects the cipher for each datagram of an endpoint, including during key rotation (E2, E3).

use std::collections::HashMap;
use std::net::SocketAddr;

use zerocopy::FromBytes;

use super::fragments::is_fragment;
use super::header_tags::HeaderTags;
use crate::abi::{EPOCH_HEADER_TAG, Header, Kind, Verdict};
use crate::auth::cipher::Position;
#[cfg(test)]
use crate::auth::planted_bug::PlantedBug;
use crate::auth::{Cipher, Keys};
use crate::config::EndpointConfig;

/// The capacity of `client_slots`. A full table is cleared, which can cost each client a retry.
const CLIENTS_MAX: usize = 1 << 16;

/// The ciphers of the keys that encrypt, by key slot.
#[derive(Default)]
struct Ciphers {
    by_slot: [Option<Cipher>; 2],
    sending: usize,
}

impl Ciphers {
    fn new(keys: Option<&Keys>) -> Self {
        let cipher = |slot| keys?.in_slot(slot).filter(|key| key.encrypts()).map(Cipher::new);
        Self { by_slot: [0, 1].map(cipher), sending: keys.map_or(0, |keys| keys.sends_with().slot()) }
    }
}

#[derive(Default)]
pub(super) struct Encryption {
    members: Ciphers,
    clients: Ciphers,
    /// The ciphers of replaced keys. They are kept until the kernel log, which may hold their ciphertext, has been drained (E2).
    retired: Vec<Cipher>,
    /// The key slot of each client's latest request, so that the reply uses the same key (E3). `None` unless
    /// there are two client keys and at least one of them encrypts.
    client_slots: Option<HashMap<SocketAddr, usize>>,
    is_on: bool,
    pub header_tags: HeaderTags,
    /// Scratch space for one payload.
    pub buffer: Vec<u8>,
}

impl Encryption {
    pub(crate) fn new(config: &EndpointConfig) -> Self {
        let mut encryption = Self::default();
        encryption.set_keys(config);
        encryption
    }

    pub(crate) fn set_keys(&mut self, config: &EndpointConfig) {
        let (keys, client_keys) = (config.keys.as_ref(), config.client_keys.as_ref());
        let replaced = std::mem::replace(&mut self.members, Ciphers::new(keys));
        self.retired.extend(replaced.by_slot.into_iter().flatten());
        #[cfg(test)]
        self.retired.retain(|_| !PlantedBug::ForgetKey.is_active());
        self.clients = Ciphers::new(client_keys);
        let is_rotating =
            |keys: &&Keys| keys.any_encrypts() && (0..2).all(|slot| keys.in_slot(slot).is_some());
        self.client_slots = client_keys.filter(is_rotating).map(|_| HashMap::new());
        self.is_on = keys.into_iter().chain(client_keys).any(Keys::any_encrypts);
    }

    /// Returns whether any accepted key encrypts.
    pub(crate) fn is_on(&self) -> bool {
        self.is_on
    }

    /// Returns the cipher for datagrams to members, if they are encrypted.
    pub(crate) fn for_members(&mut self) -> Option<&mut Cipher> {
        self.members.by_slot[self.members.sending].as_mut()
    }

    /// Returns the cipher for datagrams to a client, if they are encrypted. An unknown client gets ciphertext
    /// if either key encrypts.
    pub(crate) fn for_client(&mut self, client: SocketAddr) -> Option<&mut Cipher> {
        let Ciphers { by_slot, sending } = &mut self.clients;
        let default = if by_slot[*sending].is_some() { *sending } else { 1 - *sending };
        let slot = self.client_slots.as_ref().and_then(|slots| slots.get(&client).copied());
        #[cfg(test)]
        let slot = if PlantedBug::ReplyWithOwnKey.is_active() { Some(*sending) } else { slot };
        by_slot[slot.unwrap_or(default)].as_mut()
    }

    /// Encrypts an outgoing datagram if it is a message to members. Fragments carry a datagram that is already encrypted.
    pub(crate) fn encrypt_queued(&mut self, datagram: &mut [u8], logs_in_kernel: bool) {
        if let Some(cipher) = &mut self.members.by_slot[self.members.sending]
            && let Ok((header, payload)) = Header::mut_from_prefix(datagram)
            && header.kind() == Some(Kind::Message)
            && header.targets.get() != 0
            && !header.leader_epoch().marks_encrypted()
            && !is_fragment(header)
        {
            self.header_tags.mark_message(header, logs_in_kernel);
            cipher.encrypt_message(header, payload);
        }
    }

    /// Returns whether the client key that `header` selects is an encrypting key. If so, decryption also
    /// authenticates the client.
    pub(crate) fn is_required_of_client(&self, header: &Header) -> bool {
        self.clients.by_slot[header.key_slot()].is_some()
    }

    /// Returns the plaintext of an incoming datagram, and updates its header. The caller must have verified
    /// the datagram's SipHash tag, if it needs one.
    pub(crate) fn decrypt<'a>(
        &mut self,
        header: &mut Header,
        payload: &'a [u8],
        client: Option<SocketAddr>,
        out: &'a mut Vec<u8>,
    ) -> Result<&'a [u8], Verdict> {
        let ciphers = if client.is_some() { &self.clients } else { &self.members };
        // E4: a header tag has not authenticated the payload.
        let unencrypted = (!header.has_header_tag()).then_some(payload);
        #[cfg(test)]
        let unencrypted = if PlantedBug::HeaderTagSuffices.is_active() { Some(payload) } else { unencrypted };
        let plaintext = match (&ciphers.by_slot[header.key_slot()], header.kind()) {
            (None, _) => unencrypted,
            (Some(cipher), Some(Kind::Message)) if client.is_some() || !is_fragment(header) => {
                payload.clone_into(out);
                cipher.decrypt_message(header, out).then_some(&out[..])
            }
            (Some(_), _) if client.is_some() => None,
            (Some(cipher), Some(Kind::Prepare)) => {
                cipher.decrypt_prepare(Position::of(header), payload, out).then_some(&out[..])
            }
            (Some(_), _) => unencrypted,
        };
        let plaintext = plaintext.ok_or(Verdict::DropTag)?;
        // An ack must not echo the bit.
        header.leader_epoch &= !EPOCH_HEADER_TAG;
        if let Some((slots, client)) = self.client_slots.as_mut().zip(client) {
            if slots.len() == CLIENTS_MAX {
                slots.clear();
            }
            slots.insert(client, header.key_slot());
        }
        Ok(plaintext)
    }

    /// Decrypts a batch from the kernel log. It tries every cipher, because the log does not record the key slot.
    pub(crate) fn decrypt_logged(&mut self, position: Position, payload: &[u8]) -> Option<&[u8]> {
        let mut ciphers = self.members.by_slot.iter().flatten().chain(&self.retired);
        ciphers
            .any(|cipher| cipher.decrypt_prepare(position, payload, &mut self.buffer))
            .then_some(&self.buffer)
    }

    pub(crate) fn on_drained(&mut self) {
        self.retired.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::Key;
    use crate::types::{ReplicaId, ReplicaSet, View};
    use crate::wire::Origin;

    /// Returns a test key. Key 1 only authenticates, and all others also encrypt.
    fn key(id: u32) -> Key {
        let key = Key::new(id, [id as u8; 16]).unwrap();
        if id == 1 { key } else { key.with_encryption() }
    }

    fn address(port: u16) -> SocketAddr {
        ([127, 0, 0, 1], port).into()
    }

    fn config(keys: Keys) -> EndpointConfig {
        let base = EndpointConfig::new(vec![address(1)], ReplicaId(0));
        EndpointConfig { client_keys: Some(keys.for_clients()), keys: Some(keys), ..base }
    }

    fn message() -> Header {
        Origin { group: 7, config_hash: 9, sender: None, incarnation: 0 }.message(
            View(0),
            ReplicaSet::EMPTY,
            0,
        )
    }

    #[test]
    fn e2_replaced_key_is_kept_until_drain() {
        PlantedBug::ForgetKey.assert_violates(|| {
            let (mut header, mut logged) = (message(), Vec::new());
            Cipher::new(&key(2)).encrypt_prepare(&mut header, b"acknowledged", &mut logged);
            let mut follower = Encryption::new(&config(Keys::new(key(2))));
            [3, 4, 1].into_iter().for_each(|id| follower.set_keys(&config(Keys::new(key(id)))));
            let is_readable =
                follower.decrypt_logged(Position::of(&header), &logged) == Some(b"acknowledged");
            follower.on_drained();
            assert_eq!(follower.decrypt_logged(Position::of(&header), &logged), None);
            is_readable
        });
    }

    #[test]
    fn e3_reply_uses_key_of_request() {
        for [sending_id, secondary_id] in [[1, 2], [2, 1], [2, 3], [3, 2]] {
            PlantedBug::ReplyWithOwnKey.assert_violates(|| {
                let mut member =
                    Encryption::new(&config(Keys::new(key(sending_id)).with(key(secondary_id)).unwrap()));
                member.for_client(address(9)).is_some()
                    && [sending_id, secondary_id].into_iter().all(|id| {
                        let (key, from) = (key(id).for_clients(), address(id as u16));
                        let (mut client, mut request, mut reply) = (Cipher::new(&key), message(), message());
                        match key.encrypts() {
                            true => client.encrypt_message(&mut request, &mut []),
                            false => key.seal(&mut request, &[]),
                        }
                        member.decrypt(&mut request, &[], Some(from), &mut Vec::new()).unwrap();
                        member.for_client(from).map_or(!key.encrypts(), |cipher| {
                            cipher.encrypt_message(&mut reply, &mut []);
                            client.decrypt_message(&mut reply, &mut [])
                        })
                    })
            });
        }
    }

    /// A header tag would let anyone replace such a payload.
    #[test]
    fn e4_header_tag_needs_a_cipher() {
        for (id, kind) in [(1, Kind::Prepare), (1, Kind::Message), (2, Kind::Message), (2, Kind::Commit)] {
            PlantedBug::HeaderTagSuffices.assert_violates(|| {
                // With key 2, the message is a fragment, which has no envelope.
                let (last, leader_epoch) = (5.into(), EPOCH_HEADER_TAG.into());
                let mut header = Header { kind: kind as u8, last, leader_epoch, ..message() };
                header.set_key_slot(key(id).slot());
                let mut member = Encryption::new(&config(Keys::new(key(id))));
                member.decrypt(&mut header, b"forged", None, &mut Vec::new()) == Err(Verdict::DropTag)
            });
        }
    }

    #[test]
    fn client_plaintext_is_rejected_if_key_encrypts() {
        let mut member = Encryption::new(&config(Keys::new(key(2))));
        for (kind, last) in (1..=6).flat_map(|kind| [(kind, 0), (kind, 5)]) {
            let mut header = Header { kind, last: last.into(), ..message() };
            key(2).for_clients().seal(&mut header, b"plain");
            assert!(member.is_required_of_client(&header));
            let verdict = member.decrypt(&mut header, b"plain", Some(address(9)), &mut Vec::new()).err();
            assert_eq!(verdict, Some(Verdict::DropTag), "kind {kind}");
        }
    }
}
