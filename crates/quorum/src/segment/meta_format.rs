//! The stored form of a segment's metadata. Integers are little-endian.
//!
//! ```text
//! offset bytes
//!      0     8  magic "PGQSEGM\n"
//!      8     4  format version: 8
//!     12     4  bytes of the body
//!     16     4  CRC-32C of the body
//!     20     -  body, in this order:
//!               layout          u8: 7 for a volume that is or was a follower, else 6 with shares, otherwise 5
//!               node            text
//!               segment         uuid
//!               assignment      option: volume uuid, system identifier u64, membership
//!               promised        epoch
//!               owner           option: owner
//!               holder          option: epoch, owner
//!               history         u32 count, each: epoch, start u64
//!               starting        option: history
//!               base            option: uuid, lsn u64, facts
//!               scl, vdl, tail cuts, cut bytes: u64 each
//!
//! text: u32 bytes, UTF-8      uuid: 16 bytes       option: u8 0 or 1, then the value
//! epoch: u64, uuid            owner: uuid, text
//! membership: stamp epoch, u64 version, u64 address revision, u32 count,
//!             each: segment uuid, node text, az text, address text, way u8 (stays, leaves, joins)
//!             from layout 6 on, each member ends with its share u8 (`Share::number`), and these follow:
//!             u32 count, the page members in the same form, u32 number of shares
//!             in layout 7, these follow: source (option: uuid, u32 count, each: address text), lineage (history),
//!             u8 began as a clone, forced promotion (option: u64)
//! facts: u64 system identifier, u32 timeline, u32 segment bytes, u8 checksums,
//!        u32 control version, u32 catalog version, u32 major
//! ```
//!
//! Formats 5 to 7 lack the first byte, and have the layout of their number. So do formats 3 and 4, with layout 5. The numbers make
//! earlier programs refuse a segment: one that knows only format 3 takes every log for PostgreSQL 15's, one that knows only format 4
//! cannot read compressed pages, and one that knows only format 7 cannot open the page store.
//!
//! Formats 1 and 2 are still read. They have four unused bytes after the volume, and neither stamp nor ways. Format 1 also lacks
//! the address revision.
//!
//! The file is written beside the old one, synced, renamed over it, and the directory is synced.

use types::{
    AzName, Base, ClusterFacts, ComputeId, Epoch, History, HistoryEntry, Lineage, Lsn, Membership, NodeName,
    Owner, Replication, SegmentId, SegmentMember, Share, ShareCount, SourceVolume, UnsupportedMajor,
    VolumeId, Way, is_wal_segment_size,
};
use uuid::Uuid;

use super::{Assignment, CompleteBase, Holder, SegmentMeta, StartTarget};

const MAGIC: &[u8; 8] = b"PGQSEGM\n";
/// The highest format that can be read.
pub const VERSION: u32 = 8;
const VERSION_WITH_FOLLOWERS: u32 = 7;
const VERSION_WITH_SHARES: u32 = 6;
const VERSION_WITHOUT_SHARES: u32 = 5;
const OLDEST_VERSION: u32 = 1;
const HEADER_BYTES: usize = 20;

