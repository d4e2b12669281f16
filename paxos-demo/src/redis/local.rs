//! What a connection is asked and answers by itself: greetings, settings, what clients want to know when
//! they connect. It needs no replica.

use super::databases;
pub use super::info::Shared;
use super::info::{self, REDIS_VERSION};
use super::outcome::{Refusal, Rest, printable};
use super::script_cache::Scripts;
use super::wire::{Protocol, Reply};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use electrode_replica::core::status::Status;
use electrode_replica::node::process::NodeStatus;

/// The kind of error by which a Redis says that it is cut off from its master.
const NOT_SERVING: &str =
    "MASTERDOWN this replica has no contact with a leader; try another replica, or retry later";
const NO_PASSWORD: &str = "ERR AUTH <password> called without any password configured for the default user. Are you sure your \
                           configuration is correct?";
const HELLO_FIRST: &str = "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH <user> \
                           <pass> option can be used to authenticate the client and select the RESP protocol version at the same \
                           time";
/// Said to whoever has not said a password.
pub const NO_AUTH: &str = "NOAUTH Authentication required.";
/// The only one.
const USER: &[u8] = b"default";
/// How long a replica's word of itself holds for whoever only wants to know whether it is well.
const STATUS_TIME: Duration = Duration::from_millis(500);
const CLIENT_HELP: [&str; 6] = [
    "CLIENT <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "GETNAME -- The name of the current connection.",
    "HELP -- This help.",
    "ID -- The ID of the current connection.",
    "SETINFO <option> <value> -- Accepts the client's lib-name or lib-ver.",
    "SETNAME <name> -- Assigns a name to the current connection.",
];
const CONFIG_HELP: [&str; 4] = [
    "CONFIG <subcommand> [<arg> ...]. Settings are changed in cluster.toml. Subcommands are:",
    "GET <name> ... -- Returns the settings that benchmark tools query.",
    "HELP -- This help.",
    "RESETSTAT -- Sets the counters of INFO to zero.",
];
/// Scripts can make up any number of them.
const ERROR_KINDS_MAX: usize = 128;
/// Longest name that a client may give itself.
const NAME_BYTES_MAX: usize = 256;
/// What CONFIG GET knows: nothing can be set, and these are asked for by benchmarks.
const SETTINGS: [(&str, &str); 3] = [("appendonly", "no"), ("databases", "16"), ("save", "")];

/// What a connection remembers of its client.
#[derive(Debug)]
pub struct Client {
    shared: Arc<Shared>,
    number: u64,
    name: Vec<u8>,
    is_let_in: bool,
    /// The database that it uses.
    pub database: u8,
    /// Which RESP it speaks.
    pub protocol: Protocol,
    /// What the replica last said of itself: for INFO.
    pub status: Option<Status>,
    /// For each database its keys, and those that expire: for INFO.
    pub sizes: Vec<[u64; 2]>,
}

/// What a request comes to.
#[derive(Debug, PartialEq, Eq)]
pub enum Answer {
    /// Reply.
    Reply(Reply),
    /// Reply and close.
    Close(Reply),
    /// A question for the group.
    NotHere,
}

impl Client {
    /// A new connection.
    pub fn new(shared: Arc<Shared>, number: u64) -> Self {
        let is_let_in = shared.passwords.is_open();
        Self {
            shared,
            number,
            name: Vec::new(),
            is_let_in,
            database: 0,
            protocol: Protocol::Resp2,
            status: None,
            sizes: Vec::new(),
        }
    }

    /// Whether it may ask for anything but to be let in.
    pub fn is_let_in(&self) -> bool {
        self.is_let_in
    }

    /// What EVALSHA knows.
    pub fn scripts(&self) -> &Scripts {
        &self.shared.scripts
    }

    /// Index of the member that serves it.
    pub fn replica(&self) -> usize {
        self.shared.replica
    }

    /// Counts requests.
    pub(super) fn count_requests(&self, count: u64) {
        self.shared.commands.fetch_add(count, Ordering::Relaxed);
    }

    /// Whether the replica is to be asked how it is before the answer: a health check wants to know, and nobody
    /// needs it more than twice a second.
    pub fn wants_status(&self, name: &str) -> bool {
        match name {
            "info" => true,
            "ping" | "role" => self.shared.said().as_ref().is_none_or(|(at, _)| at.elapsed() >= STATUS_TIME),
            _ => false,
        }
    }

