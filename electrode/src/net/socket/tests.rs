//! Tests of `BatchSocket` on the loopback interface.

use super::*;

fn pair(bind: &str, mode: SyscallMode) -> (BatchSocket, BatchSocket) {
    let addr = bind.parse().unwrap();
    (BatchSocket::bind(addr, mode).unwrap(), BatchSocket::bind(addr, mode).unwrap())
}

#[test]
fn datagrams_arrive_in_order_with_their_source() {
    for (bind, mode) in [
        ("127.0.0.1:0", SyscallMode::Batched),
        ("127.0.0.1:0", SyscallMode::Single),
        ("[::1]:0", SyscallMode::Batched),
    ] {
        let (mut a, mut b) = pair(bind, mode);
        let to = b.local_addr().unwrap();
        for i in 0..100u8 {
            let staged = a.stage(&[&[i], b"payload"]);
            a.queue(&staged, to);
        }
        a.flush().unwrap();
        let mut next = 0u8;
        while next < 100 {
            for i in 0..b.receive(Queue::Members).unwrap().datagrams {
                let (bytes, from) = b.datagram(i);
                assert_eq!(bytes[0], next);
                assert_eq!(&bytes[1..], b"payload");
                assert_eq!(from, a.local_addr().unwrap());
                next += 1;
            }
        }
        assert_eq!(a.stats().sent, 100);
        let calls_made = a.stats().syscalls;
        assert_eq!(calls_made, if mode == SyscallMode::Single || PORTABLE { 100 } else { 2 });
    }
}

#[test]
fn refused_datagram_is_counted_and_skipped() {
    let (mut a, mut b) = pair("127.0.0.1:0", SyscallMode::Batched);
    let good = a.stage(&[b"x"]);
    let huge = a.stage(&[&[0; 70_000]]);
    let to = b.local_addr().unwrap();
    a.queue(&good, to);
    a.queue(&huge, to);
    a.queue(&good, to);
    a.flush().unwrap();
    assert_eq!((a.stats().sent, a.stats().send_failed), (2, 1));
    assert_eq!(b.receive(Queue::Members).unwrap().datagrams, 2);
}

#[test]
fn oversized_datagram_reads_as_empty() {
    let (mut a, mut b) = pair("127.0.0.1:0", SyscallMode::Batched);
    let large = a.stage(&[&[0; 9001]]);
    a.queue(&large, b.local_addr().unwrap());
    a.flush().unwrap();
    assert_eq!(b.receive(Queue::Members).unwrap().datagrams, 1);
    assert!(b.datagram(0).0.is_empty());
    assert_eq!(b.stats().oversized, 1);
}

/// Receives `n` messages without splitting GRO batches.
#[cfg(not(portable))]
fn receive_unsplit(socket: &BatchSocket, n: usize) -> Vec<Vec<u8>> {
    let mut buffer = vec![0; 1 << 16];
    (0..n)
        .map(|_| {
            io::Read::read(&mut socket.socket(), &mut buffer).map(|bytes| buffer[..bytes].to_vec()).unwrap()
        })
        .collect()
}

#[cfg(not(portable))]
fn enable_option(socket: &BatchSocket, level: libc::c_int, option: libc::c_int) {
    crate::sys::socket::set_option(socket.socket().as_raw_fd(), level, option, 1).unwrap();
}

/// Queues datagrams of the given lengths, each filled with its index.
fn queue_batchable(socket: &mut BatchSocket, to: SocketAddr, lengths: &[usize]) {
    for (n, bytes) in lengths.iter().enumerate() {
        let staged = socket.stage(&[&vec![n as u8; *bytes]]);
        socket.queue_message(&staged, to, Queue::Members, true);
    }
}

#[cfg(not(portable))]
#[test]
fn equal_lengths_form_gso_batch() {
    let (mut a, b) = pair("127.0.0.1:0", SyscallMode::Batched);
    enable_option(&b, libc::SOL_UDP, libc::UDP_GRO);
    let to = b.local_addr().unwrap();
    // A shorter datagram ends its batch, a longer one starts the next, and an empty one is sent alone.
    queue_batchable(&mut a, to, &[100, 100, 100, 40, 40, 60, 0, 60]);
    let alone = a.stage(&[&[8; 60]]);
    a.queue(&alone, to);
    a.flush().unwrap();
    let lengths: Vec<usize> = receive_unsplit(&b, 6).iter().map(Vec::len).collect();
    assert_eq!(lengths, [340, 40, 60, 0, 60, 60]);
    assert_eq!((a.stats().sent, a.stats().syscalls), (9, 1));
}

