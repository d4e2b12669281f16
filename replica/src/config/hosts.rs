//! Host names in the place of addresses. The group knows such a member by its name as it is written, so its address may change.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};

use super::ClusterConfig;

/// Members that are named in the place of an address, by index: `db1.example:7100`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HostNames {
    /// Where they are.
    pub addresses: BTreeMap<usize, String>,
    /// Where they were when the group began.
    pub first_addresses: BTreeMap<usize, String>,
}

/// Finds the addresses of a host.
pub(crate) type LookUp<'a> = dyn FnMut(&str) -> io::Result<Vec<IpAddr>> + 'a;

/// As the system does it. That may take seconds.
pub(crate) fn system(host: &str) -> io::Result<Vec<IpAddr>> {
    // glibc does not match an absolute name in /etc/hosts. Dropping the dot instead would apply the search domains.
    if let Some(name) = host.strip_suffix('.') {
        let listed = in_hosts_file(&std::fs::read_to_string("/etc/hosts").unwrap_or_default(), name);
        if !listed.is_empty() {
            return Ok(listed);
        }
    }
    let addresses = (host, 0).to_socket_addrs()?;
    Ok(addresses.map(|address| address.ip()).collect())
}

fn in_hosts_file(text: &str, host: &str) -> Vec<IpAddr> {
    let address = |line: &str| {
        let mut words = line.split('#').next()?.split_whitespace();
        words.next()?.parse().ok().filter(|_| words.any(|name| name.eq_ignore_ascii_case(host)))
    };
    text.lines().filter_map(address).collect()
}

/// Looks for nothing: the host has no address.
pub(crate) fn nobody(_: &str) -> io::Result<Vec<IpAddr>> {
    Ok(vec![Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()])
}

/// As the system does it, for those who can do without a host that is not known.
pub(super) fn or_nobody(host: &str) -> io::Result<Vec<IpAddr>> {
    system(host).or_else(|_| nobody(host))
}

/// Host and port, if this is how one writes them: in lower case, for names mean the same in any.
pub(super) fn read(written: &str) -> Option<String> {
    let written = written.to_ascii_lowercase();
    let (host, port) = written.rsplit_once(':')?;
    let host = host.strip_suffix('.').unwrap_or(host);
    let is_label = |label: &str| {
        let chars = label.bytes().all(|c| c.is_ascii_alphanumeric() || c == b'-' || c == b'_');
        chars && (1..=63).contains(&label.len()) && !label.starts_with('-') && !label.ends_with('-')
    };
    let last = host.rsplit('.').next()?;
    let is_host = host.len() <= 253 && host.split('.').all(is_label);
    // Otherwise it is an address with a mistake.
    let is_named = !last.bytes().all(|c| c.is_ascii_digit());
    (is_host && is_named && port.parse::<u16>().is_ok_and(|port| port != 0)).then_some(written)
}

/// Splits the result of [`read`] into host and port.
pub(crate) fn split(name: &str) -> (&str, u16) {
    let (host, port) = name.rsplit_once(':').unwrap_or_default();
    (host, port.parse().unwrap_or_default())
}

/// A trailing dot changes how a name is resolved, but not which member it identifies.
pub(super) fn canonical(name: &str) -> String {
    name.replace(".:", ":")
}

/// The addresses of what [`read`] gave.
pub(super) fn find(name: &str, look_up: &mut LookUp<'_>) -> io::Result<Vec<SocketAddr>> {
    let (host, port) = split(name);
    let found = look_up(host)?;
    if found.is_empty() {
        return Err(io::Error::new(io::ErrorKind::NotFound, "it has no address"));
    }
    Ok(found.into_iter().map(|ip| (ip, port).into()).collect())
}

/// One address of each member: all of one family, and the same on every host that finds the same ones.
pub(super) fn choose(found: &[Vec<SocketAddr>]) -> Vec<SocketAddr> {
    let is_ipv6 = !found.iter().all(|addresses| addresses.iter().any(SocketAddr::is_ipv4));
    let order = |address: &&SocketAddr| (address.is_ipv6() != is_ipv6, address.ip().is_loopback(), **address);
    found.iter().filter_map(|addresses| addresses.iter().min_by_key(order).copied()).collect()
}

