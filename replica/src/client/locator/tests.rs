//! Tests which addresses a client takes from DNS, and how often it asks.

use super::Relocation::{OtherCluster, SameCluster};
use super::*;
use crate::util::lock;

fn at(hosts: [u8; 3]) -> Vec<SocketAddr> {
    hosts.map(|host| ([host; 4], 7100).into()).into()
}

fn locator() -> Locator {
    let mut config = crate::Group::new(1, at([1, 2, 3]));
    config.host_names.addresses = (0..3).map(|member| (member, format!("db{member}:7100"))).collect();
    Locator::new(&config, PlantedBugs::NONE, Instant::now()).unwrap()
}

/// Runs a round in which the names lead to `hosts`, which respond with `ids`.
fn round(locator: &mut Locator, hosts: [u8; 3], ids: [Option<u64>; 3]) -> Option<Relocation> {
    let look_up = |names: Vec<String>, results: &Lookups| {
        lock(results).extend(names.into_iter().zip(at(hosts).iter().map(|address| Ok(vec![address.ip()]))));
    };
    let now = locator.round_at;
    locator.on_timeout();
    assert_eq!(locator.poll(now, look_up, |_, _| ()), None, "DNS alone moves no member");
    for (member, id) in ids.into_iter().enumerate() {
        id.into_iter().for_each(|id| locator.on_cluster_id(member, locator.members[member].nonce, id, now));
    }
    locator.poll(now + locator.retry, |_, _| (), |_, _| ())
}

#[test]
fn new_addresses_must_report_their_cluster() {
    let (own, other, none) = (Some(7), Some(8), Some(UNKNOWN));
    for (before, after, expected) in [
        (own, [own, None, none], Some(SameCluster(at([4, 2, 3])))),
        (own, [own, other, None], Some(SameCluster(at([4, 2, 3])))),
        (own, [own, other, other], Some(OtherCluster(at([0, 5, 6])))),
        (own, [none, None, None], None),
        (own, [other, None, None], None),
        (own, [none, none, None], Some(OtherCluster(at([4, 5, 0])))),
        (None, [own; 3], Some(OtherCluster(at([4, 5, 6])))),
        (none, [none; 3], Some(OtherCluster(at([4, 5, 6])))),
    ] {
        let mut locator = locator();
        assert_eq!(round(&mut locator, [1, 2, 3], [before; 3]), None);
        assert_eq!(round(&mut locator, [4, 5, 6], after), expected, "{before:?}, {after:?}");
        assert_eq!(round(&mut locator, [4, 5, 6], after), None);
    }
}

#[test]
fn late_response_of_an_old_address_confirms_no_new_one() {
    let mut locator = locator();
    round(&mut locator, [1, 2, 3], [Some(7); 3]);
    let nonce = locator.members[0].nonce;
    round(&mut locator, [4, 5, 6], [None; 3]);
    locator.on_cluster_id(0, nonce, 7, locator.round_at);
    assert_eq!(locator.poll(locator.round_at, |_, _| (), |_, _| ()), None);
}

#[test]
fn lookups_back_off_and_end_with_the_timeouts() {
    let (mut locator, mut started) = (locator(), Vec::new());
    let start = locator.round_at;
    for tick in 0..400 {
        if tick < 70 || (300..305).contains(&tick) {
            locator.on_timeout();
        }
        let fail = |names: Vec<String>, results: &Lookups| {
            started.push(tick);
            lock(results)
                .extend(names.into_iter().map(|name| (name, Err(std::io::ErrorKind::NotFound.into()))));
        };
        assert_eq!(locator.poll(start + locator.retry * tick, fail, |_, _| ()), None);
    }
    assert_eq!(started, [0, 4, 12, 28, 60, 92, 300, 304]);
    assert_eq!(locator.deadline(start), None);
}

#[test]
fn address_that_another_cluster_has_taken_gets_no_requests() {
    let mut locator = locator();
    assert!(locator.next_round().is_some(), "an idle client learns its cluster too");
    round(&mut locator, [1, 2, 3], [Some(7); 3]);
    assert_eq!(round(&mut locator, [1, 2, 3], [Some(8), None, None]), Some(SameCluster(at([0, 2, 3]))));
    assert_eq!(round(&mut locator, [1, 2, 3], [Some(7); 3]), Some(SameCluster(at([1, 2, 3]))));
}

#[test]
fn client_without_any_address_takes_the_family_of_the_names_and_keeps_its_calls() {
    let mut config = crate::Group::new(1, at([0, 0, 0]));
    config.host_names.addresses = (0..3).map(|member| (member, format!("db{member}:7100"))).collect();
    let mut locator = Locator::new(&config, PlantedBugs::NONE, Instant::now()).unwrap();
    let resolved = crate::Group::new(1, vec![(Ipv6Addr::LOCALHOST, 7100).into(); 3]);
    let resolved = crate::Group { host_names: config.host_names.clone(), ..resolved };
    assert_eq!(locator.wire_hashes, Some([config.wire_hash(), resolved.wire_hash()]));
    let ips = [1, 2, 3].map(|host| IpAddr::from([0xfd00, 0, 0, 0, 0, 0, 0, host]));
    let look_up = |names: Vec<String>, results: &Lookups| {
        lock(results).extend(names.into_iter().zip(ips.map(|ip| Ok(vec![ip]))));
    };
    let now = locator.round_at;
    locator.on_timeout();
    assert_eq!(locator.poll(now, look_up, |_, _| ()), None);
    (0..3).for_each(|member| locator.on_cluster_id(member, locator.members[member].nonce, 7, now));
    let addresses = ips.map(|ip| (ip, 7100).into()).into();
    assert_eq!(locator.poll(now + locator.retry, |_, _| (), |_, _| ()), Some(SameCluster(addresses)));
}
