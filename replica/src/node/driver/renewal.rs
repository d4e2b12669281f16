//! What a member takes over while it runs: keys, and what its cluster.toml says now.

use std::time::Duration;

use super::Driver;
use crate::core::About;
use crate::machine::StateMachine;
use crate::node::key_file::reload::KeySource;
use crate::node::opening::pace;
use crate::node::settings::SettingsSource;

impl<M: StateMachine> Driver<M> {
    /// Says where the endpoint's keys came from: they are read again on SIGHUP.
    pub fn renew_from(&mut self, keys: Option<KeySource>) {
        self.keys = keys;
    }

    /// Says where the settings came from, which are read again when that is asked for.
    pub fn follow_settings(&mut self, settings: SettingsSource) {
        if let Err(error) = settings.begin() {
            self.warn(&format!("the hosts that cluster.toml names are not followed: {error}"));
        }
        self.settings = Some(Box::new(settings));
    }

    /// A file that is refused is no reason to stop: the group goes on with what it has.
    pub(super) fn renew(&mut self) {
        match self.keys.as_mut().and_then(|keys| keys.renew(&mut self.endpoint)) {
            Some(Ok(news)) => self.inbox.events.say(About::default(), &news),
            // Each time: somebody has just asked for it.
            Some(Err(warning)) => self.inbox.events.warn_anew(About::default(), &warning, 0),
            None => {}
        }
        if let Some(mut settings) = self.settings.take() {
            self.renew_settings(&mut settings);
            self.settings = Some(settings);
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
        match settings.renew(me, &mut |listed| self.locate(listed)) {
            Ok(None) => {}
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
                self.inbox.events.say(About::default(), &format!("cluster.toml was read again: {changes}"));
            }
            Err(refused) => {
                self.inbox.events.warn_anew(
                    About::default(),
                    &format!("{refused}. All settings stay as they were"),
                    0,
                );
            }
        }
    }
}
