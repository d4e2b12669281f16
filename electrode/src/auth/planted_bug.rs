//! Deliberate bugs that show that the tests detect violations of the rules for encryption and admission. They exist only in unit tests.

use std::cell::Cell;

thread_local! {
    static ACTIVE: Cell<Option<PlantedBug>> = const { Cell::new(None) };
}

#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub(crate) enum PlantedBug {
    /// E1: every process uses the same salt.
    FixedSalt,
    /// E2: a key is forgotten while the kernel log still needs it.
    ForgetKey,
    /// E3: replies use the member's sending key instead of the key of the client's request.
    ReplyWithOwnKey,
    /// E4: a datagram with a header tag is accepted although no cipher has checked its payload.
    HeaderTagSuffices,
    /// E4: a replayed message of an earlier incarnation enables header tags.
    ReplayEnablesHeaderTags,
    /// F14: a request from the ring renews its client's admission.
    AdmitFromRing,
}

impl PlantedBug {
    pub(crate) fn is_active(self) -> bool {
        ACTIVE.get() == Some(self)
    }

    pub(crate) fn with_active<T>(self, run: impl FnOnce() -> T) -> T {
        ACTIVE.set(Some(self));
        let result = run();
        ACTIVE.set(None);
        result
    }

    /// Asserts that the invariant holds without this bug, and is violated with it.
    pub(crate) fn assert_violates(self, invariant: impl Fn() -> bool) {
        assert!(invariant(), "the rule is violated");
        assert!(!self.with_active(invariant), "{self:?} was not detected");
    }
}
