//! Chooses the member to which a session sends its request.

use electrode::types::{ReplicaId, View};

use super::Group;

#[derive(Debug, Default)]
pub(super) struct Route {
    target: usize,
    /// The presumed leader, saved while a read goes to [another member](Group::reading_at). It becomes the
    /// target again when the read ends, unless the read was redirected.
    saved_target: Option<usize>,
    /// The member in this process.
    pub local: Option<usize>,
    first_sent_to: usize,
    last_sent_to: usize,
    /// The redirects since the last progress or the last new view.
    redirects: usize,
    /// The highest view in any redirect.
    view: View,
}

impl Route {
    pub(crate) fn new(target: usize) -> Self {
        Self { target, ..Self::default() }
    }

    pub(crate) fn target(&self) -> usize {
        self.target
    }

    pub(crate) fn first_sent_to(&self) -> usize {
        self.first_sent_to
    }

    pub(crate) fn last_sent_to(&self) -> usize {
        self.last_sent_to
    }

    pub(crate) fn is_local(&self) -> bool {
        self.local == Some(self.target)
    }

    /// Sets the target of this request and of later ones.
    pub(crate) fn set_leader(&mut self, member: usize) {
        (self.target, self.saved_target) = (member, None);
    }

    /// Sets the target. Unlike [`Self::set_leader`], this keeps `saved_target`.
    pub(crate) fn set_target(&mut self, member: usize) {
        self.target = member;
    }

    /// Returns the active member after the target, in cyclic order.
    pub(crate) fn successor(&self, group: &Group) -> usize {
        let members = group.active().iter().map(ReplicaId::index);
        members.min_by_key(|member| (*member <= self.target, *member)).unwrap_or(0)
    }

    pub(crate) fn start(&mut self, group: &Group, is_read: bool) {
        if let Some(member) = group.reads_at().filter(|member| is_read && *member != self.target) {
            self.saved_target = Some(std::mem::replace(&mut self.target, member));
        }
        (self.first_sent_to, self.redirects) = (self.target, 0);
    }

    pub(crate) fn on_sent(&mut self) {
        self.last_sent_to = self.target;
    }

    pub(crate) fn on_progress(&mut self) {
        self.redirects = 0;
    }

    /// Returns whether a redirect names a newer view, or a member other than the one that has the request.
    pub(crate) fn on_redirect(&mut self, leader: usize, view: View) -> bool {
        if view > self.view {
            (self.view, self.redirects) = (view, 0);
            return true;
        }
        leader != self.last_sent_to || leader != self.target
    }

    /// Follows a redirect. Returns whether to resend at once: a redirect loop is left to the retry timer.
    pub(crate) fn follow_redirect(&mut self, group: &Group, leader: usize) -> bool {
        self.set_leader(leader);
        self.redirects += 1;
        self.redirects <= group.members().len()
    }

    pub(crate) fn end(&mut self) {
        self.target = self.saved_target.take().unwrap_or(self.target);
    }
}
