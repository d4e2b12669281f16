//! What members say of themselves, which holds for the life in which they say it: the next one may be of another release.

use electrode::types::ReplicaId;

/// For each member the latest life in which it said something, and what.
#[derive(Debug)]
pub(super) struct Said<T>(Vec<(u32, T)>);

impl<T: Copy + Default> Said<T> {
    pub fn new(members: usize) -> Self {
        Self(vec![Default::default(); members])
    }

    pub fn add_member(&mut self) {
        self.0.push(Default::default());
    }

    /// What comes late from an earlier life changes nothing.
    pub fn set(&mut self, member: ReplicaId, life: u32, what: T) {
        let known = &mut self.0[member.index()];
        if life >= known.0 {
            *known = (life, what);
        }
    }

    /// What a member said in this life, if one is known.
    pub fn in_life(&self, member: ReplicaId, life: Option<u32>) -> Option<T> {
        self.0.get(member.index()).filter(|(of, _)| Some(*of) == life).map(|(_, what)| *what)
    }

    /// What it said last, in whichever life; the default if nothing.
    pub fn last(&self, member: ReplicaId) -> T {
        self.0[member.index()].1
    }
}
