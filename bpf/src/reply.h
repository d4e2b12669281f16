/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/*
 * Rewrites a packet into its reply: a PrepareOk (F9), a cached response (L14), or a Tail, which reports our last op
 * for a quorum read (L16). The checksums are correct for every kind of device.
 */
#ifndef ELEC_REPLY_H
#define ELEC_REPLY_H

#include "auth.h"

#define ELEC_ACK_TTL 64

/*
 * Addresses the copied Ethernet header to the next hop, because a frame's source need not lead back to its sender.
 * Without a next hop, the source is the best guess. If that is wrong, the socket takes over and resolves it (F13).
 */
static __always_inline void elec_address_reply(struct elec_frame *f, struct elec_control *c, __u64 hop)
{
	__u8 *to = f->l3.eth.h_dest, *from = f->l3.eth.h_source;
	__u64 own = *(volatile __u64 *)&c->own_mac;

	if (!(hop & ELEC_MAC_VALID))
		hop = *(__u32 *)from | (__u64)*(__u16 *)(from + 4) << 32;
	*(__u16 *)to = hop;
	*(__u32 *)(to + 2) = hop >> 16;
	*(__u32 *)from = own;
	*(__u16 *)(from + 4) = own >> 32;
}

/* Swaps the IP addresses and ports in the copied headers, and sets their lengths for a reply of `payload_bytes`. */
static __always_inline void elec_reverse_headers(struct elec_frame *f, __u32 payload_bytes)
{
	__u16 bytes = ELEC_L4_BYTES + payload_bytes;
	__be16 port = f->l4.udp.source;

	if (elec_params.ipv6) {
		/* Swap word by word. A whole address would take stack space in every inlined copy of this function. */
#pragma unroll
		for (int i = 0; i < 4; i++) {
			__be32 word = f->l3.v6.saddr.in6_u.u6_addr32[i];

			f->l3.v6.saddr.in6_u.u6_addr32[i] = f->l3.v6.daddr.in6_u.u6_addr32[i];
			f->l3.v6.daddr.in6_u.u6_addr32[i] = word;
		}
		f->l3.v6.hop_limit = ELEC_ACK_TTL;
		f->l3.v6.payload_len = bpf_htons(bytes);
	} else {
		__be32 addr = f->l3.v4.saddr;

		f->l3.v4.saddr = f->l3.v4.daddr;
		f->l3.v4.daddr = addr;
		f->l3.v4.ttl = ELEC_ACK_TTL;
		f->l3.v4.tot_len = bpf_htons(sizeof(struct iphdr) + bytes);
		f->l3.v4.check = 0;
		f->l3.v4.check = ~elec_sum_ipv4(f);
	}

	f->l4.udp.source = f->l4.udp.dest;
	f->l4.udp.dest = port;
	f->l4.udp.len = bpf_htons(bytes);
	f->l4.hdr.payload_bytes = payload_bytes;
	f->l4.hdr.sender = elec_params.self;
	f->l4.hdr.incarnation = elec_params.incarnation;
	f->l4.hdr.commit = 0;
}

/* Builds the headers of an ack or Tail. They depend only on this packet and the log (A2). */
static __always_inline void elec_ack_headers(struct elec_frame *f)
{
	struct elec_hdr *h = &f->l4.hdr;
	__u32 requester = h->incarnation;

	h->targets = 1u << (h->sender & 31);
	elec_reverse_headers(f, 0);
	/* L2: the reply is only for the incarnation that sent the request. */
	h->commit = requester;
	/* view, first, last, round_tag, leader_epoch, group, config_hash and the key echo the Prepare. */
	h->kind = h->kind == ELEC_KIND_ASK_TAIL ? ELEC_KIND_TAIL : ELEC_KIND_PREPARE_OK;
	h->flags &= ELEC_FLAG_KEY_1;
	h->auth_tag = elec_ack_tag(f);
}

/* Builds the headers of a Message to a client. */
static __always_inline void elec_response_headers(struct elec_frame *f, __u64 view, __u32 payload_bytes)
{
	struct elec_hdr *h = &f->l4.hdr;

	elec_reverse_headers(f, payload_bytes);
	h->flags = 0;
	h->targets = 0;
	h->view = view;
	h->first = 0;
	h->last = 0;
	h->round_tag = 0;
	h->leader_epoch = ELEC_FROM_KERNEL;
	h->auth_tag = 0;
}

/* Resizes the frame for this payload length. On failure, the frame is unchanged. */
static __always_inline long elec_resize(void *ctx, bool xdp, struct elec_frame *f, __u32 payload_bytes)
{
	__u32 bytes = elec_l4_off() + ELEC_L4_BYTES + payload_bytes;

	if (f->bytes == bytes)
		return 0;
	return xdp ? bpf_xdp_adjust_tail(ctx, (int)bytes - (int)f->bytes) : bpf_skb_change_tail(ctx, bytes, 0);
}

