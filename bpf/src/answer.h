/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/*
 * The kernel read cache (L14), which user space fills and invalidates. A leader rewrites a client's query or read
 * batch into its response, and a follower rewrites a write into a redirect. Misses, and packets from clients that
 * are not on the allowlist, are passed on unmodified.
 */
#ifndef ELEC_ANSWER_H
#define ELEC_ANSWER_H

#include "reply.h"
#include "words.h"

/* Allowlist timestamps count in units of 2^32 ns, or 4.3 s. An entry is valid for one to two units. */
#define ELEC_CALLER_SHIFT 32
#define ELEC_CALLER_TIME 0xffffffull

static __always_inline __u64 elec_mix(__u64 hash, __u64 word)
{
	hash = (hash ^ word) * 0x9e3779b97f4a7c15ull;
	hash = (hash ^ hash >> 32) * 0xd6e8feb86659fd93ull;
	return hash ^ hash >> 32;
}

/* Includes time in suspend, because the other members' clocks keep running. */
static __always_inline __u64 elec_boot_now(struct elec_control *c)
{
	return elec_params.virtual_clock ? c->virtual_now_ns : bpf_ktime_get_boot_ns();
}

/* Returns whether this client recently reached user space, so that the cache does not bypass a firewall. */
static __always_inline bool elec_is_known(struct elec_frame *f, __u64 now)
{
	const __u32 *addr = (const __u32 *)&f->l3.v6.saddr;
	__u64 hash = elec_params.answer_seed, *caller, known;
	__u32 index;

	if (elec_params.ipv6) {
		hash = elec_mix(hash, addr[0] | (__u64)addr[1] << 32);
		hash = elec_mix(hash, addr[2] | (__u64)addr[3] << 32);
	} else {
		hash = elec_mix(hash, f->l3.v4.saddr);
	}
	hash = elec_mix(hash, f->l4.udp.source);
	index = hash & (elec_params.answers - 1);
	caller = bpf_map_lookup_elem(&elec_callers, &index);
	if (!caller)
		return false;
	known = *(volatile __u64 *)caller;
	return known && !((known ^ hash) & ~ELEC_CALLER_TIME) &&
	       (((now >> ELEC_CALLER_SHIFT) - known) & ELEC_CALLER_TIME) <= 1;
}

/*
 * Each loop below is a global function, as in auth.h. If they were inlined, the verifier would check each loop once
 * per exit of the previous one. A query starts at word `at` of the scratch request, and has `words` words including
 * its header.
 */

static __always_inline struct elec_scratch *elec_scratch_get(void)
{
	__u32 zero = 0;

	return bpf_map_lookup_elem(&elec_scratch, &zero);
}

/* Returns whether the slot holds this query. */
__noinline int elec_is_answer(__u32 place, __u32 at, __u32 words, __u64 hash)
{
	struct elec_answer *a = bpf_map_lookup_elem(&elec_answers, &place);
	struct elec_scratch *scratch = elec_scratch_get();
	__u64 *s;

	if (!scratch || !a)
		return 0;
	s = scratch->asked + (at & ELEC_ROW_MASK);
	if (!*(volatile __u32 *)&a->bytes || *(volatile __u64 *)&a->hash != hash ||
	    *(volatile __u64 *)&a->words[0] != (s[0] & ELEC_ASK_ABOUT))
		return 0;
	for (__u32 i = 0; i < ELEC_QUESTION_WORDS; i++) {
		if (i + ELEC_ASK_WORDS >= words)
			break;
		if (*(volatile __u64 *)&a->words[i + 1] != s[i + ELEC_ASK_WORDS])
			return 0;
	}
	return 1;
}

/*
 * Copies the response at word `from` of the slot to the scratch payload: its descriptor and body to word `to`, and
 * its view to the response header. Returns its length including a header, or 0 if it would end after `room` words.
 */
