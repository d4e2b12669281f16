//! A buffer of encoded commands, in which consecutive commands become one [`Command::Many`] without copying.

use std::ops::Range;

use super::encoding::MANY;
use super::strings::length;
use super::{COMMAND_HEADER_BYTES, Command, CommandError};

/// The size of each command's length prefix.
pub const LENGTH_BYTES: usize = 4;

/// Space for a `Many` header, followed by length-prefixed commands.
#[derive(Debug, Default)]
pub struct CommandBuffer(Vec<u8>);

impl CommandBuffer {
    /// Appends a command and returns its range.
    #[inline]
    pub fn push(&mut self, command: &Command<'_>) -> Result<Range<usize>, CommandError> {
        if self.0.is_empty() {
            self.0.extend_from_slice(&[0; COMMAND_HEADER_BYTES]);
        }
        self.0.extend_from_slice(&[0; LENGTH_BYTES]);
        let start = self.0.len();
        let bytes = command.encode(&mut self.0).and_then(|()| length(&self.0[start..]));
        let bytes = bytes.inspect_err(|_| self.pop(start))?;
        self.0[start - LENGTH_BYTES..start].copy_from_slice(&bytes.to_le_bytes());
        Ok(start..self.0.len())
    }

    /// Removes the last command, whose range starts at `start`.
    pub fn pop(&mut self, start: usize) {
        self.0.truncate(start - LENGTH_BYTES);
    }

    /// Returns the command in a range that [`Self::push`] returned.
    pub fn get(&self, command: Range<usize>) -> &[u8] {
        &self.0[command]
    }

    /// Returns the `count` commands in `range` as one command. The `Many` header is written in place just
    /// before `range`, so earlier commands must no longer be needed.
    pub fn join(&mut self, range: Range<usize>, count: usize) -> &[u8] {
        if count == 1 {
            return self.get(range);
        }
        let many = &mut self.0[range.start - LENGTH_BYTES - COMMAND_HEADER_BYTES..range.end];
        let [a, b, c, d] = u32::try_from(count).expect("a command is short").to_le_bytes();
        many[..COMMAND_HEADER_BYTES].copy_from_slice(&[MANY, 0, a, b, c, d]);
        many
    }

    /// Empties the buffer and shrinks it to `bytes_max`.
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
    fn joined_commands_encode_as_many() {
        let keys: [&[u8]; 5] = [b"", b"b", b"cc", b"ddd", b"e"];
        let commands = keys.map(|key| Command::Get { key });
        let encoded = commands.each_ref().map(|command| command.encoded().unwrap());
        let many = |range: Range<usize>| {
            let commands: Vec<&[u8]> = encoded[range].iter().map(Vec::as_slice).collect();
            Command::Many { commands: Strings::new(&commands) }.encoded().unwrap()
        };
        let mut buffer = CommandBuffer::default();
        let ranges = commands.map(|command| {
            assert!(buffer.push(&Command::MSet { pairs: Strings::new(&[b"odd"]) }).is_err());
            let popped = buffer.push(&Command::DbSize).unwrap();
            buffer.pop(popped.start);
            buffer.push(&command).unwrap()
        });
        // Split the batch as the Redis front end does after an oversized result.
        assert_eq!(buffer.join(ranges[0].start..ranges[4].end, 5), many(0..5));
        assert_eq!(buffer.join(ranges[0].start..ranges[1].end, 2), many(0..2));
        assert_eq!(buffer.join(ranges[2].clone(), 1), encoded[2]);
        assert_eq!(buffer.join(ranges[3].start..ranges[4].end, 2), many(3..5));
    }
}
