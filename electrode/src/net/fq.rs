//! Whether a device keeps departure times.

use std::io;

use netlink_packet_core::NLM_F_DUMP;
use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::tc::{TcAttribute, TcMessage};

use super::Netlink;

/// Whether all that leaves by an interface of this thread's network namespace passes an fq qdisc.
pub(crate) fn has_fq(ifindex: u32) -> io::Result<bool> {
    let question = RouteNetlinkMessage::GetQueueDiscipline(TcMessage::with_index(ifindex as i32));
    let answers = Netlink::open()?.request(question, NLM_F_DUMP)?;
    let attributes = answers.iter().filter_map(|answer| match answer {
        RouteNetlinkMessage::NewQueueDiscipline(qdisc) if qdisc.header.index == ifindex as i32 => {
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
    fn every_queue_has_to_be_one() {
        assert!(are_fq(["fq", "clsact"]) && are_fq(["mq", "fq", "fq"]));
        assert!(!are_fq(["mq", "fq", "fq_codel"]) && !are_fq(["noqueue"]) && !are_fq(["clsact"]));
    }
}
