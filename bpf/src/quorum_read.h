/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/*
 * Follower: confirms the view and reports the log's tail, for a read (L9, L16). The caller has checked the view and source.
 * `gate` is the shared {state, epoch, log tail} word as loaded before those checks (F0), in state Follow.
 * Without a kernel log, its tail is the one at which the gate opened, and the caller admits only the leader.
 */
#ifndef ELEC_QUORUM_READ_H
#define ELEC_QUORUM_READ_H

#include "reply.h"
#include "words.h"

static __always_inline int elec_reply_tail(void *ctx, bool xdp, struct elec_frame *f, struct elec_control *c,
					  __u64 gate)
{
	/* F0: reload the gate. If it was frozen or reopened meanwhile, the caller's view check is invalid. */
	__u64 current = elec_load(&c->gate);

	if (elec_state_of(current ^ gate) || elec_epoch_of(current ^ gate))
		return ELEC_PASS_RACED;
	f->l4.hdr.last = elec_op_of(current);
	return elec_reply(ctx, xdp, f, c, ELEC_TX_TAIL);
}

#endif