__noinline int elec_copy_answer(__u32 place, __u32 from, __u32 to, __u32 room)
{
	struct elec_answer *a = bpf_map_lookup_elem(&elec_answers, &place);
	struct elec_scratch *scratch = elec_scratch_get();
	volatile __u64 *told;
	__u32 bytes, words;
	__u64 *s;

	if (!scratch || !a || from > 1 + ELEC_QUESTION_WORDS)
		return 0;
	bytes = *(volatile __u32 *)&a->bytes;
	if (bytes < ELEC_TOLD_WORDS * 8 || bytes > ELEC_ANSWER_WORDS * 8)
		return 0;
	words = (bytes + 7) / 8 - ELEC_TOLD_WORDS;
	if (to + 1 + words > room)
		return 0;
	told = a->words + from;
	s = (__u64 *)scratch->payload + (to & ELEC_ROW_MASK);
	s[0] = told[0];
	((struct elec_told *)scratch->payload)->view = told[1];
	for (__u32 i = 0; i < ELEC_ANSWER_WORDS - ELEC_TOLD_WORDS; i++) {
		if (i >= words)
			break;
		s[i + 1] = told[i + ELEC_TOLD_WORDS];
	}
	return bytes;
}

__noinline __u64 elec_hash_question(__u32 at, __u32 words)
{
	struct elec_scratch *scratch = elec_scratch_get();
	__u64 *s, hash;

	if (!scratch)
		return 0;
	s = scratch->asked + (at & ELEC_ROW_MASK);
	hash = elec_mix(elec_params.answer_seed, s[0] & ELEC_ASK_ABOUT);
	for (__u32 i = ELEC_ASK_WORDS; i < ELEC_ASK_WORDS + ELEC_QUESTION_WORDS; i++) {
		if (i >= words)
			break;
		hash = elec_mix(hash, s[i]);
	}
	return hash;
}

/* Looks up a query and copies its response. Returns 0 on a miss or a torn read, and may then leave garbage. */
__noinline int elec_find_answer(__u32 at, __u32 words, __u32 to, __u32 room)
{
	struct elec_scratch *scratch = elec_scratch_get();
	struct elec_answer *a;
	struct elec_ask *ask;
	__u64 hash, version;
	__u32 place;
	int bytes;

	if (!scratch || words > ELEC_ASK_WORDS + ELEC_QUESTION_WORDS)
		return 0;
	ask = (struct elec_ask *)(scratch->asked + (at & ELEC_ROW_MASK));
	if (ask->request >> 62 != ELEC_ASK_MARK || ELEC_ASK_COPY(ask->about) > 1)
		return 0;
	hash = elec_hash_question(at, words);
	/* There are two candidate slots. */
	place = hash & (elec_params.answers - 1);
	if (!elec_is_answer(place, at, words, hash)) {
		place = hash >> 32 & (elec_params.answers - 1);
		if (!elec_is_answer(place, at, words, hash))
			return 0;
	}
	a = bpf_map_lookup_elem(&elec_answers, &place);
	if (!a)
		return 0;
	version = elec_load(&a->version);
	/* Compare again under the seqlock. */
	if (version & 1 || !elec_is_answer(place, at, words, hash))
		return 0;
	bytes = elec_copy_answer(place, words - ELEC_ASK_WORDS + 1, to, room);
	/* A concurrent write may have torn the copy. */
	if (elec_load(&a->version) != version)
		return 0;
	if (bytes && !a->used)
		a->used = 1;
	return bytes;
}

/* Looks up all queries of a batch of `room` words. Returns the length of the response, or 0 if any misses. */
__noinline int elec_find_answers(__u32 room)
{
	struct elec_scratch *scratch = elec_scratch_get();
	__u32 at = ELEC_ASK_WORDS, to = ELEC_TOLD_WORDS, end;

	if (!scratch)
		return 0;
	end = at + (ELEC_ASK_BYTES(scratch->asked[0]) + 7) / 8;
	if (end > room)
		return 0;
	for (int i = 0; i < ELEC_ROW_WORDS / ELEC_ASK_WORDS; i++) {
		__u64 about = scratch->asked[at & ELEC_ROW_MASK];
		__u32 words = ELEC_ASK_WORDS + (ELEC_ASK_BYTES(about) + 7) / 8, bytes;

		if (at + words > end)
			break;
		bytes = elec_find_answer(at, words, to, room);
		if (!bytes)
			break;
		at += words;
		to += 1 + (bytes + 7) / 8 - ELEC_TOLD_WORDS;
		if (at == end)
			return to * 8;
	}
	return 0;
}