impl ClusterConfig {
    /// How the group knows a replica: by its first address, or the name that stood there.
    ///
    /// # Panics
    /// If there is no such replica.
    pub fn identity(&self, replica: usize) -> String {
        let HostNames { addresses, first_addresses } = &self.host_names;
        let first = self.first_addresses.get(&replica).map(SocketAddr::to_string);
        let named = first_addresses.get(&replica).or_else(|| addresses.get(&replica));
        first
            .or_else(|| named.map(|name| canonical(name)))
            .unwrap_or_else(|| self.replicas[replica].to_string())
    }

    /// Where a replica is, for people.
    ///
    /// # Panics
    /// If there is no such replica.
    pub fn place(&self, replica: usize) -> String {
        let address = self.replicas[replica];
        match self.host_names.addresses.get(&replica) {
            Some(name) if address.ip().is_unspecified() => format!("{name} (unresolved)"),
            Some(name) => format!("{name} ({})", address.ip()),
            None => address.to_string(),
        }
    }

    /// The same group, of which a replica is at this address now. One behind the last is a newcomer.
    ///
    /// # Panics
    /// If the index is beyond that.
    pub fn set_address(&mut self, replica: usize, address: SocketAddr) {
        if replica == self.replicas.len() {
            self.replicas.push(address);
            self.observers += 1;
        }
        let before = std::mem::replace(&mut self.replicas[replica], address);
        let HostNames { addresses, first_addresses } = &self.host_names;
        if before != address && !addresses.contains_key(&replica) && !first_addresses.contains_key(&replica) {
            self.first_addresses.entry(replica).or_insert(before);
        }
    }

    /// The replicas' addresses as the names are known now.
    pub(crate) fn locate(&self, look_up: &mut LookUp<'_>) -> io::Result<Vec<SocketAddr>> {
        let mut find = |(index, address): (usize, &SocketAddr)| match self.host_names.addresses.get(&index) {
            Some(name) => find(name, look_up),
            None => Ok(vec![*address]),
        };
        let found: Vec<_> = self.replicas.iter().enumerate().map(&mut find).collect::<io::Result<_>>()?;
        Ok(choose(&found))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_told_from_addresses_with_a_mistake() {
        assert_eq!(read("DB1.Example:7100").as_deref(), Some("db1.example:7100"));
        for good in ["localhost:1", "a_b-c.d:65535", "10.example:1", "db0.test.:7100"] {
            assert!(read(good).is_some(), "{good}");
        }
        for wrong in [
            "db1",
            "db1:0",
            "db1:70000",
            "10.0.0.256:7100",
            "10.0.0:1",
            "a..b:1",
            "a..:1",
            ".:1",
            "10.0.0.1.:1",
            "-a:1",
            ":1",
            "a b:1",
            "a:b:1",
        ] {
            assert_eq!(read(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn an_absolute_name_is_the_same_member() {
        let hash = |host| {
            let text = format!("group = 1\nreplicas = [{{ index = 0, address = '{host}:7100' }}]");
            ClusterConfig::parse(&text).unwrap().config_hash()
        };
        assert_eq!(hash("db0.test."), hash("db0.test"));
        let file = "10.0.0.1 a DB0.test\n10.0.0.2 b # db0.test\n\n10.0.0.3 db0.test.example";
        assert_eq!(in_hosts_file(file, "db0.test"), [IpAddr::from([10, 0, 0, 1])]);
    }

    #[test]
    fn all_are_of_one_family_and_loopback_comes_last() {
        let addresses = |texts: &[&str]| texts.iter().map(|text| text.parse().unwrap()).collect::<Vec<_>>();
        let both = addresses(&["[fd00::1]:1", "127.0.1.1:1", "10.0.0.9:1", "10.0.0.2:1"]);
        let one = addresses(&["10.0.0.3:1"]);
        assert_eq!(choose(&[both.clone(), one]), addresses(&["10.0.0.2:1", "10.0.0.3:1"]));
        let other = addresses(&["[fd00::3]:1"]);
        assert_eq!(choose(&[both, other]), addresses(&["[fd00::1]:1", "[fd00::3]:1"]));
    }
}
