/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/*
 * TC egress: paces long messages between members by setting their earliest departure time (EDT), which an fq qdisc
 * enforces. A state transfer is thus sent evenly, and builds no queue in front of Prepares and replies.
 */
#ifndef ELEC_PACE_H
#define ELEC_PACE_H

#include "frame.h"

#define ELEC_PACED_BYTES_MIN 512
/* The maximum delay. A sender that keeps exceeding the rate is not throttled further. */
#define ELEC_PACE_HORIZON_NS 50000000

static __always_inline void elec_pace(struct __sk_buff *skb)
{
	struct elec_control *c;
	struct elec_l4 l4;
	__u64 now, at;

	if (skb->len < ELEC_PACED_BYTES_MIN)
		return;
	c = elec_control_get();
	if (!c || !c->pace_kib_ns || bpf_get_socket_cookie(skb) != elec_params.socket_cookie)
		return;
	if (bpf_skb_load_bytes(skb, elec_l4_off(), &l4, sizeof(l4)) || l4.hdr.magic != ELEC_MAGIC ||
	    l4.hdr.kind != ELEC_KIND_MESSAGE || !l4.hdr.targets)
		return;
	/* Only one thread at a time sends on this socket. */
	now = bpf_ktime_get_ns();
	at = c->next_departure_ns > now ? c->next_departure_ns : now;
	if (at > now + ELEC_PACE_HORIZON_NS)
		at = now + ELEC_PACE_HORIZON_NS;
	c->next_departure_ns = at + (skb->len * c->pace_kib_ns >> 10);
	skb->tstamp = at;
}

#endif
