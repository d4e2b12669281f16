//! An example of every message, from the test that pins their bytes.

/// Returns the payloads. Each line of the file has a length, and the bytes without their trailing zeros.
pub(super) fn payloads() -> impl Iterator<Item = Vec<u8>> {
    include_str!("../../../replica/src/wire/pinned.txt").lines().map(|line| {
        let (length, hex) = line.split_once(' ').expect("two columns");
        let byte_at = |at| u8::from_str_radix(&hex[at..at + 2], 16).expect("hexadecimal digits");
        let mut bytes: Vec<u8> = (0..hex.len()).step_by(2).map(byte_at).collect();
        bytes.resize(length.parse().expect("a number"), 0);
        bytes
    })
}
