//! Frames that the programs must pass unmodified: unrelated traffic, and Prepares with unsupported framing.

use std::net::{IpAddr, SocketAddr};

use electrode::internal::model::frame;
use electrode::internal::model::frame::{Checksum, Mac};

use super::capture::Frame;
use super::mock_peer::{MockPeer, Prepare};

/// The name of the frame that is a valid Prepare except for its VLAN tag.
pub const VLAN_TAGGED: &str = "a VLAN tag";

pub struct ForeignFrame {
    pub name: String,
    pub frame: Vec<u8>,
}

impl ForeignFrame {
    /// Returns whether `captured` is this frame. The outer VLAN tag may be missing: the kernel moves it into
    /// metadata, and clears it if no VLAN interface matches.
    pub fn matches(&self, captured: &Frame) -> bool {
        match vlan_id(&self.frame) {
            Some(vlan) => {
                captured.vlan.is_none_or(|captured| captured == vlan)
                    && captured.bytes == [&self.frame[..12], &self.frame[16..]].concat()
            }
            None => captured.vlan.is_none() && captured.bytes == self.frame,
        }
    }
}

fn vlan_id(frame: &[u8]) -> Option<u16> {
    matches!(frame[12..14], [0x81, 0x00] | [0x88, 0xa8])
        .then(|| u16::from_be_bytes([frame[14], frame[15]]) & 0xfff)
}

/// Builds the frames, mostly by modifying a Prepare of `leader`.
pub fn foreign_frames(
    leader: &MockPeer,
    macs: [Mac; 2],
    from: SocketAddr,
    to: SocketAddr,
) -> Vec<ForeignFrame> {
    let mut list = vec![];
    let mut add = |name: &str, frame: Vec<u8>| list.push(ForeignFrame { name: name.into(), frame });
    let prepare = leader.datagram(&Prepare::op(1));
    let udp = |to: SocketAddr, payload: &[u8]| frame::build(macs, from, to, payload, Checksum::Full);
    let valid = udp(to, &prepare);

    for size in [0, 1, 7, 79, 80, 81, 511, 1400] {
        let noise: Vec<u8> = (0..size).map(|i| (i * 31 + size) as u8).collect();
        add(&format!("{size} bytes of noise to our port"), udp(to, &noise));
        let elsewhere = SocketAddr::new(to.ip(), to.port() + 1);
        add(&format!("{size} bytes to another port"), udp(elsewhere, &noise));
    }
    add("to another port", udp(SocketAddr::new(to.ip(), to.port() + 1), &prepare));
    add("to another host", udp(SocketAddr::new(next_address(to.ip()), to.port()), &prepare));
    for (name, at, xor) in [
        ("another magic", 0, 1),
        ("another version", 4, 2),
        ("an unknown kind", 5, 0x40),
        ("flags", 7, 8),
        ("another group", 8, 1),
        ("another configuration", 16, 1),
        ("a wrong length", 70, 1),
        // Changes the kind from 1 (Prepare) to 4 (Message).
        ("a message", 5, 5),
    ] {
        let mut datagram = prepare.clone();
        datagram[at] ^= xor;
        add(name, udp(to, &datagram));
    }
    add(VLAN_TAGGED, tagged(&valid, &[0x81, 0, 0, 5]));
    add("two VLAN tags", tagged(&valid, &[0x88, 0xa8, 0, 6, 0x81, 0, 0, 5]));
    add("a priority tag in front of another", tagged(&valid, &[0x81, 0, 0x20, 7, 0x81, 0, 0, 9]));
    add("cut short", valid[..valid.len() - 5].to_vec());
    let mut unknown = valid.clone();
    unknown[12..14].copy_from_slice(&[0x88, 0xb5]);
    add("an unknown ethertype", unknown);
    let other_family = match to.ip() {
        IpAddr::V4(_) => ["[fd76::1]:7000", "[fd76::2]:7000"],
        IpAddr::V6(_) => ["10.76.0.1:7000", "10.76.0.2:7000"],
    };
    let [source, destination] = other_family.map(|a| a.parse().unwrap());
    add("the other IP version", frame::build(macs, source, destination, &prepare, Checksum::Full));
    match to.ip() {
        IpAddr::V4(_) => add_ipv4_frames(&valid, &mut add),
        IpAddr::V6(_) => add_ipv6_frames(&valid, &mut add),
    }
    list
}

