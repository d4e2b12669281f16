/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/*
 * The values of the mmapped array maps that the kernel programs share with user space. Every struct starts
 * zeroed, and zeroed state accepts no packet (D1). Words that both sides change are updated atomically.
 */
#ifndef ELEC_ABI_SHARED_H
#define ELEC_ABI_SHARED_H

#include "limits.h"

enum elec_state {
	ELEC_STATE_FROZEN = 0,
	ELEC_STATE_FOLLOW = 1,
	ELEC_STATE_LEAD = 2,
};

/* Load-time constants of one endpoint (.rodata). The verifier prunes the code of disabled features. */
struct elec_params {
	__u64 config_hash;
	__u64 socket_cookie; /* identifies our socket's packets; cannot be forged */
	__u32 group;
	__u32 slots; /* number of log slots, a power of two */
	__u32 slot_payload_bytes; /* payload capacity of one slot */
	__u32 window; /* number of round slots, a power of two */
	__u32 incarnation;
	__u32 ifindex; /* the interface that leads to the members; 0 in test runs */
	__u16 port_be; /* own UDP port, network order */
	__u8 self; /* own index */
	__u8 members;
	__u8 ipv6; /* 0: IPv4, 1: IPv6 */
	__u8 offload_broadcast;
	__u8 offload_fast_ack;
	__u8 offload_quorum;
	__u8 pad0;
	__u8 lease_required;
	__u8 virtual_clock; /* tests: time comes from control.virtual_now_ns */
	__u8 xdp_generic; /* XDP runs in generic mode */
	__u8 authenticated; /* the group has keys (F4) */
	__u8 pad[3];
	__u32 cache_slots; /* read cache and allowlist size: a power of two, or 0 to disable (L14) */
	__u32 pad1;
	__u64 cache_seed; /* secret seed for hashing queries and client addresses */
	__u8 addr[16]; /* own address; IPv4 is mapped (::ffff:a.b.c.d) */
	__u8 template_addr[16]; /* multicast destination of broadcast templates (L7) */
};

struct elec_member {
	__u8 addr[16];
	__u16 port_be;
	__u16 pad0;
	__u32 pad1;
};

/* User space changes the view and leader only while the gate is frozen (F0), and addresses at any time. */
struct elec_config {
	__u64 view;
	__u32 leader;
	__u32 pad;
	struct elec_member members[ELEC_MEMBERS_MAX];
};

/*
 * An authentication key (F4). To replace it, user space invalidates it, waits for a grace period, writes it
 * and publishes it.
 */
struct elec_key {
	__u64 valid;
	__u64 k0; /* the secret's first eight bytes, little-endian */
	__u64 k1;
	__u64 id; /* read only by user space */
};

struct elec_keys {
	struct elec_key key[2]; /* indexed by the header's ELEC_FLAG_KEY_1 bit */
};

/* The control page. Words are grouped into cache lines by their writer. */
struct elec_control {
	/* line 0: the gate, through which user space enables and freezes the programs */
	__u64 gate;
	__u64 log_only; /* log in the kernel, ack from user space after fsync; changed only while frozen (D19) */
	__u64 pad0[6];
	/* line 1: stored by user space while the gate may be open */
	__u64 released; /* slots of ops up to here may be reused (F6) */
	__u64 durable; /* tagged {epoch, op}: acked by user space after fsync (F8) */
	__u64 lease_ns; /* CLOCK_MONOTONIC time until which the gate may be used (F2) */
	__u64 virtual_now_ns;
	__u64 own_mac; /* {valid:16, mac:48}: the interface's MAC address */
	__u64 cache_until_ns; /* CLOCK_BOOTTIME until which the read cache may respond (L14) */
	__u64 has_ipsec; /* the host has IPsec policies, so responses must go through the stack (L14) */
	__u64 pace_kib_ns; /* pacing interval per KiB of long messages; zero disables pacing */
	/* line 2: doorbells (wake-up requests). User space arms them; the program that rings one resets it to zero. */
	__u64 ring_at_op; /* ring when an op >= this is logged */
	__u64 ring_at_commit; /* ring when a commit >= this is seen */
	__u64 ring_on_quorum; /* non-zero: pass the packet that completes a quorum */
	__u64 bypass_cause; /* why packets miss the fast path. User space stores it for the tools; no program reads it. */
	__u64 pad2[4];
	/* line 3: stored by the kernel programs */
	__u64 commit; /* tagged {epoch, op}: highest commit number seen (F10) */
	__u64 last_leader_ns; /* time of the leader's last packet that was not a duplicate (U9) */
	__u64 templates; /* broadcast templates that reached the egress program */
	__u64 leader_op; /* tagged {epoch, op}: highest op in the leader's Prepares (U9) */
	__u64 leader_seq; /* tagged {epoch, seq}: highest sequence number in the leader's Commits (U9) */
	__u64 cache_hit; /* the read cache had a hit since user space cleared this */
	__u64 next_departure_ns; /* CLOCK_MONOTONIC at which the next paced message may leave */
	__u64 pad3;
	/* per peer */
	__u64 acked[ELEC_MEMBERS_MAX]; /* tagged {epoch, op}: match index (L2) */
	__u64 incarnation[ELEC_MEMBERS_MAX]; /* expected incarnation, and ELEC_MEMBER_DIVERTED; zero matches none */
	__u64 next_hop[ELEC_MEMBERS_MAX]; /* {valid:16, mac:48}, ELEC_HOP_STACK_ONLY, or 0 if unresolved */
};

