//! The differences between test runs at TC and at XDP.

use super::TestRunError;
use crate::model::Action;

/// The hook whose program is run.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Hash)]
pub enum TestHook {
    /// TC ingress.
    Tc,
    /// XDP in the driver.
    Xdp,
}

impl TestHook {
    /// Returns the name of the hook's program.
    pub fn program(self) -> &'static str {
        match self {
            Self::Tc => "elec_rx_tc",
            Self::Xdp => "elec_rx_xdp",
        }
    }

    /// Returns a description for error messages.
    pub fn name(self) -> &'static str {
        match self {
            Self::Tc => "bytecode at TC ingress",
            Self::Xdp => "bytecode at XDP",
        }
    }

    /// Returns whether `BPF_PROG_TEST_RUN` accepts `frame`. It needs more than an Ethernet header, and at TC
    /// a complete IP header.
    pub fn accepts(self, frame: &[u8]) -> bool {
        let min_len = match (self, frame.get(12..14)) {
            (Self::Tc, Some([0x08, 0x00])) => 34,
            (Self::Tc, Some([0x86, 0xdd])) => 54,
            _ => 15,
        };
        frame.len() >= min_len
    }

    /// Decodes the program's return code and output. A passed frame must be unmodified (C7).
    pub fn action(self, code: u32, frame: &[u8], output: &[u8]) -> Result<Action, TestRunError> {
        // TC_ACT_UNSPEC, TC_ACT_SHOT, TC_ACT_REDIRECT; XDP_PASS, XDP_DROP, XDP_TX.
        let [pass, drop, reply] = if self == Self::Tc { [u32::MAX, 2, 7] } else { [2, 1, 3] };
        match code {
            code if code == pass && output == frame => Ok(Action::Pass),
            code if code == pass => Err(TestRunError::Changed),
            code if code == drop => Ok(Action::Drop),
            code if code == reply => Ok(Action::Reply(output.to_vec())),
            other => Err(TestRunError::Code(other)),
        }
    }
}
