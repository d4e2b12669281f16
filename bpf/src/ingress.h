/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Ingress: checks the framing, gate, view, source, checksum and tag (F0 to F4), then dispatches by kind. */
#ifndef ELEC_INGRESS_H
#define ELEC_INGRESS_H

#include "read_cache.h"
#include "fast_ack.h"
#include "quorum.h"
#include "quorum_read.h"
#include "shortcut.h"

enum elec_action { ELEC_ACTION_PASS, ELEC_ACTION_DROP, ELEC_ACTION_REPLY, ELEC_ACTION_CONTINUE };

static __always_inline bool elec_from_member(struct elec_frame *f, const struct elec_member *m)
{
	const __u32 *addr = (const __u32 *)m->addr, *src;

	if (f->l4.udp.source != m->port_be)
		return false;
	if (!elec_params.ipv6)
		return f->l3.v4.saddr == addr[3];
	src = (const __u32 *)&f->l3.v6.saddr;
	return src[0] == addr[0] && src[1] == addr[1] && src[2] == addr[2] && src[3] == addr[3];
}

/* Returns the sender's expected incarnation and its ELEC_MEMBER_DIVERTED bit. */
static __always_inline __u64 elec_sender_word(struct elec_control *c, struct elec_hdr *h)
{
	return *(volatile __u64 *)&c->incarnation[elec_clamp(0, h->sender, ELEC_MEMBERS_MAX - 1)];
}

static __always_inline int elec_handle(void *ctx, bool xdp, struct elec_frame *f)
{
	struct elec_hdr *h = &f->l4.hdr;
	struct elec_control *c = elec_control_get();
	const struct elec_config *cfg = elec_config_get();
	/* A vote is a follower's ack. ASK_TAIL is a quorum read's request for our last op, and TAIL is its response. */
	bool vote = h->kind == ELEC_KIND_PREPARE_OK, is_ask_tail = h->kind == ELEC_KIND_ASK_TAIL;
	__u32 from = h->sender;
	__u64 gate, expected;
	int verdict;

	if (!c || !elec_is_for_host(ctx, xdp, f->l3.eth.h_dest, c))
		return ELEC_PASS_HARDWARE_ADDRESS;
	if (h->kind == ELEC_KIND_MESSAGE || h->kind == ELEC_KIND_TAIL)
		return elec_read_cache(ctx, xdp, f, c);
	if (vote ? !elec_params.offload_quorum : !elec_params.offload_fast_ack && !(is_ask_tail && elec_params.offload_quorum))
		return ELEC_PASS_OFFLOAD_OFF;
	if (!cfg)
		return ELEC_PASS_FROZEN;

	/* F0: first load the gate, the word that enables this program. The config changes only while it is frozen. */
	gate = elec_load(&c->gate);
	if (elec_state_of(gate) != (vote ? ELEC_STATE_LEAD : ELEC_STATE_FOLLOW))
		return ELEC_PASS_FROZEN;
	/* E4: only user space can authenticate this payload. It freezes the log to append it. */
	if (elec_params.authenticated && h->leader_epoch & ELEC_EPOCH_HEADER_TAG)
		return ELEC_PASS_FROZEN;
	if (elec_params.lease_required && elec_now(c) > c->lease_ns)
		return ELEC_PASS_LEASE;
	if (h->view < cfg->view)
		return ELEC_DROP_VIEW_OLD;
	if (h->view > cfg->view)
		return ELEC_PASS_VIEW_NEW;
	if (from >= elec_params.members || from >= ELEC_MEMBERS_MAX ||
	    (is_ask_tail ? from == elec_params.self : !vote && from != cfg->leader) ||
	    !elec_from_member(f, &cfg->members[elec_clamp(0, from, ELEC_MEMBERS_MAX - 1)]))
		return ELEC_DROP_SOURCE;
	/* Drop packets of an unexpected incarnation (STRANGER), such as those sent before the sender restarted. */
	expected = elec_sender_word(c, h);
	/* If the sender is diverted and none is expected, user space decides. */
	if (!h->incarnation || (expected != ELEC_MEMBER_DIVERTED && h->incarnation != (expected & ~ELEC_MEMBER_DIVERTED)))
		return vote ? ELEC_DROP_VOTE_STRANGER : ELEC_DROP_SOURCE;
	/* L2: an ack names the incarnation of the leader that it is for, or 0 if its sender runs an older release. */
	if (vote && (from == elec_params.self || (h->commit && h->commit != elec_params.incarnation)))
		return ELEC_DROP_VOTE_STRANGER;
	/* The payload fits neither a slot nor the checksum loop. The stack verifies it, and user space logs it. */
	if (h->payload_bytes > elec_payload_max() || f->body_bytes > elec_payload_max())
		return ELEC_PASS_TOO_LARGE;
	verdict = elec_admit_checksum(ctx, xdp, f);
	if (verdict >= 0)
		return verdict;
	/* Authenticate the packet before changing any state or sending a reply. */
	verdict = elec_admit_tag(ctx, xdp, f);
	if (verdict >= 0)
		return verdict;
	/* F15: no packet of this member has reached the socket lately, so let the host's input rules see this one. */
	if (expected & ELEC_MEMBER_DIVERTED)
		return ELEC_PASS_OFFLOAD_OFF;

	if (vote)
		return elec_vote(f, c, gate);
	/* L16: without a log, the gate's tail is stale. The leader needs no tail, but another follower does. */
	if (!elec_params.offload_fast_ack && from != cfg->leader)
		return ELEC_PASS_OFFLOAD_OFF;
	if (is_ask_tail)
		return elec_reply_tail(ctx, xdp, f, c, gate);
	elec_record_leader(c, gate, h);
	if (h->kind == ELEC_KIND_COMMIT)
		return ELEC_DROP_COMMIT;
	return elec_prepare(ctx, xdp, f, c, gate);
}

