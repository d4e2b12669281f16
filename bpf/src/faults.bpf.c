// SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause)
/*
 * Fault injection on the links of a test fabric (electrode's feature `fabric`), for kernels without netem.
 * Endpoints never load this object.
 *
 *   host i --- port i [ingress] bridge [egress: elec_fault] port j --- host j
 *                                           |         ^
 *                                delayed    v         |  released
 *                                         hold0 [ingress: elec_fault_release]
 *                                           |         ^
 *                                         hold1: a user-space thread delays the frames
 *
 * Hosts are identified by their MAC addresses, which the fabric assigns.
 */
#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/pkt_cls.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#define FAULT_HOSTS 64

/* Marks a frame that this program has already processed. Crossing a veth clears the mark. */
#define FAULT_MARK 0x76f4a017

/* The faults from one host to another. Probabilities are fractions of 2^32. */
struct fault_link {
	__u32 cut;
	__u32 loss;
	__u32 duplication;
	__u32 delay;
};

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, FAULT_HOSTS * FAULT_HOSTS);
	__type(key, __u32); /* from * FAULT_HOSTS + to */
	__type(value, struct fault_link);
} fault_links SEC(".maps");

/* The ifindex of each host's port, and the reverse mapping. */
struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, FAULT_HOSTS);
	__type(key, __u32);
	__type(value, __u32);
} fault_ports SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, FAULT_HOSTS);
	__type(key, __u32);
	__type(value, __u32);
} fault_hosts SEC(".maps");

enum fault_count {
	FAULT_PASSED,
	FAULT_CUT,
	FAULT_LOST,
	FAULT_DUPLICATED,
	FAULT_DELAYED,
	FAULT_RELEASED,
	FAULT_COUNTS,
};

struct {
	__uint(type, BPF_MAP_TYPE_PERCPU_ARRAY);
	__uint(max_entries, FAULT_COUNTS);
	__type(key, __u32);
	__type(value, __u64);
} fault_counts SEC(".maps");

/* The ifindex to which delayed frames are redirected; zero disables delays. */
const volatile __u32 fault_hold;

static __always_inline void count(__u32 counter)
{
	__u64 *n = bpf_map_lookup_elem(&fault_counts, &counter);

	if (n)
		*n += 1;
}

static __always_inline bool chance(__u32 probability)
{
	return probability && (probability == ~0U || bpf_get_prandom_u32() < probability);
}

/* Returns the index of the host with this MAC address (see fabric/build.rs). */
static __always_inline __u32 host_of(const __u8 *mac)
{
	__u32 number = mac[4] << 8 | mac[5];

	if (mac[0] != 0x02 || mac[1] != 0x76 || mac[2] != 0 || mac[3] != 2)
		return FAULT_HOSTS;
	return number - 1 < FAULT_HOSTS ? number - 1 : FAULT_HOSTS;
}

SEC("tcx/egress")
int elec_fault(struct __sk_buff *skb)
{
	void *data = (void *)(long)skb->data, *end = (void *)(long)skb->data_end;
	__u32 ifindex = skb->ifindex, from, key;
	struct ethhdr *eth = data;
	struct fault_link *link;
	__u32 *to;
	bool is_unicast, holdable;

	if (skb->mark == FAULT_MARK) {
		skb->mark = 0;
		return TC_ACT_UNSPEC;
	}
	to = bpf_map_lookup_elem(&fault_hosts, &ifindex);
	if (!to || (void *)(eth + 1) > end)
		return TC_ACT_UNSPEC;
	from = host_of(eth->h_source);
	if (from >= FAULT_HOSTS || *to >= FAULT_HOSTS)
		return TC_ACT_UNSPEC;
	is_unicast = !(eth->h_dest[0] & 1);
	/* The bridge floods frames for hosts that it has not learned yet. */
	if (is_unicast && host_of(eth->h_dest) != *to)
		return TC_ACT_UNSPEC;
	key = from * FAULT_HOSTS + *to;
	link = bpf_map_lookup_elem(&fault_links, &key);
	if (!link)
		return TC_ACT_UNSPEC;
	if (link->cut) {
		count(FAULT_CUT);
		return TC_ACT_SHOT;
	}
	if (chance(link->loss)) {
		count(FAULT_LOST);
		return TC_ACT_SHOT;
	}
	/* Released frames are routed by their destination, so multicast frames cannot be delayed. */
	holdable = fault_hold && is_unicast;
	if (chance(link->duplication)) {
		bool late = holdable && chance(link->delay);

		skb->mark = FAULT_MARK;
		if (bpf_clone_redirect(skb, late ? fault_hold : ifindex, 0) == 0)
			count(FAULT_DUPLICATED);
		skb->mark = 0;
	}
	if (holdable && chance(link->delay)) {
		count(FAULT_DELAYED);
		return bpf_redirect(fault_hold, 0);
	}
	count(FAULT_PASSED);
	return TC_ACT_UNSPEC;
}

SEC("tcx/ingress")
int elec_fault_release(struct __sk_buff *skb)
{
	void *data = (void *)(long)skb->data, *end = (void *)(long)skb->data_end;
	struct ethhdr *eth = data;
	__u32 to, *port;

	if ((void *)(eth + 1) > end)
		return TC_ACT_SHOT;
	to = host_of(eth->h_dest);
	port = bpf_map_lookup_elem(&fault_ports, &to);
	if (!port || !*port)
		return TC_ACT_SHOT;
	count(FAULT_RELEASED);
	skb->mark = FAULT_MARK;
	return bpf_redirect(*port, 0);
}

char LICENSE[] SEC("license") = "Dual BSD/GPL";