static __always_inline bool elec_is_for_table(const struct elec_ask *ask, bool leads)
{
	__u64 mark = ask->request >> 62;

	if (leads)
		return mark == ELEC_ASK_MARK || mark == ELEC_ROW_MARK;
	return mark == ELEC_WRITE_MARK && ELEC_ASK_COPY(ask->about) == 1;
}

/*
 * Builds the response to a request of `n` bytes in the scratch payload. Returns its length, or 0. Inlined, because
 * Linux 6.1 charges at least 32 bytes of stack per call, and this call chain already uses all 512.
 */
static __always_inline int elec_tell(__u32 n)
{
	struct elec_scratch *scratch = elec_scratch_get();
	__u32 words = (n + 7) / 8;
	struct elec_told *told;
	struct elec_ask *ask;
	__u64 request;
	int bytes;

	if (!scratch)
		return 0;
	told = (struct elec_told *)scratch->payload;
	ask = (struct elec_ask *)scratch->asked;
	request = ask->request;
	if (request >> 62 == ELEC_WRITE_MARK) {
		ask->about = ELEC_WRITE_ABOUT(ask->about);
		ask->request = (__u64)ELEC_ASK_MARK << 62;
		words = ELEC_ASK_WORDS;
	}
	if (request >> 62 == ELEC_ROW_MARK) {
		bytes = elec_find_answers(n / 8);
		told->about = ELEC_ROW_TOLD(ask->about);
	} else {
		/* The body must follow the header, so the descriptor lands in the header's last word and is moved. */
		bytes = elec_find_answer(0, words, ELEC_TOLD_WORDS - 1, ELEC_ANSWER_WORDS);
		told->about = told->request;
	}
	told->client = ask->client;
	told->request = request;
	return bytes;
}

/* Tries to serve a message from the cache. Its checksum has not been verified yet. */
static __always_inline int elec_answer(void *ctx, bool xdp, struct elec_frame *f, struct elec_control *c)
{
	const __u32 payload = elec_l4_off() + ELEC_L4_BYTES;
	struct elec_hdr *h = &f->l4.hdr;
	struct elec_scratch *scratch;
	__u32 n = h->payload_bytes;
	__u64 now, state;
	int bytes;

	if (!elec_params.answers || h->sender != ELEC_SENDER_CLIENT || n < ELEC_ASK_WORDS * 8 || n > ELEC_ROW_WORDS * 8)
		return ELEC_PASS_MESSAGE;
	state = elec_state_of(elec_load(&c->gate));
	if ((state != ELEC_STATE_LEAD && state != ELEC_STATE_FOLLOW) || *(volatile __u64 *)&c->protects)
		return ELEC_PASS_MESSAGE;
	/* L14: check the lease before reading the cache. */
	now = elec_boot_now(c);
	if (now >= elec_load(&c->answer_until_ns))
		return ELEC_PASS_MESSAGE;
	/* Read only the header first, so that writes at the leader cost little. */
	scratch = elec_scratch_get();
	if (!scratch || elec_read(ctx, xdp, payload, scratch->asked, sizeof(struct elec_ask)) ||
	    !elec_is_for_table((struct elec_ask *)scratch->asked, state == ELEC_STATE_LEAD))
		return ELEC_PASS_MESSAGE;
	if (!elec_is_known(f, now) || elec_admit_checksum(ctx, xdp, f) >= 0)
		return ELEC_PASS_MESSAGE;
	if (n > sizeof(struct elec_ask)) {
		__u32 rest = elec_between(1, n - sizeof(struct elec_ask), ELEC_ROW_WORDS * 8 - sizeof(struct elec_ask));

		scratch->asked[ELEC_ASK_WORDS + rest / 8] = 0;
		if (elec_read(ctx, xdp, payload + sizeof(struct elec_ask), scratch->asked + ELEC_ASK_WORDS, rest))
			return ELEC_PASS_MESSAGE;
	}
	bytes = elec_tell(n);
	if (bytes <= 0 || bytes > ELEC_ROW_WORDS * 8)
		return ELEC_PASS_MESSAGE;
	if (elec_resize(ctx, xdp, f, bytes))
		return ELEC_PASS_MESSAGE;
	if (!c->answered)
		c->answered = 1;
	return elec_reply_from_scratch(ctx, xdp, f, bytes) ? ELEC_DROP_ANSWER_FAILED : ELEC_TX_ANSWER;
}

#endif
