//! Applies a changed key file, cluster.toml or DNS address to a running replica. A rejected file changes nothing.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use electrode::Endpoint;
use electrode::types::ReplicaSet;
use tokio::sync::oneshot;

use super::Driver;
use super::events::Events;
use crate::client::node_status::Reloads;
use crate::config::group::Group;
use crate::config::key_file::KeyIds;
use crate::core::EventFields;
use crate::machine::panic_message;
use crate::node::app_thread::AppThread;
use crate::node::key_source::KeySource;
use crate::node::settings::{ReloadError, ReloadHook, SettingsSource, apply_timing};
use crate::util::lock;

/// The status includes the report of a reload for this long, and up to this length.
const REPORT_NS: u64 = 3_000_000_000;
const REPORT_CHARS: usize = 400;

/// The result of reloading cluster.toml, the log message that describes it, and the callers that wait for it.
type Report = (Result<Vec<String>, ReloadError>, String, Vec<Waiter>);
type Waiter = oneshot::Sender<Result<Vec<String>, Arc<ReloadError>>>;

#[derive(Default)]
pub(crate) struct Reloader {
    keys: Option<KeySource>,
    /// `None` only while the driver applies them.
    settings: Option<Box<SettingsSource>>,
    hook: Option<Arc<Mutex<Box<ReloadHook>>>>,
    /// The thread that runs the reload hook, and the report to send when it returns. The next reload starts only after that.
    running_hook: Option<(AppThread<Option<String>>, Report)>,
    waiters: Vec<Waiter>,
    /// The result and log message of reloading the key file, held until cluster.toml has been reloaded too.
    keys_result: Option<(Result<(), ReloadError>, String)>,
    last: Reloads,
    last_ns: u64,
}

impl Reloader {
    pub(super) fn new(
        settings: SettingsSource,
        keys: Option<KeySource>,
        hook: Option<Box<ReloadHook>>,
    ) -> Self {
        let hook = hook.map(|hook| Arc::new(Mutex::new(hook)));
        Self { keys, settings: Some(Box::new(settings)), hook, ..Self::default() }
    }

    pub(crate) fn request(&mut self, waiter: Waiter) {
        self.request_keys();
        self.settings.iter_mut().for_each(|settings| settings.request());
        self.waiters.push(waiter);
    }

    pub(crate) fn request_keys(&mut self) {
        self.keys.iter_mut().for_each(KeySource::request);
    }

    pub(super) fn keys(&self) -> Option<&KeySource> {
        self.keys.as_ref()
    }

    pub(crate) fn key_ids(&self) -> Option<KeyIds> {
        self.keys.as_ref().map(|keys| keys.key_ids().clone())
    }

    pub(crate) fn key_fingerprints(&self) -> Vec<(u32, u32)> {
        self.keys.as_ref().map_or_else(Vec::new, |keys| keys.fingerprints.clone())
    }

    pub(crate) fn unresolved_members(&self) -> ReplicaSet {
        self.settings.as_ref().map_or(ReplicaSet::EMPTY, |settings| settings.unresolved_members())
    }

    pub(crate) fn request_lookups(&mut self) {
        self.settings.iter_mut().for_each(|settings| settings.request_lookups());
    }

    pub(crate) fn status(&self, now: u64) -> Option<Reloads> {
        self.settings.as_ref()?.path.as_ref()?;
        let chars = if now < self.last_ns + REPORT_NS { REPORT_CHARS } else { 0 };
        let mut report: String = self.last.report.chars().take(chars).collect();
        if (1..self.last.report.len()).contains(&report.len()) {
            report += "... (the log has the rest)";
        }
        Some(Reloads { report, ..self.last })
    }

    fn start_hook(
        &mut self,
        group: &Group,
        result: Result<Vec<String>, ReloadError>,
        events: &mut Events,
        endpoint: &Endpoint,
    ) {
        let line = match &result {
            Ok(changes) if changes.is_empty() => "reloaded cluster.toml: no setting has changed".into(),
            Ok(changes) => format!("reloaded cluster.toml: {}", changes.join(", ")),
            Err(error) => format!("{error}. All settings are unchanged"),
        };
        let (report, group) = ((result, line, std::mem::take(&mut self.waiters)), group.clone());
        let Some(hook) = self.hook.clone() else {
            return self.finish(events, endpoint, report, None);
        };
        match AppThread::spawn("electrode-reload".into(), move || lock(&hook)(&group)) {
            Ok(thread) => self.running_hook = Some((thread, report)),
            Err(error) => {
                self.finish(events, endpoint, report, Some(format!("cannot run the reload hook: {error}")))
            }
        }
    }