#[test]
fn gso_batch_is_segmented_without_gro() {
    for bind in ["127.0.0.1:0", "[::1]:0"] {
        let (mut a, mut b) = pair(bind, SyscallMode::Batched);
        let (_, mut c) = pair(bind, SyscallMode::Batched);
        let lengths = [[200; 150].as_slice(), &[1400; 100], &[3]].concat();
        queue_batchable(&mut a, b.local_addr().unwrap(), &lengths);
        queue_batchable(&mut a, c.local_addr().unwrap(), &[70, 70]);
        a.flush().unwrap();
        assert_eq!((a.stats().sent, a.stats().syscalls), (253, if PORTABLE { 253 } else { 1 }));
        for (socket, lengths) in [(&mut b, &lengths[..]), (&mut c, &[70, 70])] {
            let mut n = 0;
            while n < lengths.len() {
                for i in 0..socket.receive(Queue::Members).unwrap().datagrams {
                    let (bytes, from) = socket.datagram(i);
                    assert_eq!(bytes, vec![n as u8; lengths[n]]);
                    assert_eq!(from, a.local_addr().unwrap());
                    n += 1;
                }
            }
            assert_eq!(socket.receive(Queue::Members).unwrap(), Received::default());
        }
    }
}

#[cfg(not(portable))]
#[test]
fn refused_gso_falls_back_to_single_datagrams() {
    let (mut a, mut b) = pair("127.0.0.1:0", SyscallMode::Batched);
    // The kernel refuses GSO without checksums.
    enable_option(&a, libc::SOL_SOCKET, libc::SO_NO_CHECK);
    let to = b.local_addr().unwrap();
    for _ in 0..2 {
        queue_batchable(&mut a, to, &[9; 20]);
        a.flush().unwrap();
        assert_eq!(b.receive(Queue::Members).unwrap().datagrams, 20);
        assert_eq!(b.datagram(19).0, [19; 9]);
    }
    // `parted` counts GSO batches that fell back to single datagrams.
    assert_eq!((a.stats().sent, a.stats().send_failed, a.stats().parted), (40, 0, 1));
    assert_eq!(a.stats().syscalls, 3, "GSO is not retried immediately");
}

/// Sends batches to an invalid address and a valid one, and checks that the valid one still gets GSO.
#[cfg(not(portable))]
fn send_with_invalid_destination(invalid: SocketAddr) -> SocketStats {
    let (mut a, b) = pair("127.0.0.1:0", SyscallMode::Batched);
    enable_option(&b, libc::SOL_UDP, libc::UDP_GRO);
    let to = b.local_addr().unwrap();
    for _ in 0..2 {
        queue_batchable(&mut a, invalid, &[9; 20]);
        queue_batchable(&mut a, to, &[9; 20]);
        a.flush().unwrap();
        assert_eq!(receive_unsplit(&b, 1)[0].len(), 180);
    }
    a.stats()
}

#[cfg(not(portable))]
#[test]
fn invalid_destination_does_not_disable_gso() {
    // A reply goes to port 0 if a client forges that source port. The kernel then returns the same error as when it refuses GSO.
    let stats = send_with_invalid_destination("127.0.0.1:0".parse().unwrap());
    assert_eq!((stats.sent, stats.send_failed, stats.parted), (40, 40, 2));
    // This error is unrelated to GSO, so the batch is not retried.
    let stats = send_with_invalid_destination("255.255.255.255:9".parse().unwrap());
    assert_eq!((stats.sent, stats.send_failed, stats.parted), (40, 40, 0));
}

#[cfg(not(portable))]
#[test]
fn gro_batch_is_split_into_datagrams() {
    for bind in ["127.0.0.1:0", "[::1]:0"] {
        let (mut a, mut b) = pair(bind, SyscallMode::Batched);
        b.set_gro(true);
        let to = b.local_addr().unwrap();
        let lengths = [200, 200, 200, 70, 9, 0, 30];
        queue_batchable(&mut a, to, &lengths);
        a.flush().unwrap();
        assert_eq!(b.receive(Queue::Members).unwrap(), Received { datagrams: lengths.len(), more: false });
        assert_eq!((b.stats().received, b.stats().syscalls), (lengths.len() as u64, 1));
        for (i, length) in lengths.into_iter().enumerate() {
            assert_eq!(b.datagram(i), (&vec![i as u8; length][..], a.local_addr().unwrap()));
        }
        assert_eq!(b.receive(Queue::Members).unwrap(), Received::default());
    }
}

