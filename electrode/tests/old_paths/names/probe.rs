//! `electrode::probe`.

use std::fmt::{Debug, Display};

use serde::Serialize;

use electrode::inspect::Attachment;
use electrode::privileges::Capability;
use electrode::probe::{self, Capabilities, InterfaceReport, Kernel, Need, Report, Trial};

pub fn names() {
    let _ = |held: Vec<&'static str>, needed: Vec<Need>, missing: Vec<&'static str>| Capabilities {
        held,
        needed,
        missing,
    };
    implements!(Capabilities: Send + Sync + Clone + Debug + Eq + Serialize);

    let _ = |capability: Capability, held: bool| Need { capability, held };
    implements!(Need: Send + Sync + Clone + Debug + Eq + Serialize + Display);

    let _ = |name: String,
             index: u32,
             kind: Option<String>,
             mtu: u32,
             ethernet: bool,
             up: bool,
             native_xdp: Option<bool>,
             programs: Vec<Attachment>,
             hook: &'static str,
             reason: String| InterfaceReport {
        name,
        index,
        kind,
        mtu,
        ethernet,
        up,
        native_xdp,
        programs,
        hook,
        reason,
        carrier_route: false,
    };
    implements!(InterfaceReport: Send + Sync + Clone + Debug + Serialize);

    let _: (u32, u32) = probe::FLOOR;

    let _ = |release: String,
             version: Option<(u32, u32)>,
             new_enough: bool,
             tc: &'static str,
             btf: bool,
             jit: Option<u32>,
             unprivileged_bpf_disabled: Option<u32>,
             memlock_bytes: Option<u64>,
             trial: Trial| Kernel {
        release,
        version,
        new_enough,
        tc,
        btf,
        jit,
        unprivileged_bpf_disabled,
        memlock_bytes,
        trial,
    };
    implements!(Kernel: Send + Sync + Clone + Debug + Serialize);

    let _: (u32, u32) = probe::TCX;
    let _: fn() -> Option<(u32, u32)> = probe::kernel_version;

    let _ = |loads: bool, error: Option<String>, errno: Option<i32>| Trial { loads, error, errno };
    implements!(Trial: Send + Sync + Clone + Debug + Eq + Serialize + Display);

    let _ = |schema: u32,
             kernel_programs: bool,
             kernel: Kernel,
             capabilities: Capabilities,
             interfaces: Vec<InterfaceReport>,
             backend: &'static str,
             reasons: Vec<String>| Report {
        schema,
        kernel_programs,
        kernel,
        capabilities,
        interfaces,
        backend,
        reasons,
    };
    let _: fn(Report, &str) -> electrode::Result<Report> = Report::only;
    implements!(Report: Send + Sync + Clone + Debug + Serialize + Display);

    let _: fn() -> Report = probe::probe;
}
