//! The identities of the volumes that a rejoin creates. They follow from the old volume's, so any machine finds them.

use types::{COPY_IDENTIFIERS, Lsn, VolumeId};

/// Returns the follower that replaces `old`. It gets the name when only the deletion of `old` is left.
pub fn successor(old: VolumeId) -> VolumeId {
    volume(mixed(old, 0))
}

/// Returns the clone with the log of `old` up to `end`, and its system identifier.
pub fn lost(old: VolumeId, end: Lsn) -> (VolumeId, u64) {
    let (bits, range) = (mixed(old, end.0), COPY_IDENTIFIERS);
    (
        volume(bits),
        range.start + (bits >> 64) as u64 % (range.end - range.start),
    )
}

/// Returns the system identifier that release 0.2.0 gave that clone.
pub fn earlier_lost_identifier(old: VolumeId, end: Lsn) -> u64 {
    (1 << 62) | (mixed(old, end.0) >> 66) as u64
}

fn volume(bits: u128) -> VolumeId {
    VolumeId(uuid::Builder::from_random_bytes(bits.to_be_bytes()).into_uuid())
}

/// Mixes a volume's UUID with a number. The result must be the same in every release.
fn mixed(volume: VolumeId, number: u64) -> u128 {
    const ODD: u128 = 0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835;
    let product = (volume.0.as_u128() ^ u128::from(number)).wrapping_mul(ODD);
    (product ^ (product >> 64)).wrapping_mul(ODD)
}
