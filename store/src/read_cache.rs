//! Support for the kernel read cache: derives [cache keys](CacheKey) and invalidations from the keys that each command touches.

use electrode_replica::{CacheKey, Invalidations};

use super::{Command, KvStore};

impl KvStore {
    /// Returns the cache key of a query. Only GET and STRLEN are cacheable.
    pub(super) fn cache_key_of(&self, query: &[u8]) -> Option<CacheKey> {
        match Command::parse(query) {
            Ok(Command::Get { key } | Command::Strlen { key }) => {
                let deadline_ms = self.get(key).and_then(|pair| pair.deadline_ms);
                Some(CacheKey::new(key).until_ms(deadline_ms))
            }
            _ => None,
        }
    }

    /// Returns the earliest time at which a key's expiry can change the result of `query`.
    pub(super) fn result_deadline(&self, query: &[u8]) -> Option<u64> {
        let next = self.next_deadline()?;
        match Command::parse(query) {
            // Only the hashes of watched keys are known, so any expiry may matter.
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
    /// Returns the keys that the command reads or writes, or `None` if it can touch any key.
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
            | Self::GetRange { key, .. }
            | Self::SetRange { key, .. }
            | Self::GetAnd { key, .. }
            | Self::MemoryUsage { key }
            | Self::Expire { key, .. }
            | Self::Persist { key } => vec![key],
            Self::DelMany { keys } | Self::Exists { keys } | Self::MGet { keys } | Self::Watch { keys } => {
                keys.iter().collect()
            }
            Self::Rename { key, to, .. } | Self::Copy { key, to, .. } => vec![key, to],
            Self::Clock | Self::HashBlocks => Vec::new(),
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

    /// Invalidates the keys that the command may change.
    pub(super) fn invalidate(&self, invalidations: &mut Invalidations) {
        match self.keys() {
            _ if self.is_read() => {}
            Some(keys) => keys.into_iter().for_each(|key| invalidations.key(key)),
            None => invalidations.everything(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Strings;

    #[test]
    fn transaction_invalidates_its_keys() {
        let set = Command::Set { key: b"k", value: b"" }.encoded().unwrap();
        let count = Command::DbSize.encoded().unwrap();
        let invalidations = |commands: &[&[u8]]| {
            let mut invalidations = Invalidations::default();
            Command::Many { commands: Strings::new(commands) }.invalidate(&mut invalidations);
            invalidations
        };
        let (mut single_key, mut all) = (Invalidations::default(), Invalidations::default());
        single_key.key(b"k");
        all.everything();
        assert_eq!(invalidations(&[&set]), single_key);
        assert_eq!(invalidations(&[&count]), Invalidations::default());
        assert_eq!(invalidations(&[&set, &count]), all, "a write that touches all keys");
    }
}