/// An error in the stored form of a segment's metadata.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum MetaError {
    #[error("not a segment's metadata: no magic number")]
    Magic,
    #[error(
        "segment metadata has format {0}, but this program supports only formats {OLDEST_VERSION} to {VERSION}"
    )]
    Version(u32),
    #[error(transparent)]
    Major(#[from] UnsupportedMajor),
    #[error("segment metadata has a wrong checksum")]
    Checksum,
    #[error("invalid segment metadata at byte {offset}: {what}")]
    Body { offset: usize, what: &'static str },
}

impl MetaError {
    /// Whether a later release has written the metadata.
    pub fn is_too_new(&self) -> bool {
        match self {
            MetaError::Version(format) => *format > VERSION,
            MetaError::Major(_) => true,
            MetaError::Magic | MetaError::Checksum | MetaError::Body { .. } => false,
        }
    }
}

/// Returns the stored form of the metadata.
pub fn encode_meta(meta: &SegmentMeta) -> Vec<u8> {
    encode(meta, VERSION)
}

/// Like [`encode_meta`], in the lowest format from 5 to 7 that can express it.
#[doc(hidden)]
pub fn encode_meta_for_downgrade(meta: &SegmentMeta) -> Vec<u8> {
    encode(meta, layout(meta))
}

fn layout(meta: &SegmentMeta) -> u32 {
    match &meta.assignment {
        Some(assignment) if assignment.membership.replication.is_some() => VERSION_WITH_FOLLOWERS,
        Some(assignment) if assignment.membership.has_shares() => VERSION_WITH_SHARES,
        _ => VERSION_WITHOUT_SHARES,
    }
}

fn encode(meta: &SegmentMeta, version: u32) -> Vec<u8> {
    let mut body = Writer(Vec::with_capacity(1024));
    body.0.extend((version == VERSION).then_some(layout(meta) as u8));
    body.text(&meta.node.0);
    body.uuid(meta.segment.0);
    body.option(&meta.assignment, |body, assignment| {
        body.uuid(assignment.volume.0);
        body.u64(assignment.system_identifier);
        body.membership(&assignment.membership);
    });
    body.epoch(meta.promised);
    body.option(&meta.owner, Writer::owner);
    body.option(&meta.holder, |body, holder| {
        body.epoch(holder.epoch);
        body.owner(&holder.owner);
    });
    body.history(&meta.history);
    body.option(&meta.starting, |body, target| body.history(&target.history));
    body.option(&meta.base, |body, complete| {
        body.uuid(complete.base.id);
        body.u64(complete.base.lsn.0);
        body.facts(&complete.facts);
    });
    for number in [meta.scl.0, meta.vdl.0, meta.tail_cuts, meta.cut_bytes] {
        body.u64(number);
    }

    let body = body.0;
    let mut file = Vec::with_capacity(HEADER_BYTES + body.len());
    file.extend_from_slice(MAGIC);
    file.extend_from_slice(&version.to_le_bytes());
    file.extend_from_slice(&(body.len() as u32).to_le_bytes());
    file.extend_from_slice(&crc32c::crc32c(&body).to_le_bytes());
    file.extend_from_slice(&body);
    file
}

/// The inverse of [`encode_meta`].
///
/// # Errors
/// Bytes that [`encode_meta`] never returns.
pub fn decode_meta(file: &[u8]) -> Result<SegmentMeta, MetaError> {
    let header = |at: usize| -> Option<u32> {
        let bytes = file.get(at..at + 4)?;
        Some(u32::from_le_bytes(bytes.try_into().ok()?))
    };
    if file.get(..8) != Some(MAGIC.as_slice()) {
        return Err(MetaError::Magic);
    }
    let version = header(8).ok_or(MetaError::Magic)?;
    if !(OLDEST_VERSION..=VERSION).contains(&version) {
        return Err(MetaError::Version(version));
    }
    let (Some(length), Some(crc), Some(body)) = (header(12), header(16), file.get(HEADER_BYTES..)) else {
        return Err(MetaError::Checksum);
    };
    if body.len() != length as usize || crc32c::crc32c(body) != crc {
        return Err(MetaError::Checksum);
    }

    let mut body = Reader {
        bytes: body,
        offset: 0,
        version,
    };
    if version == VERSION {
        body.version = body.take::<1>()?[0].into();
    }
    let meta = SegmentMeta {
        node: NodeName(body.text()?),
        segment: SegmentId(body.uuid()?),
        assignment: body.option(|body| {
            let volume = VolumeId(body.uuid()?);
            if body.version <= 2 {
                body.u32()?;
            }
            Ok(Assignment {
                volume,
                system_identifier: body.u64()?,
                membership: body.membership()?,
            })
        })?,
        promised: body.epoch()?,
        owner: body.option(Reader::owner)?,
        holder: body.option(|body| {
            Ok(Holder {
                epoch: body.epoch()?,
                owner: body.owner()?,
            })
        })?,
        history: body.history()?,
        starting: body.option(|body| {
            Ok(StartTarget {
                history: body.history()?,
            })
        })?,
        base: body.option(|body| {
            Ok(CompleteBase {
                base: Base {
                    id: body.uuid()?,
                    lsn: Lsn(body.u64()?),
                },
                facts: body.facts()?,
            })
        })?,
        scl: Lsn(body.u64()?),
        vdl: Lsn(body.u64()?),
        tail_cuts: body.u64()?,
        cut_bytes: body.u64()?,
    };
    if body.offset != body.bytes.len() {
        return Err(body.wrong("there are bytes after the end"));
    }
    if version == VERSION && body.version != layout(&meta) {
        return Err(body.wrong("an invalid layout"));
    }
    Ok(meta)
}

struct Writer(Vec<u8>);

impl Writer {
    fn u32(&mut self, number: u32) {
        self.0.extend_from_slice(&number.to_le_bytes());
    }

    fn u64(&mut self, number: u64) {
        self.0.extend_from_slice(&number.to_le_bytes());
    }

    fn uuid(&mut self, uuid: Uuid) {
        self.0.extend_from_slice(uuid.as_bytes());
    }

    fn text(&mut self, text: &str) {
        self.u32(text.len() as u32);
        self.0.extend_from_slice(text.as_bytes());
    }

    fn option<T>(&mut self, value: &Option<T>, write: impl FnOnce(&mut Writer, &T)) {
        self.0.push(u8::from(value.is_some()));
        if let Some(value) = value {
            write(self, value);
        }
    }

    fn epoch(&mut self, epoch: Epoch) {
        self.u64(epoch.number);
        self.uuid(epoch.writer);
    }

    fn owner(&mut self, owner: &Owner) {
        self.uuid(owner.compute.0);
        self.text(&owner.description);
    }

    fn history(&mut self, history: &History) {
        self.u32(history.entries().len() as u32);
        for entry in history.entries() {
            self.epoch(entry.epoch);
            self.u64(entry.start_lsn.0);
        }
    }

    fn membership(&mut self, membership: &Membership) {
        self.epoch(membership.stamp);
        self.u64(membership.version);
        self.u64(membership.address_revision);
        self.members(&membership.members, membership.is_extended());
        if membership.is_extended() {
            self.members(&membership.page_members, true);
            self.u32(membership.share_count.get());
        }
        if let Some(replication) = &membership.replication {
            self.replication(replication);
        }
    }

    fn replication(&mut self, replication: &Replication) {
        self.option(&replication.source, |body, source| {
            body.uuid(source.volume.0);
            body.u32(source.nodes.len() as u32);
            source.nodes.iter().for_each(|address| body.text(address));
        });
        self.history(replication.lineage.history());
        self.0.push(replication.is_clone.into());
        self.option(&replication.forced_at, |body, lsn| body.u64(lsn.0));
    }

    fn members(&mut self, members: &[SegmentMember], has_shares: bool) {
        self.u32(members.len() as u32);
        for member in members {
            self.uuid(member.segment.0);
            self.text(&member.node.0);
            self.text(&member.az.0);
            self.text(&member.address);
            self.0.push(member.way as u8);
            self.0.extend(has_shares.then_some(member.share.number()));
        }
    }

    fn facts(&mut self, facts: &ClusterFacts) {
        self.u64(facts.system_identifier);
        self.u32(facts.timeline);
        self.u32(facts.wal_segment_bytes);
        self.0.push(u8::from(facts.data_checksums));
        self.u32(facts.pg_control_version);
        self.u32(facts.catalog_version);
        self.u32(facts.pg_major.into());
    }
}

struct Reader<'a> {
    bytes: &'a [u8],
    offset: usize,
    /// The format whose layout the body has.
    version: u32,
}

