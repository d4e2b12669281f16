//! A minimal key-value state machine for the replica's unit tests.

use std::collections::BTreeMap;
use std::io::Read;

use crate::machine::{
    At, CacheKey, Halt, Image, RESPONSE_BYTES_MAX, RequestKind, RestoreError, StateMachine, Stats,
};

/// The length of a command without its key and value.
pub(crate) const COMMAND_HEADER_BYTES: usize = 6;

/// A request. The responses are `[1]` (done), `[0]` (not found), `[2, value ..]`, `[3]` (refused) and `[4, length]`.
#[derive(Copy, Clone, Debug)]
pub(crate) enum Command<'a> {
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
    /// Sets a value and returns the old one. It is refused if the old value is too large for a response.
    Swap {
        key: &'a [u8],
        value: &'a [u8],
    },
    /// Length of a value, below 256.
    Length {
        key: &'a [u8],
    },
    /// Like `Set`, but version-gated.
    GatedSet {
        key: &'a [u8],
        value: &'a [u8],
    },
}

impl<'a> Command<'a> {
    pub(crate) fn encode(self, out: &mut Vec<u8>) -> Result<(), std::convert::Infallible> {
        let (operation, key, value) = match self {
            Self::Get { key } => (1, key, &[][..]),
            Self::Set { key, value } => (2, key, value),
            Self::Del { key } => (3, key, &[][..]),
            Self::Append { key, value } => (4, key, value),
            Self::Swap { key, value } => (5, key, value),
            Self::Length { key } => (6, key, &[][..]),
            Self::GatedSet { key, value } => (7, key, value),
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
            7 => Self::GatedSet { key, value },
            _ => return None,
        })
    }
}

/// A key that expires every 20 ms.
pub(crate) const EXPIRING_KEY: &[u8] = b"fleeting";

/// A key whose writes declare 3,000 bytes of extra growth.
pub(crate) const GROWING_KEY: &[u8] = b"growing";

/// The key-value pairs, and the cluster time.
#[derive(Clone, Debug, Default)]
pub(crate) struct Store(BTreeMap<Vec<u8>, Vec<u8>>, u64);

impl StateMachine for Store {
    fn advance(&mut self, at: At) {
        self.1 = at.time_ms();
    }

    fn expires_at_ms(&self, query: &[u8]) -> Option<u64> {
        matches!(Command::parse(query), Some(Command::Get { key: EXPIRING_KEY }))
            .then_some((self.1 / 20 + 1) * 20)
    }

    fn cache_key(&self, query: &[u8]) -> Option<CacheKey> {
        match Command::parse(query) {
            Some(Command::Get { key }) => Some(CacheKey::new(key)),
            _ => None,
        }
    }

    fn apply(&mut self, command: &[u8], _: At, response: &mut Vec<u8>) -> Result<(), Halt> {
        match Command::parse(command).ok_or_else(|| Halt("no command".into()))? {
            Command::Set { key, value } | Command::GatedSet { key, value } => {
                self.0.insert(key.into(), value.into());
                response.push(1);
            }
            Command::Del { key } => response.push(self.0.remove(key).is_some().into()),
            Command::Append { key, value } => {
                self.0.entry(key.into()).or_default().extend_from_slice(value);
                response.push(1);
            }
            Command::Swap { key, value } => {
                let old = self.0.entry(key.into()).or_default();
                if old.len() < RESPONSE_BYTES_MAX {
                    response.push(2);
                    response.append(old);
                    old.extend_from_slice(value);
                } else {
                    response.push(3);
                }
            }
            Command::Get { .. } | Command::Length { .. } => self.read(command, response),
        }
        Ok(())
    }

    fn read(&self, query: &[u8], response: &mut Vec<u8>) {
        match Command::parse(query) {
            Some(Command::Get { key }) => match self.0.get(key) {
                Some(value) => {
                    response.push(2);
                    response.extend_from_slice(value);
                }
                None => response.push(0),
            },
            Some(Command::Length { key }) => {
                response.extend_from_slice(&[4, self.0.get(key).map_or(0, Vec::len) as u8]);
            }
            _ => response.push(3),
        }
    }

    fn is_version_gated(&self, command: &[u8]) -> bool {
        matches!(Command::parse(command), Some(Command::GatedSet { .. }))
    }

    fn required_protocol_version(&self, request: &[u8]) -> u8 {
        if matches!(Command::parse(request), Some(Command::GatedSet { key: b"version 3", .. })) {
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
        while let Some((head, tail)) = rest.split_first_chunk::<5>() {
            let value = u32::from_le_bytes([head[1], head[2], head[3], head[4]]) as usize;
            let truncated = || RestoreError::Unreadable("a pair is cut short".into());
            let (key, tail) = tail.split_at_checked(usize::from(head[0])).ok_or_else(truncated)?;
            let (value, tail) = tail.split_at_checked(value).ok_or_else(truncated)?;
            self.0.insert(key.into(), value.into());
            rest = tail;
        }
        Ok(())
    }

    fn check(&self, request: &[u8], kind: RequestKind) -> Option<RequestKind> {
        match Command::parse(request)? {
            Command::Get { .. } | Command::Length { .. } => Some(RequestKind::Read),
            _ => (kind == RequestKind::Write).then_some(RequestKind::Write),
        }
    }

    fn grows(&self, command: &[u8]) -> bool {
        !matches!(Command::parse(command), Some(Command::Del { .. }))
    }

    fn extra_growth(&self, command: &[u8]) -> usize {
        if matches!(Command::parse(command), Some(Command::Set { key: GROWING_KEY, .. })) { 3000 } else { 0 }
    }

    fn state_digest(&self) -> Option<crate::StateDigest> {
        let pairs = self.0.clone();
        Some(crate::StateDigest::new(0, move |hasher| hasher.add(&pairs)))
    }

    fn stats(&self) -> Stats {
        let bytes = self.0.iter().map(|(key, value)| (key.len() + value.len()) as u64).sum();
        Stats { bytes: Some(bytes), items: Some(self.0.len() as u64), digest: 0 }
    }
}
