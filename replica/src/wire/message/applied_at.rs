//! The three meanings of the `view` field in the `Ok` or `Large` reply to a write.

use electrode::types::{OpNumber, View};

use super::ClientReply;
use crate::wire::stamp;

/// How far the responder had come when it applied a write.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub(crate) enum AppliedAt {
    /// Its applied op, in the reply to a conditional write.
    Op(OpNumber),
    /// A number for the first write of a new session (W6), in the reply to any other write from protocol version 5 on.
    FirstRequest(u64),
    /// Its view, in all other cases.
    View(View),
}

impl ClientReply<'_> {
    /// Decodes the `view` field. The reply does not say whether its write was conditional, so the caller must.
    pub(crate) fn applied_at(&self, is_conditional: bool) -> AppliedAt {
        match self.view.0 {
            op if is_conditional => AppliedAt::Op(OpNumber(op)),
            request if stamp::is_first(request) => AppliedAt::FirstRequest(request),
            _ => AppliedAt::View(self.view),
        }
    }

    pub(crate) fn set_applied_at(&mut self, applied_at: AppliedAt) {
        self.view = match applied_at {
            AppliedAt::Op(OpNumber(number)) | AppliedAt::FirstRequest(number) => View(number),
            AppliedAt::View(view) => view,
        };
    }
}
