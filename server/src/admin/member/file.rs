//! Updates member addresses in cluster.toml, preserving comments and formatting.

use std::io;
use std::net::SocketAddr;
use std::path::Path;

use electrode_replica::Group;
use electrode_replica::internal::config::save_config;
use toml_edit::{DocumentMut, Table, Value, value};

/// Writes `addresses` into the file from which `config` was loaded.
pub(super) fn save(path: &Path, config: &Group, addresses: &[SocketAddr]) -> io::Result<()> {
    save_config(path, &with_addresses(&std::fs::read_to_string(path)?, config, addresses)?)
}

fn with_addresses(text: &str, config: &Group, addresses: &[SocketAddr]) -> io::Result<String> {
    let changed = || io::Error::other("it was modified concurrently");
    let mut file: DocumentMut = text.parse().map_err(io::Error::other)?;
    let replicas = file.remove("replicas").and_then(|list| list.into_array_of_tables().ok());
    let mut replicas = replicas.ok_or_else(changed)?;
    for (index, address) in addresses.iter().enumerate() {
        let new_value = Value::from(address.to_string());
        if index >= config.replicas.len() {
            if address.ip().is_unspecified() {
                let reason = format!(
                    "the address of replica {index} is unknown, so copy its entry from a replica's file first"
                );
                return Err(io::Error::other(reason));
            }
            replicas.push(Table::from_iter([
                ("index", (index as i64).into()),
                ("address", new_value),
                ("votes", false.into()),
            ]));
        } else if config.replicas[index] != *address && !config.replicas[index].ip().is_unspecified() {
            let has_index = |entry: &&mut Table| {
                entry.get("index").and_then(|item| item.as_integer()) == Some(index as i64)
            };
            let entry = replicas.iter_mut().find(has_index).ok_or_else(changed)?;
            let old_value = entry["address"].as_value_mut().ok_or_else(changed)?;
            let comment = std::mem::replace(old_value, new_value).decor().clone();
            *old_value.decor_mut() = comment;
            if index < config.voters() {
                entry.entry("first_address").or_insert(value(config.identity(index)));
            }
        }
    }
    file.insert("replicas", replicas.into());
    let text = file.to_string();
    let is_same_group = Group::parse(&text).map_err(io::Error::other)?.config_hash() == config.config_hash();
    is_same_group.then_some(text).ok_or_else(changed)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rewrite_addresses(text: &str) -> String {
        let addresses = [9, 2].map(|host| ([10, 0, 0, host], 7100).into());
        let text = with_addresses(text, &Group::parse(text).unwrap(), &addresses).unwrap();
        assert_eq!(Group::parse(&text).unwrap().replicas, addresses);
        text
    }

    #[test]
    fn comments_and_formatting_are_preserved() {
        let prefix =
            "# Ours.\ngroup = 7\ndurability = 'memory'\n\n# Upstairs.\n[[replicas]]\nindex = 0\naddress = ";
        let suffix = "\n[timeouts]\nbusy_poll_us = 0\n";
        let new_member = "\n[[replicas]]\nindex = 1\naddress = \"10.0.0.2:7100\"\nvotes = false\n";
        assert_eq!(
            rewrite_addresses(&format!("{prefix}'10.0.0.1:7100' # rack 4\n{suffix}")),
            format!(
                "{prefix}\"10.0.0.9:7100\" # rack 4\nfirst_address = \"10.0.0.1:7100\"\n{new_member}{suffix}"
            )
        );
        rewrite_addresses(
            "\u{feff}replicas = [{ index = 0, address = '10.0.0.1:7100' }]\r\ngroup = 7\r\ndurability = 'disk'",
        );
    }

    #[test]
    fn owner_can_save_file_of_another_unix_group() {
        const NOBODY: u32 = 65534;
        let (dir, text) = (
            tempfile::tempdir().unwrap(),
            "group = 7\ndurability = 'memory'\nreplicas = [{ index = 0, address = '10.0.0.1:7100' }]",
        );
        let (path, is_root) = (dir.path().join("cluster.toml"), rustix::process::geteuid().is_root());
        std::fs::write(&path, text).unwrap();
        std::thread::spawn(move || {
            if is_root {
                for owned in [dir.path(), &path] {
                    std::os::unix::fs::chown(owned, Some(NOBODY), Some(12345)).unwrap();
                }
                // SAFETY: the call takes no pointers and affects only this thread.
                unsafe { libc::setfsuid(NOBODY) };
            }
            save(&path, &Group::parse(text).unwrap(), &[([10, 0, 0, 9], 7100).into()]).unwrap();
            assert!(std::fs::read_to_string(path).unwrap().contains("10.0.0.9"));
        })
        .join()
        .unwrap();
    }

    #[test]
    fn unknown_address_is_not_written() {
        let text = "group = 7\ndurability = 'memory'\nreplicas = [{ index = 0, address = '10.0.0.1:7100' }]";
        let addresses = [([10, 0, 0, 1], 7100).into(), ([0; 4], 917).into()];
        let error = with_addresses(text, &Group::parse(text).unwrap(), &addresses).unwrap_err();
        assert!(error.to_string().contains("replica 1 is unknown"), "{error}");
    }

    #[test]
    fn unresolved_host_name_is_preserved() {
        let text = "group = 7\ndurability = 'memory'\n\n[[replicas]]\nindex = 0\naddress = 'db0:7100'\n";
        let config = Group::parse(text).unwrap();
        assert_eq!(with_addresses(text, &config, &[([10, 0, 0, 9], 7100).into()]).unwrap(), text);
    }
}
