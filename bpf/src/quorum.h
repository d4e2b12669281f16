/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/*
 * Leader: counts an ack, here called a vote, for its round, which is one broadcast (rules L1 to L3). The caller has
 * checked the view and source. `gate` is the shared {state, epoch} word, loaded before those checks (F0).
 */
#ifndef ELEC_QUORUM_H
#define ELEC_QUORUM_H

#include "words.h"
#include "frame.h"

#define ELEC_VOTERS 0xffffffffull

static __always_inline __u32 elec_popcount(__u32 v)
{
	v = v - ((v >> 1) & 0x55555555);
	v = (v & 0x33333333) + ((v >> 2) & 0x33333333);
	v = (v + (v >> 4)) & 0x0f0f0f0f;
	return (v * 0x01010101) >> 24;
}

static __always_inline int elec_vote(struct elec_frame *f, struct elec_control *c, __u64 gate)
{
	struct elec_hdr *h = &f->l4.hdr;
	__u64 epoch = elec_epoch_of(gate), tag, vote;
	__u32 peer = h->sender, bit = 1u << (peer & 31), index, voters, threshold;
	struct elec_round *round;

	if ((h->leader_epoch & ~(ELEC_EPOCH_ENCRYPTED | ELEC_EPOCH_SOCKET_REPLY)) != epoch)
		return ELEC_DROP_VOTE_STALE;
	index = h->last & (elec_params.window - 1);
	round = bpf_map_lookup_elem(&elec_rounds, &index);
	if (!round)
		return ELEC_DROP_VOTE_STALE;
	/* L2: the op must have been sent, so its slot holds this round or a later one. */
	vote = elec_load(&round->vote);
	if (vote >> ELEC_VOTE_EPOCH_SHIFT != epoch || round->op < h->last)
		return ELEC_DROP_VOTE_STALE;
	/* Raise the match index even if the round is complete. Acks are cumulative, so this makes up for lost ones. */
	if (elec_raise(&c->acked[elec_clamp(0, peer, ELEC_MEMBERS_MAX - 1)], epoch, h->last) < 0)
		return ELEC_PASS_CONTENDED;

	tag = epoch << ELEC_VOTE_EPOCH_SHIFT |
	      (h->last & ((1ull << ELEC_VOTE_OP_BITS) - 1)) << ELEC_VOTE_OP_SHIFT;
	if ((vote & ~ELEC_VOTERS) != tag || round->op != h->last || round->round_tag != h->round_tag ||
	    round->view != h->view)
		return ELEC_DROP_VOTE_STALE;
	voters = round->voters;
	threshold = round->threshold;
	if (!(voters & bit))
		return ELEC_DROP_VOTE_REPEATED;

	/* L2: `vote` includes the epoch and op, so the CAS fails if another round has reused the slot (A8). */
	for (int i = 0; i < ELEC_SWAP_TRIES; i++) {
		__u64 old;
		__u32 votes;

		if (vote & bit)
			return ELEC_DROP_VOTE_REPEATED;
		old = elec_cas(&round->vote, vote, vote | bit);
		if (old == vote) {
			/* L3: exactly one packet crosses the threshold. */
			votes = elec_popcount((vote | bit) & voters);
			if (votes < threshold)
				return ELEC_DROP_VOTE;
			if (votes > threshold)
				return ELEC_DROP_VOTE_REPEATED;
			/* Pass the packet if user space has requested a wake-up, else drop it quietly. */
			return elec_claim_doorbell(&c->ring_on_quorum, ~0ull) ? ELEC_PASS_QUORUM :
									   ELEC_DROP_QUORUM_QUIET;
		}
		if ((old & ~ELEC_VOTERS) != tag)
			return ELEC_DROP_VOTE_STALE;
		vote = old;
	}
	return ELEC_PASS_CONTENDED;
}

#endif
