//! Checks that a snapshot can be decoded, before it replaces a log or an older backup.

use std::fmt;
use std::io::{self, BufReader, Read};
use std::sync::Arc;

use electrode::cpu_yield::CpuYield;
use zerocopy::{FromZeros, IntoBytes};

use super::{Header, MAGIC, Snapshot, SnapshotError};
use crate::machine::{Image, RestoreError, VerifyImage};
use crate::util::CHUNK_BYTES;

/// Checks that the image (the serialized state) in a snapshot can be decoded. It does not hold the state.
#[non_exhaustive]
pub struct Verifier(Arc<VerifyImage>);

impl Verifier {
    /// Returns the verifier of `image`, if the state machine has set one with [`Image::with_verifier`].
    pub fn of(image: &Image) -> Option<Self> {
        image.verifier.clone().map(Self)
    }

    /// Decodes the image in `snapshot`. The checksum is left to [`verify`](super::verify).
    pub fn decode(&self, snapshot: impl Read) -> io::Result<()> {
        self.decode_image(BufReader::with_capacity(CHUNK_BYTES, snapshot)).map_err(|error| {
            let reason = match error {
                SnapshotError::State(RestoreError::Unreadable(reason)) => reason,
                error => error.to_string(),
            };
            io::Error::new(io::ErrorKind::InvalidData, format!("the snapshot cannot be decoded: {reason}"))
        })
    }

    fn decode_image(&self, snapshot: impl Read) -> Result<(), SnapshotError> {
        let mut snapshot = CpuYield::default().read(snapshot);
        let mut header = Header::new_zeroed();
        snapshot.read_exact(header.as_mut_bytes()).map_err(RestoreError::from)?;
        if header.magic != MAGIC {
            return Err(SnapshotError::Magic);
        }
        let version = header.image_version.get();
        if header.has_item_count() {
            return Ok((self.0)(version, &mut header.image_size.as_bytes().chain(snapshot))?);
        }
        let mut image = snapshot.take(header.image_size.get());
        (self.0)(version, &mut image)?;
        if image.limit() > 0 {
            return Err(SnapshotError::Inconsistent("the state machine left part of the snapshot unread"));
        }
        Ok(())
    }
}

impl fmt::Debug for Verifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Verifier")
    }
}

impl Snapshot {
    /// Returns the verifier and drops the snapshot. This frees memory for the copy of the state that verification builds.
    pub(crate) fn into_verifier(self) -> Option<Verifier> {
        Verifier::of(&self.image)
    }
}
