//! Handing out answers that are there at the same time.
//!
//! Who is woken often gets the CPU of whoever wakes it. If that had all the other answers, each of them would cost two changes of
//! threads on a busy machine. So callers help: whoever has its answer hands out what is left.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use super::WriteError;
use super::queue::{Request, lock};

/// What a request comes to.
pub(crate) type Answer = Result<Vec<u8>, WriteError>;

/// Answers that are still to be handed out.
#[derive(Debug)]
pub(crate) struct Handout(Mutex<VecDeque<(Request, Answer)>>);

/// What a caller gets: its answer, and a share in the work.
pub(crate) type Handed = (Answer, Option<Arc<Handout>>);

/// Wakes whoever has an answer.
pub(crate) fn hand_out(answered: &mut Vec<(Request, Answer)>) {
    if answered.len() > 1 {
        return Arc::new(Handout(Mutex::new(std::mem::take(answered).into()))).go_on();
    }
    hand_out_alone(answered);
}

/// Wakes the callers without their help.
pub(crate) fn hand_out_alone(answered: &mut Vec<(Request, Answer)>) {
    for (request, answer) in answered.drain(..) {
        // Nobody waits for it any more.
        let _ = request.answer.send((answer, None));
    }
}

impl Handout {
    /// Hands out until nothing is left.
    pub fn go_on(self: &Arc<Self>) {
        // The lock is free while somebody is woken.
        let next = || lock(&self.0).pop_front();
        while let Some((request, answer)) = next() {
            // Nobody waits for it any more.
            let _ = request.answer.send((answer, Some(Arc::clone(self))));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::Pin;
    use std::sync::atomic::{AtomicU8, Ordering};
    use std::task::{Context, Poll, Wake, Waker};

    use super::super::queue::Consumer;
    use super::*;
    use crate::machine::Verb;

    type Caller = Pin<Box<dyn Future<Output = Answer> + Send>>;

    fn ask(consumer: &Consumer) -> Caller {
        Box::pin(consumer.queue.clone().submit(Verb::Write, Vec::new(), None))
    }

    fn poll(caller: &mut Caller, waker: &Waker) -> Poll<Answer> {
        caller.as_mut().poll(&mut Context::from_waker(waker))
    }

    /// All that were asked, each with its number as the answer.
    fn answered(consumer: &mut Consumer) -> Vec<(Request, Answer)> {
        consumer.take().0.zip((0..).map(|number| Ok(vec![number]))).collect()
    }

    /// A caller that goes on within the call that wakes it, as if it had taken the CPU.
    struct Eager {
        caller: Mutex<Option<Caller>>,
        done: Arc<AtomicU8>,
    }

    impl Wake for Eager {
        fn wake(self: Arc<Self>) {
            let mut caller = self.caller.lock().unwrap().take().expect("it is woken once");
            let answer = poll(&mut caller, Waker::noop());
            // Each is still handing out when the next one is woken: the last one is done first.
            assert_eq!(answer, Poll::Ready(Ok(vec![3 - self.done.fetch_add(1, Ordering::Relaxed)])));
        }
    }

    #[test]
    fn whoever_is_woken_hands_out_the_rest() {
        let mut consumer = Consumer::new(10).unwrap();
        let done = Arc::new(AtomicU8::new(0));
        for _ in 0..4 {
            let eager = Arc::new(Eager { caller: Mutex::new(None), done: Arc::clone(&done) });
            let mut caller = ask(&consumer);
            assert!(poll(&mut caller, &Arc::clone(&eager).into()).is_pending());
            *eager.caller.lock().unwrap() = Some(caller);
        }
        hand_out(&mut answered(&mut consumer));
        assert_eq!(done.load(Ordering::Relaxed), 4);
    }

    #[test]
    fn who_is_gone_takes_nothing_from_the_others() {
        let mut consumer = Consumer::new(10).unwrap();
        let mut callers = [ask(&consumer), ask(&consumer), ask(&consumer)];
        callers.iter_mut().for_each(|caller| assert!(poll(caller, Waker::noop()).is_pending()));
        let [gone, mut second, mut third] = callers;
        drop(gone);
        hand_out(&mut answered(&mut consumer));
        assert_eq!(poll(&mut third, Waker::noop()), Poll::Ready(Ok(vec![2])));
        assert_eq!(poll(&mut second, Waker::noop()), Poll::Ready(Ok(vec![1])));
    }
}
