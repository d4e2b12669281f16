//! Compares the programs' verification cost with the baseline in `verifier.toml`.
//!
//! The kernel verifies at most a million instructions per program, and verification delays every start. The
//! project's own limit is 60,000 on any system. With the baseline's kernel and compiler, the test also fails
//! if the cost rises by more than 10 %.

use std::collections::BTreeMap;
use std::io::Write;
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::process::Command;

use electrode_bpf::ElectrodeSkelBuilder;
use electrode_bpf::types::{elec_params, elec_slot_hdr};
use libbpf_rs::skel::{OpenSkel, SkelBuilder};
use serde::Deserialize;

/// The limit on verified instructions, for any kernel and compiler. Linux 7 on aarch64 needs the most.
const INSTRUCTIONS_MAX: u32 = 60_000;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Baseline {
    /// Kernel series, as in `6.18`.
    kernel: String,
    /// Major version of clang.
    clang: String,
    /// The cost of each program's most expensive variant.
    instructions: BTreeMap<String, u32>,
}

fn verified_instructions(program: BorrowedFd<'_>) -> u32 {
    let mut info = libbpf_sys::bpf_prog_info::default();
    let mut bytes = size_of_val(&info) as u32;
    // SAFETY: the pointer and the size describe `info`.
    let result =
        unsafe { libbpf_sys::bpf_prog_get_info_by_fd(program.as_raw_fd(), &raw mut info, &raw mut bytes) };
    assert_eq!(result, 0, "information on a program");
    info.verified_insns
}

/// Loads the programs with these constants, and updates each one's maximum cost.
fn load(params: elec_params, worst: &mut BTreeMap<&'static str, u32>) {
    let mut storage = MaybeUninit::uninit();
    let mut open = ElectrodeSkelBuilder::default().open(&mut storage).unwrap();
    open.maps.rodata_data.as_deref_mut().unwrap().elec_params = params;
    open.maps.elec_slots.set_max_entries(params.slots).unwrap();
    // Size the slots as an endpoint does, so that the verifier rejects writes beyond them.
    let slot_bytes = size_of::<elec_slot_hdr>() + params.slot_payload_bytes as usize + 8;
    open.maps.elec_slots.set_value_size(slot_bytes.next_multiple_of(8) as u32).unwrap();
    open.maps.elec_rounds.set_max_entries(params.window).unwrap();
    open.maps.elec_cache.set_max_entries(params.cache_slots.max(1)).unwrap();
    open.maps.elec_clients.set_max_entries(params.cache_slots.max(1)).unwrap();
    let skel = open.load().unwrap_or_else(|e| panic!("load: {e:#}"));
    for (name, program) in [
        ("elec_tx", skel.progs.elec_tx.as_fd()),
        ("elec_rx_tc", skel.progs.elec_rx_tc.as_fd()),
        ("elec_rx_xdp", skel.progs.elec_rx_xdp.as_fd()),
    ] {
        let most = worst.entry(name).or_default();
        *most = (*most).max(verified_instructions(program));
    }
}

/// Returns the combinations of load-time constants, which determine the code that the verifier prunes.
fn variants() -> Vec<elec_params> {
    let base = elec_params {
        ifindex: 2,
        slots: 64,
        window: 64,
        offload_broadcast: 1,
        offload_fast_ack: 1,
        offload_quorum: 1,
        ..Default::default()
    };
    let mut all = Vec::new();
    for bits in 0u8..32 {
        let flag = |bit: u8| bits >> bit & 1;
        // The usual payload limits of IPv4 and IPv6, and an odd size.
        for (members, slot_payload_bytes) in
            [(2, 1392), (32, 1392), (32, if flag(0) == 1 { 1372 } else { 257 })]
        {
            all.push(elec_params {
                members,
                slot_payload_bytes,
                ipv6: flag(0),
                lease_required: flag(2),
                xdp_generic: flag(3),
                authenticated: flag(4),
                cache_slots: 64 * u32::from(flag(1)),
                ..base
            });
        }
    }
    all
}

/// Returns the major version of the clang that compiled the programs, if it is installed.
fn clang() -> Option<String> {
    let output =
        Command::new(option_env!("ELECTRODE_CLANG").unwrap_or("clang")).arg("-dumpversion").output().ok()?;
    Some(String::from_utf8_lossy(&output.stdout).split('.').next()?.trim().to_owned())
}

#[test]
fn verification_cost_is_within_baseline() {
    require!(root);
    let mut worst = BTreeMap::new();
    variants().into_iter().for_each(|params| load(params, &mut worst));
    // Write directly to stderr, because `scripts/kernels` parses these lines and the test harness would capture `println`.
    for (name, instructions) in &worst {
        writeln!(std::io::stderr(), "VERIFIED {name} {instructions}").unwrap();
    }

    let baseline: Baseline = toml::from_str(include_str!("verifier.toml")).unwrap();
    let (major, minor) = electrode::probe::kernel_version().expect("a kernel has a version");
    let comparable =
        baseline.kernel == format!("{major}.{minor}") && clang().as_deref() == Some(&baseline.clang);
    assert_eq!(worst.len(), baseline.instructions.len());
    for (name, instructions) in worst {
        assert!(instructions > 0, "the kernel reports no instruction count for {name}");
        assert!(instructions <= INSTRUCTIONS_MAX, "{name} takes {instructions}");
        let recorded = baseline.instructions[name];
        assert!(
            !comparable || instructions * 10 <= recorded * 11,
            "{name} takes {instructions} instructions, {recorded} are on record: make it cheaper, or write the new \
             figure and why into verifier.toml"
        );
    }
}

/// With authentication, the cost grows with the payload size, because the verifier follows two loops through
/// every word of the payload.
#[test]
fn jumbo_frame_variants_stay_below_kernel_limit() {
    require!(root);
    let mut worst = BTreeMap::new();
    let is_expensive = |params: &elec_params| params.members == 2 && params.cache_slots > 0;
    for params in variants()
        .into_iter()
        .filter(is_expensive)
        .filter(|params| params.lease_required == params.xdp_generic)
    {
        load(
            elec_params { members: 32, slot_payload_bytes: 8892 - 20 * u32::from(params.ipv6), ..params },
            &mut worst,
        );
    }
    assert!(worst.values().all(|instructions| (1..=300_000).contains(instructions)), "{worst:?}");
}
