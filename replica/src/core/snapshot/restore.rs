//! Loads a snapshot's image (the serialized state) into a state machine, and checks that the same kind of state machine wrote it.

use std::io::{Read, Take};

use electrode::cpu_yield::CpuYield;
use zerocopy::IntoBytes;

use super::{Header, Origin, SnapshotError};
use crate::machine::{At, RestoreError, StateMachine};
use crate::machine_id;

/// Consumes the image at the start of `rest`.
pub(super) fn restore_machine(
    header: &Header,
    rest: &mut Take<impl Read>,
    machine: &mut impl StateMachine,
) -> Result<(), SnapshotError> {
    let restored = read_image(header, rest, machine);
    let (stored, digest) = (header.digest_or_machine_tag.get(), machine.stats().digest);
    // The stored value is either a digest or a tag that identifies the state machine. Compare digests first,
    // because a digest can look like a tag by chance.
    if stored == digest {
        return restored;
    }
    let (id, origin) = (machine.machine_id(), header.origin());
    let is_foreign = match origin {
        Origin::App => !machine_id::accepts_tag(&id, stored),
        Origin::Store => machine_id::is_app(&id),
        Origin::NotStore | Origin::Unknown => false,
    };
    if is_foreign {
        return Err(
            RestoreError::Unreadable(format!("it belongs to a state machine other than `{id}`")).into()
        );
    }
    restored?;
    // A mismatch is an error only if both digests exist: the state machine may have gained or lost digest
    // support since it wrote the image.
    if header.has_item_count() || (!machine_id::is_tag(stored) && stored != 0 && digest != 0) {
        return Err(SnapshotError::Inconsistent("the restored state has the wrong digest"));
    }
    Ok(())
}

fn read_image(
    header: &Header,
    rest: &mut Take<impl Read>,
    machine: &mut impl StateMachine,
) -> Result<(), SnapshotError> {
    let version = header.image_version.get();
    machine.advance(At::new(header.op.get(), header.clock_ms.get()));
    if header.has_item_count() {
        return Ok(machine
            .restore(version, &mut CpuYield::default().read(header.image_size.as_bytes().chain(rest)))?);
    }
    if header.image_size.get() > rest.limit() {
        return Err(SnapshotError::Truncated("state"));
    }
    let mut image = rest.take(header.image_size.get());
    machine.restore(version, &mut CpuYield::default().read(&mut image))?;
    if image.limit() > 0 {
        return Err(SnapshotError::Inconsistent("the state machine left part of the snapshot unread"));
    }
    Ok(())
}