fn next_address(ip: IpAddr) -> IpAddr {
    match ip {
        IpAddr::V4(ip) => IpAddr::V4((u32::from(ip) + 1).into()),
        IpAddr::V6(ip) => IpAddr::V6((u128::from(ip) + 1).into()),
    }
}

fn tagged(frame: &[u8], tags: &[u8]) -> Vec<u8> {
    [&frame[..12], tags, &frame[12..]].concat()
}

fn add_ipv4_frames(valid: &[u8], add: &mut impl FnMut(&str, Vec<u8>)) {
    let mut id = 1;
    let mut edited = |edit: &dyn Fn(&mut [u8])| {
        let mut frame = valid.to_vec();
        // Distinct IP IDs keep the fragments from being reassembled.
        id += 1;
        frame[18..20].copy_from_slice(&u16::to_be_bytes(id));
        edit(&mut frame);
        frame::seal_ipv4(&mut frame[14..]);
        frame
    };
    add("a first fragment", edited(&|f| f[20..22].copy_from_slice(&[0x20, 0])));
    add("a later fragment", edited(&|f| f[20..22].copy_from_slice(&[0, 8])));
    add("a middle fragment", edited(&|f| f[20..22].copy_from_slice(&[0x20, 8])));
    add("no UDP checksum", edited(&|f| f[40..42].fill(0)));
    add("a short UDP length", edited(&|f| f[39] -= 1));
    for protocol in [1, 2, 4, 6, 47, 132] {
        add(&format!("IP protocol {protocol}"), edited(&|f| f[23] = protocol));
    }
    // Insert four NOP bytes as IP options.
    let mut options = [&valid[..34], &[1; 4], &valid[34..]].concat();
    options[14] = 0x46;
    let total = u16::from_be_bytes([options[16], options[17]]) + 4;
    options[16..18].copy_from_slice(&total.to_be_bytes());
    options[24..26].fill(0);
    let sum =
        options[14..38].chunks(2).fold(0u32, |sum, w| sum + u32::from(u16::from_be_bytes([w[0], w[1]])));
    let sum = (sum & 0xffff) + (sum >> 16);
    let sum = !((sum & 0xffff) + (sum >> 16)) as u16;
    options[24..26].copy_from_slice(&sum.to_be_bytes());
    add("IP options", options);
}

fn add_ipv6_frames(valid: &[u8], add: &mut impl FnMut(&str, Vec<u8>)) {
    const UDP: u8 = 17;
    let with_header = |next: u8, header: [u8; 8]| {
        let mut frame = [&valid[..54], &header, &valid[54..]].concat();
        frame[20] = next;
        let bytes = u16::from_be_bytes([frame[18], frame[19]]) + 8;
        frame[18..20].copy_from_slice(&bytes.to_be_bytes());
        frame
    };
    // PadN of four bytes fills an options header.
    add("hop-by-hop options", with_header(0, [UDP, 0, 1, 4, 0, 0, 0, 0]));
    add("destination options", with_header(60, [UDP, 0, 1, 4, 0, 0, 0, 0]));
    add("a first fragment", with_header(44, [UDP, 0, 0, 1, 0, 0, 0, 1]));
    add("a later fragment", with_header(44, [UDP, 0, 0, 64, 0, 0, 0, 2]));
    add("a fragment that is whole", with_header(44, [UDP, 0, 0, 0, 0, 0, 0, 3]));
    for next in [4, 6, 47, 59, 132] {
        let mut frame = valid.to_vec();
        frame[20] = next;
        add(&format!("next header {next}"), frame);
    }
    let mut frame = valid.to_vec();
    frame[60..62].fill(0);
    add("no UDP checksum", frame);
    let mut frame = valid.to_vec();
    frame[59] -= 1;
    add("a short UDP length", frame);
}
