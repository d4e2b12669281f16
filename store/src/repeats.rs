//! Which keys a command is about; by that a leader's kernel knows which questions it may answer again ([`Ground`]).

use electrode_replica::{Changes, Ground};

use super::{Command, KvStore};

impl KvStore {
    /// What the answer to a command rests on: one key, for a question about one.
    pub(super) fn ground_of(&self, query: &[u8]) -> Option<Ground> {
        match Command::parse(query) {
            Ok(Command::Get { key } | Command::Strlen { key }) => {
                let deadline_ms = self.get(key).and_then(|pair| pair.deadline_ms);
                Some(Ground::new(key).until_ms(deadline_ms))
            }
            _ => None,
        }
    }

    /// The next deadline that changes the answer to a question.
    pub(super) fn end_of(&self, query: &[u8]) -> Option<u64> {
        let next = self.next_deadline()?;
        match Command::parse(query) {
            // What is watched is known by its hash alone.
            Ok(Command::IfUnchanged { .. }) => Some(next),
            Ok(command) => match command.keys() {
                Some(keys) => keys.into_iter().filter_map(|key| self.get(key)?.deadline_ms).min(),
                None => Some(next),
            },
            Err(_) => None,
        }
    }
}

impl<'a> Command<'a> {
    /// The keys that this reads or writes; `None`: all of them.
    pub fn keys(&self) -> Option<Vec<&'a [u8]>> {
        Some(match *self {
            Self::Get { key }
            | Self::Strlen { key }
            | Self::Ttl { key }
            | Self::ExpireTime { key }
            | Self::Set { key, .. }
            | Self::SetWith { key, .. }
            | Self::Del { key }
            | Self::IncrBy { key, .. }
            | Self::Append { key, .. }
            | Self::Expire { key, .. }
            | Self::Persist { key } => vec![key],
            Self::DelMany { keys } | Self::Exists { keys } | Self::MGet { keys } | Self::Watch { keys } => {
                keys.iter().collect()
            }
            Self::Clock => Vec::new(),
            Self::MSet { pairs } => pairs.iter().step_by(2).collect(),
            Self::Many { commands } | Self::IfUnchanged { commands, .. } | Self::Commit { commands, .. } => {
                let commands = commands.iter().filter_map(|command| Command::parse(command).ok());
                commands.map(|command| command.keys()).collect::<Option<Vec<_>>>()?.concat()
            }
            Self::DbSize | Self::DbSizeOf { .. } | Self::DbSizes | Self::Scan { .. } | Self::Flush { .. } => {
                return None;
            }
        })
    }

    /// Names the keys that this may change.
    pub(super) fn changes(&self, changes: &mut Changes) {
        match self.keys() {
            _ if self.is_read() => {}
            Some(keys) => keys.into_iter().for_each(|key| changes.key(key)),
            None => changes.everything(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Strings;

    #[test]
    fn what_a_transaction_changes_is_named() {
        let set = Command::Set { key: b"k", value: b"" }.encoded().unwrap();
        let count = Command::DbSize.encoded().unwrap();
        let changes = |commands: &[&[u8]]| {
            let mut changes = Changes::default();
            Command::Many { commands: Strings::new(commands) }.changes(&mut changes);
            changes
        };
        let (mut one, mut all) = (Changes::default(), Changes::default());
        one.key(b"k");
        all.everything();
        assert_eq!(changes(&[&set]), one);
        assert_eq!(changes(&[&count]), Changes::default());
        assert_eq!(changes(&[&set, &count]), all, "it is about all keys, and writes");
    }
}
