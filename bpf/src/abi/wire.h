/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/*
 * What travels in a UDP payload: one fixed header, then `payload_bytes` bytes of payload.
 * All integers are little-endian. The Rust view (electrode/src/abi.rs) is checked against this file
 * when the crate is built. Field order leaves no implicit padding.
 */
#ifndef ELEC_ABI_WIRE_H
#define ELEC_ABI_WIRE_H

#include "limits.h"

#define ELEC_MAGIC 0x43454c45u /* "ELEC" in memory order */
#define ELEC_VERSION 1

/* `sender` of somebody who is not a member (a client). */
#define ELEC_SENDER_CLIENT 0xff

/*
 * In a Prepare that others follow at once: log it, and let the ack of a later one say so too. Acks are
 * cumulative (F9), so one ack is enough for a burst. A resend never carries it.
 */
#define ELEC_FLAG_ACK_LATER 1
/* The tag was made with the key in slot 1; without the flag, in slot 0. Without keys it says nothing. */
#define ELEC_FLAG_KEY_1 2
/* In a Prepare: bytes that mean nothing may follow its payload, so that it is as long as the others of its train. */
#define ELEC_FLAG_FILLED 4

/* The bit of `leader_epoch` that marks an encrypted payload. The log keeps it, and an ack echoes it. */
#define ELEC_EPOCH_ENCRYPTED 0x8000

enum elec_kind {
	/* leader -> followers: ops first..=last with their payload (VR section 4.1) */
	ELEC_KIND_PREPARE = 1,
	/* follower -> leader: "I hold 1..=last as this view's leader ordered them" (F9) */
	ELEC_KIND_PREPARE_OK = 2,
	/* leader -> followers: commit number of an idle leader (F10) */
	ELEC_KIND_COMMIT = 3,
	/* anything else: the application's own payload, never touched by the fast path */
	ELEC_KIND_MESSAGE = 4,
	/* follower -> any member: "where does your log end in this view?" (L16) */
	ELEC_KIND_ASK_TAIL = 5,
	/* the answer, in `last`; `first` and `round_tag` are the question's */
	ELEC_KIND_TAIL = 6,
};

struct elec_hdr {
	__u32 magic;
	__u8 version;
	__u8 kind; /* enum elec_kind */
	__u8 sender; /* replica index, ELEC_SENDER_CLIENT if none */
	__u8 flags; /* ELEC_FLAG_* */
	__u32 group;
	__u32 targets; /* bit i: for member i; the broadcast program makes it a copy */
	__u64 config_hash;
	__u64 view;
	__u64 first;
	__u64 last;
	__u64 commit; /* highest committed op that the sender knows */
	/*
	 * Prepare: chosen by the caller, echoed in the ack. Commit and Message: the sender's count of these, by which
	 * an old one is told from news (U9).
	 */
	__u64 round_tag;
	__u32 incarnation; /* life of the sender */
	__u16 leader_epoch; /* gate epoch of the leader, echoed in the ack */
	__u16 payload_bytes;
	__u64 auth_tag; /* SipHash-2-4 over what stands before, then the payload; 0 without keys */
};

_Static_assert(sizeof(struct elec_hdr) == ELEC_HDR_BYTES, "header has no implicit padding");

/*
 * What a client's message begins with if the leader's kernel may answer it, and the answer to it. Behind either come the
 * application's own bytes.
 */
struct elec_ask {
	__u64 about; /* the application's; ELEC_ASK_ABOUT is what tells questions apart */
	__u64 client;
	__u64 request; /* ELEC_ASK_MARK in its two highest bits */
};

struct elec_told {
	__u64 about;
	__u64 view;
	__u64 client; /* both as asked */
	__u64 request;
};

/* All but the fifth and sixth byte, which say which copy of the question it is. */
#define ELEC_ASK_ABOUT 0xffff0000ffffffffull
/* The process answers all but the first: an answer may have found no way. */
#define ELEC_ASK_COPY(about) ((about) >> 32 & 0xffff)
/* 0: changes something, 3: whoever is asked may answer what it has. */
#define ELEC_ASK_MARK 2
/* At a follower the first copies of all writes of one kind are one question, without bytes of its own: who leads? */
#define ELEC_WRITE_MARK 0
#define ELEC_WRITE_ABOUT(about) (((about) & 0xffff) | 1ull << 63)

/*
 * A row is several questions in one message: an `elec_ask` with this mark, the questions, each with its `elec_ask` and
 * filled up to whole words, then room for the answer, which is no longer than the row. That is an `elec_told`, and for
 * each question in turn the `about` of its `elec_told` and its answer, filled up likewise.
 */
#define ELEC_ROW_MARK 1
/* Of a row and in it: the length of the questions, or of the question. */
#define ELEC_ASK_BYTES(about) ((about) >> 16 & 0xffff)
/* What the answer to a row is about. */
#define ELEC_ROW_TOLD(about) (((about) & 0xffff) + 1)
/* The `leader_epoch` of what a kernel answers: whoever sees it may send rows. */
#define ELEC_TOLD_BY_KERNEL 1

_Static_assert(sizeof(struct elec_ask) == 8 * ELEC_ASK_WORDS, "words");
_Static_assert(sizeof(struct elec_told) == 8 * ELEC_TOLD_WORDS, "words");

#endif
