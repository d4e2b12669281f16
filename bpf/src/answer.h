/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/*
 * Leader: a client's question, or a row of them, is answered from a table that user space keeps right
 * (rule L14), in its own packet. Follower: a write is told so who leads. Whatever is not in the table, or comes from
 * somebody whom user space does not know yet, goes on as it came.
 */
#ifndef ELEC_ANSWER_H
#define ELEC_ANSWER_H

#include "reply.h"
#include "words.h"

/* Where the times of callers have their unit: 2^32 ns, 4.3 s. A caller is known for one of them, or two. */
#define ELEC_CALLER_SHIFT 32
#define ELEC_CALLER_TIME 0xffffffull

static __always_inline __u64 elec_mix(__u64 hash, __u64 word)
{
	hash = (hash ^ word) * 0x9e3779b97f4a7c15ull;
	hash = (hash ^ hash >> 32) * 0xd6e8feb86659fd93ull;
	return hash ^ hash >> 32;
}

/* Unlike the clock of the gate it goes on while the machine sleeps, as those of the others do. */
static __always_inline __u64 elec_boot_now(struct elec_control *c)
{
	return elec_params.virtual_clock ? c->virtual_now_ns : bpf_ktime_get_boot_ns();
}

/* Whether user space heard this caller lately: what a firewall keeps from the socket is to get no answer here. */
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
 * What follows are functions of their own, with loops, as in auth.h: together the verifier would look at the end of one
 * loop for each end of the loop before it. They work on the scratch. A question begins at word `at` of what was asked,
 * and is `words` long with what stands before it.
 */

static __always_inline struct elec_scratch *elec_scratch_get(void)
{
	__u32 zero = 0;

	return bpf_map_lookup_elem(&elec_scratch, &zero);
}

/* Whether this place holds the answer to the question. */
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
 * Copies the answer that begins with word `from` of its place into the payload, if it ends within `room` words: its
 * `about` to word `to`, its own bytes behind that, and its view to where an `elec_told` has it. Returns its length with
 * an `elec_told`.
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

/* The hash of the question. */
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

/* As elec_copy_answer, for the question; 0 if there is no answer, or none that is whole: the payload may hold anything. */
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
	/* Two places where it may be. */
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
	/* Once more: now it is of this version. */
	if (version & 1 || !elec_is_answer(place, at, words, hash))
		return 0;
	bytes = elec_copy_answer(place, words - ELEC_ASK_WORDS + 1, to, room);
	/* Written meanwhile: what was read may be half of one answer and half of another. */
	if (elec_load(&a->version) != version)
		return 0;
	if (bytes && !a->used)
		a->used = 1;
	return bytes;
}

/* The answers to a row whose message has `room` whole words: all of them, or none. Returns their length with an `elec_told`. */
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

/* Whether a message is for this replica's table, by what it begins with. */
static __always_inline bool elec_is_for_table(const struct elec_ask *ask, bool leads)
{
	__u64 mark = ask->request >> 62;

	if (leads)
		return mark == ELEC_ASK_MARK || mark == ELEC_ROW_MARK;
	return mark == ELEC_WRITE_MARK && ELEC_ASK_COPY(ask->about) == 1;
}

/*
 * Makes the payload the answer to what was asked, a message of `n` bytes. Returns its length, or 0. Inlined, for 6.1
 * counts every call as 32 bytes of stack at least, and the calls that lead through here take all 512.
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
		/* Its own bytes are to follow the `elec_told`, in whose last word its `about` stands until it is moved. */
		bytes = elec_find_answer(0, words, ELEC_TOLD_WORDS - 1, ELEC_ANSWER_WORDS);
		told->about = told->request;
	}
	told->client = ask->client;
	told->request = request;
	return bytes;
}

/* A message of a client, whose checksum the stack has yet to verify. */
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
	/* L14: the clock first, then the table. */
	now = elec_boot_now(c);
	if (now >= elec_load(&c->answer_until_ns))
		return ELEC_PASS_MESSAGE;
	/* A write at the leader is spared the rest. */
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
