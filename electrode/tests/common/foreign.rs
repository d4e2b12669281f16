//! Minimal third-party BPF programs that share an interface with Electrode.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::process::Output;

use electrode::fabric::NetNs;
use libbpf_sys::bpf_insn;

use super::raw::ifindex;

#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub enum ForeignHook {
    TcxIngress,
    TcxEgress,
    Xdp,
    XdpGeneric,
}

/// A third-party program. Dropping it detaches it.
pub struct ForeignProgram {
    link: OwnedFd,
    pub id: u32,
}

impl Drop for ForeignProgram {
    fn drop(&mut self) {
        // Detach explicitly, because a child that another test has just forked may hold a copy of the descriptor.
        // SAFETY: `self.link` is the open descriptor of a link.
        unsafe { libbpf_sys::bpf_link_detach(self.link.as_raw_fd()) };
    }
}

/// Builds an instruction whose registers are both r0.
pub(super) fn insn(code: u8, off: i16, imm: i32) -> bpf_insn {
    bpf_insn { code, off, imm, ..Default::default() }
}

pub(super) const MOV64_IMM: u8 = 0xb7;
pub(super) const MOV64_REG: u8 = 0xbf;
pub(super) const EXIT: u8 = 0x95;

/// Builds the program `return value`.
fn constant_program(value: i32) -> Vec<bpf_insn> {
    vec![insn(MOV64_IMM, 0, value), insn(EXIT, 0, 0)]
}

/// Builds a TC program that drops IPv4 datagrams to one address and port.
fn drop_program(to: SocketAddr) -> Vec<bpf_insn> {
    const LD_ABS_W: u8 = 0x20;
    const LD_ABS_H: u8 = 0x28;
    const JNE_IMM: u8 = 0x55;
    const TC_ACT_SHOT: i32 = 2;
    const TCX_NEXT: i32 = -1;
    let IpAddr::V4(ip) = to.ip() else { panic!("IPv4 only") };
    // r6 = r1, because LD_ABS expects the context in r6.
    let mut keep_context = insn(MOV64_REG, 0, 0);
    keep_context.set_dst_reg(6);
    keep_context.set_src_reg(1);
    vec![
        keep_context,
        insn(LD_ABS_W, 0, 30),
        insn(JNE_IMM, 4, u32::from(ip) as i32),
        insn(LD_ABS_H, 0, 36),
        insn(JNE_IMM, 2, to.port().into()),
        insn(MOV64_IMM, 0, TC_ACT_SHOT),
        insn(EXIT, 0, 0),
        insn(MOV64_IMM, 0, TCX_NEXT),
        insn(EXIT, 0, 0),
    ]
}

pub(super) fn owned_fd(fd: i32, what: &str) -> OwnedFd {
    assert!(fd >= 0, "{what}: {}", io::Error::from_raw_os_error(-fd));
    // SAFETY: the descriptor is new and has no other owner.
    unsafe { OwnedFd::from_raw_fd(fd) }
}

pub(super) fn load(kind: u32, program: &[bpf_insn]) -> OwnedFd {
    // SAFETY: the strings are static, the pointer and the length describe `program`, and the options pointer may be null.
    let fd = unsafe {
        libbpf_sys::bpf_prog_load(
            kind,
            c"foreign".as_ptr(),
            c"GPL".as_ptr(),
            program.as_ptr(),
            program.len(),
            std::ptr::null_mut(),
        )
    };
    owned_fd(fd, "load a foreign program")
}

pub(super) fn attach(program: &OwnedFd, ifindex: u32, kind: u32, flags: u32) -> OwnedFd {
    let opts = libbpf_sys::bpf_link_create_opts {
        sz: size_of::<libbpf_sys::bpf_link_create_opts>(),
        flags,
        ..Default::default()
    };
    // SAFETY: `program` is a valid descriptor, and `opts.sz` is the size of `opts`.
    let fd =
        unsafe { libbpf_sys::bpf_link_create(program.as_raw_fd(), ifindex as i32, kind, &raw const opts) };
    owned_fd(fd, "attach a foreign program")
}

impl ForeignProgram {
    /// Attaches a TC program that drops datagrams to `to`. It runs after the existing programs.
    pub fn attach_drop(namespace: &NetNs, hook: ForeignHook, to: SocketAddr) -> Self {
        let kind = match hook {
            ForeignHook::TcxIngress => libbpf_sys::BPF_TCX_INGRESS,
            ForeignHook::TcxEgress => libbpf_sys::BPF_TCX_EGRESS,
            _ => panic!("{hook:?} is not TC"),
        };
        let program = load(libbpf_sys::BPF_PROG_TYPE_SCHED_CLS, &drop_program(to));
        Self::install(namespace, &program, kind, 0)
    }

    /// Attaches a TC program that passes every packet straight to the stack, so that later programs do not run.
    pub fn attach_tcx_pass(namespace: &NetNs) -> Self {
        const TCX_PASS: i32 = 0;
        let program = load(libbpf_sys::BPF_PROG_TYPE_SCHED_CLS, &constant_program(TCX_PASS));
        Self::install(namespace, &program, libbpf_sys::BPF_TCX_INGRESS, 0)
    }

