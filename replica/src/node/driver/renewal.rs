//! What a member takes over while it runs: keys, and what its cluster.toml says now.

use std::time::Duration;

use super::Driver;
use crate::core::About;
use crate::machine::StateMachine;
use crate::node::key_source::KeySource;
use crate::node::opening::pace;
use crate::node::process::Reloads;
use crate::node::settings::SettingsSource;

/// For so long a status has the words of the last time that the files were read, and so many of their characters.
const SAID_NS: u64 = 3_000_000_000;
const SAID_CHARS: usize = 400;

/// What came of reading the files again, for whoever asked for it.
#[derive(Debug, Default)]
pub(super) struct Renewals {
    last: Reloads,
    at: u64,
    /// Of the key file, until cluster.toml is read, too.
    keys: Option<Result<String, String>>,
}

impl<M: StateMachine> Driver<M> {
    /// Says where the endpoint's keys came from: they are read again on SIGHUP.
    pub fn renew_from(&mut self, keys: Option<KeySource>) {
        self.keys = keys;
    }

    /// Says where the settings came from, which are read again when that is asked for.
    pub fn follow_settings(&mut self, settings: SettingsSource) {
        if let Err(error) = settings.begin() {
            self.warn(&format!("cannot watch the host names in cluster.toml for address changes: {error}"));
        }
        self.settings = Some(Box::new(settings));
    }

    /// A file that is refused is no reason to stop: the group goes on with what it has.
    pub(super) fn renew(&mut self) {
        self.renew_keys();
        if let Some(mut settings) = self.settings.take() {
            self.renew_settings(&mut settings);
            self.settings = Some(settings);
        }
    }

    pub(super) fn reloads(&self) -> Option<Reloads> {
        let Renewals { last, at, .. } = &self.renewals;
        let chars = if self.endpoint.now_ns() < at + SAID_NS { SAID_CHARS } else { 0 };
        self.settings.as_ref().map(|_| Reloads { said: last.said.chars().take(chars).collect(), ..*last })
    }

    fn renew_keys(&mut self) {
        if let Some(outcome) = self.keys.as_mut().and_then(|keys| keys.renew(&mut self.endpoint)) {
            self.tell_outcome(&outcome);
            self.renewals.keys = Some(outcome);
        }
    }

    fn tell_outcome(&mut self, outcome: &Result<String, String>) {
        match outcome {
            Ok(news) => self.inbox.events.say(About::default(), news),
            // Each time: somebody has just asked for it.
            Err(warning) => self.inbox.events.warn_anew(About::default(), warning, 0),
        }
    }

    fn renew_settings(&mut self, settings: &mut SettingsSource) {
        let me = self.replica.config().me;
        if !settings.is_asked() {
            match settings.follow_hosts(me, &mut |listed| self.locate(listed)) {
                Ok(moved) if moved.is_empty() => {}
                Ok(moved) => self.inbox.events.say(About::default(), &moved.join(", ")),
                Err(refused) => self.inbox.events.warn(About::default(), &refused.to_string()),
            }
            return;
        }
        // The signal may have come a moment ago.
        self.renew_keys();
        let outcome = match settings.renew(me, &mut |listed| self.locate(listed)) {
            Ok(None) => return,
            Ok(Some((group, changes))) => {
                self.endpoint.set_busy_poll(Duration::from_micros(group.timeouts.busy_poll_us));
                self.replica.set_pace(|config| pace(config, group));
                if let Some(inside) = &self.inbox.inside {
                    inside.look_for(Duration::from_micros(group.timeouts.busy_poll_us));
                }
                if let Some(bytes) = group.state_bytes_max {
                    self.replica.set_state_bytes_max(bytes);
                }
                self.scan_interval = Duration::from_nanos(self.replica.config().resend_ns / 4);
                let changes =
                    if changes.is_empty() { "nothing has changed".into() } else { changes.join(", ") };
                Ok(format!("reloaded cluster.toml: {changes}"))
            }
            Err(refused) => Err(format!("{refused}. All settings are unchanged")),
        };
        self.tell_outcome(&outcome);
        let mut outcomes: Vec<_> = std::iter::once(outcome).chain(self.renewals.keys.take()).collect();
        for warning in settings.file_warnings() {
            self.inbox.events.warn_anew(About::default(), &warning, 0);
            outcomes.push(Ok(format!("warning: {warning}")));
        }
        outcomes.sort_by_key(Result::is_ok);
        let said: Vec<_> = outcomes.iter().map(|(Ok(text) | Err(text))| text.as_str()).collect();
        let (count, refused) =
            (self.renewals.last.count.wrapping_add(1), outcomes.iter().any(Result::is_err));
        self.renewals.last = Reloads { count, refused, said: said.join("; ") };
        self.renewals.at = self.endpoint.now_ns();
    }
}
