//! Builds and verifies the Ethernet frames of UDP datagrams that do not pass through the stack.

use std::net::{IpAddr, SocketAddr};

const ETHERNET_BYTES: usize = 14;
const UDP_BYTES: usize = 8;
const UDP: u8 = libc::IPPROTO_UDP as u8;
const HOP_LIMIT: u8 = 64;

/// Returns the length of the Ethernet, IP and UDP headers for this address family.
pub(crate) fn headers_bytes(own: SocketAddr) -> usize {
    ETHERNET_BYTES + UDP_BYTES + if own.is_ipv4() { 20 } else { 40 }
}

/// Returns the unfolded ones' complement sum, in native byte order.
#[inline]
fn sum(bytes: &[u8]) -> u64 {
    let (words, rest) = bytes.as_chunks();
    let last = rest.iter().rfold(0, |word, byte| word << 8 | u32::from(*byte));
    words.iter().map(|word| u64::from(u32::from_ne_bytes(*word))).sum::<u64>() + u64::from(u32::from_le(last))
}

fn fold(sum: u64) -> u16 {
    (0..4).fold(sum, |sum, _| (sum & 0xffff) + (sum >> 16)) as u16
}

/// Returns the sum of the pseudo-header without its addresses.
fn protocol_and_length(udp_bytes: u16) -> u64 {
    u64::from(u16::from(UDP).to_be()) + u64::from(udp_bytes.to_be())
}

/// Fills `frame`, whose length is that of the headers and the payload. `macs` are the destination and the source.
pub(crate) fn write(frame: &mut [u8], macs: [[u8; 6]; 2], from: SocketAddr, to: SocketAddr, payload: &[u8]) {
    let mut rest = frame;
    let mut put = |bytes: &[u8]| {
        rest.split_off_mut(..bytes.len()).expect("the frame is long enough").copy_from_slice(bytes);
    };
    let udp_bytes = (UDP_BYTES + payload.len()) as u16;
    put(macs.as_flattened());
    let addresses = match (from.ip(), to.ip()) {
        (IpAddr::V4(from), IpAddr::V4(to)) => {
            let ([high, low], addresses) = ((20 + udp_bytes).to_be_bytes(), [from.octets(), to.octets()]);
            // "Don't fragment" is set, so the packet needs no ID.
            let header = [0x45, 0, high, low, 0, 0, 0x40, 0, HOP_LIMIT, UDP];
            put(&[0x08, 0x00]);
            put(&header);
            put(&(!fold(sum(&header) + sum(addresses.as_flattened()))).to_ne_bytes());
            put(addresses.as_flattened());
            sum(addresses.as_flattened())
        }
        (IpAddr::V6(from), IpAddr::V6(to)) => {
            let ([high, low], addresses) = (udp_bytes.to_be_bytes(), [from.octets(), to.octets()]);
            put(&[0x86, 0xdd]);
            put(&[0x60, 0, 0, 0, high, low, UDP, HOP_LIMIT]);
            put(addresses.as_flattened());
            sum(addresses.as_flattened())
        }
        _ => unreachable!("a socket has one address family"),
    };
    let udp = [from.port(), to.port(), udp_bytes].map(u16::to_be_bytes);
    let checksum = !fold(addresses + protocol_and_length(udp_bytes) + sum(udp.as_flattened()) + sum(payload));
    put(udp.as_flattened());
    put(&if checksum == 0 { u16::MAX } else { checksum }.to_ne_bytes());
    put(payload);
}

/// Returns the source and payload of a frame, if its lengths and checksums are right. The ingress program has
/// checked that it holds plain UDP for `own`.
pub(crate) fn parse(frame: &[u8], own: SocketAddr) -> Option<(SocketAddr, &[u8])> {
    let number = |bytes: &[u8], at: usize| u16::from_be_bytes([bytes[at], bytes[at + 1]]);
    let (packet, mut from) = (frame.get(ETHERNET_BYTES..)?, own);
    let (addresses, udp) = if own.is_ipv4() {
        let ip = packet.first_chunk::<20>().filter(|ip| fold(sum(*ip)) == u16::MAX)?;
        from.set_ip((*ip[12..].first_chunk::<4>()?).into());
        (sum(&ip[12..]), packet.get(20..number(ip, 2).into())?)
    } else {
        let (ip, rest) = packet.split_first_chunk::<40>()?;
        from.set_ip((*ip[8..].first_chunk::<16>()?).into());
        (sum(&ip[8..]), rest.get(..number(ip, 4).into())?)
    };
    let (header, payload) = udp.split_first_chunk::<UDP_BYTES>()?;
    let pseudo_header = addresses + protocol_and_length(udp.len() as u16);
    // Virtual devices on this host never complete an offloaded checksum.
    let is_intact =
        header[6..] == fold(pseudo_header).to_ne_bytes() || fold(pseudo_header + sum(udp)) == u16::MAX;
    from.set_port(number(header, 0));
    (is_intact && usize::from(number(header, 4)) == udp.len()).then_some((from, payload))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_round_trip_and_damage_is_detected() {
        for addresses in [["10.0.0.1:7100", "10.9.8.7:65535"], ["[fd00::1]:7100", "[fd00::ffff:2]:9"]] {
            let [from, to] = addresses.map(|address| address.parse().unwrap());
            for payload in (0..40).map(|bytes| (0..bytes).map(|at| 255 - at).collect::<Vec<u8>>()) {
                let mut frame = vec![0xaa; headers_bytes(from) + payload.len()];
                write(&mut frame, [[1; 6], [2; 6]], from, to, &payload);
                assert_eq!(parse(&[&frame[..], b"padding"].concat(), to), Some((from, &payload[..])));
                assert!((0..frame.len()).all(|bytes| parse(&frame[..bytes], to).is_none()));
                // No checksum covers the first eight bytes of an IPv6 header.
                for at in ETHERNET_BYTES + 8 * usize::from(to.is_ipv6())..frame.len() {
                    frame[at] ^= 4;
                    assert_eq!(parse(&frame, to), None, "byte {at}");
                    frame[at] ^= 4;
                }
            }
        }
    }
}
