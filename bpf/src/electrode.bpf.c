// SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause)
/*
 * The entry points of Electrode's kernel programs:
 *
 *   elec_tx       TC egress: copies a broadcast to each peer (broadcast.h), and paces long messages (pace.h).
 *   elec_rx_tc    TC ingress: logs and acks Prepares, counts acks and serves cached reads (ingress.h).
 *   elec_rx_xdp   XDP: runs the same logic as elec_rx_tc.
 *
 * IDs such as F7 refer to paper-notes/rules.md. One object serves one endpoint; several may share an interface.
 */
#include "maps.h"
#include "broadcast.h"
#include "ingress.h"
#include "pace.h"

char LICENSE[] SEC("license") = "Dual BSD/GPL";

SEC("tcx/egress")
int elec_tx(struct __sk_buff *skb)
{
	elec_pace(skb);
	return elec_broadcast(skb);
}

SEC("tcx/ingress")
int elec_rx_tc(struct __sk_buff *skb)
{
	switch (elec_ingress_tc(skb)) {
	case ELEC_ACTION_DROP:
		return TC_ACT_SHOT;
	case ELEC_ACTION_REPLY:
		return bpf_redirect(skb->ifindex, 0);
	default:
		/* This equals TCX_NEXT, so other programs still run. */
		return TC_ACT_UNSPEC;
	}
}

/* Drivers split a jumbo frame across pages, and reject programs that do not declare support for frags. */
SEC("xdp.frags")
int elec_rx_xdp(struct xdp_md *xdp)
{
	switch (elec_ingress_xdp(xdp)) {
	case ELEC_ACTION_DROP:
		return XDP_DROP;
	case ELEC_ACTION_REPLY:
		return XDP_TX;
	default:
		return XDP_PASS;
	}
}

/* XDP_TX on veth reaches the peer only if the peer end runs an XDP program too. */
SEC("xdp.frags")
int elec_xdp_pass(struct xdp_md *xdp)
{
	return XDP_PASS;
}
