//! Lists an endpoint's kernel objects, for leak checks.

use std::path::Path;

use electrode::fabric::NetNs;
use libbpf_rs::query::{LinkInfoIter, MapInfoIter, ProgInfoIter, ProgInfoQueryOptions};

use super::foreign::{ForeignHook, command, tcx_programs};
use super::victim::Attachment;

/// The IDs of an endpoint's BPF objects.
#[derive(Debug, Default)]
pub struct BpfObjects {
    pub programs: Vec<u32>,
    pub maps: Vec<u32>,
    pub links: Vec<u32>,
    pub btf: Vec<u32>,
}

impl BpfObjects {
    /// Finds the Electrode programs attached in a namespace, and their maps, links and BTF.
    pub fn in_namespace(netns: &NetNs) -> Self {
        let mut attached: Vec<u32> = [ForeignHook::TcxIngress, ForeignHook::TcxEgress]
            .into_iter()
            .flat_map(|p| tcx_programs(netns, p))
            .collect();
        for (line, mark) in [
            ("ip -details link show dev eth0", "prog/xdp id "),
            ("tc filter show dev eth0 ingress", " id "),
            ("tc filter show dev eth0 egress", " id "),
        ] {
            let text = command(netns, line);
            attached.extend(
                text.split(mark).skip(1).filter_map(|rest| rest.split(' ').next()?.parse::<u32>().ok()),
            );
        }
        let mut objects = Self::default();
        let options = ProgInfoQueryOptions::default().include_map_ids(true);
        for program in ProgInfoIter::with_query_opts(options) {
            if attached.contains(&program.id) && program.name.to_string_lossy().starts_with("elec_") {
                objects.programs.push(program.id);
                objects.maps.extend(program.map_ids);
                objects.btf.push(program.btf_id);
            }
        }
        objects.btf.extend(MapInfoIter::default().filter(|m| objects.maps.contains(&m.id)).map(|m| m.btf_id));
        let links = LinkInfoIter::default().filter(|link| objects.programs.contains(&link.prog_id));
        objects.links = links.map(|link| link.id).collect();
        objects.normalized()
    }

    /// Like [`Self::in_namespace`], plus all BPF objects that process `pid` has open.
    pub fn by_process(netns: &NetNs, pid: u32) -> Self {
        let mut objects = Self::in_namespace(netns);
        let dir = Path::new("/proc").join(pid.to_string()).join("fdinfo");
        for info in std::fs::read_dir(dir).unwrap() {
            let info = std::fs::read_to_string(info.unwrap().path()).unwrap_or_default();
            for line in info.lines() {
                let Some((name, id)) = line.split_once(':') else { continue };
                let ids = match name {
                    "prog_id" => &mut objects.programs,
                    "map_id" => &mut objects.maps,
                    "link_id" => &mut objects.links,
                    "btf_id" => &mut objects.btf,
                    _ => continue,
                };
                ids.push(id.trim().parse().unwrap());
            }
        }
        objects.normalized()
    }

    fn normalized(mut self) -> Self {
        for ids in [&mut self.programs, &mut self.maps, &mut self.links, &mut self.btf] {
            ids.sort_unstable();
            ids.dedup();
            // A BTF ID of 0 means none.
            ids.retain(|id| *id != 0);
        }
        self
    }

    /// Returns the objects that still exist. It does not open them, because that would keep them alive.
    pub fn remaining(&self) -> Self {
        Self {
            programs: existing(&self.programs, libbpf_sys::bpf_prog_get_next_id),
            maps: existing(&self.maps, libbpf_sys::bpf_map_get_next_id),
            links: existing(&self.links, libbpf_sys::bpf_link_get_next_id),
            btf: existing(&self.btf, libbpf_sys::bpf_btf_get_next_id),
        }
    }

    pub fn are_freed(&self) -> bool {
        let remaining = self.remaining();
        [remaining.programs, remaining.maps, remaining.links, remaining.btf].iter().all(Vec::is_empty)
    }

    /// Asserts that these are the objects of an endpoint with all offloads.
    pub fn assert_complete(&self, attachment: Attachment) {
        assert_eq!(self.programs.len(), 2, "{attachment:?}: {self:?}");
        assert!(self.maps.len() >= 7 && !self.btf.is_empty(), "{attachment:?}: {self:?}");
        let links = match attachment {
            Attachment::Clsact => 0,
            // Without tcx, the egress program is a filter.
            Attachment::Xdp | Attachment::XdpGeneric if !super::has_tcx() => 1,
            _ => 2,
        };
        assert_eq!(self.links.len(), links, "{attachment:?}: {self:?}");
    }
}

fn existing(ids: &[u32], next_id: unsafe extern "C" fn(u32, *mut u32) -> i32) -> Vec<u32> {
    let in_use = |id: &u32| {
        let mut found = 0;
        // SAFETY: `found` is valid for writing.
        (unsafe { next_id(*id - 1, &raw mut found) }) == 0 && found == *id
    };
    ids.iter().copied().filter(in_use).collect()
}

/// Returns the namespace's qdiscs, filters, and XDP and tcx programs as text.
pub fn hook_listing(netns: &NetNs) -> Vec<String> {
    let mut lines = ["tc qdisc show", "tc filter show dev eth0 ingress", "tc filter show dev eth0 egress"]
        .map(|line| command(netns, line))
        .to_vec();
    let link = command(netns, "ip -details link show");
    lines.push(link.lines().filter(|line| line.contains("xdp")).collect());
    lines.push(format!(
        "{:?}",
        [ForeignHook::TcxIngress, ForeignHook::TcxEgress].map(|hook| tcx_programs(netns, hook))
    ));
    lines
}