/* One broadcast and its acks, at index `last mod window`. User space writes it before sending the Prepare (L1). */
struct elec_round {
	__u64 vote; /* ack bitmap, {epoch:13, op:19, voters:32}; compare-and-swap only */
	__u64 op; /* last op of the round */
	__u64 view;
	__u64 round_tag;
	__u32 voters; /* mask of the peers whose acks count */
	__u32 threshold; /* how many acks complete the round */
	__u32 missed; /* peers whose clone failed, set by the broadcast program (L7) */
	__u32 pad[5];
};

/* Log slot, index `first mod slots`. */
struct elec_slot {
	__u64 epoch; /* gate epoch under which it was written */
	__u64 view;
	__u64 first;
	__u64 last;
	__u64 round_tag;
	__u32 payload_bytes;
	__u16 leader_epoch;
	__u16 pad0;
	__u64 pad1[2];
	__u8 payload[]; /* slot_payload_bytes and 4 bytes of room for the checksum's padding */
};

/* A read cache entry. User space writes it under a seqlock: `version` is odd during a write. */
struct elec_cache_entry {
	__u64 version; /* 0: never written */
	__u64 hash; /* hash of the query */
	__u32 bytes; /* length of the response; 0 if the slot is empty */
	__u32 used; /* set by the program on a hit; user space clears it */
	/* The masked descriptor, the query's body, and the response with its header, each zero-padded to words. */
	__u64 words[1 + ELEC_QUERY_WORDS + ELEC_RESPONSE_WORDS];
};

_Static_assert(sizeof(struct elec_slot) == ELEC_SLOT_HDR_BYTES, "slot header");
_Static_assert(sizeof(struct elec_round) == 64, "one cache line per round");

/*
 * One counter per verdict (F11), named after its metric. PASS leaves the packet unmodified, DROP consumes it, and TX
 * rewrites it into a reply.
 */
enum elec_verdict {
	ELEC_PASS_FOREIGN, /* not for this endpoint */
	ELEC_PASS_FRAMING, /* fragments, IP options, unsupported GSO batches or no checksum */
	ELEC_PASS_MALFORMED, /* F1: invalid magic, version, kind or length */
	ELEC_PASS_CONFIG, /* F1: another group or configuration hash */
	ELEC_PASS_MESSAGE, /* for the application */
	ELEC_PASS_OFFLOAD_OFF, /* the offload for this kind is switched off, or the socket must reply (F13) */
	ELEC_PASS_FROZEN, /* F2: gate not open for this kind */
	ELEC_PASS_LEASE, /* F2: the gate's lease has expired */
	ELEC_PASS_VIEW_NEW, /* F3: the packet's view is newer than ours */
	ELEC_PASS_GAP, /* F5: first > tail + 1 */
	ELEC_PASS_OVERLAP, /* F5: the batch partly overlaps the log */
	ELEC_PASS_LOG_FULL, /* F6: user space has not released the log slot */
	ELEC_PASS_TOO_LARGE, /* F6: payload exceeds the slot */
	ELEC_PASS_BUSY, /* F7: another CPU is appending to the log */
	ELEC_PASS_RACED, /* F7: the gate was frozen during processing */
	ELEC_PASS_CONTENDED, /* L2: compare-and-swap failed too often */
	ELEC_DROP_CHECKSUM, /* F1: UDP checksum wrong */
	ELEC_DROP_VIEW_OLD, /* F3: the packet's view is older than ours */
	ELEC_DROP_SOURCE, /* F4, L2: wrong source address or incarnation */
	ELEC_DROP_TARGET, /* F4: this member is not among the packet's targets */
	ELEC_DROP_KEY, /* F4: the packet selects a key that is not installed */
	ELEC_DROP_TAG, /* F4: the authentication tag is wrong */
	ELEC_DROP_NOT_DURABLE, /* F8: duplicate of an op that is not yet synced, in `disk` mode */
	ELEC_DROP_LOGGED, /* logged; a later cumulative ack, or user space in `disk` mode, acks it */
	ELEC_DROP_ACK_FAILED, /* logged, but the ack could not be built; the leader will resend */
	ELEC_DROP_COMMIT, /* F10: commit number recorded */
	ELEC_DROP_VOTE, /* L2: ack counted, quorum not complete */
	ELEC_DROP_VOTE_REPEATED, /* L2: the ack is a duplicate, or its round does not need it */
	ELEC_DROP_VOTE_STALE, /* L2: the ack matches no round in flight */
	ELEC_DROP_VOTE_STRANGER, /* L2: the ack is from an unexpected incarnation, or from this member */
	ELEC_DROP_QUORUM_QUIET, /* L3: quorum complete, no wake-up requested */
	ELEC_PASS_QUORUM, /* L3: quorum complete, this packet wakes user space */
	ELEC_TX_ACK, /* F7: logged and acked */
	ELEC_TX_ACK_REPEATED, /* F8: duplicate, acked again */
	ELEC_CARRIER, /* the egress program processed a broadcast template */
	ELEC_CARRIER_MALFORMED, /* a malformed template from our socket was dropped */
	ELEC_CLONE_SENT,
	ELEC_CLONE_FAILED, /* L7: a copy could not be sent */
	ELEC_CLONE_UNRESOLVED, /* L7: no next hop for this peer */
	ELEC_RANG, /* a doorbell woke user space */
	ELEC_PASS_HARDWARE_ADDRESS, /* our IP address, but the frame is not a unicast to this host */
	ELEC_TX_ANSWER, /* L14: a query was served from the read cache */
	ELEC_DROP_ANSWER_FAILED, /* L14: the response could not be built; the client will retry */
	ELEC_TX_TAIL, /* L16: the log's tail was sent to a member */
	ELEC_VERDICTS
};

#endif
