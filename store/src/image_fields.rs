//! The encoding of numbers and strings in a snapshot. A number is a little-endian `u64`, and a string is
//! prefixed with its length.

use std::io::{self, Read, Write};

use electrode_replica::RestoreError;

pub(crate) const NUMBER_BYTES: usize = size_of::<u64>();

pub(crate) fn write_number(out: &mut dyn Write, number: u64) -> io::Result<()> {
    out.write_all(&number.to_le_bytes())
}

pub(crate) fn write_string(out: &mut dyn Write, string: &[u8]) -> io::Result<()> {
    write_number(out, string.len() as u64)?;
    out.write_all(string)
}

pub(crate) fn read_number(image: &mut dyn Read) -> io::Result<u64> {
    let mut bytes = [0; NUMBER_BYTES];
    image.read_exact(&mut bytes).map(|()| u64::from_le_bytes(bytes))
}

pub(crate) fn read_length(image: &mut dyn Read, max: usize) -> Result<usize, RestoreError> {
    match read_number(image)? {
        length if length <= max as u64 => Ok(length as usize),
        length => Err(RestoreError::Unreadable(format!("a length of {length} exceeds the limit of {max}"))),
    }
}

pub(crate) fn read_string(image: &mut dyn Read, bytes_max: usize) -> Result<Vec<u8>, RestoreError> {
    let mut string = vec![0; read_length(image, bytes_max)?];
    image.read_exact(&mut string)?;
    Ok(string)
}
