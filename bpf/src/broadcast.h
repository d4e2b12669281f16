/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/*
 * Leader, TC egress: turns a broadcast template into one copy per peer (paper section 4.1; rule L7).
 *
 * A template is a datagram from the endpoint's socket, identified by its cookie, to a multicast address. It thus needs
 * no neighbour resolution and depends on no peer. Each copy is a clone with the peer's addresses, and the template
 * itself becomes the last copy. Copies pass this hook again, and are ignored because they are unicast.
 */
#ifndef ELEC_BROADCAST_H
#define ELEC_BROADCAST_H

#include "frame.h"
#include "words.h"

/*
 * This runs on every outgoing packet, so it reads the packet in place. Our socket's packets have their headers in
 * the linear part.
 */
static __always_inline bool elec_is_template(struct __sk_buff *skb)
{
	const volatile __u32 *to = (const volatile __u32 *)elec_params.template_addr;
	__u8 *data = (__u8 *)(long)skb->data, *end = (__u8 *)(long)skb->data_end;

	if (elec_params.ipv6) {
		struct ipv6hdr *ip = (struct ipv6hdr *)(data + ETH_HLEN);
		const __u32 *dst = (const __u32 *)&ip->daddr;

		if (data + ELEC_V6_L4 > end || ((struct ethhdr *)data)->h_proto != bpf_htons(ETH_P_IPV6) ||
		    dst[0] != to[0] || dst[1] != to[1] || dst[2] != to[2] || dst[3] != to[3] ||
		    ip->nexthdr != IPPROTO_UDP)
			return false;
	} else {
		struct iphdr *ip = (struct iphdr *)(data + ETH_HLEN);

		if (data + ELEC_V4_L4 > end || ((struct ethhdr *)data)->h_proto != bpf_htons(ETH_P_IP) ||
		    ip->daddr != to[3] || ip->protocol != IPPROTO_UDP || ip->ihl != 5)
			return false;
	}
	return bpf_get_socket_cookie(skb) == elec_params.socket_cookie;
}

/* The state of a broadcast in progress. */
struct elec_template {
	struct elec_member dest; /* the packet's current destination */
	__u64 view;
	__u64 last;
	__u32 targets; /* the peers that still need a copy */
	__u8 kind;
	__u8 broken; /* rewriting the destination has failed */
	__u16 datagrams; /* more than one in a GSO batch */
};

/* Records a failed copy in the template's first round, so that user space resends it (L6, L7). */
static __always_inline void elec_record_missed(const struct elec_template *tmpl, __u32 peer, enum elec_verdict verdict)
{
	__u32 index = tmpl->last & (elec_params.window - 1);
	struct elec_round *round = bpf_map_lookup_elem(&elec_rounds, &index);

	elec_count_many(verdict, tmpl->datagrams);
	if (tmpl->kind == ELEC_KIND_PREPARE && round && round->op == tmpl->last &&
	    round->view == tmpl->view)
		__sync_fetch_and_or(&round->missed, 1u << (peer & 31));
}

/* Rewrites the destination's IP address, port and MAC address, and both checksums. */
static __always_inline long elec_readdress(struct __sk_buff *skb, const struct elec_member *from,
					   const struct elec_member *to, __u64 hop)
{
	const __u32 l4 = elec_l4_off(), check = l4 + offsetof(struct udphdr, check);
	__u32 *old = (__u32 *)from->addr, *new = (__u32 *)to->addr;
	struct udphdr *udp;
	__u8 *data, *end;
	__u64 addresses;

	/* The checksum helper also unshares the headers, which the previous clone may still reference. */
	if (elec_params.ipv6) {
		__u32 diff = bpf_csum_diff((__be32 *)old, 16, (__be32 *)new, 16, 0);

		if (bpf_l4_csum_replace(skb, check, 0, diff, BPF_F_PSEUDO_HDR | BPF_F_MARK_MANGLED_0))
			return -1;
	} else if (bpf_l4_csum_replace(skb, check, old[3], new[3],
				       BPF_F_PSEUDO_HDR | BPF_F_MARK_MANGLED_0 | 4)) {
		return -1;
	}
	if (from->port_be != to->port_be &&
	    bpf_l4_csum_replace(skb, check, from->port_be, to->port_be, BPF_F_MARK_MANGLED_0 | 2))
		return -1;

	data = (__u8 *)(long)skb->data;
	end = (__u8 *)(long)skb->data_end;
	if (data + ELEC_V4_L4 + sizeof(struct udphdr) > end)
		return -1;
	struct ethhdr *eth = (struct ethhdr *)data;

	*(__u32 *)eth->h_dest = hop;
	*(__u16 *)(eth->h_dest + 4) = hop >> 32;
	if (elec_params.ipv6) {
		if (data + ELEC_V6_L4 + sizeof(struct udphdr) > end)
			return -1;
		__builtin_memcpy(&((struct ipv6hdr *)(data + ETH_HLEN))->daddr, to->addr, 16);
		udp = (struct udphdr *)(data + ELEC_V6_L4);
		addresses = elec_sum_address((__u8 *)&((struct ipv6hdr *)(data + ETH_HLEN))->saddr) +
			    elec_sum_address(to->addr);
	} else {
		struct iphdr *ip = (struct iphdr *)(data + ETH_HLEN);
		__u64 sum = (__u16)~ip->check + (__u64)(__u32)~old[3] + new[3];

		ip->check = ~elec_fold(sum);
		ip->daddr = new[3];
		udp = (struct udphdr *)(data + ELEC_V4_L4);
		addresses = (__u64)ip->saddr + new[3];
	}
	udp->dest = to->port_be;
	/*
	 * Segmentation expects the pseudo-header sum in a GSO batch. Without TX checksum offload the batch is not
	 * CHECKSUM_PARTIAL, so bpf_l4_csum_replace has updated the field as if it were a full checksum.
	 */
	if (skb->gso_size)
		udp->check = elec_fold(addresses + bpf_htons(IPPROTO_UDP) + udp->len);
	return 0;
}

