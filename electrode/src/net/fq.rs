//! Detects the fq qdisc, which honours packet departure times.

use std::io;

use netlink_packet_core::NLM_F_DUMP;
use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::tc::{TcAttribute, TcMessage};

use super::Netlink;

/// Returns whether every TX queue of an interface uses fq.
pub(crate) fn has_fq(ifindex: u32) -> io::Result<bool> {
    let request = RouteNetlinkMessage::GetQdisc(TcMessage::with_index(ifindex as i32));
    let responses = Netlink::open()?.request(request, NLM_F_DUMP)?;
    let attributes = responses.iter().filter_map(|response| match response {
        RouteNetlinkMessage::NewQdisc(qdisc) if qdisc.header.index == ifindex as i32 => {
            Some(&qdisc.attributes)
        }
        _ => None,
    });
    Ok(are_fq(attributes.flatten().filter_map(|attribute| match attribute {
        TcAttribute::Kind(kind) => Some(kind.as_str()),
        _ => None,
    })))
}

fn are_fq<'a>(kinds: impl IntoIterator<Item = &'a str>) -> bool {
    let mut queues = kinds.into_iter().filter(|kind| !["mq", "clsact", "ingress"].contains(kind)).peekable();
    queues.peek().is_some() && queues.all(|kind| kind == "fq")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_queue_must_be_fq() {
        assert!(are_fq(["fq", "clsact"]) && are_fq(["mq", "fq", "fq"]));
        assert!(!are_fq(["mq", "fq", "fq_codel"]) && !are_fq(["noqueue"]) && !are_fq(["clsact"]));
    }
}
