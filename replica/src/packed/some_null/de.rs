//! Reads the options of both encodings, ahead of the deserializer of MessagePack.

use std::cell::RefCell;
use std::io::{self, Read};

use rmp::Marker;

use super::EXTENSION;

const NULL: u8 = Marker::Null.to_u8();
const TWO_BYTE_EXTENSION: u8 = Marker::FixExt2.to_u8();

/// The input, which both deserializers read. It looks ahead only within the next value.
pub(in crate::packed) struct Input<'a>(RefCell<Lookahead<'a>>);

struct Lookahead<'a> {
    reader: &'a mut dyn Read,
    /// The next bytes, in order.
    ahead: Vec<u8>,
}

pub(in crate::packed) enum Next {
    None,
    Some,
    Other,
}

impl<'a> Input<'a> {
    pub(crate) fn new(reader: &'a mut dyn Read) -> Self {
        Self(RefCell::new(Lookahead { reader, ahead: Vec::new() }))
    }

    /// Consumes the next value if it is null, or its outermost `Some` if it is the extension. `options` is the number of
    /// leading `Option`s of the type that is being decoded, or `None` if the caller accepts any type.
    pub(crate) fn take_option(&self, options: Option<u8>) -> io::Result<Next> {
        let input = &mut *self.0.borrow_mut();
        match input.peek(0)? {
            NULL if options.is_some() => {
                input.ahead.remove(0);
                Ok(Next::None)
            }
            TWO_BYTE_EXTENSION if input.peek(1)? == EXTENSION => {
                let (somes, written) = (input.peek(2)?, input.peek(3)?);
                let supplied = options.map_or(0, |options| written.saturating_sub(options));
                let (next, rest): (_, &[u8]) = match somes.saturating_sub(supplied) {
                    0 => (Next::None, &[]),
                    1 => (Next::Some, &[NULL]),
                    somes => (Next::Some, &[TWO_BYTE_EXTENSION, EXTENSION, somes - 1, 0]),
                };
                input.ahead.splice(..4, rest.iter().copied());
                Ok(next)
            }
            _ => Ok(Next::Other),
        }
    }
}

impl Lookahead<'_> {
    fn peek(&mut self, index: usize) -> io::Result<u8> {
        while self.ahead.len() <= index {
            let mut byte = [0];
            self.reader.read_exact(&mut byte)?;
            self.ahead.extend(byte);
        }
        Ok(self.ahead[index])
    }
}

impl Read for &Input<'_> {
    #[inline]
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Lookahead { reader, ahead } = &mut *self.0.borrow_mut();
        if ahead.is_empty() {
            return reader.read(buffer);
        }
        let count = ahead.as_slice().read(buffer)?;
        ahead.drain(..count);
        Ok(count)
    }
}