/*
 * Sends a copy to one member, if it is a target. Returns 1 if the packet itself has become the last copy, else 0.
 *
 * It is a global function so that the verifier checks it once. Inlined, its paths multiply with every member:
 * 9 members took 670,000 instructions, and 12 were rejected.
 */
__noinline int elec_copy(struct __sk_buff *skb, struct elec_template *tmpl, __u32 peer)
{
	struct elec_control *c = elec_control_get();
	const struct elec_config *cfg = elec_config_get();
	__u32 bit;
	__u64 hop;

	if (!tmpl || !c || !cfg || peer >= ELEC_MEMBERS_MAX)
		return 0;
	bit = 1u << peer;
	if (!(tmpl->targets & bit))
		return 0;
	tmpl->targets &= ~bit;
	hop = *(volatile __u64 *)&c->next_hop[peer];
	if (!(hop & ELEC_MAC_VALID)) {
		elec_record_missed(tmpl, peer, ELEC_CLONE_UNRESOLVED);
		return 0;
	}
	/* Once a rewrite has failed, the headers are unreliable, so no further copy is sent. */
	if (tmpl->broken || elec_readdress(skb, &tmpl->dest, &cfg->members[peer], hop)) {
		tmpl->broken = 1;
		elec_record_missed(tmpl, peer, ELEC_CLONE_FAILED);
		return 0;
	}
	tmpl->dest = cfg->members[peer];
	if (!tmpl->targets) {
		elec_count_many(ELEC_CLONE_SENT, tmpl->datagrams);
		return 1;
	}
	if (bpf_clone_redirect(skb, skb->ifindex, 0))
		elec_record_missed(tmpl, peer, ELEC_CLONE_FAILED);
	else
		elec_count_many(ELEC_CLONE_SENT, tmpl->datagrams);
	return 0;
}

static __always_inline int elec_broadcast(struct __sk_buff *skb)
{
	struct elec_template tmpl = {};
	struct elec_l4 l4;
	struct elec_control *control = elec_control_get();
	__u32 n = elec_params.members;

	if (!elec_is_template(skb))
		return TC_ACT_UNSPEC;
	tmpl.datagrams = skb->gso_segs ?: 1;
	/* The ELEC_CARRIER counters count broadcast templates. */
	elec_count_many(ELEC_CARRIER, tmpl.datagrams);
	/* Atomic, because the TX thread also sends templates. */
	if (control)
		__sync_fetch_and_add(&control->templates, tmpl.datagrams);
	if (bpf_skb_load_bytes(skb, elec_l4_off(), &l4, sizeof(l4)) || l4.hdr.magic != ELEC_MAGIC) {
		elec_count(ELEC_CARRIER_MALFORMED);
		return TC_ACT_SHOT;
	}
	tmpl.targets = l4.hdr.targets & ~(1u << (elec_params.self & 31));
	if (n < 32)
		tmpl.targets &= (1u << n) - 1;
	tmpl.kind = l4.hdr.kind;
	tmpl.view = l4.hdr.view;
	tmpl.last = l4.hdr.last;
	tmpl.dest.port_be = l4.udp.dest;
	/* Copy through a volatile pointer. Otherwise the compiler assumes that the load-time constants are zero. */
	for (int i = 0; i < 4; i++)
		((__u32 *)tmpl.dest.addr)[i] = ((const volatile __u32 *)elec_params.template_addr)[i];

	for (__u32 peer = 0; peer < ELEC_MEMBERS_MAX && peer < n; peer++)
		if (elec_copy(skb, &tmpl, peer))
			return TC_ACT_UNSPEC;
	/* The packet did not become the last copy. A template must never be sent as multicast (L7). */
	return TC_ACT_SHOT;
}

#endif