    /// Returns whether the hook is still running.
    fn poll_hook(&mut self, events: &mut Events, endpoint: &Endpoint) -> bool {
        let Some((thread, ..)) = &mut self.running_hook else { return false };
        let Some(outcome) = thread.join_within(Duration::ZERO) else { return true };
        let warning = outcome
            .unwrap_or_else(|panic| Some(format!("the reload hook panicked: {}", panic_message(&*panic))));
        if let Some((_, report)) = self.running_hook.take() {
            self.finish(events, endpoint, report, warning);
        }
        false
    }

    /// Logs the result of a reload, and sends it to the waiting callers.
    fn finish(&mut self, events: &mut Events, endpoint: &Endpoint, report: Report, warning: Option<String>) {
        let (mut result, line, waiters) = report;
        report_reload(events, result.is_ok(), &line);
        let mut reports = vec![line];
        if let Some(warning) = warning {
            report_reload(events, false, &warning);
            reports.push(format!("warning: {warning}"));
        }
        if let Some((keys, report)) = self.keys_result.take() {
            // The status truncates the report, so put the more important part first: the key file's, if it
            // failed or if no setting changed.
            let keys_first = keys.is_err() || result.as_ref().is_ok_and(Vec::is_empty);
            reports.insert(usize::from(!keys_first), report);
            result = keys.and(result);
        }
        let count = self.last.count.wrapping_add(1);
        self.last = Reloads { count, refused: result.is_err(), report: reports.join("; ") };
        self.last_ns = endpoint.now_ns();
        let result = result.map_err(Arc::new);
        waiters.into_iter().for_each(|waiter| _ = waiter.send(result.clone()));
    }
}

impl Driver {
    pub(crate) fn poll_reload(&mut self) {
        if let Some(settings) = &mut self.reloader.settings {
            let now = self.timer.start_ns;
            let responding = || self.reachability.responding(now);
            settings.poll_names(now, self.replica.config(), responding);
        }
        let is_hook_idle = !self.reloader.poll_hook(&mut self.events, &self.endpoint);
        // One signal may request a reload of both files. Checking the settings request before the key request
        // ensures that both are reported as one reload.
        let is_requested =
            is_hook_idle && self.reloader.settings.as_mut().is_some_and(|settings| settings.take_request());
        if let Some((result, report)) = self
            .reloader
            .keys
            .as_mut()
            .filter(|_| is_hook_idle)
            .and_then(|keys| keys.poll(&mut self.endpoint))
        {
            self.replica.set_kernel_reads(self.endpoint.read_cache().is_some());
            report_reload(&mut self.events, result.is_ok(), &report);
            self.reloader.keys_result = Some((result, report));
        }
        let Some(mut settings) = self.reloader.settings.take() else { return };
        let (me, set_addresses) =
            (self.replica.config().me, &mut |configured| self.set_addresses(configured));
        if !is_requested {
            match settings.apply_dns_changes(me, set_addresses) {
                Ok(moved) if moved.is_empty() => {}
                Ok(moved) => self.events.info(&moved.join(", ")),
                Err(error) => self.warn(&error.to_string()),
            }
        } else if let Some(result) = settings.reload(me, set_addresses).transpose() {
            self.apply_settings(&settings, result);
        }
        self.reloader.settings = Some(settings);
    }

    fn apply_settings(&mut self, settings: &SettingsSource, result: Result<Vec<String>, ReloadError>) {
        let group = &settings.current;
        if result.is_ok() {
            self.replica.set_request_timeout(group.timeouts.request_timeout_ms);
            let busy_poll = Duration::from_micros(group.timeouts.busy_poll_us);
            self.sleep.busy_poll = busy_poll;
            self.local.iter().for_each(|local| local.transport.set_busy_poll(busy_poll));
            self.replica.update_config(|config| {
                apply_timing(config, group);
                settings.environment.adjust_replica(config);
            });
            self.set_snapshot_log_bytes(group.snapshot_log_bytes);
            group.state_bytes_max.into_iter().for_each(|bytes| self.configure_state_limit(bytes));
        }
        self.reloader.start_hook(group, result, &mut self.events, &self.endpoint);
    }
}

/// Logs a reload's result. Warnings are not rate-limited, because each one answers an explicit request.
fn report_reload(events: &mut Events, is_ok: bool, report: &str) {
    match is_ok {
        true => events.info(report),
        false => events.warn_always(EventFields::default(), report),
    }
}
