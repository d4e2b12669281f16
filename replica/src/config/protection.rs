//! What a group needs once other hosts can reach it.

use super::group::Group;

/// Other hosts can reach a group that lacks a key file, and its configuration does not set `protected = false`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{exposure}, so the group needs key_file and client_key_file, or strangers could read and overwrite its data. \
     `paxos-demo init` and Group::init create both for a new group. To keep an existing group as it is, or on a trusted \
     network, set `protected = false` in cluster.toml, above the first line that starts with `[`"
)]
pub struct Unprotected {
    exposure: String,
}

impl Group {
    /// Describes the first address through which another host may reach the group. Returns `None` if all are on loopback.
    pub(crate) fn exposure(&self) -> Option<String> {
        (0..self.replicas.len()).find_map(|member| {
            // A name that has not resolved has the unspecified address, and may lead anywhere later.
            if !self.replicas[member].ip().is_loopback() {
                return Some(format!(
                    "replica {member} at {} is not on loopback",
                    self.display_address(member)
                ));
            }
            let listen = self.listen_address(member as u8).filter(|listen| !listen.ip().is_loopback())?;
            Some(format!("replica {member} listens on {listen}, which is not on loopback"))
        })
    }

    /// Checks that the group names the key files that its members need in order to start. It reads no file.
    ///
    /// # Errors
    ///
    /// Fails if the group is [protected](crate::Group::protected), lacks `key_file` or `client_key_file`, and has an
    /// address beyond loopback. A host name that has not resolved counts as one.
    pub fn check_keys(&self) -> Result<(), Unprotected> {
        let lacks_keys = self.protected && (self.key_file.is_none() || self.client_key_file.is_none());
        self.exposure().filter(|_| lacks_keys).map_or(Ok(()), |exposure| Err(Unprotected { exposure }))
    }
}

#[cfg(test)]
mod tests {
    use super::super::{file, hosts};

    #[test]
    fn only_a_protected_group_beyond_loopback_needs_both_keys() {
        const MEMBER_KEY: &str = "key_file = 'k'";
        const BOTH_KEYS: &str = "key_file = 'k'\nclient_key_file = 'c'";
        let mut resolver = |host: &str| match host {
            "local" => Ok(vec![[127, 0, 0, 2].into()]),
            host => hosts::unspecified(host),
        };
        for (second, is_exposed) in [
            ("address = '127.0.0.2:1'", false),
            ("address = 'local:1'", false),
            ("address = '127.0.0.2:1', listen_address = '127.0.0.3:1'", false),
            ("address = '127.0.0.2:1', first_address = '10.0.0.2:1'", false),
            ("address = '10.0.0.2:1'", true),
            ("address = '10.0.0.2:1', votes = false", true),
            ("address = 'unknown:1'", true),
            ("address = '127.0.0.2:1', listen_address = '10.0.0.2:1'", true),
            ("address = '127.0.0.2:1', listen_address = '0.0.0.0:1'", true),
        ] {
            for (settings, suffices) in
                [("", false), (MEMBER_KEY, false), (BOTH_KEYS, true), ("protected = false", true)]
            {
                let text = format!(
                    "group = 1\n{settings}\nreplicas = [{{ index = 0, address = '127.0.0.1:1' }}, {{ index = 1, {second} }}]"
                );
                let is_refused = is_exposed && !suffices;
                let group = file::parse(&format!("durability = 'disk'\n{text}"), &mut resolver).unwrap();
                assert_eq!(group.check_keys().is_err(), is_refused, "{text}");

                let error = file::parse(&text, &mut resolver).unwrap_err().to_string();
                assert!(error.contains("`durability = \"memory\"`"), "{error}");
                assert_eq!(error.contains("`protected = false`"), is_refused, "{text}");
            }
        }
    }
}