    /// Attaches an XDP program that passes every packet.
    pub fn attach_xdp_pass(namespace: &NetNs, hook: ForeignHook) -> Self {
        const XDP_PASS: i32 = 2;
        let flags = match hook {
            ForeignHook::Xdp => 1 << 2,
            ForeignHook::XdpGeneric => 1 << 1,
            _ => panic!("{hook:?} is not XDP"),
        };
        let program = load(libbpf_sys::BPF_PROG_TYPE_XDP, &constant_program(XDP_PASS));
        Self::install(namespace, &program, libbpf_sys::BPF_XDP, flags)
    }

    fn install(namespace: &NetNs, program: &OwnedFd, kind: u32, flags: u32) -> Self {
        let link = namespace.run(|| attach(program, ifindex("eth0"), kind, flags)).unwrap();
        Self { link, id: program_id(program) }
    }
}

pub(super) fn program_id(program: &OwnedFd) -> u32 {
    let mut info = libbpf_sys::bpf_prog_info::default();
    let mut bytes = size_of_val(&info) as u32;
    // SAFETY: the pointer and the size describe `info`, whose array pointers are null.
    let result =
        unsafe { libbpf_sys::bpf_prog_get_info_by_fd(program.as_raw_fd(), &raw mut info, &raw mut bytes) };
    assert_eq!(result, 0);
    info.id
}

/// Returns the program IDs and link IDs on a tcx hook of eth0.
fn query_tcx(hook: ForeignHook) -> [Vec<u32>; 2] {
    let kind =
        if hook == ForeignHook::TcxEgress { libbpf_sys::BPF_TCX_EGRESS } else { libbpf_sys::BPF_TCX_INGRESS };
    let mut ids = [[0u32; 64]; 2];
    let [programs, links] = &mut ids;
    let mut opts = libbpf_sys::bpf_prog_query_opts {
        sz: size_of::<libbpf_sys::bpf_prog_query_opts>(),
        prog_ids: programs.as_mut_ptr(),
        link_ids: links.as_mut_ptr(),
        ..Default::default()
    };
    opts.__bindgen_anon_1.prog_cnt = programs.len() as u32;
    // SAFETY: `opts.sz` is the size of `opts`, and both ID arrays have `prog_cnt` elements.
    let result = unsafe { libbpf_sys::bpf_prog_query_opts(ifindex("eth0") as i32, kind, &raw mut opts) };
    assert!(result == 0, "query: {}", io::Error::from_raw_os_error(-result));
    // SAFETY: the count is what the kernel filled in.
    let count = unsafe { opts.__bindgen_anon_1.prog_cnt };
    ids.map(|ids| ids[..count as usize].to_vec())
}

/// Returns the IDs of the programs on a tcx hook of `eth0`, in the order in which they run. The list is empty
/// on kernels without tcx.
pub fn tcx_programs(namespace: &NetNs, hook: ForeignHook) -> Vec<u32> {
    if !super::has_tcx() {
        return Vec::new();
    }
    namespace.run(|| query_tcx(hook)).unwrap()[0].clone()
}

/// Detaches all links from a tcx hook of eth0, like `bpftool link detach`.
pub fn detach_tcx(namespace: &NetNs, hook: ForeignHook) {
    for id in &namespace.run(|| query_tcx(hook)).unwrap()[1] {
        // SAFETY: the call takes no pointers.
        let link = owned_fd(unsafe { libbpf_sys::bpf_link_get_fd_by_id(*id) }, "open a link");
        // SAFETY: an open descriptor.
        assert_eq!(unsafe { libbpf_sys::bpf_link_detach(link.as_raw_fd()) }, 0);
    }
}

/// Runs a command line, such as `ip` or `tc`, in a namespace and returns its standard output.
pub fn command(namespace: &NetNs, line: &str) -> String {
    let mut words = line.split_whitespace();
    let Output { status, stdout, stderr } = namespace
        .command(words.next().unwrap())
        .args(words)
        .output()
        .unwrap_or_else(|e| panic!("{line}: {e}"));
    assert!(status.success(), "{line}: {}", String::from_utf8_lossy(&stderr));
    String::from_utf8(stdout).unwrap()
}

/// Adds a classic BPF filter to the clsact qdisc that drops IPv4 datagrams to `to`. The filter is not removed automatically.
pub fn clsact_drop(namespace: &NetNs, direction: &str, to: SocketAddr) {
    let IpAddr::V4(ip) = to.ip() else { panic!("IPv4 only") };
    // ld [30]; jne ip; ldh [36]; jne port; ret TC_ACT_SHOT; ret TC_ACT_UNSPEC
    let code = format!(
        "6,32 0 0 30,21 0 3 {},40 0 0 36,21 0 1 {},6 0 0 2,6 0 0 4294967295",
        u32::from(ip),
        to.port()
    );
    let arguments = ["filter", "add", "dev", "eth0", direction, "bpf", "da", "bytecode", &code];
    let output = namespace.command("tc").args(arguments).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
