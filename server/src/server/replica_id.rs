//! Parser for `replica --id`.

/// Parses an index, or takes it from the host name if `text` is `hostname`.
pub(crate) fn parse(text: &str) -> Result<u8, String> {
    if text != "hostname" {
        return text.parse().map_err(|_| "use the replica's index in cluster.toml, or `hostname`".into());
    }
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname")
        .map_err(|error| format!("cannot read the host name: {error}"))?;
    let name = name.trim_end();
    ordinal(name)
        .ok_or_else(|| format!("the host name '{name}' does not end in a replica index, as 'db-2' does"))
}

/// Returns the number at the end of the first DNS label.
fn ordinal(host: &str) -> Option<u8> {
    host.split('.').next()?.rsplit(|c: char| !c.is_ascii_digit()).next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn index_is_suffix_of_first_label() {
        assert_eq!(["db-0", "k8s-db-12.db.zone3", "db07"].map(ordinal), [Some(0), Some(12), Some(7)]);
        assert_eq!(["", "db", "db.zone3", "db-1a", "db-256"].map(ordinal), [None; 5]);
        assert!(["", "-1", "256", "db-1"].iter().all(|text| parse(text).is_err()));
    }
}
