//! What a member tells its operator: to whoever asked for it ([`super::Driver::tell`]), and as events of `tracing`, with the member's
//! index and whatever view, leader, member or op it is about as fields.
//!
//! What is said again and again is counted instead, and the count goes with the next time.

use std::fmt;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use tracing::field::{DisplayValue, display};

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
    /// A problem that does not stop the member.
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

#[derive(Debug)]
struct Said {
    text: String,
    at: Instant,
    /// Times since that it was not said.
    kept_back: u64,
}

/// As a subscriber takes them.
struct Fields {
    view: Option<u64>,
    member: Option<u8>,
    op: Option<u64>,
    address: Option<DisplayValue<SocketAddr>>,
}

impl From<About> for Fields {
    fn from(about: About) -> Self {
        Self {
            view: about.view.map(|view| view.0),
            member: about.member.map(|member| member.0),
            op: about.op.map(|op| op.0),
            address: about.address.map(display),
        }
    }
}

/// Who is told, and what was.
#[derive(Default)]
pub(super) struct Events {
    pub operator: Option<Box<Operator>>,
    /// Index of this member.
    pub replica: u8,
    said: Vec<Said>,
}

impl Events {
    /// Something is wrong.
    pub fn warn(&mut self, about: About, warning: &str) {
        let now = Instant::now();
        let Some(times) = self.is_due(warning, now) else { return };
        self.warn_anew(about, warning, times);
    }

    /// The same of what is news each time, and was not said `times` times since the last one.
    pub fn warn_anew(&mut self, about: About, warning: &str, times: u64) {
        let counted;
        let text = if times > 0 {
            counted = format!("{warning} (repeated {times} more times)");
            &counted
        } else {
            warning
        };
        let Fields { view, member, op, address } = about.into();
        tracing::warn!(replica = self.replica, view, member, op, address, "{text}");
        self.tell(Notice::Warning(text));
    }

    /// All is well. A view that changes is news each time.
    pub fn news(&mut self, news: News) {
        if news.is_warning() {
            return self.warn_anew(news.about(), &news.to_string(), 0);
        }
        let Fields { view, member, op, address } = news.about().into();
        tracing::info!(replica = self.replica, view, member, op, address, "{news}");
        self.tell(Notice::News(&news.to_string()));
    }

    /// The same, in words of the caller's.
    pub fn say(&mut self, about: About, text: &str) {
        let Fields { view, member, op, address } = about.into();
        tracing::info!(replica = self.replica, view, member, op, address, "{text}");
        self.tell(Notice::News(text));
    }

    fn tell(&mut self, notice: Notice<'_>) {
        if let Some(operator) = &mut self.operator {
            operator(notice);
        }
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
