//! Emulated disks: the options of `bench` and `peers`, and the delay in each member's process. Electrode and the
//! harnesses of other systems all call [`wait`] before each sync.
//!
//! A deployed replica cannot enable the delay by accident: the server build lacks the options, no file or
//! environment variable sets them, and they are refused unless the data is on tmpfs.

use std::io;
use std::num::NonZeroU64;
use std::path::Path;
use std::sync::OnceLock;
use std::time::Duration;

use clap::{Args, value_parser};
use electrode_replica::internal::storage::RealFiles;
use serde::Serialize;

const HEADING: &str = "Emulated disks";

/// The delay of this process's syncs.
static DELAY: OnceLock<SyncDelay> = OnceLock::new();

/// The emulated disks of a local group.
#[derive(Copy, Clone, Debug, Default, Args, Serialize)]
pub struct DiskArgs {
    /// Emulate a separate disk for each member: keep the data in /dev/shm, and make every sync take this many
    /// microseconds longer, up to 50000.
    #[arg(long, help_heading = HEADING, value_name = "US", allow_negative_numbers = true,
          value_parser = value_parser!(u32).range(0..=50_000))]
    pub sync_us: Option<u32>,
    /// Stall one sync in N, at random and independently on each member (1 to 1000000).
    #[arg(long, help_heading = HEADING, value_name = "N", requires_all = ["sync_us", "stall_us"],
          allow_negative_numbers = true, value_parser = value_parser!(u32).range(1..=1_000_000))]
    pub stall_one_in: Option<u32>,
    /// How many microseconds a stall adds to its sync (1 to 1000000).
    #[arg(long, help_heading = HEADING, value_name = "US", requires = "stall_one_in", allow_negative_numbers = true,
          value_parser = value_parser!(u32).range(1..=1_000_000))]
    pub stall_us: Option<u32>,
    /// Give this member a slower disk. Member 0 is the first leader.
    #[arg(long, help_heading = HEADING, value_name = "ID", requires_all = ["sync_us", "slow_us"],
          allow_negative_numbers = true)]
    pub slow_member: Option<u8>,
    /// How many microseconds the slower disk adds to every sync (1 to 200000).
    #[arg(long, help_heading = HEADING, value_name = "US", requires = "slow_member", allow_negative_numbers = true,
          value_parser = value_parser!(u32).range(1..=200_000))]
    pub slow_us: Option<u32>,
}

impl DiskArgs {
    pub fn is_emulated(&self) -> bool {
        self.sync_us.is_some()
    }

    /// Returns an error message if the options do not fit a group of this size.
    pub fn usage_error(&self, members: usize) -> Option<String> {
        let id = self.slow_member.filter(|id| usize::from(*id) >= members)?;
        Some(format!("--slow-member {id}: the members are 0 to {}", members - 1))
    }

    /// Returns the time that the slowest disk adds to a sync that does not stall.
    pub(crate) fn slowest_sync(&self) -> Duration {
        micros(self.sync_us) + micros(self.slow_us)
    }

    /// Returns the options of [`SyncDelay`] for member `id`.
    pub fn member_options(&self, id: usize) -> Vec<String> {
        let slow_us = self.slow_us.filter(|_| self.slow_member.map(usize::from) == Some(id));
        let sync_us = self.sync_us.map(|us| us + slow_us.unwrap_or(0));
        [("sync-us", sync_us), ("stall-one-in", self.stall_one_in), ("stall-us", self.stall_us)]
            .into_iter()
            .filter_map(|(name, value)| Some(format!("--bench-{name}={}", value?)))
            .collect()
    }

    /// Returns a line for the report, if the disks are emulated.
    pub fn description(&self) -> Option<String> {
        let mut text =
            format!("Emulated disks: the data is on tmpfs, and each sync takes {} us longer.", self.sync_us?);
        if let Some((syncs, us)) = self.stall_one_in.zip(self.stall_us) {
            text += &format!(" On each member, one sync in {syncs} stalls for {us} us.");
        }
        if let Some((id, us)) = self.slow_member.zip(self.slow_us) {
            text += &format!(" Each sync of member {id} takes another {us} us.");
        }
        Some(text)
    }
}

