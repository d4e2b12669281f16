//! Fuzzes peer messages: [`codec::decode`] and `PeerMessage::is_plausible`.

use electrode::types::View;
use electrode_replica::internal::wire::codec::MESSAGE_BYTES_MAX;
use electrode_replica::internal::wire::message::{Packet, TAG_PEER};
use electrode_replica::internal::wire::{PeerMessage, codec};

use super::Target;
use crate::memory::bounded;

pub(super) const TARGET: Target = Target {
    name: "peer_message",
    run,
    seeds,
    dictionary: &[
        b"\xfb\xff\xff",
        b"\xfc\xff\xff\xff\xff",
        b"\xfd\xff\xff\xff\xff\xff\xff\xff\xff",
        b"\xfd\xff\xff\xff\xff\xff\xff\x00\x00",
        b"\xfd\x00\x00\x00\x00\x00\x00\x01\x00",
        b"\xfe",
    ],
    bytes_max: MESSAGE_BYTES_MAX + 8,
    kilo_executions: 1000,
};

fn seeds() -> Vec<Vec<u8>> {
    super::pinned::payloads().filter_map(|payload| payload.strip_prefix(&[TAG_PEER]).map(Vec::from)).collect()
}

fn run(input: &[u8]) {
    // Bincode allocates for a length field before it reads the data, up to its limit of one datagram.
    let Ok(message) = bounded(2 * MESSAGE_BYTES_MAX + 256, || codec::decode(input)) else { return };
    assert!(input.len() <= MESSAGE_BYTES_MAX);

    // Integers have several encodings, so compare messages rather than bytes.
    let written = codec::encode(&message);
    assert_eq!(written[0], TAG_PEER);
    let Ok(Packet::Peer(body)) = Packet::parse(&written) else { panic!("not a peer message") };
    assert_eq!(codec::decode(body).expect("the encoding is valid"), message);
    assert!(body.len() <= input.len(), "the encoding is minimal");
    // An introduction ends with the application's name, which has no length field.
    let name_bytes = match &message {
        PeerMessage::Introduction(introduction) => {
            introduction.application.as_ref().map_or(0, |name| name.len())
        }
        _ => 0,
    };
    let fixed_bytes = body.len() - name_bytes;
    for cut in [fixed_bytes / 2, fixed_bytes - 1] {
        assert!(codec::decode(&body[..cut]).is_err(), "cut to {cut} bytes");
    }
    assert!(codec::decode(&[body, &[0xff]].concat()).is_err(), "trailing bytes are rejected");

    // A message that passes the sanity check in one view also passes it in all later views.
    let plausible: Vec<bool> =
        [0, 5, 1 << 33, u64::MAX].map(|own| message.is_plausible(View(own))).into_iter().collect();
    assert!(plausible.is_sorted(), "{message:?}: {plausible:?}");
    if let PeerMessage::NewState { first, last, .. } = &message
        && plausible[3]
    {
        assert!(first <= last && last.0 < 1 << 48, "{message:?}");
    }
}