impl Reader<'_> {
    fn wrong(&self, what: &'static str) -> MetaError {
        MetaError::Body {
            offset: HEADER_BYTES + self.offset,
            what,
        }
    }

    fn take<const N: usize>(&mut self) -> Result<[u8; N], MetaError> {
        let bytes = self
            .bytes
            .get(self.offset..self.offset + N)
            .and_then(|bytes| bytes.try_into().ok())
            .ok_or_else(|| self.wrong("the body is too short"))?;
        self.offset += N;
        Ok(bytes)
    }

    fn u32(&mut self) -> Result<u32, MetaError> {
        Ok(u32::from_le_bytes(self.take()?))
    }

    fn u64(&mut self) -> Result<u64, MetaError> {
        Ok(u64::from_le_bytes(self.take()?))
    }

    fn uuid(&mut self) -> Result<Uuid, MetaError> {
        Ok(Uuid::from_bytes(self.take()?))
    }

    fn flag(&mut self) -> Result<bool, MetaError> {
        match self.take::<1>()?[0] {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(self.wrong("a flag that is neither 0 nor 1")),
        }
    }

    fn text(&mut self) -> Result<String, MetaError> {
        let length = self.u32()? as usize;
        let bytes = self
            .bytes
            .get(self.offset..)
            .and_then(|rest| rest.get(..length))
            .ok_or_else(|| self.wrong("a text that is too long"))?;
        let text = std::str::from_utf8(bytes).map_err(|_| self.wrong("a text that is not UTF-8"))?;
        self.offset += length;
        Ok(text.to_owned())
    }

    fn option<T>(
        &mut self,
        read: impl FnOnce(&mut Self) -> Result<T, MetaError>,
    ) -> Result<Option<T>, MetaError> {
        Ok(if self.flag()? { Some(read(self)?) } else { None })
    }

    fn epoch(&mut self) -> Result<Epoch, MetaError> {
        Ok(Epoch {
            number: self.u64()?,
            writer: self.uuid()?,
        })
    }

    fn owner(&mut self) -> Result<Owner, MetaError> {
        Ok(Owner {
            compute: ComputeId(self.uuid()?),
            description: self.text()?,
        })
    }

    fn history(&mut self) -> Result<History, MetaError> {
        let count = self.u32()?;
        let mut history = History::default();
        for _ in 0..count {
            let entry = HistoryEntry {
                epoch: self.epoch()?,
                start_lsn: Lsn(self.u64()?),
            };
            history
                .push(entry)
                .map_err(|_| self.wrong("epochs that do not increase"))?;
        }
        Ok(history)
    }

    fn membership(&mut self) -> Result<Membership, MetaError> {
        let stamp = if self.version <= 2 {
            Epoch::NONE
        } else {
            self.epoch()?
        };
        let version = self.u64()?;
        let address_revision = if self.version == 1 { 0 } else { self.u64()? };
        let mut membership = Membership {
            stamp,
            version,
            address_revision,
            ..Membership::first(self.members()?)
        };
        if self.version > VERSION_WITHOUT_SHARES {
            membership.page_members = self.members()?;
            let count = ShareCount::try_from(self.u32()?).ok();
            membership.share_count = count
                .filter(|count| *count > ShareCount::ONE || self.version > VERSION_WITH_SHARES)
                .ok_or_else(|| self.wrong("an invalid number of shares"))?;
        }
        if self.version > VERSION_WITH_SHARES {
            membership.replication = Some(Box::new(self.replication()?));
        }
        Ok(membership)
    }

    fn replication(&mut self) -> Result<Replication, MetaError> {
        let source = self.option(|body| {
            let volume = VolumeId(body.uuid()?);
            let nodes = (0..body.u32()?).map(|_| body.text()).collect::<Result<_, _>>()?;
            Ok(SourceVolume { volume, nodes })
        })?;
        Ok(Replication {
            source,
            lineage: Lineage::new(self.history()?).ok_or_else(|| self.wrong("an empty lineage"))?,
            is_clone: self.flag()?,
            forced_at: self.option(|body| body.u64().map(Lsn))?,
        })
    }

    fn share(&mut self) -> Result<Share, MetaError> {
        if self.version <= VERSION_WITHOUT_SHARES {
            return Ok(Share::WHOLE);
        }
        let [number] = self.take()?;
        Share::from_number(number.into()).ok_or_else(|| self.wrong("an invalid share"))
    }

    fn members(&mut self) -> Result<Vec<SegmentMember>, MetaError> {
        let count = self.u32()?;
        let mut members = Vec::new();
        for _ in 0..count {
            members.push(SegmentMember {
                segment: SegmentId(self.uuid()?),
                node: NodeName(self.text()?),
                az: AzName(self.text()?),
                address: self.text()?,
                way: if self.version <= 2 {
                    Way::Stays
                } else {
                    self.way()?
                },
                share: self.share()?,
            });
        }
        Ok(members)
    }

    fn way(&mut self) -> Result<Way, MetaError> {
        let [number] = self.take()?;
        let mut ways = [Way::Stays, Way::Leaves, Way::Joins].into_iter();
        ways.find(|way| *way as u8 == number)
            .ok_or_else(|| self.wrong("an unknown way of a member"))
    }

    fn facts(&mut self) -> Result<ClusterFacts, MetaError> {
        let system_identifier = self.u64()?;
        let timeline = self.u32()?;
        let wal_segment_bytes = self.u32()?;
        if !is_wal_segment_size(wal_segment_bytes) {
            return Err(self.wrong("invalid WAL segment size"));
        }
        Ok(ClusterFacts {
            system_identifier,
            timeline,
            wal_segment_bytes,
            data_checksums: self.flag()?,
            pg_control_version: self.u32()?,
            catalog_version: self.u32()?,
            pg_major: self.u32()?.try_into()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use types::PgMajor;

    use super::*;
    use proptest::prelude::*;

    fn full() -> SegmentMeta {
        let epoch = |number: u64| Epoch {
            number,
            writer: Uuid::from_u128(number.into()),
        };
        let entry = |number, start| HistoryEntry {
            epoch: epoch(number),
            start_lsn: Lsn(start),
        };
        let owner = Owner {
            compute: ComputeId(Uuid::from_u128(9)),
            description: "db1:/var/lib/postgresql/15/main".into(),
        };
        SegmentMeta {
            assignment: Some(Assignment {
                volume: VolumeId(Uuid::from_u128(1)),
                system_identifier: 7,
                membership: Membership {
                    stamp: epoch(2),
                    address_revision: 3,
                    ..Membership::first(vec![SegmentMember {
                        segment: SegmentId(Uuid::from_u128(2)),
                        node: NodeName("az1-1".into()),
                        az: AzName("az1".into()),
                        address: "127.0.0.1:7101".into(),
                        way: Way::Leaves,
                        share: types::Share::WHOLE,
                    }])
                },
            }),
            promised: epoch(3),
            owner: Some(owner.clone()),
            holder: Some(Holder {
                epoch: epoch(2),
                owner,
            }),
            history: History::new(vec![entry(1, 100), entry(2, 200)]).unwrap(),
            starting: Some(StartTarget {
                history: History::new(vec![entry(1, 100), entry(3, 300)]).unwrap(),
            }),
            base: Some(CompleteBase {
                base: Base {
                    id: Uuid::from_u128(5),
                    lsn: Lsn(100),
                },
                facts: ClusterFacts {
                    system_identifier: 7,
                    timeline: 1,
                    wal_segment_bytes: 16 << 20,
                    data_checksums: true,
                    pg_control_version: 1300,
                    catalog_version: 202_209_061,
                    pg_major: PgMajor::V15,
                },
            }),
            scl: Lsn(250),
            vdl: Lsn(240),
            tail_cuts: 1,
            cut_bytes: 17,
            ..SegmentMeta::formatted(NodeName("az1-1".into()), SegmentId(Uuid::from_u128(2)))
        }
    }

    #[test]
    fn what_is_stored_comes_back() {
        let empty = SegmentMeta::formatted(NodeName("az3-2".into()), SegmentId(Uuid::from_u128(4)));
        for meta in [empty, full()] {
            assert_eq!(decode_meta(&encode_meta(&meta)), Ok(meta));
        }
    }

    fn file_of(version: u32, body: &[u8]) -> Vec<u8> {
        let header = [version, body.len() as u32, crc32c::crc32c(body)].map(u32::to_le_bytes);
        [MAGIC, header.as_flattened(), body].concat()
    }

    #[test]
    fn formats_1_and_2_are_read_as_one_set_without_a_stamp() {
        let mut meta = full();
        let membership = &mut meta.assignment.as_mut().unwrap().membership;
        (membership.stamp, membership.members[0].way) = (Epoch::NONE, Way::Stays);
        let mut body = encode_meta_for_downgrade(&meta).split_off(HEADER_BYTES);
        let way = body.windows(5).position(|text| text == b":7101").unwrap() + 5;
        let volume_end = (4 + meta.node.0.len()) + 16 + 1 + 16;
        body.remove(way);
        body.drain(volume_end + 8..volume_end + 8 + 24);
        body.splice(volume_end..volume_end, [0; 4]);
        assert_eq!(decode_meta(&file_of(2, &body)), Ok(meta.clone()));

        let address_revision = volume_end + 4 + 8 + 8;
        body.drain(address_revision..address_revision + 8);
        meta.assignment.as_mut().unwrap().membership.address_revision = 0;
        assert_eq!(decode_meta(&file_of(1, &body)), Ok(meta));
    }

    #[test]
    fn earlier_formats_with_the_same_layout_are_read() {
        let file = encode_meta_for_downgrade(&full());
        assert_eq!(u32::from(file[8]), VERSION_WITHOUT_SHARES);
        for format in [3, 4] {
            assert_eq!(decode_meta(&file_of(format, &file[HEADER_BYTES..])), Ok(full()));
        }
    }

    #[test]
    fn only_a_volume_with_shares_has_format_6() {
        let membership = crate::shares::tests::volume(4);
        let meta = SegmentMeta {
            assignment: Some(Assignment {
                volume: VolumeId::random(),
                system_identifier: 7,
                membership,
            }),
            ..SegmentMeta::formatted(NodeName("a0".into()), SegmentId::random())
        };
        assert_eq!(decode_meta(&encode_meta(&meta)).as_ref(), Ok(&meta));
        let file = encode_meta_for_downgrade(&meta);
        assert_eq!((file[8], decode_meta(&file)), (6, Ok(meta)));
    }

    #[test]
    fn a_follower_has_format_7_with_and_without_shares() {
        for mut meta in [full(), full()]
            .into_iter()
            .zip([false, true])
            .map(|(mut meta, has_shares)| {
                if let Some(assignment) = meta.assignment.as_mut().filter(|_| has_shares) {
                    assignment.membership = crate::shares::tests::volume(4);
                }
                meta
            })
        {
            let (east, west) = (VolumeId::random(), VolumeId::random());
            meta.assignment.as_mut().unwrap().membership.replication = Some(Box::new(Replication {
                source: Some(SourceVolume {
                    volume: east,
                    nodes: vec!["a:1".into(), "b:2".into()],
                }),
                lineage: Lineage::first(east).continued_by(west, Lsn(80)),
                is_clone: true,
                forced_at: Some(Lsn(80)),
            }));
            assert_eq!(decode_meta(&encode_meta(&meta)).as_ref(), Ok(&meta));
            let file = encode_meta_for_downgrade(&meta);
            assert_eq!((file[8], decode_meta(&file)), (7, Ok(meta)));
        }
    }

    #[test]
    fn every_single_wrong_byte_is_noticed() {
        let good = encode_meta(&full());
        for at in 0..good.len() {
            let mut bad = good.clone();
            bad[at] ^= 0x40;
            assert!(decode_meta(&bad).is_err(), "byte {at}");
            assert!(decode_meta(&good[..at]).is_err(), "cut at {at}");
        }
    }

    /// Positions are computed from the segment size, so a size of 0 would cause a division by zero for every record.
    #[test]
    fn a_wal_segment_size_that_no_server_has_is_refused() {
        let mut meta = full();
        for bytes in [0, 8192, (16 << 20) + 1] {
            meta.base.as_mut().unwrap().facts.wal_segment_bytes = bytes;
            assert!(
                matches!(decode_meta(&encode_meta(&meta)), Err(MetaError::Body { .. })),
                "{bytes}"
            );
        }
    }

    proptest! {
        #[test]
        fn no_body_makes_the_decoder_panic(body in proptest::collection::vec(any::<u8>(), 0..300)) {
            let _ = decode_meta(&file_of(VERSION, &body));
        }
    }
}