    /// What the replica says of itself, if it answers.
    pub fn take_status(&mut self, status: Option<NodeStatus>) {
        let serves = status.as_ref().is_some_and(|status| !status.node.cut_off);
        *self.shared.said() = Some((Instant::now(), serves));
        self.status = status.map(|status| status.replica);
    }

    /// Counts errors that were replied, by their first words.
    pub(super) fn count_errors(&self, kinds: Vec<String>) {
        for kind in kinds {
            let mut errors = self.shared.errors();
            if errors.len() < ERROR_KINDS_MAX || errors.contains_key(&kind) {
                *errors.entry(kind).or_default() += 1;
            }
        }
    }

    pub(super) fn ping(&self, rest: Rest<'_>) -> Result<Reply, Refusal> {
        match rest {
            _ if !self.shared.serves() => Err(Refusal::Plain(NOT_SERVING)),
            [text] => Ok(Reply::Bulk(text.to_vec())),
            _ => Ok(Reply::Simple("PONG")),
        }
    }

    pub(super) fn role(&self) -> Reply {
        Reply::Array(match self.shared.serves() {
            true => vec![bulk("master"), Reply::Integer(0), Reply::Array(Vec::new())],
            false => {
                vec![bulk("slave"), bulk("none"), Reply::Integer(0), bulk("connect"), Reply::Integer(-1)]
            }
        })
    }

    pub(super) fn info(&self, sections: Rest<'_>) -> Reply {
        bulk(&info::text(&self.shared, self.status.as_ref(), &self.sizes, sections))
    }

    pub(super) fn auth(&mut self, rest: Rest<'_>) -> Result<Reply, Refusal> {
        match rest {
            [user, password] => self.authenticate(user, password),
            _ if self.shared.passwords.is_open() => Err(Refusal::Plain(NO_PASSWORD)),
            _ => self.authenticate(USER, rest[0]),
        }
    }

    pub(super) fn select(&mut self, rest: Rest<'_>) -> Result<Reply, Refusal> {
        self.database = databases::chosen(rest[0])?;
        Ok(Reply::OK)
    }

    pub(super) fn reset(&mut self) -> Reply {
        *self = Self::new(Arc::clone(&self.shared), self.number);
        Reply::Simple("RESET")
    }

    pub(super) fn config(&self, rest: Rest<'_>) -> Result<Reply, Refusal> {
        let (word, patterns) = (&*lower(rest[0]), &rest[1..]);
        match (word, patterns) {
            ("get", [_, ..]) => {
                let asked = |name: &str| {
                    patterns
                        .iter()
                        .any(|pattern| *pattern == b"*" || pattern.eq_ignore_ascii_case(name.as_bytes()))
                };
                let found = SETTINGS.iter().filter(|(name, _)| asked(name));
                Ok(Reply::Map(found.map(|(name, value)| (*name, bulk(value))).collect()))
            }
            ("get", []) => Err(Refusal::Plain("ERR wrong number of arguments for 'config|get' command")),
            ("set", _) => Err(Refusal::Plain(
                "ERR CONFIG SET failed: this server is configured only through cluster.toml",
            )),
            ("help", []) => Ok(Reply::Array(CONFIG_HELP.map(Reply::Simple).into())),
            ("resetstat", []) => {
                self.shared.errors().clear();
                self.shared.served.store(0, Ordering::Relaxed);
                self.shared.commands.store(0, Ordering::Relaxed);
                Ok(Reply::OK)
            }
            _ => Err(unknown_subcommand("CONFIG", word)),
        }
    }

