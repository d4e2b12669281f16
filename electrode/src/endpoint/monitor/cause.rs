//! The reasons why an endpoint's packets miss the kernel fast path.

macro_rules! causes {
    ($($name:ident = $code:literal: $text:literal,)*) => {
        /// Why packets miss the fast path. An endpoint publishes the code in its control map, where the tools of
        /// other releases read it, so a code never changes its meaning. 0 stands for no cause.
        #[derive(Copy, Clone, Debug, PartialEq, Eq)]
        pub(crate) enum Cause {
            $($name = $code,)*
        }

        impl Cause {
            #[cfg(ebpf)]
            pub(crate) fn from_code(code: u64) -> Option<Self> {
                [$(Self::$name),*].into_iter().find(|cause| *cause as u64 == code)
            }

            /// Returns the message for the operator. It must leave room for the rest of a status in one datagram.
            pub(crate) fn text(self) -> &'static str {
                match self {
                    $(Self::$name => $text,)*
                }
            }
        }
    };
}

causes! {
    Unseen = 1: "packets from members bypass the ingress program: an earlier program ends the TC chain, they \
        arrive on another interface (see `ip route get`; the parent of a macvlan answers ARP unless \
        arp_ignore is 1), or IPsec encrypts them",
    HardwareAddress = 2: "frames from members are not addressed to the MAC address of this replica's \
        interface, so the ingress program passes them to the network stack",
    Framing = 3: "packets from members arrive coalesced (GRO), fragmented or without a checksum. Turn off \
        rx-gro-list and rx-udp-gro-forwarding with `ethtool -K`. If gro was turned on after this replica \
        started, restart it",
    Gaps = 4: "most Prepares arrive out of order (pass_gap): the network loses or reorders packets",
    LogFull = 5: "the kernel log is full (pass_log_full): this replica's process does not keep up. Give it \
        more CPU time",
    TooLarge = 6: "most Prepares do not fit the kernel log (pass_too_large). Give every member the same `mtu`",
    LeaseExpired = 7: "the programs keep disabling themselves (pass_lease): this replica's process pauses \
        for over half a second",
    Contention = 8: "most packets meet another one on a different CPU (pass_busy, pass_raced, \
        pass_contended). Steer each member's packets to one receive queue",
    OtherGroup = 9: "most packets have another group or configuration (pass_config). Compare the members' \
        settings",
    TemplatesLost = 10: "broadcasts fall back to unicast: another TC program or filter takes them before the \
        broadcast program runs",
    NoNextHop = 11: "broadcasts fall back to unicast: every other member is reached through a different \
        interface, a tunnel or IPsec",
    Checksum = 12: "packets from members keep arriving with wrong UDP checksums and are dropped \
        (drop_checksum). Check the links and the sender's offloads (`ethtool -k`)",
    AckFailed = 13: "the kernel program keeps failing to build acknowledgements (drop_ack_failed). Check for \
        memory pressure, and use the hook `tc` instead of XDP",
    CopiesVanish = 14: "broadcasts fall back to unicast: the network drops the copies that the broadcast \
        program makes, but delivers the socket's packets",
    AcksVanish = 15: "acknowledgements fall back to the socket: those that the kernel program sends do not \
        reach the leader",
    TailsVanish = 16: "responses to quorum reads fall back to the socket: those that the kernel program sends \
        do not reach the other followers",
    CachedRepliesVanish = 17: "a client's reads fall back to the socket: the responses of the kernel read \
        cache do not reach it",
    XdpRepliesVanish = 18: "replies fall back to the socket: those that the XDP program sends do not arrive. On \
        veth, the other end needs an XDP program too. Use the hook `tc` instead",
    AcksNeedStack = 19: "acknowledgements fall back to the socket: the leader is reached through a different \
        interface, a tunnel or IPsec (see `ip route get`)",
}
