//! Takes the snapshot ([`Image`]) of an [`App`], and guards against a clone that shares mutable state with the original.
//!
//! Such a clone would include the effects of later commands, which a restart would then apply a second time.
//! To detect this, a prefix of the clone's encoding is checksummed before the next command is applied, and
//! each later encoding is compared with the recorded checksums.

use std::any::TypeId;
use std::io::{self, Write};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Mutex, OnceLock};

use super::{App, unpack};
use crate::machine::state_digest::StateDigest;
use crate::machine::{Image, panic_message};
use crate::packed::{SnapshotEncoding, pack_into, pack_state};
use crate::util::{ChunkWriter, lock};

/// Length of the prefix that the applying thread encodes and checksums, which takes about a millisecond.
const PREFIX_BYTES: usize = 128 << 10;

/// The types whose clones were seen to change. The checksums can miss a change beyond the prefix, so all
/// later snapshots of these types are encoded synchronously.
static UNSTABLE_TYPES: Mutex<Vec<TypeId>> = Mutex::new(Vec::new());

pub(super) fn take<A: App>(state: &A) -> Image {
    let is_unstable = lock(&UNSTABLE_TYPES).contains(&TypeId::of::<A>());
    let image = if is_unstable { encode_now(state) } else { encode_later(state) };
    image.with_verifier(|_, image| unpack::<A>(image).map(drop))
}

pub(super) fn digest<A: App>(state: &A) -> StateDigest {
    let clone = state.clone();
    let digest = StateDigest::new(A::VERSION, move |hasher| hasher.add(&clone));
    if !lock(&UNSTABLE_TYPES).contains(&TypeId::of::<A>()) {
        return digest;
    }
    let mut bytes = Vec::new();
    let hashed = (digest.0.write)(&mut bytes);
    hashed.map_or_else(StateDigest::failed, |()| {
        StateDigest(Image::new(A::VERSION, move |out| out.write_all(&bytes)))
    })
}

fn encode_now<A: App>(state: &A) -> Image {
    let mut bytes = Vec::new();
    let encoded =
        catch_unwind(AssertUnwindSafe(|| pack_state(state, &mut bytes).map_err(|error| error.to_string())));
    let length = bytes.len();
    match encoded.unwrap_or_else(|panic| Err(panic_message(&*panic))) {
        Ok(()) => Image::new(A::VERSION, move |out| out.write_all(&bytes)).with_bytes(length),
        Err(reason) => Image::failed(reason),
    }
}

fn encode_later<A: App>(state: &A) -> Image {
    let clone = CheckedClone { state: state.clone(), checksums: Default::default() };
    let (encoding, choice) = (SnapshotEncoding::current(), OnceLock::new());
    // Record the checksum of the prefix. Encoding stops with an error once the buffer is full. Any other
    // error recurs during the background encoding and is reported there.
    let _ = catch_unwind(AssertUnwindSafe(|| clone.write(&mut &mut vec![0; PREFIX_BYTES - 1][..], false)));
    Image::new(A::VERSION, move |out| {
        let is_exact = choice.get().map_or_else(|| encoding.is_exact_for(&clone.state), |it| Ok(*it))?;
        if *choice.get_or_init(|| is_exact) {
            // The checksum of the prefix is that of the plain encoding.
            clone.write(&mut io::sink(), false)?;
        }
        clone.write(out, is_exact)
    })
}

struct CheckedClone<A> {
    state: A,
    /// Length and CRC of each chunk when it was first encoded, in the plain and in the exact encoding. An empty chunk marks the end.
    checksums: [Mutex<Vec<(usize, u32)>>; 2],
}

impl<A: App> CheckedClone<A> {
    fn write(&self, out: &mut dyn Write, is_exact: bool) -> io::Result<()> {
        let (mut index, mut has_changed) = (0, false);
        let mut write_chunk = |chunk: &[u8]| {
            has_changed = has_changed || !self.is_unchanged(is_exact, index, chunk);
            index += 1;
            if has_changed { Err(io::ErrorKind::InvalidData.into()) } else { out.write_all(chunk) }
        };
        let mut chunks = ChunkWriter::new(&mut write_chunk);
        let written = pack_into(&self.state, &mut chunks, is_exact).and_then(|_| chunks.finish());
        let written = written.and_then(|()| write_chunk(&[]));
        if !has_changed {
            return written;
        }
        let mut types = lock(&UNSTABLE_TYPES);
        if !types.contains(&TypeId::of::<A>()) {
            types.push(TypeId::of::<A>());
        }
        Err(io::Error::other(
            "the snapshot changed after it was taken and was discarded. Does a clone of the application share its state, as \
             Arc<RwLock<_>> does? From now on, this member pauses while it encodes a snapshot",
        ))
    }

    fn is_unchanged(&self, is_exact: bool, index: usize, chunk: &[u8]) -> bool {
        let checksum = (chunk.len(), crc32c::crc32c(chunk));
        let mut checksums = lock(&self.checksums[usize::from(is_exact)]);
        if index == checksums.len() {
            checksums.push(checksum);
        }
        checksums[index] == checksum
    }
}
