//! The thread that delays frames.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::RangeInclusive;
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use socket2::{Domain, Socket, Type};

use super::FabricError;
use crate::fabric::relay::{self, RelayThread, STOP_CHECK_INTERVAL};

/// The queue's capacity. Further frames are dropped.
const FRAMES_MAX: usize = 16_384;
/// The largest frame: the largest MTU with its Ethernet header.
const FRAME_BYTES_MAX: usize = 65_536;

/// The range of delays, which can change while the thread runs.
pub(super) struct DelayRange {
    from_us: AtomicU64,
    to_us: AtomicU64,
}

impl DelayRange {
    pub(crate) fn new(range: RangeInclusive<Duration>) -> Self {
        let new = Self { from_us: AtomicU64::new(0), to_us: AtomicU64::new(0) };
        new.set(range);
        new
    }

    pub(crate) fn set(&self, range: RangeInclusive<Duration>) {
        self.from_us.store(range.start().as_micros() as u64, Ordering::Relaxed);
        self.to_us.store(range.end().as_micros() as u64, Ordering::Relaxed);
    }

    fn pick(&self, rng: &mut u64) -> Duration {
        // Xorshift is random enough here.
        *rng ^= *rng << 13;
        *rng ^= *rng >> 7;
        *rng ^= *rng << 17;
        let (from, to) = (self.from_us.load(Ordering::Relaxed), self.to_us.load(Ordering::Relaxed));
        Duration::from_micros(from + *rng % (to.saturating_sub(from) + 1))
    }
}

/// Starts a thread that receives frames on an interface of the caller's namespace, and sends them back after a delay.
pub(super) fn start(ifindex: u32, delay: Arc<DelayRange>) -> Result<RelayThread, FabricError> {
    let socket = Socket::new(Domain::PACKET, Type::RAW, None)
        .and_then(|socket| relay::bind(&socket, ifindex, 8 << 20).map(|()| socket))
        .map_err(|e| FabricError::kernel("open a packet socket", e))?;
    RelayThread::spawn("fabric-hold", move |stop| run(&socket, &delay, stop))
}

fn run(socket: &Socket, delay: &DelayRange, stop: &AtomicBool) {
    let mut frames: BinaryHeap<Reverse<(Instant, u64, Vec<u8>)>> = BinaryHeap::new();
    let mut buffer = vec![0; FRAME_BYTES_MAX];
    let mut rng = 0x9e37_79b9_7f4a_7c15;
    let mut seq = 0;
    while !stop.load(Ordering::Relaxed) {
        let now = Instant::now();
        while frames.peek().is_some_and(|Reverse((due, ..))| *due <= now) {
            let Some(Reverse((_, _, frame))) = frames.pop() else { break };
            // A send error counts as packet loss.
            let _ = socket.send(&frame);
        }
        let timeout = frames.peek().map_or(STOP_CHECK_INTERVAL, |Reverse((due, ..))| {
            due.saturating_duration_since(now).min(STOP_CHECK_INTERVAL)
        });
        if !relay::wait([socket], timeout) {
            continue;
        }
        while let Some(length) = receive(socket, &mut buffer) {
            if frames.len() < FRAMES_MAX {
                seq += 1;
                frames.push(Reverse((Instant::now() + delay.pick(&mut rng), seq, buffer[..length].to_vec())));
            }
        }
    }
}

fn receive(socket: &Socket, buffer: &mut [u8]) -> Option<usize> {
    // SAFETY: the buffer is as long as stated and outlives the call.
    let length = unsafe {
        libc::recv(socket.as_raw_fd(), buffer.as_mut_ptr().cast(), buffer.len(), libc::MSG_DONTWAIT)
    };
    usize::try_from(length).ok()
}