#[cfg(not(portable))]
#[test]
fn more_flag_is_set_only_when_ring_is_full() {
    let (mut a, mut b) = pair("127.0.0.1:0", SyscallMode::Batched);
    b.set_gro(true);
    let to = b.local_addr().unwrap();
    queue_batchable(&mut a, to, &[60; 100]);
    a.flush().unwrap();
    // The datagrams arrive as two GRO batches, of 64 and 36.
    assert_eq!(b.receive(Queue::Members).unwrap(), Received { datagrams: 100, more: false });
    queue_batchable(&mut a, to, &[60; BATCH]);
    a.flush().unwrap();
    assert_eq!(
        b.receive(Queue::Members).unwrap(),
        Received { datagrams: BATCH, more: false },
        "in one message"
    );
    for i in 0..=BATCH as u8 {
        let staged = a.stage(&[&[i; 8]]);
        a.queue(&staged, to);
    }
    a.flush().unwrap();
    assert_eq!(b.receive(Queue::Members).unwrap(), Received { datagrams: BATCH, more: true });
    assert_eq!(b.receive(Queue::Members).unwrap(), Received { datagrams: 1, more: false });
}

#[test]
fn oversized_gro_segments_read_as_empty() {
    let (mut a, mut b) = pair("127.0.0.1:0", SyscallMode::Batched);
    b.set_gro(true);
    let to = b.local_addr().unwrap();
    queue_batchable(&mut a, to, &[9001, 9001, 9001, 100]);
    let large = a.stage(&[&[0; 10_000]]);
    a.queue(&large, to);
    a.flush().unwrap();
    let n = b.receive(Queue::Members).unwrap().datagrams;
    assert_eq!(n, 5);
    let lengths: Vec<_> = (0..n).map(|i| b.datagram(i).0.len()).collect();
    assert_eq!(lengths, [0, 0, 0, 100, 0], "the short segment is intact");
    assert_eq!(b.stats().oversized, 4);
}

#[cfg(all(target_os = "linux", target_arch = "x86_64"))]
#[test]
fn one_queue_gets_everything_without_steering() {
    let bind = || {
        crate::sys::forbid_system_call(libc::SYS_setsockopt);
        BatchSocket::bind_steered("127.0.0.1:0".parse().unwrap(), SyscallMode::Batched).unwrap()
    };
    let mut socket = std::thread::spawn(bind).join().unwrap();
    let staged = socket.stage(&[b"no member's packet"]);
    socket.queue(&staged, socket.local_addr().unwrap());
    socket.flush().unwrap();
    assert_eq!(
        [Queue::Clients, Queue::Members].map(|queue| socket.receive(queue).unwrap().datagrams),
        [0, 1]
    );
}

/// GRO merges only packets with equal hop limits, so this keeps acks out of a batch of forwarded requests.
#[cfg(not(portable))]
#[test]
fn clients_queue_has_its_own_hop_limit() {
    for (bind, level, option) in [
        ("127.0.0.1:0", libc::IPPROTO_IP, libc::IP_RECVTTL),
        ("[::1]:0", libc::IPPROTO_IPV6, libc::IPV6_RECVHOPLIMIT),
    ] {
        let (mut sender, receiver) =
            (pair(bind, SyscallMode::Batched).0, std::net::UdpSocket::bind(bind).unwrap());
        receiver.set_read_timeout(Some(std::time::Duration::from_secs(60))).unwrap();
        crate::sys::socket::set_option(receiver.as_raw_fd(), level, option, 1).unwrap();
        let queues = [Queue::Clients, Queue::Clients, Queue::Members, Queue::Clients];
        for queue in queues {
            let staged = sender.stage(&[b"message"]);
            sender.queue_message(&staged, receiver.local_addr().unwrap(), queue, true);
        }
        sender.flush().unwrap();
        assert_eq!((sender.stats().sent, sender.stats().parted), (4, 0));
        // SAFETY: an all-zero msghdr is valid. The kernel writes one control message with an integer to `buffer`.
        let [first, second, member, single] = queues.map(|_| unsafe {
            let (mut header, mut buffer) = (mem::zeroed(), control::Control::default());
            control::attach_buffer(&mut header, &mut buffer);
            assert_eq!(libc::recvmsg(receiver.as_raw_fd(), &raw mut header, libc::MSG_TRUNC), 7);
            libc::CMSG_DATA(libc::CMSG_FIRSTHDR(&raw const header)).cast::<libc::c_int>().read_unaligned()
        });
        assert_eq!([second, single], [first; 2], "{bind}");
        assert_ne!(member, first, "{bind}");
    }
}
