/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/*
 * Follower: logs a Prepare and rewrites it into an ack (rules F5 to F10). The caller has checked the view and
 * source. `gate` is the shared {state, busy, epoch, log tail} word as loaded before those checks (F0), in state Follow.
 */
#ifndef ELEC_FAST_ACK_H
#define ELEC_FAST_ACK_H

#include "reply.h"
#include "words.h"

/*
 * Records the heartbeat (U9) and commit number (F10) of a valid packet from the leader. Only a new highest op or
 * sequence number counts as a heartbeat. Otherwise, replayed packets could keep a dead leader's view alive.
 */
static __always_inline void elec_record_leader(struct elec_control *c, __u64 gate, struct elec_hdr *h)
{
	__u64 epoch = elec_epoch_of(gate), commit = h->commit;
	bool is_commit = h->kind == ELEC_KIND_COMMIT;

	if (elec_raise(is_commit ? &c->leader_seq : &c->leader_op, epoch, is_commit ? h->round_tag : h->last) == 1)
		c->last_leader_ns = elec_now(c);
	/* If the gate has reopened, this epoch's commit number must not overwrite the reset word. */
	if (elec_epoch_of(elec_load(&c->gate)) != epoch)
		return;
	if (elec_raise(&c->commit, epoch, commit) == 1 && elec_claim_doorbell(&c->ring_at_commit, commit))
		elec_ring(commit);
}

/* F12: only the last datagram of a GSO batch can be acknowledged, because the ack replaces the packet. */
static __always_inline int elec_ack(void *ctx, bool xdp, struct elec_frame *f, struct elec_control *c, int verdict)
{
	if (f->remaining)
		return ELEC_DROP_LOGGED;
	return elec_reply(ctx, xdp, f, c, verdict);
}

static __always_inline int elec_duplicate(void *ctx, bool xdp, struct elec_frame *f, struct elec_control *c,
				       __u64 gate)
{
	if (c->log_only) {
		__u64 durable = c->durable;

		if (elec_epoch_of(durable) != elec_epoch_of(gate) || f->l4.hdr.last > elec_op_of(durable)) {
			/* F8: the leader is waiting for user space's ack, so wake user space early. */
			if (elec_claim_doorbell(&c->ring_at_op, ~0ull))
				elec_ring(f->l4.hdr.last);
			return ELEC_DROP_NOT_DURABLE;
		}
	}
	/* F0: a duplicate takes no lock, so the gate may have changed since the checks. */
	gate ^= elec_load(&c->gate);
	if (elec_state_of(gate) || elec_epoch_of(gate))
		return ELEC_PASS_RACED;
	return elec_ack(ctx, xdp, f, c, ELEC_TX_ACK_REPEATED);
}

/* Unlocks the log without advancing its tail. User space may have changed the gate's other bits. */
static __always_inline void elec_clear_busy(struct elec_control *c)
{
	__u64 old = __sync_fetch_and_and(&c->gate, ~ELEC_BUSY);

	/* If the result were unused, the compiler would emit the atomic instruction that has no memory barrier. */
	asm volatile("" : : "r"(old));
}

/*
 * Loads most cache lines of a slot for a long payload. The log is larger than the CPU's cache, and independent loads
 * miss in parallel, whereas the copy's stores wait for one line after another.
 */
static __always_inline void elec_prefetch(struct elec_slot *slot, __u32 n)
{
	enum { PAYLOAD_MIN = 1024, LOADED_BYTES = 1280, LINE_BYTES = 64 };

	if (elec_params.slot_payload_bytes < LOADED_BYTES || n < PAYLOAD_MIN)
		return;
#pragma unroll
	for (int at = 0; at < LOADED_BYTES; at += LINE_BYTES)
		(void)*(volatile __u8 *)&slot->payload[at];
}

/* Copies the payload to its slot. With keys, it copies exactly the authenticated bytes (F4). */
static __always_inline long elec_fill(void *ctx, bool xdp, __u32 at, struct elec_slot *slot, __u32 index, __u32 n)
{
	__u64 bytes = n, max = elec_params.slot_payload_bytes;

	if (elec_params.authenticated)
		return elec_fill_from_scratch(index, n);
	/* The caller has checked the length, but the verifier of Linux 6.1 has lost that bound. */
	asm volatile("if %0 <= %1 goto +1\n\t%0 = %1" : "+r"(bytes) : "r"(max));
	return elec_read(ctx, xdp, at, slot->payload, elec_clamp(1, bytes, ELEC_JUMBO_BYTES_MAX));
}

static __always_inline int elec_prepare(void *ctx, bool xdp, struct elec_frame *f, struct elec_control *c,
					__u64 gate)
{
	struct elec_hdr *h = &f->l4.hdr;
	__u64 epoch = elec_epoch_of(gate), tail, old;
	__u32 index, n = h->payload_bytes;
	struct elec_slot *slot;

	/* F7: another CPU holds the busy bit only while it copies one payload, so spin briefly. */
	for (int i = 0; i < ELEC_BUSY_TRIES && gate & ELEC_BUSY; i++) {
		__u64 now = elec_load(&c->gate);

		if (elec_state_of(now) != ELEC_STATE_FOLLOW || elec_epoch_of(now) != epoch)
			return ELEC_PASS_RACED;
		gate = now;
	}
	tail = elec_op_of(gate);
	if (h->last <= tail)
		return elec_duplicate(ctx, xdp, f, c, gate);
	if (h->first > tail + 1)
		return ELEC_PASS_GAP;
	if (h->first <= tail)
		return ELEC_PASS_OVERLAP;
	if (n > elec_params.slot_payload_bytes)
		return ELEC_PASS_TOO_LARGE;
	index = h->first & (elec_params.slots - 1);
	slot = bpf_map_lookup_elem(&elec_slots, &index);
	if (!slot)
		return ELEC_PASS_LOG_FULL;
	elec_prefetch(slot, n);
	/* F6: slots of older epochs have been drained. Those of this epoch must be released first. */
	if (slot->epoch == epoch && slot->last > elec_load(&c->released))
		return ELEC_PASS_LOG_FULL;
	if (gate & ELEC_BUSY || elec_cas(&c->gate, gate, gate | ELEC_BUSY) != gate)
		return ELEC_PASS_BUSY;

	/* F7: fill the slot before advancing the tail, so that every acknowledged op can be drained (A1). */
	if (n && elec_fill(ctx, xdp, f->payload_at, slot, index, n)) {
		elec_clear_busy(c);
		return ELEC_PASS_MALFORMED;
	}
	slot->view = h->view;
	slot->first = h->first;
	slot->last = h->last;
	slot->round_tag = h->round_tag;
	slot->payload_bytes = n;
	slot->leader_epoch = h->leader_epoch;
	slot->epoch = epoch;

	old = gate | ELEC_BUSY;
	gate = (gate & ~ELEC_OP_MASK) | h->last;
	if (elec_cas(&c->gate, old, gate) != old) {
		elec_clear_busy(c);
		return ELEC_PASS_RACED;
	}
	if (elec_claim_doorbell(&c->ring_at_op, h->last))
		elec_ring(h->last);
	/* One branch for both conditions saves the verifier a path. */
	if (c->log_only | (h->flags & ELEC_FLAG_ACK_LATER))
		return ELEC_DROP_LOGGED;
	return elec_ack(ctx, xdp, f, c, ELEC_TX_ACK);
}

#endif