/* abi/shared.h describes the verdicts. ANSWER is a read cache response; QUIET means that no wake-up was requested. */
static __always_inline enum elec_action elec_action_of(int verdict)
{
	switch (verdict) {
	case ELEC_TX_ACK:
	case ELEC_TX_ACK_REPEATED:
	case ELEC_TX_ANSWER:
	case ELEC_TX_TAIL:
		return ELEC_ACTION_REPLY;
	case ELEC_DROP_CHECKSUM:
	case ELEC_DROP_VIEW_OLD:
	case ELEC_DROP_SOURCE:
	case ELEC_DROP_TARGET:
	case ELEC_DROP_KEY:
	case ELEC_DROP_TAG:
	case ELEC_DROP_NOT_DURABLE:
	case ELEC_DROP_LOGGED:
	case ELEC_DROP_ACK_FAILED:
	case ELEC_DROP_COMMIT:
	case ELEC_DROP_VOTE:
	case ELEC_DROP_VOTE_REPEATED:
	case ELEC_DROP_VOTE_STALE:
	case ELEC_DROP_VOTE_STRANGER:
	case ELEC_DROP_QUORUM_QUIET:
	case ELEC_DROP_ANSWER_FAILED:
		return ELEC_ACTION_DROP;
	default:
		return ELEC_ACTION_PASS;
	}
}

/* elec_process returns the verdict in the low bits, and the number of remaining datagrams above this shift. */
#define ELEC_REMAINING_SHIFT 8

static __always_inline int elec_process(void *ctx, bool xdp, __u32 bytes, __u32 nth)
{
	struct elec_frame f;
	int verdict = elec_parse(ctx, xdp, bytes, nth, &f);

	if (verdict < 0)
		verdict = elec_handle(ctx, xdp, &f);
	return verdict | f.remaining << ELEC_REMAINING_SHIFT;
}

/* XDP runs before GRO, and does not know the segment size of a GSO batch. */
static __always_inline enum elec_action elec_ingress_xdp(struct xdp_md *xdp)
{
	__u32 bytes = bpf_xdp_get_buff_len(xdp);
	int verdict = elec_shortcut_xdp(xdp, bytes) ? ELEC_PASS_MESSAGE : elec_process(xdp, true, bytes, 0);

	elec_count(verdict);
	return elec_action_of(verdict);
}

/* A global function, so that the verifier checks it once for all datagrams of a batch. */
__noinline int elec_process_tc(struct __sk_buff *skb, __u32 nth)
{
	return skb->vlan_present ? ELEC_PASS_FOREIGN : elec_process(skb, false, skb->len, nth);
}

/* Counts a datagram's verdict, and returns the action for the frame. Global, so that it is verified once. */
__noinline int elec_count_result(__u32 result, __u32 nth)
{
	__u32 remaining = result >> ELEC_REMAINING_SHIFT;
	int verdict = elec_clamp(0, result & ((1 << ELEC_REMAINING_SHIFT) - 1), ELEC_VERDICTS - 1);
	enum elec_action action = elec_action_of(verdict);

	elec_count_many(verdict, action == ELEC_ACTION_PASS ? 1 + remaining : 1);
	if (action != ELEC_ACTION_PASS)
		return remaining ? ELEC_ACTION_CONTINUE : action;
	/* The datagrams that were already processed are passed on too. */
	if (nth)
		elec_count_many(ELEC_PASS_FRAMING, nth);
	return action;
}

/* F12: processes the datagrams of a GSO or GRO batch in order. If one must be passed on, the whole batch is. */
static __always_inline enum elec_action elec_ingress_tc(struct __sk_buff *skb)
{
	enum elec_action action = ELEC_ACTION_CONTINUE;

	if (elec_shortcut_tc(skb)) {
		elec_count(ELEC_PASS_MESSAGE);
		return ELEC_ACTION_PASS;
	}
	for (__u32 nth = 0; nth < ELEC_GSO_SEGMENTS_MAX && action == ELEC_ACTION_CONTINUE; nth++)
		action = elec_count_result(elec_process_tc(skb, nth), nth);
	return action;
}

#endif
