//! Lists the filters on clsact qdiscs, where TC programs attach before Linux 6.6.

use std::io;

use netlink_packet_core::NLM_F_DUMP;
use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::tc::{TcAttribute, TcFilterBpfOption, TcHandle, TcMessage, TcOption};
use serde::{Deserialize, Serialize};

use super::Netlink;

/// The direction of the packets that a program sees.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Direction {
    /// Incoming packets.
    Ingress,
    /// Outgoing packets.
    Egress,
}

/// A filter on an interface's clsact qdisc.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ClsactFilter {
    pub direction: Direction,
    pub handle: u32,
    pub priority: u32,
    /// The program, if it is a BPF filter.
    pub program: Option<FilterProgram>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FilterProgram {
    pub id: u32,
    /// The filter's name. libbpf sets it to `name:[id]`.
    pub name: String,
}

/// The major number of TC_H_CLSACT.
const CLSACT: u16 = 0xffff;
const MINORS: [(Direction, u16); 2] = [(Direction::Ingress, 0xfff2), (Direction::Egress, 0xfff3)];

/// Returns the filters on the interface's clsact qdisc, or an empty list if it has no such qdisc.
pub(crate) fn clsact_filters(netlink: &mut Netlink, ifindex: u32) -> io::Result<Vec<ClsactFilter>> {
    let mut filters = Vec::new();
    for (direction, minor) in MINORS {
        let mut message = TcMessage::with_index(ifindex as i32);
        message.header.parent = TcHandle::new(CLSACT, minor);
        let responses = netlink.request(RouteNetlinkMessage::GetFilter(message), NLM_F_DUMP)?;
        filters.extend(responses.into_iter().filter_map(|response| match response {
            RouteNetlinkMessage::NewFilter(filter) => Some(from_message(direction, &filter)),
            _ => None,
        }));
    }
    Ok(filters)
}

fn from_message(direction: Direction, message: &TcMessage) -> ClsactFilter {
    let options = message.attributes.iter().find_map(|attribute| match attribute {
        TcAttribute::Options(options) => Some(options.as_slice()),
        _ => None,
    });
    let (mut id, mut name) = (None, String::new());
    for option in options.unwrap_or_default() {
        match option {
            TcOption::Bpf(TcFilterBpfOption::ProgId(found)) => id = Some(*found),
            TcOption::Bpf(TcFilterBpfOption::ProgName(found)) => name.clone_from(found),
            _ => {}
        }
    }
    ClsactFilter {
        direction,
        handle: u32::from(message.header.handle),
        // The upper half of `tcm_info` is the priority, and the lower half is the protocol.
        priority: message.header.info >> 16,
        program: id.map(|id| FilterProgram { id, name }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_bpf_filters_have_a_program() {
        let mut message = TcMessage::with_index(3);
        message.header.info = 49152 << 16 | 0x0300;
        message.header.handle = TcHandle::new(0, 1);
        let plain = from_message(Direction::Egress, &message);
        assert_eq!((plain.priority, plain.handle, plain.program), (49152, 1, None));
        message.attributes.push(TcAttribute::Options(vec![
            TcOption::Bpf(TcFilterBpfOption::ProgName("elec_tx:[7]".into())),
            TcOption::Bpf(TcFilterBpfOption::ProgId(7)),
        ]));
        let program = from_message(Direction::Egress, &message).program.unwrap();
        assert_eq!((program.id, program.name.as_str()), (7, "elec_tx:[7]"));
    }

    #[test]
    fn interface_without_qdisc_has_no_filters() {
        assert_eq!(clsact_filters(&mut Netlink::open().unwrap(), 1).unwrap(), []);
    }
}
