//! Loads the real eBPF bytecode for a simulated host, and reports its failures.

use electrode::Result;
use electrode::config::EndpointConfig;
use electrode::internal::simulation::FastPath;

use super::check::Violation;
#[cfg(all(feature = "ebpf", target_os = "linux"))]
use super::frame::MAC;

#[cfg(not(all(feature = "ebpf", target_os = "linux")))]
pub(super) use self::stub::{Object, TestRunError};
#[cfg(all(feature = "ebpf", target_os = "linux"))]
pub(super) use electrode::internal::simulation::{Bytecode as Object, TestRunError};

/// How a simulation executes the kernel programs.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "clap", derive(clap::ValueEnum))]
pub enum Programs {
    /// A model that can be preempted between any two steps.
    #[default]
    #[cfg_attr(feature = "clap", value(name = "model"))]
    Stepped,
    /// The model, with each program run atomically.
    Whole,
    /// The real bytecode, run atomically; needs the privileges to load it.
    Bytecode,
    /// The same seed with `whole` and with `bytecode`: a difference is a violation.
    Compare,
}

/// Loads the programs for a new incarnation. The hook is fixed per seed and member. It is drawn from a
/// separate generator, so that the run matches one without bytecode.
#[cfg(all(feature = "ebpf", target_os = "linux"))]
pub(super) fn load(seed: u64, config: &EndpointConfig, now: u64) -> Result<(Object, Box<dyn FastPath>)> {
    use electrode::internal::simulation::TestHook;
    let mut rng = fastrand::Rng::with_seed(seed.rotate_left(17) ^ u64::from(config.me.0));
    let hook = if rng.bool() { TestHook::Tc } else { TestHook::Xdp };
    Object::load(config, hook, MAC, now)
}

#[cfg(not(all(feature = "ebpf", target_os = "linux")))]
pub(super) fn load(_: u64, _: &EndpointConfig, _: u64) -> Result<(Object, Box<dyn FastPath>)> {
    Err(electrode::internal::simulation::kernel_programs().expect_err("this build has no eBPF support"))
}

/// Converts a failed test run into a violation. Programs must pass frames on unmodified (C7); other errors
/// are failures of the harness.
pub(super) fn to_violation(node: usize, error: &TestRunError) -> Violation {
    #[cfg(all(feature = "ebpf", target_os = "linux"))]
    let checker = if matches!(error, TestRunError::Changed) { "C7" } else { "bytecode" };
    #[cfg(not(all(feature = "ebpf", target_os = "linux")))]
    let checker = "bytecode";
    Violation::new(checker, node, error.to_string())
}

/// Stubs for builds without kernel programs.
#[cfg(not(all(feature = "ebpf", target_os = "linux")))]
mod stub {
    use electrode::internal::model::{Kernel, Outcome};
    use electrode::types::{OpNumber, View};

    pub(in super::super) enum Object {}
    pub(in super::super) type TestRunError = std::convert::Infallible;

    impl Object {
        pub(crate) fn run(&mut self, _: &mut Kernel, _: &[u8], _: u64) -> Result<Outcome, TestRunError> {
            match *self {}
        }

        pub(crate) fn fetch(&self, _: &mut Kernel) {
            match *self {}
        }

        pub(crate) fn resolve_all(&self) {
            match *self {}
        }

        pub(crate) fn count_template(&self) {
            match *self {}
        }

        pub(crate) fn record_missed(&self, _: OpNumber, _: View, _: usize) {
            match *self {}
        }
    }
}
