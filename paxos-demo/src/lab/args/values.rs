//! Parsers and range checks for option values.

use electrode_replica::internal::config::{MTU_DEFAULT, MTU_MAX, PAYLOAD_BYTES_MAX_DEFAULT, slot_bytes};

const LOG_SLOTS_MIN: u32 = 16;

fn number<T: std::str::FromStr>(text: &str) -> Result<T, String> {
    text.trim().parse().map_err(|_| format!("'{text}' is not a number"))
}

pub(super) fn replica_count(text: &str) -> Result<usize, String> {
    match number(text)? {
        count @ 1..=32 => Ok(count),
        count => Err(format!("{count} replicas: a group has 1 to 32")),
    }
}

pub(super) fn fault_tolerant_replica_count(text: &str) -> Result<usize, String> {
    match replica_count(text)? {
        count @ 3.. => Ok(count),
        count => Err(format!("{count} replicas: at least 3 are needed to tolerate a failure")),
    }
}

pub(super) fn client_count(text: &str) -> Result<usize, String> {
    match number(text)? {
        count @ 1..=4096 => Ok(count),
        count => Err(format!("{count} clients: use 1 to 4096")),
    }
}

pub(super) fn seconds(text: &str) -> Result<f64, String> {
    let seconds: f64 = number(text)?;
    if (0.1..=3600.0).contains(&seconds) {
        Ok(seconds)
    } else {
        Err(format!("{text} seconds: use 0.1 to 3600"))
    }
}

pub(super) fn group_count(text: &str) -> Result<u16, String> {
    match number(text)? {
        count @ 1..=32 => Ok(count),
        count => Err(format!("{count} groups: use 1 to 32")),
    }
}

pub(super) fn mtu(text: &str) -> Result<u32, String> {
    match number(text)? {
        bytes @ MTU_DEFAULT..=MTU_MAX => Ok(bytes),
        bytes => Err(format!("an MTU of {bytes}: use {MTU_DEFAULT} to {MTU_MAX}")),
    }
}

/// The largest slot count at which each slot still holds a full datagram.
const LOG_SLOTS_MAX: u32 = 65_536;

pub(super) fn log_slots(text: &str) -> Result<u32, String> {
    match number(text)? {
        slots @ LOG_SLOTS_MIN..=LOG_SLOTS_MAX if u32::is_power_of_two(slots) => Ok(slots),
        slots => Err(format!(
            "{slots} slots: use a power of two from {LOG_SLOTS_MIN} to {LOG_SLOTS_MAX}, which take {:.1} MiB",
            (u64::from(LOG_SLOTS_MAX) * slot_bytes(PAYLOAD_BYTES_MAX_DEFAULT)) as f64 / f64::from(1 << 20)
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Args;
    use electrode_replica::Group;
    use electrode_replica::internal::config::{PAYLOAD_BYTES_MIN, QUORUM_WINDOW_DEFAULT};

    #[test]
    fn log_slot_limits_match_config() {
        let accepts = |slots: u32| {
            let mut config = Group::new(1, vec![([10, 0, 0, 1], 7000).into()]);
            (config.durability, config.log_slots) = (electrode_replica::Durability::Disk, slots);
            config.quorum_window = config.quorum_window.min(slots);
            let mut smallest_slots = config.clone();
            smallest_slots.payload_bytes_max = PAYLOAD_BYTES_MIN;
            [config, smallest_slots].map(|config| Group::parse(&config.to_toml()).is_ok())
        };
        for slots in [8, 16, 1024, 16_384, 65_536, 131_072] {
            assert_eq!(accepts(slots), [log_slots(&slots.to_string()).is_ok(); 2], "{slots}");
        }
        let text = log_slots("1000").unwrap_err();
        assert!(text.contains("power of two") && text.contains("91.5 MiB"), "{text}");
    }

    #[test]
    fn help_states_log_slot_limits() {
        let bench = crate::lab::args::BenchArgs::augment_args(clap::Command::new("bench"));
        let option = bench.get_arguments().find(|option| option.get_id() == "log_slots").unwrap();
        let help = option.get_help().unwrap().to_string();
        for number in [LOG_SLOTS_MIN, LOG_SLOTS_MAX, QUORUM_WINDOW_DEFAULT] {
            assert!(
                help.split(|c: char| !c.is_ascii_digit()).any(|word| word == number.to_string()),
                "{help}"
            );
        }
    }
}
