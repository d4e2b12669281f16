//! Emulated links between virtual hosts.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::time::{Duration, Instant};

use electrode::fabric::{Fabric, FabricConfig, Family, LinkProfile};

const TIMEOUT: Duration = Duration::from_secs(30);

#[test]
fn tcp_stream_is_delayed_limited_and_counted() {
    require!(root);
    // A busy machine only makes the transfer slower, so the lower bounds always hold.
    for (family, rate, at_least_ms) in [(Family::V4, None, 30), (Family::V6, Some(8_000_000), 230)] {
        let fabric = Fabric::new(FabricConfig { family, ..FabricConfig::default() }).unwrap();
        let mut profile = LinkProfile::default();
        (profile.rtt, profile.bits_per_second) = (Duration::from_millis(20), rate);
        let _links = fabric.emulate_links(3, profile).unwrap();
        let address = (fabric.host(1).addr(), 7000).into();
        let listener = fabric.host(1).netns().run(|| TcpListener::bind(address)).unwrap().unwrap();
        let data: Vec<u8> = (0..50_000u32).flat_map(u32::to_le_bytes).collect();
        let (start, mut received) = (Instant::now(), Vec::new());
        let connect = || TcpStream::connect_timeout(&address, TIMEOUT);
        let mut sender = fabric.host(0).netns().run(connect).unwrap().unwrap();
        std::thread::scope(|scope| {
            let data = &data;
            scope.spawn(move || sender.write_all(data).unwrap());
            listener.accept().unwrap().0.read_to_end(&mut received).unwrap();
        });
        assert!(received == data);
        assert!(start.elapsed() >= Duration::from_millis(at_least_ms));
        let [from, to, bystander] = [0, 1, 2].map(|i| fabric.traffic(i).unwrap());
        assert!(from.sent_bytes > 200_000 && to.received_bytes > 200_000, "{from:?} {to:?}");
        assert!(bystander.received_bytes < 10_000, "{bystander:?}");
    }
}

#[test]
fn other_hosts_bypass_the_emulation() {
    require!(root);
    let fabric = Fabric::new(FabricConfig::default()).unwrap();
    let mut profile = LinkProfile::default();
    assert!(fabric.emulate_links(4, profile).unwrap_err().to_string().contains("no host 3"));
    profile.loss = f64::NAN;
    assert!(fabric.emulate_links(2, profile).unwrap_err().to_string().contains("loss"));
    profile.loss = 1.0;
    let _links = fabric.emulate_links(2, profile).unwrap();
    let address = |i| (fabric.host(i).addr(), 7000);
    let sockets =
        [0, 1, 2].map(|i| fabric.host(i).netns().run(|| UdpSocket::bind(address(i))).unwrap().unwrap());
    sockets[0].send_to(b"lost", address(1)).unwrap();
    for (from, to) in [(0, 2), (2, 1)] {
        sockets[from].send_to(b"direct", address(to)).unwrap();
        sockets[to].set_read_timeout(Some(TIMEOUT)).unwrap();
        assert_eq!(sockets[to].recv_from(&mut [0; 16]).unwrap().1, address(from).into());
    }
}
