/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/*
 * The format of a UDP payload: one fixed header, then `payload_bytes` bytes of payload.
 * All integers are little-endian. The Rust view (electrode/src/abi.rs) is checked against this file
 * when the crate is built. Field order leaves no implicit padding.
 */
#ifndef ELEC_ABI_WIRE_H
#define ELEC_ABI_WIRE_H

#include "limits.h"

#define ELEC_MAGIC 0x43454c45u /* "ELEC" in memory order */
#define ELEC_VERSION 1

/* The `sender` of a packet from a non-member. */
#define ELEC_SENDER_CLIENT 0xff

/* This Prepare needs no ack of its own, because the cumulative ack of the next one covers it (F9). */
#define ELEC_FLAG_ACK_LATER 1
/* Selects key slot 1 instead of slot 0 for the tag. Ignored in a group without keys. */
#define ELEC_FLAG_KEY_1 2
/* This Prepare's payload may be padded to the segment size of its GSO batch. */
#define ELEC_FLAG_PADDED 4

/* The bit of `leader_epoch` that marks an encrypted payload. The log keeps it, and an ack echoes it. */
#define ELEC_EPOCH_ENCRYPTED 0x8000
/* The bit of `leader_epoch` by which a Prepare or AskTail asks for a reply from the socket (F13). A reply echoes it. */
#define ELEC_EPOCH_SOCKET_REPLY 0x4000
/* The bit of `leader_epoch` by which `auth_tag` leaves an encrypted payload to the cipher's own tag (E4). */
#define ELEC_EPOCH_HEADER_TAG 0x2000

enum elec_kind {
	/* leader -> followers: ops first..=last with their payload (VR section 4.1) */
	ELEC_KIND_PREPARE = 1,
	/* follower -> leader: cumulative ack of ops 1..=last in this view (F9) */
	ELEC_KIND_PREPARE_OK = 2,
	/* leader -> followers: commit number of an idle leader (F10) */
	ELEC_KIND_COMMIT = 3,
	/* anything else: the application's own payload, never touched by the fast path */
	ELEC_KIND_MESSAGE = 4,
	/* follower -> any member: request for the member's last op in this view (L16) */
	ELEC_KIND_ASK_TAIL = 5,
	/* the response, with the tail in `last`; `first` and `round_tag` echo the request */
	ELEC_KIND_TAIL = 6,
};

struct elec_hdr {
	__u32 magic;
	__u8 version;
	__u8 kind; /* enum elec_kind */
	__u8 sender; /* replica index, ELEC_SENDER_CLIENT if none */
	__u8 flags; /* ELEC_FLAG_* */
	__u32 group;
	__u32 targets; /* bitmap of recipients; the broadcast program sends each a copy */
	__u64 config_hash;
	__u64 view;
	__u64 first;
	__u64 last;
	__u64 commit; /* highest committed op that the sender knows */
	/* Prepare: chosen by the caller, echoed in the ack. Commit and Message: a sequence number (U9). */
	__u64 round_tag;
	__u32 incarnation; /* incarnation of the sender */
	__u16 leader_epoch; /* gate epoch of the leader, echoed in the ack */
	__u16 payload_bytes;
	__u64 auth_tag; /* SipHash-2-4 of the preceding fields and the payload; 0 without keys */
};

_Static_assert(sizeof(struct elec_hdr) == ELEC_HDR_BYTES, "header has no implicit padding");

/* The headers of a cacheable client request and of its response. The application's bytes follow each. */
struct elec_query_hdr {
	__u64 desc; /* application-defined descriptor; the bits in ELEC_DESC_MASK are part of the cache key */
	__u64 client;
	__u64 request; /* the request number, with an ELEC_*_MARK in its two highest bits */
};

struct elec_response_hdr {
	__u64 desc;
	__u64 view;
	__u64 client; /* `client` and `request` echo the query */
	__u64 request;
};

/* Selects all of a descriptor except bytes 4 and 5, which hold the attempt number. */
#define ELEC_DESC_MASK 0xffff0000ffffffffull
/* The attempt number. Retries go to user space, because the kernel's response may have been undeliverable. */
#define ELEC_DESC_ATTEMPT(desc) ((desc) >> 32 & 0xffff)
/* Marks a request as a linearizable read. The value 3 marks a stale read, which is never cached. */
#define ELEC_READ_MARK 2
/* Marks a write. On a follower, the cache entry with the key ELEC_WRITE_DESC holds a redirect to the leader. */
#define ELEC_WRITE_MARK 0
#define ELEC_WRITE_DESC(desc) (((desc) & 0xffff) | 1ull << 63)

/*
 * A read batch is a query header with this mark, then several queries with their headers, then padding. Its response
 * is never longer. It is a response header, then the descriptor and body of each response. All parts are word-aligned.
 */
#define ELEC_BATCH_MARK 1
/* The length of a query's body, or of all the queries in a batch. */
#define ELEC_DESC_BYTES(desc) ((desc) >> 16 & 0xffff)
/* The descriptor of a batch's response. */
#define ELEC_BATCH_RESPONSE_DESC(desc) (((desc) & 0xffff) + 1)
/* The `leader_epoch` of a response from the kernel. It tells the client that read batches are supported. */
#define ELEC_FROM_KERNEL 1

_Static_assert(sizeof(struct elec_query_hdr) == 8 * ELEC_QUERY_HDR_WORDS, "words");
_Static_assert(sizeof(struct elec_response_hdr) == 8 * ELEC_RESPONSE_HDR_WORDS, "words");

#endif
