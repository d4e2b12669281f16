//! Detects native XDP support without attaching a program, through the generic netlink family `netdev` (Linux 6.3).

use std::io;

use netlink_packet_core::NlasIterator;
use netlink_sys::{Socket, SocketAddr};

const GENL_ID_CTRL: u16 = 0x10;
const CTRL_CMD_GETFAMILY: u8 = 3;
const CTRL_ATTR_FAMILY_ID: u16 = 1;
const CTRL_ATTR_FAMILY_NAME: u16 = 2;
const NETDEV_CMD_DEV_GET: u8 = 1;
const NETDEV_A_DEV_IFINDEX: u16 = 1;
const NETDEV_A_DEV_XDP_FEATURES: u16 = 3;
/// NETDEV_XDP_ACT_BASIC: the driver supports XDP_PASS, XDP_DROP and XDP_TX.
const ACT_BASIC: u64 = 1;

const NLM_F_REQUEST: u16 = 1;
const NLMSG_ERROR: u16 = 2;
/// The combined size of `struct nlmsghdr` and `struct genlmsghdr`.
const HEADERS_BYTES: usize = 16 + 4;

/// Returns whether the driver supports native XDP, or `None` if the kernel does not report it.
pub(crate) fn native_xdp(ifindex: u32) -> Option<bool> {
    let features = || -> io::Result<Option<u64>> {
        let socket = Socket::new(libc::NETLINK_GENERIC)?;
        socket.bind_auto()?;
        socket.connect(&SocketAddr::new(0, 0))?;
        let response =
            call(&socket, &request(GENL_ID_CTRL, CTRL_CMD_GETFAMILY, CTRL_ATTR_FAMILY_NAME, b"netdev\0"))?;
        let Some(family) = integer_attribute(&response, CTRL_ATTR_FAMILY_ID) else { return Ok(None) };
        let response = call(
            &socket,
            &request(family as u16, NETDEV_CMD_DEV_GET, NETDEV_A_DEV_IFINDEX, &ifindex.to_ne_bytes()),
        )?;
        Ok(integer_attribute(&response, NETDEV_A_DEV_XDP_FEATURES))
    };
    features().ok().flatten().map(|features| features & ACT_BASIC != 0)
}

/// Builds a request with one attribute.
fn request(family: u16, command: u8, attribute: u16, value: &[u8]) -> Vec<u8> {
    let attribute_bytes = 4 + value.len();
    let bytes = HEADERS_BYTES + attribute_bytes.next_multiple_of(4);
    let mut packet = Vec::with_capacity(bytes);
    packet.extend((bytes as u32).to_ne_bytes());
    packet.extend(family.to_ne_bytes());
    packet.extend(NLM_F_REQUEST.to_ne_bytes());
    packet.extend([0; 8]); // sequence number and port
    packet.extend([command, 1, 0, 0]);
    packet.extend((attribute_bytes as u16).to_ne_bytes());
    packet.extend(attribute.to_ne_bytes());
    packet.extend(value);
    packet.resize(bytes, 0);
    packet
}

/// Sends a request and returns the attributes of the response.
fn call(socket: &Socket, request: &[u8]) -> io::Result<Vec<u8>> {
    socket.send(request, 0)?;
    let (response, _) = socket.recv_from_full()?;
    let kind = response.get(4..6).map(|b| u16::from_ne_bytes([b[0], b[1]]));
    if kind.is_none() || kind == Some(NLMSG_ERROR) || response.len() < HEADERS_BYTES {
        return Err(io::ErrorKind::Unsupported.into());
    }
    Ok(response[HEADERS_BYTES..].to_vec())
}

/// Returns the value of an integer attribute of two, four or eight bytes.
fn integer_attribute(attributes: &[u8], wanted: u16) -> Option<u64> {
    let found = NlasIterator::new(attributes).ok()?.find(|nla| nla.kind_bare() == wanted)?;
    let bytes = found.value();
    match bytes.len() {
        2 => Some(u16::from_ne_bytes(bytes.try_into().ok()?).into()),
        4 => Some(u32::from_ne_bytes(bytes.try_into().ok()?).into()),
        8 => Some(u64::from_ne_bytes(bytes.try_into().ok()?)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_is_padded() {
        let packet = request(GENL_ID_CTRL, CTRL_CMD_GETFAMILY, CTRL_ATTR_FAMILY_NAME, b"netdev\0");
        assert_eq!(packet.len(), 32);
        assert_eq!(packet[..4], 32u32.to_ne_bytes());
        assert_eq!(packet[20..22], 11u16.to_ne_bytes());
    }

    #[test]
    fn numbers_are_found_among_other_attributes() {
        let mut attributes = Vec::new();
        for (kind, value) in [(1u16, &7u32.to_ne_bytes()[..]), (3, &67u64.to_ne_bytes()[..])] {
            attributes.extend((4 + value.len() as u16).to_ne_bytes());
            attributes.extend(kind.to_ne_bytes());
            attributes.extend(value);
        }
        assert_eq!(integer_attribute(&attributes, NETDEV_A_DEV_XDP_FEATURES), Some(67));
        assert_eq!(integer_attribute(&attributes, 9), None);
    }

    #[test]
    fn missing_interface_has_no_features() {
        assert_eq!(native_xdp(u32::MAX >> 1), None);
    }
}
