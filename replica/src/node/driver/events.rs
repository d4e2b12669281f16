//! What a member tells its operator: to whoever asked for it ([`super::Driver::tell`]), and as events of `tracing`, with the member's
//! index and whatever view, leader, member or op it is about as fields.
//!
//! What is said again and again is counted instead, and the count goes with the next time.

use std::fmt;
use std::time::{Duration, Instant};

use tracing::field::display;

use crate::core::{About, News};

/// The same words are not said again before this.
const PAUSE: Duration = Duration::from_secs(60);
/// Sentences remembered.
const SAID_MAX: usize = 32;

/// A callback that receives log messages.
pub type Operator = dyn FnMut(Notice<'_>) + Send;

/// A log message for the operator.
#[doc(alias = "Event")]
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub enum Notice<'a> {
    /// An informational event.
    News(&'a str),
    /// A problem, or the cause of a stop.
    Warning(&'a str),
}

impl fmt::Display for Notice<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::News(text) => f.write_str(text),
            Self::Warning(text) => write!(f, "warning: {text}"),
        }
    }
}

/// What a warning asks the operator to do. [`Builder::hints`](crate::Builder::hints) can add how to do it in your program.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Remedy {
    /// Start a member with an empty directory and [`bootstrap`](crate::Builder::bootstrap).
    Bootstrap,
    /// Write the current member addresses to cluster.toml, and reload it.
    UpdateConfig,
    /// Call [`Membership::move_to`](crate::Membership::move_to).
    MoveMember,
    /// Call [`Membership::recover`](crate::Membership::recover).
    Recover,
    /// Recover the group without its missing members.
    RecoverWithoutMissing,
    /// Choose the TC hook in [`Builder::endpoint`](crate::Builder::endpoint).
    UseTcHook,
}

pub(crate) type Hints = fn(Remedy) -> Option<&'static str>;

#[derive(Debug)]
struct Said {
    text: String,
    at: Instant,
    /// Times since that it was not said.
    kept_back: u64,
}

/// Who is told, and what was.
#[derive(Default)]
pub(super) struct Events {
    pub operator: Option<Box<Operator>>,
    /// Index of this member.
    pub replica: u8,
    pub hints: Option<Hints>,
    said: Vec<Said>,
}

impl Events {
    /// Emits a warning, unless it was emitted recently.
    pub fn warn(&mut self, about: About, text: &str) {
        match self.is_due(text, Instant::now()) {
            Some(0) => self.warn_always(about, text),
            Some(times) => self.warn_always(about, &format!("{text} (repeated {times} more times)")),
            None => {}
        }
    }

    /// Like [`Self::warn`], with the application's hint.
    pub fn advise(&mut self, about: About, remedy: Remedy, text: &str) {
        self.warn(about, &self.with_hint(remedy, text));
    }

    pub fn warn_always(&mut self, about: About, text: &str) {
        self.emit(about, Notice::Warning(text));
    }

    /// Emits an informational event.
    pub fn say(&mut self, about: About, text: &str) {
        self.emit(about, Notice::News(text));
    }

    /// Emits an event of the core.
    pub fn news(&mut self, news: News) {
        let text = match news {
            News::AwaitsLogs { .. } => self.with_hint(Remedy::RecoverWithoutMissing, news),
            News::AwaitsOperator { .. } | News::AwaitsCommitted { .. } | News::Conflict { .. } => {
                self.with_hint(Remedy::Recover, news)
            }
            _ => news.to_string(),
        };
        self.emit(news.about(), if news.is_warning() { Notice::Warning(&text) } else { Notice::News(&text) });
    }

    fn with_hint(&self, remedy: Remedy, text: impl fmt::Display) -> String {
        self.hints.and_then(|hints| hints(remedy)).map_or(text.to_string(), |hint| format!("{text} ({hint})"))
    }

    fn emit(&mut self, about: About, notice: Notice<'_>) {
        let (view, op) = (about.view.map(|view| view.0), about.op.map(|op| op.0));
        let (member, address) = (about.member.map(|member| member.0), about.address.map(display));
        let replica = self.replica;
        match notice {
            Notice::News(text) => tracing::info!(replica, view, member, op, address, "{text}"),
            Notice::Warning(text) => tracing::warn!(replica, view, member, op, address, "{text}"),
        }
        self.operator.iter_mut().for_each(|operator| operator(notice));
    }

    /// Whether it is time to say this, and how often it was not said since the last time.
    fn is_due(&mut self, text: &str, now: Instant) -> Option<u64> {
        if let Some(said) = self.said.iter_mut().find(|said| said.text == text) {
            if now.duration_since(said.at) < PAUSE {
                said.kept_back += 1;
                return None;
            }
            said.at = now;
            return Some(std::mem::take(&mut said.kept_back));
        }
        if self.said.len() == SAID_MAX {
            let oldest = self.said.iter().enumerate().min_by_key(|(_, said)| said.at).map(|(at, _)| at);
            self.said.swap_remove(oldest.unwrap_or(0));
        }
        self.said.push(Said { text: text.to_owned(), at: now, kept_back: 0 });
        Some(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_warning_carries_the_hint_for_its_remedy() {
        let (mut events, (sender, notices)) = (Events::default(), std::sync::mpsc::channel());
        events.operator = Some(Box::new(move |notice| sender.send(notice.to_string()).unwrap()));
        events.hints = Some(|remedy| (remedy == Remedy::Recover).then_some("run it"));
        events.advise(About::default(), Remedy::Recover, "a");
        events.advise(About::default(), Remedy::Bootstrap, "b");
        assert_eq!(notices.try_iter().collect::<Vec<_>>(), ["warning: a (run it)", "warning: b"]);
    }

    #[test]
    fn what_is_repeated_is_counted() {
        let (mut events, begin) = (Events::default(), Instant::now());
        assert_eq!(events.is_due("a", begin), Some(0));
        assert_eq!(events.is_due("b", begin), Some(0));
        for _ in 0..5 {
            assert_eq!(events.is_due("a", begin + PAUSE / 2), None);
        }
        assert_eq!(events.is_due("a", begin + PAUSE), Some(5));
        for other in 0..10 * SAID_MAX {
            assert_eq!(events.is_due(&other.to_string(), begin), Some(0));
        }
        assert_eq!(events.said.len(), SAID_MAX);
        assert_eq!(events.is_due("a", begin + PAUSE), None, "the latest is remembered");
    }
}
