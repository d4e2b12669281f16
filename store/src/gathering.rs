//! Commands that are collected as they travel together: a row of them becomes one [`Command::Many`] where it lies.

use std::ops::Range;

use super::encoding::MANY;
use super::strings::length;
use super::{COMMAND_HEADER_BYTES, Command, CommandError};

/// Bytes that a command takes among several, besides itself.
pub const LENGTH_BYTES: usize = 4;

/// Room for a header, then each command behind its length.
#[derive(Debug, Default)]
pub struct Gathering(Vec<u8>);

impl Gathering {
    /// Adds a command; where it is.
    #[inline]
    pub fn push(&mut self, command: &Command<'_>) -> Result<Range<usize>, CommandError> {
        if self.0.is_empty() {
            self.0.extend_from_slice(&[0; COMMAND_HEADER_BYTES]);
        }
        self.0.extend_from_slice(&[0; LENGTH_BYTES]);
        let start = self.0.len();
        let bytes = command.encode(&mut self.0).and_then(|()| length(&self.0[start..]));
        let bytes = bytes.inspect_err(|_| self.take_back(start))?;
        self.0[start - LENGTH_BYTES..start].copy_from_slice(&bytes.to_le_bytes());
        Ok(start..self.0.len())
    }

    /// Forgets the last command, which begins here.
    pub fn take_back(&mut self, start: usize) {
        self.0.truncate(start - LENGTH_BYTES);
    }

    /// One command.
    pub fn get(&self, command: Range<usize>) -> &[u8] {
        &self.0[command]
    }

    /// The `count` commands of a row as one. Those before it are spoilt.
    pub fn join(&mut self, row: Range<usize>, count: usize) -> &[u8] {
        if count == 1 {
            return self.get(row);
        }
        let many = &mut self.0[row.start - LENGTH_BYTES - COMMAND_HEADER_BYTES..row.end];
        let [a, b, c, d] = u32::try_from(count).expect("a command is short").to_le_bytes();
        many[..COMMAND_HEADER_BYTES].copy_from_slice(&[MANY, 0, a, b, c, d]);
        many
    }

    /// Forgets all, and keeps so much memory at most.
    pub fn clear(&mut self, bytes_max: usize) {
        self.0.clear();
        self.0.shrink_to(bytes_max);
    }

    /// The allocated bytes.
    pub fn capacity(&self) -> usize {
        self.0.capacity()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Strings;

    #[test]
    fn a_row_is_what_many_encodes() {
        let keys: [&[u8]; 5] = [b"", b"b", b"cc", b"ddd", b"e"];
        let commands = keys.map(|key| Command::Get { key });
        let alone = commands.each_ref().map(|command| command.encoded().unwrap());
        let many = |row: Range<usize>| {
            let commands: Vec<&[u8]> = alone[row].iter().map(Vec::as_slice).collect();
            Command::Many { commands: Strings::new(&commands) }.encoded().unwrap()
        };
        let mut gathering = Gathering::default();
        let at = commands.map(|command| {
            assert!(gathering.push(&Command::MSet { pairs: Strings::new(&[b"odd"]) }).is_err());
            let regretted = gathering.push(&Command::DbSize).unwrap();
            gathering.take_back(regretted.start);
            gathering.push(&command).unwrap()
        });
        // Too much at once, then half of it, one, and the rest.
        assert_eq!(gathering.join(at[0].start..at[4].end, 5), many(0..5));
        assert_eq!(gathering.join(at[0].start..at[1].end, 2), many(0..2));
        assert_eq!(gathering.join(at[2].clone(), 1), alone[2]);
        assert_eq!(gathering.join(at[3].start..at[4].end, 2), many(3..5));
    }
}
