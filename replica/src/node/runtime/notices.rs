//! Runs the application's log callback on its own thread, so that it cannot block the node.

use std::io;
use std::sync::mpsc::sync_channel;

use crate::machine::catch_app_panic;
use crate::node::app_thread::AppThread;
use crate::node::driver::{Notice, NoticeCallback};

/// The capacity of the callback's queue. Further notices are counted and dropped.
const NOTICES_MAX: usize = 1024;

/// Moves a callback to a thread, which ends when the returned sender and its clones are dropped.
pub(in crate::node) fn forward_notices(
    mut callback: Box<NoticeCallback>,
) -> io::Result<(impl FnMut(Notice<'_>) + Clone + Send, AppThread<()>)> {
    let (queue, notices) = sync_channel::<(u64, bool, String)>(NOTICES_MAX);
    let thread = AppThread::spawn("electrode-notices".into(), move || {
        // Panics are ignored here, because the panic hook already reports them.
        let mut call = |notice: Notice<'_>| drop(catch_app_panic(|| callback(notice)));
        for (dropped, is_warning, text) in notices {
            if dropped > 0 {
                call(Notice::Warning(&format!(
                    "dropped {dropped} notices, because their callback is too slow"
                )));
            }
            // `News` is an informational message.
            call(if is_warning { Notice::Warning(&text) } else { Notice::News(&text) });
        }
    })?;
    let mut dropped = 0;
    let send = move |notice: Notice<'_>| {
        let (Notice::News(text) | Notice::Warning(text)) = notice;
        let is_queued =
            queue.try_send((dropped, matches!(notice, Notice::Warning(_)), text.to_owned())).is_ok();
        dropped = if is_queued { 0 } else { dropped + 1 };
    };
    Ok((send, thread))
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use super::*;

    #[test]
    fn notices_beyond_the_queue_are_counted() {
        let (sender, received) = channel();
        let (unblock, blocked) = channel::<()>();
        let (mut send, _thread) = forward_notices(Box::new(move |notice| {
            sender.send(notice.to_string()).unwrap();
            let _ = blocked.recv();
        }))
        .unwrap();
        // Block the thread in the callback first, so that it frees no slot during the burst.
        send(Notice::News("first"));
        assert_eq!(received.recv().unwrap(), "first");
        (0..NOTICES_MAX + 7).for_each(|_| send(Notice::News("burst")));
        drop(unblock);
        assert_eq!(Vec::from_iter(received.iter().take(NOTICES_MAX)), ["burst"; NOTICES_MAX]);

        send(Notice::News("late"));
        send(Notice::News("last"));
        drop(send);
        let warning = "warning: dropped 7 notices, because their callback is too slow";
        assert_eq!(Vec::from_iter(received), [warning, "late", "last"]);
    }
}
