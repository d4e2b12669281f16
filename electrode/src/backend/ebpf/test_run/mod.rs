//! Runs the ingress program through `BPF_PROG_TEST_RUN`, with the caller's packets and clock.
//!
//! Test runs cannot cover preemption, partial checksums, GSO batches or out-of-band VLAN tags. They do not
//! run the egress program, which needs the packet's socket.

mod hook;
mod inspector;

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};

pub use self::hook::TestHook;
use self::inspector::Inspector;
use super::object::Object;
use super::{Ebpf, params};
use crate::abi::Verdict;
use crate::backend::FastPath;
use crate::config::EndpointConfig;
use crate::error::Result;
use crate::libbpf::check;
use crate::model::frame::Mac;
use crate::model::{Action, Kernel, Outcome};
use crate::types::{OpNumber, View};

/// Larger than any frame that a test run is given, replies included.
const FRAME_BYTES_MAX: usize = 4096;

/// A failed test run.
#[derive(Debug, thiserror::Error)]
pub enum TestRunError {
    /// The kernel rejected the frame before running the program.
    #[error("BPF_PROG_TEST_RUN: {0}")]
    Refused(#[from] io::Error),
    /// The program modified a frame that it passed (C7).
    #[error("the program modified a frame that it passed to the stack")]
    Changed,
    /// The program returned an unexpected code.
    #[error("the program returned {0}")]
    Code(u32),
    /// The program did not increment exactly one counter (F11).
    #[error("counters incremented: {0:?}")]
    Counters(Vec<Verdict>),
}

/// One endpoint's loaded ingress program and its maps.
pub struct Bytecode {
    hook: TestHook,
    program: OwnedFd,
    inspector: Inspector,
    output: Vec<u8>,
}

impl Bytecode {
    /// Loads one hook's program with an endpoint's constants and a virtual clock, without attaching it.
    ///
    /// Also returns the production fast path on the same maps, with all next hops resolved. Frames must be addressed to `mac`.
    pub fn load(
        config: &EndpointConfig,
        hook: TestHook,
        mac: Mac,
        now_ns: u64,
    ) -> Result<(Self, Box<dyn FastPath>)> {
        let payload_bytes_max = config.payload_bytes_max.unwrap_or(config.payload_room(1500));
        let mut params = params(config, 0, 0, payload_bytes_max, false);
        params.virtual_clock = 1;
        let (program, maps) = Object::load_ingress(&params, hook.program())?;
        let inspector = Inspector::new(&maps)?;
        inspector.set_own_mac(mac);
        inspector.resolve_all();
        let path = Ebpf::with_maps(config, maps, &params, now_ns)?;
        Ok((Self { hook, program, inspector, output: vec![0; FRAME_BYTES_MAX] }, Box::new(path)))
    }

    /// Runs the program on `frame` at time `now_ns`, and copies the resulting state to `kernel`.
    pub fn run(
        &mut self,
        kernel: &mut Kernel,
        frame: &[u8],
        now_ns: u64,
    ) -> std::result::Result<Outcome, TestRunError> {
        self.inspector.set_now(now_ns);
        let (code, bytes) = test_run(&self.program, frame, &mut self.output)?;
        let action = self.hook.action(code, frame, &self.output[..bytes])?;
        let before = kernel.counters;
        self.inspector.fetch_counters(kernel)?;
        self.inspector.fetch(kernel);
        outcome(kernel, &before, action)
    }

    /// Copies the maps to `kernel`, except for the counters, which only the programs change.
    pub fn fetch(&self, kernel: &mut Kernel) {
        self.inspector.fetch(kernel);
    }

    /// Marks all next hops as resolved, as the neighbour watcher does after a member joins or moves.
    pub fn resolve_all(&self) {
        self.inspector.resolve_all();
    }

    /// Counts a broadcast template, as the egress program does.
    pub fn count_template(&self) {
        self.inspector.count_template();
    }

    /// Records that the copy of `op` for `peer` failed, as the egress program does (L7).
    pub fn record_missed(&self, op: OpNumber, view: View, peer: usize) {
        self.inspector.record_missed(op, view, peer);
    }
}

/// Runs the program once. Returns its return code and the length of its output.
fn test_run(program: &OwnedFd, frame: &[u8], out: &mut [u8]) -> io::Result<(u32, usize)> {
    let mut opts = libbpf_sys::bpf_test_run_opts {
        sz: size_of::<libbpf_sys::bpf_test_run_opts>(),
        data_in: frame.as_ptr().cast(),
        data_out: out.as_mut_ptr().cast(),
        data_size_in: frame.len() as u32,
        data_size_out: out.len() as u32,
        ..Default::default()
    };
    // SAFETY: the options and both buffers have the stated sizes.
    check(unsafe { libbpf_sys::bpf_prog_test_run_opts(program.as_raw_fd(), &raw mut opts) })?;
    Ok((opts.retval, opts.data_size_out as usize))
}

/// Derives a run's outcome from the one counter that it incremented, apart from `Rang`, which counts wake-ups of user space.
pub fn outcome(
    kernel: &Kernel,
    before: &[u64; Verdict::ALL.len()],
    action: Action,
) -> std::result::Result<Outcome, TestRunError> {
    let increase = |verdict: &Verdict| kernel.counter(*verdict) - before[*verdict as usize];
    let counted = Verdict::ALL.iter().filter(|verdict| **verdict != Verdict::Rang && increase(verdict) != 0);
    match counted.copied().collect::<Vec<_>>()[..] {
        [verdict] if increase(&verdict) == 1 => {
            Ok(Outcome { verdict, action, rang: increase(&Verdict::Rang) != 0 })
        }
        ref verdicts => Err(TestRunError::Counters(verdicts.to_vec())),
    }
}
