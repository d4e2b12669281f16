//! A small store for tests: keys and values, no more than the stories about replicas need.

use std::collections::BTreeMap;
use std::io::Read;

use crate::machine::{ANSWER_BYTES_MAX, At, Ground, Halt, Image, RestoreError, StateMachine, Stats, Verb};

/// Bytes of a command beside its key and its value.
pub const COMMAND_HEADER_BYTES: usize = 6;

/// What it knows. Answers are `[1]` (done), `[0]` (nothing there), `[2, value ..]`, `[3]` (refused), `[4, number u8]`.
#[derive(Copy, Clone, Debug)]
pub enum Command<'a> {
    Get {
        key: &'a [u8],
    },
    Set {
        key: &'a [u8],
        value: &'a [u8],
    },
    Del {
        key: &'a [u8],
    },
    Append {
        key: &'a [u8],
        value: &'a [u8],
    },
    /// Sets, and returns the old value. One that cannot be returned is not replaced.
    Swap {
        key: &'a [u8],
        value: &'a [u8],
    },
    /// Length of a value, below 256.
    Length {
        key: &'a [u8],
    },
    /// Sets, and is not known to the first release.
    SetAnew {
        key: &'a [u8],
        value: &'a [u8],
    },
}

impl<'a> Command<'a> {
    pub fn encode(self, out: &mut Vec<u8>) -> Result<(), std::convert::Infallible> {
        let (operation, key, value) = match self {
            Self::Get { key } => (1, key, &[][..]),
            Self::Set { key, value } => (2, key, value),
            Self::Del { key } => (3, key, &[][..]),
            Self::Append { key, value } => (4, key, value),
            Self::Swap { key, value } => (5, key, value),
            Self::Length { key } => (6, key, &[][..]),
            Self::SetAnew { key, value } => (7, key, value),
        };
        out.extend_from_slice(&[operation, key.len() as u8, 0, 0, 0, 0]);
        out.extend_from_slice(key);
        out.extend_from_slice(value);
        Ok(())
    }

    fn parse(bytes: &'a [u8]) -> Option<Self> {
        let [operation, length, 0, 0, 0, 0, rest @ ..] = bytes else { return None };
        let (key, value) = rest.split_at_checked(usize::from(*length))?;
        Some(match operation {
            1 => Self::Get { key },
            2 => Self::Set { key, value },
            3 => Self::Del { key },
            4 => Self::Append { key, value },
            5 => Self::Swap { key, value },
            6 => Self::Length { key },
            7 => Self::SetAnew { key, value },
            _ => return None,
        })
    }
}

/// A key that expires every 20 ms.
pub const FLEETING: &[u8] = b"fleeting";

/// The pairs, and the time.
#[derive(Clone, Debug, Default)]
pub struct Store(BTreeMap<Vec<u8>, Vec<u8>>, u64);

impl StateMachine for Store {
    fn advance(&mut self, at: At) {
        self.1 = at.time_ms();
    }

    fn ends_ms(&self, query: &[u8]) -> Option<u64> {
        matches!(Command::parse(query), Some(Command::Get { key: FLEETING }))
            .then_some((self.1 / 20 + 1) * 20)
    }

    fn ground(&self, query: &[u8]) -> Option<Ground> {
        match Command::parse(query) {
            Some(Command::Get { key }) => Some(Ground::new(key)),
            _ => None,
        }
    }

    fn apply(&mut self, command: &[u8], _: At, answer: &mut Vec<u8>) -> Result<(), Halt> {
        match Command::parse(command).ok_or_else(|| Halt("no command".into()))? {
            Command::Set { key, value } | Command::SetAnew { key, value } => {
                self.0.insert(key.into(), value.into());
                answer.push(1);
            }
            Command::Del { key } => answer.push(self.0.remove(key).is_some().into()),
            Command::Append { key, value } => {
                self.0.entry(key.into()).or_default().extend_from_slice(value);
                answer.push(1);
            }
            Command::Swap { key, value } => {
                let old = self.0.entry(key.into()).or_default();
                if old.len() < ANSWER_BYTES_MAX {
                    answer.push(2);
                    answer.append(old);
                    old.extend_from_slice(value);
                } else {
                    answer.push(3);
                }
            }
            Command::Get { .. } | Command::Length { .. } => self.read(command, answer),
        }
        Ok(())
    }

    fn read(&self, query: &[u8], answer: &mut Vec<u8>) {
        match Command::parse(query) {
            Some(Command::Get { key }) => match self.0.get(key) {
                Some(value) => {
                    answer.push(2);
                    answer.extend_from_slice(value);
                }
                None => answer.push(0),
            },
            Some(Command::Length { key }) => {
                answer.extend_from_slice(&[4, self.0.get(key).map_or(0, Vec::len) as u8]);
            }
            _ => answer.push(3),
        }
    }

    fn is_recent(&self, command: &[u8]) -> bool {
        matches!(Command::parse(command), Some(Command::SetAnew { .. }))
    }

    fn required_protocol_version(&self, request: &[u8]) -> u8 {
        if matches!(Command::parse(request), Some(Command::SetAnew { key: b"version 3", .. })) {
            3
        } else {
            1
        }
    }

    fn image(&self) -> Image {
        let pairs = self.0.clone();
        Image::new(7, move |out| {
            for (key, value) in &pairs {
                out.write_all(&[key.len() as u8])?;
                out.write_all(&(value.len() as u32).to_le_bytes())?;
                out.write_all(key)?;
                out.write_all(value)?;
            }
            Ok(())
        })
    }

    fn restore(&mut self, version: u32, image: &mut dyn Read) -> Result<(), RestoreError> {
        if version != 7 {
            return Err(RestoreError::Version(version));
        }
        let mut bytes = Vec::new();
        image.read_to_end(&mut bytes)?;
        let mut rest = &bytes[..];
        while let Some((head, behind)) = rest.split_first_chunk::<5>() {
            let value = u32::from_le_bytes([head[1], head[2], head[3], head[4]]) as usize;
            let cut = || RestoreError::Unreadable("a pair is cut short".into());
            let (key, behind) = behind.split_at_checked(usize::from(head[0])).ok_or_else(cut)?;
            let (value, behind) = behind.split_at_checked(value).ok_or_else(cut)?;
            self.0.insert(key.into(), value.into());
            rest = behind;
        }
        Ok(())
    }

    fn restores_concurrently(&self) -> bool {
        true
    }

    fn check(&self, request: &[u8], asked: Verb) -> Option<Verb> {
        match Command::parse(request)? {
            Command::Get { .. } | Command::Length { .. } => Some(Verb::Read),
            _ => (asked == Verb::Write).then_some(Verb::Write),
        }
    }

    fn grows(&self, command: &[u8]) -> bool {
        !matches!(Command::parse(command), Some(Command::Del { .. }))
    }

    fn stats(&self) -> Stats {
        let bytes = self.0.iter().map(|(key, value)| (key.len() + value.len()) as u64).sum();
        Stats { bytes: Some(bytes), items: Some(self.0.len() as u64), digest: 0 }
    }
}
