//! Records the frames of each link, and replays them after their sender or receiver has restarted.
//!
//! A recorded frame stays authentic while its key is in use, and a restarted process does not remember
//! receiving it. [`super::network`] covers replays within the same incarnations.

use super::fault_profile::{MS, US};
use super::frame::Frame;
use super::links::RecordedFrame;
use super::world::{SimEvent, World};
use crate::simulate::coverage::Case;

/// How many of a link's earliest and latest frames are recorded.
const FIRST_MAX: usize = 60;
const LAST_MAX: usize = 240;
/// The maximum number of frames in one replay.
const BURST_MAX: usize = 80;

impl World {
    /// Records a frame while faults are active, whether or not it is delivered.
    pub(super) fn record(&mut self, from: usize, to: usize, frame: &Frame) {
        if self.faults_ended || self.profile.playback_every_ns == 0 {
            return;
        }
        let recorded = RecordedFrame {
            incarnations: [from, to].map(|node| self.nodes[node].incarnation),
            frame: frame.clone(),
        };
        let recording = &mut self.links[from][to].recording;
        if recording.first.len() < FIRST_MAX {
            return recording.first.push(recorded);
        }
        if recording.last.len() == LAST_MAX {
            recording.last.pop_front();
        }
        recording.last.push_back(recorded);
    }

    /// Randomly replays frames to a process that has just started, and so knows no peer's incarnation yet.
    pub(super) fn replay_after_start(&mut self, node: usize) {
        if self.profile.playback_every_ns > 0 && self.rng.bool() {
            (0..self.profile.members)
                .filter(|from| *from != node)
                .for_each(|from| self.replay_link(from, node));
        }
    }

    /// Replays the frames of a random peer to a host.
    pub(super) fn replay_random_link(&mut self, to: usize) {
        let members = self.profile.members;
        let from = (to + self.rng.usize(1..members)) % members;
        self.replay_link(from, to);
    }

    /// Replays a link's frames in order, from a random position.
    fn replay_link(&mut self, from: usize, to: usize) {
        let incarnations = [from, to].map(|node| self.nodes[node].incarnation);
        let recording = &self.links[from][to].recording;
        let earlier = recording
            .first
            .iter()
            .chain(&recording.last)
            .filter(|recorded| recorded.incarnations != incarnations);
        let frames: Vec<Frame> = earlier.map(|recorded| recorded.frame.clone()).collect();
        if frames.is_empty() {
            return;
        }
        let start = if self.rng.bool() { 0 } else { self.rng.usize(0..frames.len()) };
        let gap = [20 * US, 300 * US, 3 * MS][self.rng.usize(0..3)];
        let mut at = self.now;
        for frame in frames.into_iter().skip(start).take(BURST_MAX) {
            at += self.rng.u64(0..=gap);
            self.checker.coverage[Case::Replay] += 1;
            self.schedule(at, SimEvent::Arrive { node: to, frame });
        }
        trace!(self, "frames from r{from} to r{to} are replayed");
    }
}
