//! The queue of a replica's actions. Most actions are client replies, so replies share one buffer, and
//! consecutive replies to one address can be dequeued together.

use std::collections::VecDeque;
use std::net::SocketAddr;

use bytes::{Buf, BytesMut};

use super::action::Action;
use super::log::LogEntry;

/// An empty buffer for replies keeps at most this much memory. Long results for the node's own calls can pile up during a save.
const RETAINED_BYTES: usize = 16 << 20;

#[derive(Debug)]
enum Item {
    Action(Action),
    Replies { to: SocketAddr, count: usize },
}

#[derive(Debug, Default)]
pub(crate) struct Output {
    items: VecDeque<Item>,
    replies: BytesMut,
    reply_lengths: VecDeque<usize>,
}

impl Output {
    #[cfg(feature = "simulation")]
    pub(crate) fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    pub(crate) fn push(&mut self, action: Action) {
        self.items.push_back(Item::Action(action));
    }

    #[inline]
    pub(crate) fn push_reply(&mut self, to: SocketAddr, bytes_max: usize, write: impl FnOnce(&mut BytesMut)) {
        let start = self.replies.len();
        self.replies.reserve(bytes_max);
        write(&mut self.replies);
        self.reply_lengths.push_back(self.replies.len() - start);
        match self.items.back_mut() {
            Some(Item::Replies { to: last, count }) if *last == to => *count += 1,
            _ => self.items.push_back(Item::Replies { to, count: 1 }),
        }
    }

    #[inline]
    pub(crate) fn pop(&mut self) -> Option<Action> {
        match self.items.pop_front()? {
            Item::Action(action) => Some(action),
            Item::Replies { to, count } => {
                if count > 1 {
                    self.items.push_front(Item::Replies { to, count: count - 1 });
                }
                Some(Action::Reply {
                    to,
                    bytes: self.replies.split_to(self.reply_lengths.pop_front()?).freeze(),
                })
            }
        }
    }

    /// If replies to one address come next, passes them to `send` and removes them.
    #[inline]
    pub(crate) fn pop_replies<R>(
        &mut self,
        send: impl FnOnce(SocketAddr, &mut dyn Iterator<Item = &[u8]>) -> R,
    ) -> Option<R> {
        let Item::Replies { to, count } = *self.items.front()? else { return None };
        let mut rest = &self.replies[..];
        let result =
            send(to, &mut self.reply_lengths.range(..count).map_while(|length| rest.split_off(..*length)));
        match self.reply_lengths.drain(..count).sum() {
            bytes if bytes < self.replies.len() => self.replies.advance(bytes),
            _ if self.replies.capacity() > RETAINED_BYTES => self.replies = BytesMut::new(),
            _ => self.replies.clear(),
        }
        self.items.pop_front();
        Some(result)
    }

    /// Removes the next append from the queue, unless a log replacement (`InstallLog`) is queued before it.
    pub(crate) fn pop_append(&mut self) -> Option<LogEntry> {
        let writes_log =
            |item: &Item| matches!(item, Item::Action(Action::LogAppend(_) | Action::InstallLog { .. }));
        let at = self.items.iter().position(writes_log)?;
        match matches!(self.items[at], Item::Action(Action::LogAppend(_))).then(|| self.items.remove(at))? {
            Some(Item::Action(Action::LogAppend(entry))) => Some(entry),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reply_run_ends_at_other_address_or_action() {
        let mut output = Output::default();
        for (port, text) in [(1, "a"), (1, "bb"), (1, "ccc"), (2, "d"), (0, ""), (2, "e")] {
            match port {
                0 => output.push(Action::Freeze),
                _ => output.push_reply(([10, 0, 0, 1], port).into(), 3, |out| out.extend(text.bytes())),
            }
        }
        let run = |output: &mut Output| {
            output.pop_replies(|to, run| (to.port(), run.collect::<Vec<_>>().join(&b',')))
        };
        assert!(matches!(output.pop(), Some(Action::Reply { bytes, .. }) if bytes == "a"));
        assert_eq!(run(&mut output), Some((1, b"bb,ccc".into())));
        assert_eq!(run(&mut output), Some((2, b"d".into())));
        assert_eq!(run(&mut output), None);
        assert!(matches!(output.pop(), Some(Action::Freeze)));
        assert_eq!(run(&mut output), Some((2, b"e".into())));
        assert!(output.pop().is_none());
    }
}
