/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Sizes that the kernel programs and user space must agree on. */
#ifndef ELEC_ABI_LIMITS_H
#define ELEC_ABI_LIMITS_H

/* The maximum group size. The header and a round's ack bitmap each store a set of members in 32 bits. */
#define ELEC_MEMBERS_MAX 32

/* Layout of the gate word, {state:2, busy:1, epoch:13, op:48}, and of ops that are tagged with an epoch. */
#define ELEC_OP_BITS 48
#define ELEC_EPOCH_BITS 13
#define ELEC_BUSY_SHIFT 61
#define ELEC_STATE_SHIFT 62

/* Layout of a round's ack bitmap, the vote word: {epoch:13, op:19, voters:32}. Under 2^19 ops may be in flight. */
#define ELEC_VOTE_OP_BITS 19
#define ELEC_VOTE_OP_SHIFT 32
#define ELEC_VOTE_EPOCH_SHIFT 51

/* The valid bit of a MAC address word, {valid:16, mac:48}. The address is in memory order. */
#define ELEC_MAC_VALID (1ull << 48)
/* The next hop of a peer that only the stack can reach: through another interface, a tunnel or IPsec. */
#define ELEC_HOP_STACK_ONLY (1ull << 49)
/* Set in a member's expected incarnation while its packets must pass through the stack (F15). */
#define ELEC_MEMBER_DIVERTED (1ull << 62)

/* The payload that fits an MTU of 1500 after the IPv4 (20), UDP (8) and fixed (80) headers. */
#define ELEC_HDR_BYTES 80
#define ELEC_PAYLOAD_BYTES_MAX 1392

/* The payload that fits a jumbo frame, with an MTU of 9000. */
#define ELEC_JUMBO_BYTES_MAX 8892

/* The maximum number of Prepares per GSO batch. It bounds the cost of a lost packet and the program's run time. */
#define ELEC_GSO_SEGMENTS_MAX 16

/* Header of a log slot; the payload follows it. */
#define ELEC_SLOT_HDR_BYTES 64

/*
 * Read cache sizes in 8-byte words: a query's header and longest body, a response's header, and the longest
 * response including its header. The programs do not know the path MTU, so a response fits IPv6's minimum.
 */
#define ELEC_QUERY_HDR_WORDS 3
#define ELEC_QUERY_WORDS 32
#define ELEC_RESPONSE_HDR_WORDS 4
#define ELEC_RESPONSE_WORDS ((1280 - 40 - 8 - ELEC_HDR_BYTES) / 8)
/* The longest read batch, and the longest response to one. */
#define ELEC_BATCH_WORDS (ELEC_PAYLOAD_BYTES_MAX / 8)

#endif