/* Sum of the new datagram and pseudo-header, with a zero checksum field. `payload` is the payload's sum. */
static __always_inline __u32 elec_datagram_sum(struct elec_frame *f, __u64 payload)
{
	f->l4.udp.check = 0;
	return elec_fold(elec_sum_pseudo(f) + f->l4.udp.len + elec_sum(&f->l4, sizeof(f->l4)) + payload);
}

static __always_inline long elec_store_xdp(struct xdp_md *xdp, struct elec_frame *f, __u64 payload)
{
	__u32 l4 = elec_l4_off(), sum;

	/*
	 * Recompute the checksum, because the incoming one may have been partial. In generic mode, such a packet stays
	 * CHECKSUM_PARTIAL, so the field must hold the pseudo-header's sum.
	 */
	if (elec_params.xdp_generic && f->partial)
		sum = elec_fold(elec_sum_pseudo(f) + f->l4.udp.len);
	else
		sum = ~elec_datagram_sum(f, payload) & 0xffff;
	f->l4.udp.check = sum ? sum : 0xffff;
	if (bpf_xdp_store_bytes(xdp, 0, &f->l3.eth, l4))
		return -1;
	return bpf_xdp_store_bytes(xdp, l4, &f->l4, sizeof(f->l4));
}

/*
 * At TC, the field must hold the pseudo-header's sum if the packet is CHECKSUM_PARTIAL, and the full checksum if not.
 * Only bpf_l4_csum_replace knows which, so it gets two differences: that of the pseudo-header's length, and that of
 * all the rest, which it ignores for CHECKSUM_PARTIAL. `check` and `len` are the incoming packet's values.
 */
static __always_inline long elec_store_tc(struct __sk_buff *skb, struct elec_frame *f, __u64 payload, __u32 check,
					  __u32 len)
{
	const __u32 l4 = elec_l4_off(), at = l4 + offsetof(struct udphdr, check);
	__u32 pseudo = elec_fold((__u64)f->l4.udp.len + (~len & 0xffff));
	__u32 rest = elec_fold((__u64)elec_datagram_sum(f, payload) + (~pseudo & 0xffff) + check);

	f->l4.udp.check = check;
	if (bpf_skb_store_bytes(skb, 0, &f->l3.eth, l4, 0) ||
	    bpf_skb_store_bytes(skb, l4, &f->l4, sizeof(f->l4), 0))
		return -1;
	if (bpf_l4_csum_replace(skb, at, 0, pseudo, BPF_F_PSEUDO_HDR | BPF_F_MARK_MANGLED_0))
		return -1;
	return bpf_l4_csum_replace(skb, at, 0, rest, BPF_F_MARK_MANGLED_0);
}

/* Rewrites a member's packet into its ack or Tail, and returns `verdict` if it is to be sent. */
static __always_inline int elec_reply(void *ctx, bool xdp, struct elec_frame *f, struct elec_control *c, int verdict)
{
	__u32 check = f->l4.udp.check, len = f->l4.udp.len, sender = f->l4.hdr.sender & 31;
	__u64 hop = *(volatile __u64 *)&c->next_hop[elec_clamp(0, sender, ELEC_MEMBERS_MAX - 1)];

	/* F13: user space replies instead. It takes a Prepare that is already logged for a duplicate (F8). */
	if ((f->l4.hdr.leader_epoch & ELEC_EPOCH_SOCKET_REPLY) | (hop & ELEC_HOP_STACK_ONLY))
		return ELEC_PASS_OFFLOAD_OFF;
	elec_address_reply(f, c, hop);
	elec_ack_headers(f);
	if (elec_resize(ctx, xdp, f, 0) || (xdp ? elec_store_xdp(ctx, f, 0) : elec_store_tc(ctx, f, 0, check, len)))
		return ELEC_DROP_ACK_FAILED;
	return verdict;
}

/* Writes the response in the scratch payload to the frame, which has already been resized. */
static __always_inline long elec_reply_from_scratch(void *ctx, bool xdp, struct elec_frame *f, __u32 n)
{
	__u32 check = f->l4.udp.check, len = f->l4.udp.len, zero = 0, at = elec_l4_off() + ELEC_L4_BYTES;
	struct elec_scratch *scratch = bpf_map_lookup_elem(&elec_scratch, &zero);
	__u64 sum;

	if (!scratch)
		return -1;
	n = elec_clamp(1, n, ELEC_PAYLOAD_BYTES_MAX);
	elec_response_headers(f, ((struct elec_response_hdr *)scratch->payload)->view, n);
	if (xdp ? bpf_xdp_store_bytes(ctx, at, scratch->payload, n) : bpf_skb_store_bytes(ctx, at, scratch->payload, n, 0))
		return -1;
	sum = elec_sum_scratch(scratch, n);
	return xdp ? elec_store_xdp(ctx, f, sum) : elec_store_tc(ctx, f, sum, check, len);
}

#endif