    /// `HELLO [version [AUTH user password] [SETNAME name]]`.
    pub(super) fn hello(&mut self, rest: &[&[u8]]) -> Result<Reply, Refusal> {
        let (protocol, mut words) = match rest {
            [] => (self.protocol, rest),
            [b"2", words @ ..] => (Protocol::Resp2, words),
            [b"3", words @ ..] => (Protocol::Resp3, words),
            _ => return Err(Refusal::Plain("NOPROTO unsupported protocol version")),
        };
        let mut name = None;
        loop {
            words = match words {
                [] => break,
                [word, user, password, rest @ ..] if lower(word) == "auth" => {
                    self.authenticate(user, password)?;
                    rest
                }
                [word, said, rest @ ..] if lower(word) == "setname" => {
                    name = Some(said);
                    rest
                }
                [word, ..] => {
                    let word = printable(word);
                    return Err(Refusal::Said(format!("ERR Syntax error in HELLO option '{word}'")));
                }
            };
        }
        if !self.is_let_in {
            return Err(Refusal::Plain(HELLO_FIRST));
        }
        if let Some(name) = name {
            self.set_name(name)?;
        }
        self.protocol = protocol;
        Ok(Reply::Map(vec![
            ("server", bulk("redis")),
            ("version", bulk(REDIS_VERSION)),
            ("proto", Reply::Integer(if protocol == Protocol::Resp3 { 3 } else { 2 })),
            ("id", Reply::Integer(self.number as i64)),
            ("mode", bulk("standalone")),
            ("role", bulk(if self.shared.serves() { "master" } else { "slave" })),
            ("modules", Reply::Array(Vec::new())),
        ]))
    }

    /// Where there are no passwords any will do, as with Redis.
    fn authenticate(&mut self, user: &[u8], password: &[u8]) -> Result<Reply, Refusal> {
        let is_right = self.shared.passwords.has(password);
        if !is_right.map_err(|error| Refusal::Said(format!("ERR {error}")))? || user != USER {
            return Err(Refusal::Plain("WRONGPASS invalid username-password pair or user is disabled."));
        }
        self.is_let_in = true;
        Ok(Reply::OK)
    }

    pub(super) fn client(&mut self, rest: Rest<'_>) -> Result<Reply, Refusal> {
        let (word, rest) = (&*lower(rest[0]), &rest[1..]);
        Ok(match (word, rest) {
            ("setinfo", [what, said]) => {
                let what = lower(what);
                if !matches!(what.as_str(), "lib-name" | "lib-ver") {
                    return Err(Refusal::Said(format!(
                        "ERR Unrecognized option '{}'",
                        printable(what.as_bytes())
                    )));
                }
                if !said.iter().all(u8::is_ascii_graphic) {
                    let text = format!("ERR {what} cannot contain spaces, newlines or special characters.");
                    return Err(Refusal::Said(text));
                }
                Reply::OK
            }
            ("help", []) => Reply::Array(CLIENT_HELP.map(Reply::Simple).into()),
            ("setname", [name]) => {
                self.set_name(name)?;
                Reply::OK
            }
            ("getname", []) if self.name.is_empty() => Reply::Null,
            ("getname", []) => Reply::Bulk(self.name.clone()),
            ("id", []) => Reply::Integer(self.number as i64),
            ("setinfo" | "setname" | "getname" | "id", _) => {
                let text = format!("ERR wrong number of arguments for 'client|{word}' command");
                return Err(Refusal::Said(text));
            }
            _ => return Err(unknown_subcommand("CLIENT", word)),
        })
    }

    fn set_name(&mut self, name: &[u8]) -> Result<(), Refusal> {
        if name.len() > NAME_BYTES_MAX || !name.iter().all(u8::is_ascii_graphic) {
            return Err(Refusal::Plain(
                "ERR Client names cannot contain spaces, newlines or special characters.",
            ));
        }
        self.name = name.to_vec();
        Ok(())
    }
}

fn bulk(text: &str) -> Reply {
    Reply::Bulk(text.as_bytes().to_vec())
}

pub(super) fn command(rest: Rest<'_>) -> Result<Reply, Refusal> {
    match rest.first().map(|word| lower(word)).as_deref() {
        Some("count") => Ok(Reply::Integer(0)),
        // redis-cli asks when it starts, and shows its own help if there is none.
        Some("docs") => Err(unknown_subcommand("COMMAND", "docs")),
        _ => Ok(Reply::Array(Vec::new())),
    }
}

pub(super) fn time_of_day() -> Reply {
    time(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default())
}

/// A time since 1970, as TIME tells it.
pub(super) fn time(now: Duration) -> Reply {
    Reply::Array(vec![bulk(&now.as_secs().to_string()), bulk(&now.subsec_micros().to_string())])
}

fn unknown_subcommand(command: &str, word: &str) -> Refusal {
    let word = printable(word.as_bytes());
    Refusal::Said(format!("ERR unknown subcommand '{word}'. Try {command} HELP."))
}

fn lower(word: &[u8]) -> String {
    String::from_utf8_lossy(&word.to_ascii_lowercase()).into_owned()
}
