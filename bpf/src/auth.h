/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/*
 * Authentication (F4): a SipHash-2-4 tag over the header, except its last field, and the payload. It is verified
 * before any state changes, and computed for each ack. Without keys, the verifier prunes all of this.
 *
 * No BPF helper computes SipHash. electrode/src/auth/tag.rs is the user-space version, and explains the choice.
 */
#ifndef ELEC_AUTH_H
#define ELEC_AUTH_H

#include "frame.h"
#include "words.h"

#define ELEC_TAGGED_BYTES offsetof(struct elec_hdr, auth_tag)

struct elec_sip {
	__u64 v0, v1, v2, v3;
};

static __always_inline __u64 elec_rotl(__u64 v, int bits)
{
	return v << bits | v >> (64 - bits);
}

static __always_inline void elec_sip_round(struct elec_sip *s)
{
	s->v0 += s->v1;
	s->v2 += s->v3;
	s->v1 = elec_rotl(s->v1, 13) ^ s->v0;
	s->v3 = elec_rotl(s->v3, 16) ^ s->v2;
	s->v0 = elec_rotl(s->v0, 32);
	s->v2 += s->v1;
	s->v0 += s->v3;
	s->v1 = elec_rotl(s->v1, 17) ^ s->v2;
	s->v3 = elec_rotl(s->v3, 21) ^ s->v0;
	s->v2 = elec_rotl(s->v2, 32);
}

static __always_inline void elec_sip_word(struct elec_sip *s, __u64 word)
{
	s->v3 ^= word;
	elec_sip_round(s);
	elec_sip_round(s);
	s->v0 ^= word;
}

/*
 * Computes the tag of a header and the scratch payload, which must be zero-padded to a whole word. Returns 0 on
 * success. It is a global function so that the verifier checks it once, instead of once per path and call.
 */
__noinline int elec_make_tag(struct elec_hdr *h, struct elec_auth *auth)
{
	struct elec_scratch *scratch;
	__u32 zero = 0, words_max = elec_payload_max() / 8, n;
	struct elec_sip s;
	__u64 *word;

	if (!h || !auth)
		return -1;
	s.v0 = auth->k0 ^ 0x736f6d6570736575ull;
	s.v1 = auth->k1 ^ 0x646f72616e646f6dull;
	s.v2 = auth->k0 ^ 0x6c7967656e657261ull;
	s.v3 = auth->k1 ^ 0x7465646279746573ull;

	word = (__u64 *)h;
	for (__u32 i = 0; i < ELEC_TAGGED_BYTES / 8; i++)
		elec_sip_word(&s, word[i]);

	n = h->payload_bytes;
	if (n > elec_payload_max())
		return -1;
	scratch = bpf_map_lookup_elem(&elec_scratch, &zero);
	if (!scratch)
		return -1;
	word = (__u64 *)scratch->payload;
	for (__u32 i = 0; i < words_max; i++) {
		if (i >= n / 8)
			break;
		elec_sip_word(&s, word[i]);
	}
	/* The last word holds the remaining bytes and the total length. */
	elec_sip_word(&s, (__u64)(ELEC_TAGGED_BYTES + n) << 56 |
				  (n & 7 ? word[elec_clamp(0, n / 8, ELEC_JUMBO_BYTES_MAX / 8)] : 0));
	s.v2 ^= 0xff;
	for (int i = 0; i < 4; i++)
		elec_sip_round(&s);
	auth->tag = s.v0 ^ s.v1 ^ s.v2 ^ s.v3;
	return 0;
}

/*
 * Copies the authenticated payload from the scratch buffer to a log slot, and returns 0 on success. Reading the packet
 * again would be unsafe: a local sender with a mapped packet ring can still modify it. This is a loop because a
 * locked-down kernel allows no helper that copies between maps.
 */
__noinline int elec_fill_from_scratch(__u32 index, __u32 n)
{
	struct elec_scratch *scratch;
	struct elec_slot *slot;
	__u32 zero = 0, words = n / 8;
	__u64 *from, *to, rest;

	scratch = bpf_map_lookup_elem(&elec_scratch, &zero);
	slot = bpf_map_lookup_elem(&elec_slots, &index);
	if (!scratch || !slot || n > elec_params.slot_payload_bytes)
		return -1;
	from = (__u64 *)scratch->payload;
	to = (__u64 *)slot->payload;
	/* Copy the partial word first. After the loop, the verifier would check it once per length. */
	if (n & 7) {
		rest = (1ull << 8 * (n & 7)) - 1;
		to[words] = (to[words] & ~rest) | (from[words] & rest);
	}
	for (__u32 i = 0; i < elec_params.slot_payload_bytes / 8; i++) {
		if (i >= words)
			break;
		to[i] = from[i];
	}
	return 0;
}

/*
 * Verifies a member's packet (F4), and keeps the key for the ack. Returns -1 if the packet is authentic and targets
 * this member, else the verdict. The payload must not exceed `elec_payload_max`.
 */
static __always_inline int elec_admit_tag(void *ctx, bool xdp, struct elec_frame *f)
{
	struct elec_hdr *h = &f->l4.hdr;
	__u32 zero = 0, n = h->payload_bytes;
	struct elec_scratch *scratch;
	struct elec_keys *keys;
	struct elec_key *key;

	if (!elec_params.authenticated)
		return -1;
	if (!(h->targets & 1u << (elec_params.self & 31)))
		return ELEC_DROP_TARGET;
	keys = bpf_map_lookup_elem(&elec_keys, &zero);
	if (!keys)
		return ELEC_DROP_KEY;
	key = h->flags & ELEC_FLAG_KEY_1 ? &keys->key[1] : &keys->key[0];
	/* User space waits for a grace period between invalidating and overwriting a key. */
	if (!elec_load(&key->valid))
		return ELEC_DROP_KEY;
	f->auth.k0 = *(volatile __u64 *)&key->k0;
	f->auth.k1 = *(volatile __u64 *)&key->k1;
	f->auth.tag = 0;

	if (n) {
		scratch = bpf_map_lookup_elem(&elec_scratch, &zero);
		if (!scratch || n > elec_payload_max())
			return ELEC_DROP_TAG;
		n = elec_clamp(1, n, ELEC_JUMBO_BYTES_MAX);
		*(__u64 *)(scratch->payload + (n & ~7u)) = 0;
		if (elec_read(ctx, xdp, f->payload_at, scratch->payload, n))
			return ELEC_DROP_TAG;
	}
	if (elec_make_tag(h, &f->auth) || f->auth.tag != h->auth_tag)
		return ELEC_DROP_TAG;
	return -1;
}

/* Returns the tag for an ack, made with the key of its Prepare. */
static __always_inline __u64 elec_ack_tag(struct elec_frame *f)
{
	if (!elec_params.authenticated || elec_make_tag(&f->l4.hdr, &f->auth))
		return 0;
	return f->auth.tag;
}

#endif