// The hidden options of a member's process. A doc comment would replace the help text of `replica`.
#[derive(Copy, Clone, Debug, Default, Args)]
pub struct SyncDelay {
    #[arg(long = "bench-sync-us", hide = true)]
    sync_us: Option<u32>,
    #[arg(long = "bench-stall-one-in", hide = true, requires_all = ["sync_us", "stall_us"],
          value_parser = value_parser!(u32).range(1..))]
    stall_one_in: Option<u32>,
    #[arg(long = "bench-stall-us", hide = true, requires = "stall_one_in")]
    stall_us: Option<u32>,
}

impl SyncDelay {
    /// Sets the delay of [`wait`] in this process. Only the first call counts.
    pub fn install(self) {
        let _ = DELAY.set(self);
    }

    /// Delays the syncs of this process's replica if the options are present.
    pub(crate) fn apply(self, data_dir: Option<&Path>) -> io::Result<()> {
        if self.sync_us.is_none() {
            return Ok(());
        }
        let dir = data_dir.ok_or_else(|| io::Error::other("--data-dir is required"))?;
        if !matches!(rustix::fs::statfs(dir)?.f_type as _, libc::TMPFS_MAGIC) {
            return Err(io::Error::other(format!("{} is not on tmpfs", dir.display())));
        }
        self.install();
        RealFiles::delay_syncs(wait);
        Ok(())
    }

    /// Draws the delay of one sync.
    fn sample(&self) -> Duration {
        let stalls = self.stall_one_in.is_some_and(|syncs| fastrand::u32(..syncs) == 0);
        micros(self.sync_us) + micros(self.stall_us.filter(|_| stalls))
    }
}

/// Waits for one sync of this process's emulated disk, if it has one.
pub fn wait() {
    if let Some(delay) = DELAY.get().map(SyncDelay::sample).filter(|delay| !delay.is_zero()) {
        // The default timer slack would add up to 50 us.
        let _ = rustix::thread::set_current_timer_slack(Some(NonZeroU64::MIN));
        std::thread::sleep(delay);
    }
}

fn micros(us: Option<u32>) -> Duration {
    Duration::from_micros(us.unwrap_or(0).into())
}

#[cfg(test)]
mod tests {
    use clap::{Command, FromArgMatches};

    use super::*;

    fn parse<T: Args + FromArgMatches>(options: &str) -> T {
        let command = T::augment_args(Command::new("test").no_binary_name(true));
        T::from_arg_matches(&command.try_get_matches_from(options.split_whitespace()).unwrap()).unwrap()
    }

    /// Returns the delays of 10,000 syncs of a member, in microseconds.
    fn delays(options: &str, id: usize) -> Vec<u128> {
        let delay: SyncDelay = parse(&parse::<DiskArgs>(options).member_options(id).join(" "));
        (0..10_000).map(|_| delay.sample().as_micros()).collect()
    }

    #[test]
    fn one_sync_in_n_stalls() {
        fastrand::seed(1);
        let delays = delays("--sync-us 1000 --stall-one-in 20 --stall-us 50000", 0);
        let count = |us| delays.iter().filter(|delay| **delay == us).count();
        assert!((400..600).contains(&count(51_000)), "{}", count(51_000));
        assert_eq!(count(1000) + count(51_000), delays.len());
    }

    #[test]
    fn only_the_chosen_member_is_slow() {
        for (id, expected) in [1000, 5000, 1000].into_iter().enumerate() {
            let delays = delays("--sync-us 1000 --slow-member 1 --slow-us 4000", id);
            assert!(delays.iter().all(|delay| *delay == expected), "member {id}");
        }
    }

    #[test]
    fn real_disks_need_no_options() {
        assert!(DiskArgs::default().member_options(0).is_empty());
    }
}
